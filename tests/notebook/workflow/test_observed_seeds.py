"""Both magics observe who seeds a global generator and who draws from it, whatever the code is called."""

import sys

import numpy as np
import pytest

from tests.notebook.parallel.comparing import loops_as_steps, open_notebook

# The magics do not read the code of installed packages, and none of these names suggests a seed or a draw.
LIBRARY = """
import random
import numpy as np

def prepare(number):
    np.random.seed(number)

def set_seed(number):
    random.seed(number)
    np.random.seed(number)

def noise():
    return np.random.rand()

def fixed(number):
    np.random.seed(number)
    return noise()

def borrowed(number, through_object=False):
    state = np.random.get_state()
    value = fixed(number)
    (np.random.mtrand._rand if through_object else np.random).set_state(state)
    return value

class Learner:
    def __init__(self, source=None):
        self.source, self.history = source, []

    def update(self, value):
        self.history.append(value + (self.source or np.random).rand())

    def restart(self, number):
        self.history.append(number)
        np.random.seed(number)
"""
SET_UP = """
import toolkit
found, learner = [], toolkit.Learner()
def trial(x):
    return slow(x) + np.random.rand()
def seeding(x):
    np.random.seed(x)
    return trial(x)
"""
FOLLOWING = "following = np.random.rand(), random.random()"


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    packages = tmp_path_factory.mktemp("environment") / "site-packages"
    packages.mkdir()
    (packages / "toolkit.py").write_text(LIBRARY)
    (packages / "seeded_toolkit.py").write_text("import numpy\nnumpy.random.seed(5)")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(packages)
        with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as opened:
            yield opened
    for name in ("toolkit", "seeded_toolkit"):
        sys.modules.pop(name, None)


def workflow(notebook, cell, flags="--assign"):
    """Return the variables after a workflow cell, and its messages."""
    seen = notebook.run(f"%%mpreg_workflow {flags}\n{cell}\npass;")
    assert seen.error is None
    return notebook.shell.user_ns, seen.printed + seen.said


# --- workflow cells ---

SAME_IN_WORKFLOW = {
    "a seed by a library": ("toolkit.prepare(3)", "r = [trial(x) for x in range(3)]"),
    "a seed of random": ("vars(random)['seed'](3)", "r = [slow(x) + random.random() for x in range(3)]"),
    "a loop that seeds has no items": ("np.random.seed(3)", "for x in []:\n  seeding(x)\nr = trial(1)"),
    "a seed in a branch": ("np.random.seed(3)", "if found:\n  np.random.seed(0)\nr = trial(1)"),
    "a draw above the seed": ("np.random.seed(3)", "for x in range(2):\n  r = trial(x)\n  np.random.seed(x)"),
    "a seed for another generator": ("random.seed(3)", "np.random.seed(0)\nr = trial(1) + random.random()"),
}


@pytest.mark.parametrize("case", SAME_IN_WORKFLOW)
def test_a_workflow_cell_has_the_numbers_of_python(notebook, case):
    earlier, cell = SAME_IN_WORKFLOW[case]

    with loops_as_steps():
        plain, seen = notebook.both_as_workflow(SET_UP + earlier, cell)

    assert seen.differences(plain) == []
    assert seen.here == 0


def test_the_notebook_continues_from_a_seed_that_leads_to_the_state_that_a_node_has(notebook):
    notebook.begin(SET_UP)
    notebook.run(f"np.random.seed(1)\nrandom.seed(1)\ntrial(0)\n{FOLLOWING}")
    expected = notebook.shell.user_ns["following"]

    for _ in range(4):  # So one of the nodes runs it again.
        workflow(notebook, "np.random.seed(1)\nrandom.seed(1)\nr = trial(0)")
        notebook.run(FOLLOWING)
        assert notebook.shell.user_ns["following"] == expected


def test_later_cells_follow_a_seed_that_a_library_has_set_in_a_step(notebook):
    cells = "random.seed(1)\nr = toolkit.prepare(2), random.random()", "r = [trial(x) for x in range(3)]"
    notebook.begin(SET_UP)
    expected = [notebook.run(cell) for cell in cells][-1].variables["r"]

    notebook.begin(SET_UP)
    seen = [notebook.run(f"%%mpreg_workflow --assign\n{cell}") for cell in cells][-1]

    assert seen.variables["r"] == expected


