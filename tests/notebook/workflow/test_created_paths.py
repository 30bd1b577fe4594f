"""A cached step that creates a missing path runs again if it would now read or empty that path."""

from pathlib import Path

import pytest

from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said
from tests.notebook.workflow import test_cached_appends
from tests.notebook.workflow.earlier_results import caching_as
from tests.notebook.workflow.test_cached_removals import statuses

shell = test_cached_appends.shell
notebook = test_cached_appends.notebook

HELPERS = """
import json, os, numpy as np
NAMES, FOLDER = "names.csv", Path(".")
Path("settings.json").write_text("{}")
def lines_of(path): return Path(path).read_text().split()
def known_names(): return lines_of(NAMES)
def is_missing(path): return not os.path.exists(path)
def begin(path): Path(path).write_text("k\\n")
def add_row(path, k):
    with open(path, "a") as file:
        file.write(f"{k}\\n")
"""
CREATE = "Path('names.csv').write_text('1\\n2\\n'); return 2"
READERS = {
    "constant": f"if os.path.exists('names.csv'): return len(pd.read_csv('names.csv', header=None))\n{CREATE}",
    "global": f"if Path(NAMES).is_file():\n  with open(NAMES) as file: return len(file.readlines())\n{CREATE}",
    "local": f"path = FOLDER / 'names.csv'\nif path.exists(): return len(path.read_text().split())\n{CREATE}",
    "helper": f"if os.path.isfile(NAMES): return len(lines_of(NAMES))\n{CREATE}",
    "helper without argument": f"if os.path.isfile(NAMES): return len(known_names())\n{CREATE}",
    "test in helper": f"if not is_missing(NAMES): return len(np.loadtxt('names.csv'))\n{CREATE}",
    "other spelling": f"if (FOLDER / 'names.csv').exists(): return len(np.loadtxt(f'{{FOLDER}}/names.csv'))\n{CREATE}",
    "beside another input": (
        f"json.loads(lines_of('settings.json')[0])\nif os.path.exists(NAMES): return len(lines_of(NAMES))\n{CREATE}"
    ),
    "method on its own line": (
        "path = Path(NAMES)\nif path.exists(): return len((path\n.read_text()).split())\n"
        "add_row(path, 1); add_row(path, 2); return 2"
    ),
    "same suffix": (
        "a = 'names'\nif os.path.exists(a + '.csv'): return len(lines_of(a + '.csv'))\n"
        "add_row(a + '.csv', 1); add_row(a + '.csv', 2); return 2"
    ),
    "created by appends": (
        "if os.path.exists(NAMES): return len(lines_of(NAMES))\nadd_row(NAMES, 1); add_row(NAMES, 2); return 2"
    ),
}


def define(notebook, head, body):
    run(notebook, f"{HELPERS}def {head}:\n  " + body.replace("\n", "\n  ") + "\n")


def add_name():
    with Path("names.csv").open("a") as file:
        file.write("3\n")


@pytest.mark.weekly
def test_a_file_that_a_step_reads_if_it_exists_is_an_input_although_the_step_appends_to_a_log(notebook):
    for form, body in READERS.items():
        Path("names.csv").unlink(missing_ok=True)
        define(notebook, "count()", f"note('steps.log')\n{body}")
        first = said(notebook, "size = count()", "--assign --cache"), notebook.ev("size")

        add_name()
        statuses(notebook, "size = count()")

        assert (first, notebook.ev("run['size']")) == (([], 2), 3), form
        assert statuses(notebook, "size = count()") == {"cached"}, form


def test_so_is_a_file_that_it_reads_unless_it_is_empty(notebook):
    Path("names.csv").touch()
    define(notebook, "count()", "if os.path.getsize(NAMES): return len(lines_of(NAMES))\nadd_row(NAMES, 1); return 1")
    statuses(notebook, "size = count()")

    add_name()
    statuses(notebook, "size = count()")

    assert notebook.ev("run['size']") == 2


