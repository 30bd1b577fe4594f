"""What functions leave on a node process: changed global variables and seeds. And the libraries that it has."""

import shutil
import sys
import time
import warnings
from types import SimpleNamespace

import pytest

from mpreg_lab.cluster.sending import library_versions
from tests.notebook.parallel.comparing import open_notebook

WORKFLOW = "%%mpreg_workflow --assign\n"
COUNTING = """
total, seen, model = 0, [], None
class Tally:
    count = 0
def add(amount):
    global total, model
    if model is None:
        model = __import__("uuid").uuid4().hex
    total += amount
    seen.append(amount)
    Tally.count += amount
    return total, len(seen), Tally.count, model
def reset():
    global total
    total = 0
"""
ENTRANCES = {
    "workflow": WORKFLOW + "found = add(5)",
    "submit": "found = cluster.submit(add, 5).result()",
    "call": "found = cluster.call('add', 5)",
    "map": "[found] = cluster.map(add, [5])",
}


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("state"), "%mpreg start 1 --processes --slots 1") as opened:
        yield opened


def run(notebook, cell):
    """Return the variable `found` after a cell, and all its messages."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        seen = notebook.run(cell)
    assert seen.error is None, repr(seen.error)
    return notebook.shell.user_ns.get("found"), " ".join([seen.printed, seen.said, *(str(w.message) for w in caught)])


# --- global variables ---


@pytest.mark.parametrize("cell", ENTRANCES.values(), ids=ENTRANCES)
def test_an_assignment_replaces_only_its_own_variable_on_the_node(notebook, cell):
    notebook.begin(COUNTING)
    model = run(notebook, cell)[0][3]

    for between, expected in [
        ("pass", (10, 2, 10)),
        ("total = 0", (5, 3, 15)),
        ("seen = []", (10, 1, 20)),
        ("seen.clear()\nTally.count = 0", (15, 1, 5)),
        ("reset()", (5, 2, 10)),
        ("%%time\nother, total = 1, 0", (5, 3, 15)),
        ("def later():\n    total = 0\nprint(total, seen)", (10, 4, 20)),
    ]:
        run(notebook, between)
        assert run(notebook, cell)[0] == (*expected, model), between

    run(notebook, "model = None")
    assert run(notebook, cell)[0][3] != model


def test_an_assignment_counts_from_its_line_on(notebook):
    notebook.begin(COUNTING)
    call = "cluster.submit(add, 5).result()[0]"
    run(notebook, call)

    assert run(notebook, f"found = [{call}]\ntotal = 0\nfound += [{call}, {call}]\ntotal = 0")[0] == [10, 5, 10]
    assert run(notebook, f"found = [{call}, {call}]")[0] == [5, 10]


def test_a_workflow_can_set_the_variable_back_itself(notebook):
    notebook.begin(COUNTING)

    assert [run(notebook, WORKFLOW + "total = 0\nfound = add(5)")[0][0] for _ in range(3)] == [5, 5, 5]


def test_a_new_equal_object_is_noticed_within_one_statement(notebook):
    notebook.begin("def draw():\n    return rng.random()")
    cell = "found = []\nfor _ in range(3):\n    rng = random.Random(1)\n    found.append(cluster.call('draw'))"

    assert len(set(run(notebook, f"import random\n{cell}")[0])) == 1


@pytest.mark.parametrize(
    "change", ["global scale\n    scale = 'mm'", "global unset\n    unset = 1", "settings['scale'] = 10"]
)
def test_each_execution_has_the_warnings_of_the_first(notebook, change):
    cell = "found = list(cluster.map(calibrate, [1]))"
    notebook.begin(f"scale, unset, settings = 'm', None, {{'scale': 1}}\ndef calibrate(_):\n    {change}")
    name = repr(change.removeprefix("global ").partition("\n")[0].partition("[")[0])

    warned = [name in run(notebook, cell)[1] for _ in range(3)]

    # Outside of cells, None stands for a value that is created on first use.
    assert warned == [name != "'unset'"] * 3


@pytest.mark.parametrize("change", ["global scale\n    scale = 'mm'", "global scale\n    scale = 1"])
def test_each_execution_of_a_cell_changes_the_variable(notebook, change):
    notebook.begin(f"def calibrate(_):\n    {change}")
    for before in ("'m'", "None", "'m'"):
        run(notebook, f"scale = {before}")
        run(notebook, WORKFLOW + "found = calibrate(1)")
        assert notebook.shell.ev("scale") in ("mm", 1)


def test_no_warning_is_repeated_for_a_loaded_model_or_a_variable_that_is_set_back(notebook):
    loading = "def predict(x):\n    global model\n    if model is None:\n        model = 2\n    log.extend(x)"
    notebook.begin(f"model, log = None, []\n{loading}")
    run(notebook, WORKFLOW + "found = predict([1])")
    assert notebook.shell.ev("model, log") == (2, [1])

    run(notebook, "log = []")

    assert "has changed" not in run(notebook, WORKFLOW + "found = predict([])")[1]


@pytest.mark.parametrize("flags", ["", " --cache"])
def test_each_run_warns_of_a_variable_that_a_function_assigns_and_then_reads(notebook, flags):
    notebook.begin("def refresh():\n    global table\n    table = np.arange(3)\n    return len(table)")

    for number in range(3):
        run(notebook, "table = None")

        assert "'table'" in run(notebook, f"%%mpreg_workflow --assign{flags}\nfound = refresh()")[1], number


def test_no_warning_is_repeated_for_a_loader_whose_caller_tests_the_variable(notebook):
    loader = "def load():\n    global model\n    model = 2\n    return model"
    notebook.begin(f"model = None\n{loader}\ndef predict():\n    return load() if model is None else model")
    run(notebook, WORKFLOW + "found = predict()")

    found, said = run(notebook, WORKFLOW + "found = predict()")

    assert (found, "has changed" in said) == (2, False)


def test_no_warning_is_repeated_for_variables_that_are_loaded_together(notebook):
    loading = "global words, model\n    if words is None:\n        words, model = 1, 2"
    notebook.begin(f"words = model = None\ndef predict():\n    {loading}\n    return words + model")
    run(notebook, WORKFLOW + "found = predict()")

    found, said = run(notebook, WORKFLOW + "found = predict()")

    assert (found, "has changed" in said) == (3, False)


def test_a_loop_has_steps_once_the_notebook_has_loaded_its_model(notebook):
    loading = "global model\n    if model is None:\n        model = 2\n    return model * x, os.getpid()"
    notebook.begin(f"import os\nmodel = None\ndef predict(x):\n    {loading}")
    cell = WORKFLOW + "found = [predict(x) for x in range(3)]"
    run(notebook, cell)

    found, said = run(notebook, cell)
    values, processes = zip(*found, strict=True)

    assert (values, notebook.shell.ev("model")) == ((0, 2, 4), 2)
    assert notebook.shell.ev("os.getpid()") not in processes, said


# --- seeds ---

SEEDING = """
import random
def load(seed, again=False):
    getattr(random, "se" + "ed")(seed)
    np.random.seed(seed)
    drawn = random.gauss(0, 1), np.random.normal()
    if again:
        random.seed()
        np.random.seed()
    return drawn