@pytest.mark.parametrize(
    "cell",
    [
        "toolkit.prepare(1)",
        "for x in range(2):\n  toolkit.prepare(x)\n  found.append(trial(x))",
        "a = toolkit.fixed(1)\nb = slow(None)\nc = toolkit.fixed(2)",
    ],
    ids=["a call", "a loop", "above a failure"],
)
def test_the_notebook_follows_a_seed_that_no_code_shows(notebook, cell):
    found = []
    for magic in "", "%%mpreg_workflow --assign\n":
        notebook.begin(SET_UP)
        assert "generator" not in notebook.run(magic + cell).said
        found.append(notebook.shell.ev("np.random.rand()"))

    assert found[0] == found[1]


REPEATED_IN_WORKFLOW = {
    "a later line draws": ("s = toolkit.prepare(1)\nr = toolkit.noise()", 1),
    "an import in the cell": ("import seeded_toolkit\nr = toolkit.noise()", 5),
}


@pytest.mark.parametrize("case", REPEATED_IN_WORKFLOW)
def test_a_workflow_cell_repeats_the_lines_whose_numbers_have_not_followed_a_seed(notebook, case):
    cell, seed = REPEATED_IN_WORKFLOW[case]
    notebook.begin(SET_UP)
    notebook.run("%%mpreg_workflow\nimport seeded_toolkit\nr = [slow(x) for x in range(9)]")
    notebook.begin(SET_UP + "import sys\nsys.modules.pop('seeded_toolkit')")

    assert workflow(notebook, cell)[0]["r"] == np.random.RandomState(seed).rand()


def test_a_workflow_cell_says_nothing_of_draws_without_a_seed_or_of_a_seed_for_one_result(notebook):
    notebook.begin(SET_UP + "def own(x):\n  toolkit.prepare(x)\n  return toolkit.noise()")

    assert "generator" not in workflow(notebook, "r = [toolkit.noise() for x in range(9)]")[1]
    assert "generator" not in workflow(notebook, "r = [own(x) for x in range(9)]\ns = own(1)")[1]


def test_a_step_that_seeds_is_cached_whatever_the_state_before_it_unless_it_draws_first(notebook):
    cell = "for x in xs:\n  r = seeding(x)\ns = trial(0)"

    def hits(items):
        notebook.run(f"xs = {items}\nnp.random.rand()")
        variables, _ = workflow(notebook, cell, "--always --assign --cache -o last")
        (block,) = (step for name, step in variables["last"].record.steps.items() if "for" in name)
        return block.status.value == "cached"

    notebook.begin(SET_UP + "np.random.seed(3)")

    assert [hits([1, 2]), hits([1, 2])] == [False, True]
    assert [hits([]), hits([])] == [False, False]


def test_a_cell_repeats_a_cached_step_that_has_drawn_before_the_notebook_had_a_seed(notebook):
    cell = "for x in found:\n  r = seeding(x)\ns = trial(7)"
    notebook.begin(SET_UP)

    before = [workflow(notebook, cell, "--assign --cache")[1] for _ in range(2)]
    notebook.run("np.random.seed(3)")
    after = workflow(notebook, cell, "--assign --cache")[0]["s"]
    _, uncached = workflow(notebook, cell)

    assert "generator" not in "".join([*before, uncached])
    assert after == notebook.shell.ev("slow(7)") + np.random.RandomState(3).rand()


@pytest.mark.parametrize(
    "cell",
    [
        "toolkit.set_seed(1)\na = slow(np.random.rand())\nb = slow(toolkit.noise())",
        "a = seeding(1)\nb = slow(toolkit.noise())",
        "a = seeding(int(toolkit.noise()))\nb = slow(2)",
    ],
)
def test_a_draw_in_an_argument_follows_the_seed_of_an_earlier_step(notebook, cell):
    notebook.begin(SET_UP)
    notebook.run(cell)
    expected = notebook.shell.ev("a, b")
    notebook.begin(SET_UP)

    variables, _ = workflow(notebook, cell)

    assert (variables["a"], variables["b"]) == expected


@pytest.mark.parametrize("call", ["seeding(1)", "toolkit.fixed(1)", "toolkit.prepare(1)"])
def test_a_seed_is_noticed_also_if_its_step_ends_in_the_state_that_it_has_found(notebook, call):
    for _ in range(4):  # So one of the nodes runs it again.
        notebook.begin(SET_UP)

        assert "line 2 must run once more" in workflow(notebook, f"a = {call}\nb = slow(toolkit.noise())")[1]


def test_a_workflow_cell_says_nothing_of_a_seed_after_which_the_state_is_restored(notebook):
    notebook.begin(SET_UP)

    assert "generator" not in workflow(notebook, "a = toolkit.borrowed(1)\nb = slow(toolkit.noise())")[1]