@pytest.mark.parametrize(
    "body",
    [
        "if not os.path.exists('out.csv'): begin('out.csv')\nadd_row('out.csv', k)",
        "path = FOLDER / 'out.csv'\nif not path.exists():\n  print('new:', path)\n  begin(path)\nadd_row(path, k)",
        "t = pd.DataFrame({'k': [k]})\nif os.path.exists('out.csv'): t.to_csv('out.csv', mode='a', header=False, "
        "index=False)\nelse: t.to_csv('out.csv', index=False)",
        "mode = 'a' if os.path.exists('out.csv') else 'w'\nwith open('out.csv', mode, encoding='utf8') as file:\n"
        "  file.write('k\\n' * (mode == 'w') + f'{k}\\n')",
        "if os.path.exists('settings.json'): lines_of('settings.json')\n"
        "if not os.path.exists(os.path.join(FOLDER, 'out.csv')): begin(os.path.join(FOLDER, 'out.csv'))\n"
        "add_row(os.path.join(FOLDER, 'out.csv'), k)",
        "path = './out.csv'\nos.makedirs(os.path.dirname(path), exist_ok=True)\n"
        "if not os.path.isfile(path): begin(path)\nadd_row(path, k)",
        "os.path.relpath('settings.json')\nif not os.path.isfile(path): begin(path)\nadd_row(path, k)",
        "a, b = 'in', 'out'\nlines_of(a + '.csv')\n"
        "if not os.path.exists(b + '.csv'): begin(b + '.csv')\nadd_row(b + '.csv', k)",
    ],
)
def test_a_test_that_only_decides_about_a_header_keeps_the_hit(notebook, body):
    run(notebook, "path = 'out.csv'\nPath('in.csv').touch()")
    define(notebook, "log(k)", body)
    statuses(notebook, "done = log(7)")

    assert statuses(notebook, "done = log(7)") == {"cached"}
    assert Path("out.csv").read_text() == "k\n7\n"


RENDER = "\nfor k in ks:\n    Path(f'out/{k}.svg').write_text('')"
RESETS = [
    "if os.path.isdir('out'): shutil.rmtree('out')\nos.makedirs('out')",
    "if Path('out').exists(): shutil.rmtree('out')\nos.mkdir('out')\nPath('out/index.txt').write_text('')",
    "if not Path('out').exists(): return os.mkdir('out')\nfor old in Path('out').iterdir(): old.unlink()",
    "try: os.mkdir('out')\nexcept FileExistsError: shutil.rmtree('out'); os.mkdir('out')",
    "if not os.path.exists('out'): os.mkdir('out')\nelse: shutil.rmtree('out'); os.mkdir('out')",
    "old = True\nif not os.path.exists('out'): old = False\nif old: shutil.rmtree('out')\nos.mkdir('out')",
    "if os.path.exists('out'): shutil.move('out', f'old{os.urandom(8).hex()}')\nos.mkdir('out')",
    "out = Path('out')\nif out.exists(): out.rename(f'old{os.urandom(8).hex()}')\nout.mkdir()",
]


def frames_after(notebook, ks):
    notebook.user_ns["ks"] = ks
    statuses(notebook, "reset()" + RENDER)
    return sorted(int(path.stem) for path in Path("out").glob("*.svg"))


@pytest.mark.parametrize("body", RESETS)
def test_a_step_that_resets_a_folder_does_so_although_it_was_missing_at_first(notebook, body):
    define(notebook, "reset()", body)

    assert [frames_after(notebook, ks) for ks in ([1, 2, 3], [1], [2])] == [[1, 2, 3], [1], [2]]


ENSURE = "if not os.path.exists('out'): os.mkdir('out')"
SCRATCH = "os.mkdir('scratch'); shutil.rmtree('scratch')"