def restoring(seed):
    state = np.random.get_state()
    np.random.seed(seed)
    drawn = np.random.rand()
    np.random.set_state(state)
    return drawn
def size(values):
    return len(values)
def draw():
    return random.gauss(0, 1), np.random.normal()
"""


@pytest.mark.parametrize(
    ("cell", "flags"),
    [
        ("data = load(1)\ncount = size(data)", ""),
        ("first = load(2)\nsecond = load(3)", ""),
        ("data = [load(seed) for seed in range(40)]", ""),
        ("data = load(4)", "--cache"),
        ("data = [load(seed) for seed in range(50, 60)]", "--cache"),
    ],
)
def test_the_next_cell_follows_the_last_seed_of_a_function(notebook, cell, flags):
    notebook.begin(SEEDING)
    expected, _ = run(notebook, f"{cell}\nfound = draw()")
    notebook.begin(SEEDING + "random.seed()")

    for following in "found = draw()", WORKFLOW + "found = draw()":
        _, said = run(notebook, f"%%mpreg_workflow --assign {flags}\n{cell}")

        assert "generator" not in said
        assert run(notebook, following)[0] == expected


def test_a_seed_that_the_cache_has_no_state_for_is_named(notebook):
    notebook.begin(SEEDING)
    cell = "data = [load(seed) for seed in range(100, {})]"
    run(notebook, "%%mpreg_workflow --assign --cache\n" + cell.format(125))
    expected, _ = run(notebook, cell.format(122) + "\nfound = draw()")

    _, said = run(notebook, "%%mpreg_workflow --assign --cache\n" + cell.format(122))

    assert run(notebook, "found = draw()")[0] == expected or "has seeded the global generator" in said


@pytest.mark.parametrize(
    "cell",
    [
        WORKFLOW + "data = restoring(1)",
        WORKFLOW + "data = load(1, again=True)",
        WORKFLOW + "data = load(1) | seed(3)",
        "%%mpreg_workflow --no-assign\ndata = load(1)",
    ],
)
def test_a_seed_that_ends_with_its_step_leaves_the_notebook_alone(notebook, cell):
    notebook.begin(SEEDING + "before = np.random.get_state()[1].tolist(), random.getstate()")

    _, said = run(notebook, cell)

    assert "generator" not in said
    assert notebook.shell.ev("before == (np.random.get_state()[1].tolist(), random.getstate())")


# --- versions of libraries ---


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that leaves the files of a library as pip does."""
    site = tmp_path / "site-packages"
    site.mkdir()
    monkeypatch.syspath_prepend(site)
    names = set()

    def install(name, version, stated="{}"):
        names.add(name)
        time.sleep(0.02)  # No installer is quicker.
        for old in site.glob(f"{name}*"):
            shutil.rmtree(old)
        info = site / f"{name}-{version}.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        (site / name).mkdir()
        statement = f"__version__ = {stated.format(version)!r}" if stated else ""
        (site / name / "__init__.py").write_text(f"{statement}\ndef release(_=None): return {version!r}")

    yield install
    for name in names:
        sys.modules.pop(name, None)