# --- parallel cells ---

SEEDED = "np.random.seed(3)\nrandom.seed(3)\n"
SAME_IN_PARALLEL = {
    "the work seeds for a draw that could run ahead": ("", "toolkit.set_seed(x)\n  found.append(trial(x))"),
    "the same under another name": (SEEDED, "toolkit.prepare(x)\n  found.append(slow(np.random.rand()))"),
    "the work seeds for a line in the notebook": (
        "total = 0",
        "toolkit.prepare(x)\n  total += np.random.normal(total) + slow(x)",
    ),
    "the work restores the state after its seed": (SEEDED, "found.append(slow(x) + toolkit.borrowed(x))"),
    "it does so through the generator object": (SEEDED, "found.append(slow(x) + toolkit.borrowed(x, True))"),
    "a line in the notebook seeds for the work": ("", "learner.restart(x)\n  found.append(trial(x))"),
    "the same if the text shows that it runs in order": ("", "toolkit.prepare(len(found))\n  found.append(trial(x))"),
    "a line in the notebook draws between draws that run ahead": (
        SEEDED,
        "y = slow(np.random.randint(9))\n  learner.update(y)",
    ),
    "it only does so later": (SEEDED, "y = slow(np.random.randint(9))\n  if x == 3:\n    learner.update(y)"),
    "it has the same generator object": (
        SEEDED + "rng = np.random.RandomState(1)\nlearner.source = rng",
        "y = slow(rng.randint(9))\n  learner.update(y)",
    ),
    "a line in the notebook draws after the seed of the work": ("", "y = seeding(x)\n  learner.update(y)"),
}


@pytest.mark.parametrize("case", SAME_IN_PARALLEL)
def test_a_parallel_loop_has_the_numbers_of_python(notebook, case):
    earlier, body = SAME_IN_PARALLEL[case]
    cell = f"for x in range(6):\n  {body}\nhistory = learner.history\nfollowing = np.random.rand()"

    assert "may differ" not in notebook.compare(SET_UP + earlier, cell).said


NAMED_IN_PARALLEL = {
    "above a draw that runs ahead": (SEEDED, "learner.update(x)\n  found.append(slow(np.random.rand()))", ""),
    "below the draws of the work": ("", "found.append(trial(x))\n  learner.restart(x)", ""),
    "on threads": ("", "toolkit.prepare(x)\n  found.append(trial(x))", "--threads"),
}


@pytest.mark.parametrize("case", NAMED_IN_PARALLEL)
def test_a_parallel_loop_raises_if_it_cannot_take_a_draw_back(notebook, case):
    earlier, body, flags = NAMED_IN_PARALLEL[case]

    plain, seen = notebook.both(SET_UP + earlier, f"for x in range(6):\n  {body}", f"--always {flags}")

    if seen.error is None:  # The first number can come before any seed.
        assert seen.variables["found"][1][1:] == plain.variables["found"][1][1:]
    else:
        assert ("generator of numpy.random" in str(seen.error), notebook.shell.user_ns["found"]) == (True, [])


def test_a_loop_stays_on_the_nodes_if_its_lines_in_the_notebook_draw_after_the_seed_of_the_work(notebook):
    cell = "for x in range(6):\n  y = seeding(x)\n  learner.update(y)\nhistory = learner.history"

    assert notebook.compare(SET_UP, cell).here == 0


def test_a_draw_is_noticed_among_iterations_that_are_too_brief_to_be_checked_one_by_one(notebook):
    cell = "for x in range(3000):\n  y = slow(np.random.rand())\n  if x == 2900:\n    learner.update(y)"

    plain, seen = notebook.both(SET_UP + SEEDED, f"{cell}\nhistory = learner.history", "--always")

    assert "generator of numpy.random" in f"{seen.said} {seen.error}"
    assert "history" not in seen.variables if seen.error else not seen.differences(plain)


def test_a_restored_state_does_not_replace_that_of_the_notebook_if_iterations_share_a_node(notebook):
    notebook.begin()
    notebook.run("%mpreg start 1 --processes --slots 4 --name shared")
    waiting = "import time\ndef waiting(x):\n  time.sleep(0.1)\n  return toolkit.borrowed(x, True)"
    cell = f"found = [waiting(x) for x in range(8)]\n{FOLLOWING}"

    try:
        notebook.compare(SET_UP + SEEDED + waiting, cell, "--always --cluster shared")
    finally:
        assert notebook.run("%mpreg stop shared").error is None