@pytest.mark.parametrize(
    "body",
    [
        f"{ENSURE}\nPath('scratch').touch(); os.remove('scratch')",
        f"{ENSURE}\n{SCRATCH}",
        f"{SCRATCH}\n{ENSURE}",
        f"{ENSURE}\nos.mkdir('scratch')\nif os.path.exists('scratch'): shutil.rmtree('scratch')",
        f"{ENSURE}\nPath('in').glob('*')\nbegin('out/a.part'); os.replace('out/a.part', 'out/a')",
        "is_new = not os.path.exists('out')\nif is_new: os.mkdir('out')\nbegin('part'); shutil.move('part', 'out/a')",
    ],
)
def test_a_step_that_only_creates_a_missing_folder_stays_a_hit_when_files_are_added(notebook, body):
    define(notebook, "prepare()", body)
    statuses(notebook, "done = prepare()")

    Path("out/1.svg").touch()

    assert statuses(notebook, "done = prepare()") == {"cached"}


def test_a_fit_that_renews_its_folder_removes_what_a_later_step_wrote_in_an_earlier_run(notebook):
    fit = "shutil.rmtree('out', ignore_errors=True)\nos.mkdir('out')\nbegin('out/model.txt')\nreturn Path('out')"
    define(notebook, "fit()", fit)
    run(notebook, "def judge(folder, metric): (folder / metric).write_text((folder / 'model.txt').read_text())")

    # When the fit is looked up, the second run does not differ from one without an edit.
    for metric in ("recall", "precision"):
        statuses(notebook, f"folder = fit()\ndone = judge(folder, {metric!r})")

    assert sorted(path.name for path in Path("out").iterdir()) == ["model.txt", "precision"]


def test_results_of_the_last_release_run_again_only_if_they_may_lack_such_a_test(notebook, monkeypatch):
    define(notebook, "count()", f"note('steps.log')\n{READERS['constant']}")
    define(notebook, "reset()", RESETS[0])
    define(notebook, "log(k)", "if not os.path.exists('rows.csv'): begin('rows.csv')\nadd_row('rows.csv', k)")
    define(notebook, "prepare()", "if not os.path.exists('data'): os.mkdir('data')")
    define(notebook, "fit()", RESETS[1].replace("'out", "'model"))
    cells = ["size = count()", "done = reset()", "done = log(1)", "done = prepare()", "done = fit()"]
    with caching_as("1.4.0"), monkeypatch.context() as patch:
        patch.setattr("mpreg_lab.engine.tracking.path_tests._beyond_headers", lambda _: frozenset())
        patch.setattr("mpreg_lab.engine.tracking.ledger.Ledger._settle_resets", lambda _: None)
        for cell in cells:
            statuses(notebook, cell)
    Path("out/1.svg").touch()

    found = [statuses(notebook, cell) for cell in cells]

    assert found == [{"done"}, {"done"}, {"cached"}, {"cached"}, {"cached"}]
    Path("model/other.txt").touch()
    assert statuses(notebook, "done = fit()") == {"done"}


@pytest.mark.parametrize(
    "guard",
    ["if not os.path.exists('settings.json'): raise OSError('no settings')", "if not FOLDER.exists(): FOLDER.mkdir()"],
)
def test_a_row_of_the_last_release_is_not_appended_again_because_of_a_guard(notebook, guard):
    define(notebook, "log(k)", f"{guard}\nif not os.path.exists('rows.csv'): begin('rows.csv')\nadd_row('rows.csv', k)")
    define(
        notebook,
        "store(k)",
        f"{guard}\npd.DataFrame({{'k': [k]}}).to_csv('k.csv', mode='a', header=not os.path.exists('k.csv'))",
    )
    with caching_as("1.4.0"):
        statuses(notebook, "a = log(1)\nb = store(1)")

    assert statuses(notebook, "a = log(1)\nb = store(1)") == {"cached"}
    assert Path("k.csv").read_text().split() == [",k", "0,1"]