def test_a_line_stays_in_the_notebook_if_its_library_was_upgraded_after_its_import(notebook, install):
    install("in_workflow", "1.0")
    notebook.begin("import in_workflow as library")
    install("in_workflow", "2.0")

    for _ in range(2):
        found, said = run(notebook, WORKFLOW + "found = library.release()")

        assert found == "1.0"
        assert "uses in_workflow, of which the nodes import another version" in said


@pytest.mark.parametrize(
    ("name", "cell"),
    [
        ("in_future", "found = cluster.submit(lambda: library.release()).result()"),
        ("in_loop", "[found] = cluster.map(library.release, [0])"),
    ],
)
def test_each_cell_names_a_library_that_was_upgraded_after_its_import(notebook, install, name, cell):
    install(name, "1.0")
    notebook.begin(f"import {name} as library")
    install(name, "2.0")

    for _ in range(2):
        found, said = run(notebook, cell)

        assert found == "2.0"
        assert f"{name} 1.0" in said
        assert f"{name} 2.0" in said


def test_a_node_that_has_the_older_version_is_named_too(notebook, install):
    install("older_there", "1.0")
    notebook.begin("def release():\n    import older_there\n    return older_there.release()")
    assert "older_there" not in run(notebook, ENTRANCES["call"].replace("'add', 5", "'release'"))[1]
    install("older_there", "2.0")

    found, said = run(notebook, "import older_there\nfound = cluster.call('release')")

    assert found == "1.0"
    assert "a node has older_there 1.0" in said


def test_a_library_that_states_no_version_is_named_if_it_is_replaced(notebook, install):
    install("unstated", "1.0", stated="")
    notebook.begin("import unstated")
    assert "unstated" not in run(notebook, "cluster.submit(abs, 1).result()")[1]
    # As uv does when it installs the library into another environment.
    link = "import os\nos.link(unstated.__file__, unstated.__file__ + '.link')"
    assert "unstated" not in run(notebook, f"{link}\ncluster.submit(abs, 1).result()")[1]
    install("unstated", "2.0", stated="")

    assert "unstated was installed again" in run(notebook, "cluster.submit(unstated.release).result()")[1]


def test_a_library_that_is_the_same_everywhere_gets_no_warning(notebook, install):
    install("just_installed", "2.1", stated="{}.0+cpu")
    install("loaded_before", "1.0")
    notebook.begin("import just_installed, loaded_before")
    cell = "found = cluster.submit(lambda: (just_installed.release(), loaded_before.release())).result()"
    first = run(notebook, cell)
    install("loaded_before", "2.0")

    for found, said in first, run(notebook, cell):
        assert found == ("2.1", "1.0")
        assert not said.strip()


def test_a_library_that_states_another_version_than_its_distribution_gets_no_warning(notebook, install):
    install("shortened", "4.9.0.80", stated="4.9.0")
    notebook.begin("import shortened")

    found, said = run(notebook, "found = cluster.submit(abs, -1).result()")

    assert (found, said.strip()) == (1, "")


@pytest.mark.parametrize(("pause_s", "looks"), [(0.009, 0), (0.011, 1)])
def test_the_calls_of_a_burst_do_not_each_look_for_an_installation(monkeypatch, tmp_path, pause_s, looks):
    now_s = [0.0]
    looked = []
    monkeypatch.setattr(library_versions, "runtime", SimpleNamespace(monotonic=lambda: now_s[0], time=time.time))
    monkeypatch.setattr(library_versions, "_changed_s", looked.append)
    versions = library_versions.LibraryVersions(launcher=None)
    versions._folders = (str(tmp_path),)
    versions.is_current()
    looked.clear()

    now_s[0] += pause_s
    for _ in range(100):
        versions.is_current()

    assert looked == [str(tmp_path)] * looks
