"""A variable is absent while its value is not in the notebook, and a cell that uses it gets the value first."""

import signal
import threading

import pytest

from mpreg_lab.notebook.lineage import cell_names
from tests.notebook.magics import test_connect, test_magics

shell = test_magics.shell
cells = test_connect.cells
owner = test_connect.owner

SETUP = """
import functools, os, time
def late(value):
    while not os.path.exists(GATE):
        time.sleep(0.01)
    return 42 // value
def shown():
    return level
class Report:
    def text(self):
        return shown()
report, calls, bound = Report(), {"a": [lambda: level]}, functools.partial(shown)
"""


@pytest.fixture
def gate(cells, tmp_path):
    """The file for which `late` waits."""
    cells.names["GATE"] = str(tmp_path / "gate")
    cells("%mpreg start 2\n%mpreg config view none" + SETUP)
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


@pytest.fixture
def on_wait(monkeypatch):
    """The functions to call when a cell begins to wait for a name."""
    actions, wait = [], cell_names.wait

    def noted(*args):
        for action in actions:
            action()
        return wait(*args)

    monkeypatch.setattr(cell_names, "wait", noted)
    return actions


def detach(cells, gate, text="level = late(2)"):
    gate.unlink(missing_ok=True)
    cells(f"level = 0\nget_ipython().run_cell_magic('mpreg', '--detach -o run', {text!r})")


def test_a_cell_that_uses_the_name_of_a_detached_run_gets_its_value(cells, gate, on_wait):
    on_wait.append(gate.touch)
    for text in (
        "got = level",
        "level += 0\ngot = level",
        "got = shown()",
        "got = report.text()",
        "got = calls['a'][0]()",
        "got = bound()",
        "def own():\n    return shown()\ngot = own()",
        "for level in []:\n    pass\ngot = level",
        "if not GATE:\n    level = 1\ngot = level",
        "got = eval('level')",
        "got = globals()['lev' + GATE[:0] + 'el']",
        "%time got = level",
        "%%time\ngot = level",
        "%%mpreg_parallel\ngot = max([shown() for _ in range(2)])",
        "%%mpreg --always\ngot = abs(level)",
        "%%mpreg --always\ngot = shown()",
        "%%mpreg --detach\ngot = abs(level)",
    ):
        detach(cells, gate)
        assert "level" not in cells.names, text

        cells(text)

        assert cells("got") == 21, text
        cells("del got")


def test_a_cell_that_does_not_use_the_name_does_not_wait(cells, gate, on_wait):
    on_wait.append(pytest.fail)
    detach(cells, gate)
    for text in (
        "print('level')  # level",
        "run.done, cluster.name",
        "def later():\n    return level",
        "class Later:\n    def get(self):\n        return level",
        "[level for level in range(2)]",
        "'other' in globals()",
        "%mpreg runs",
        "%%mpreg --always\nother = abs(-1)",
        "for level in range(2):\n    print(level, shown())",
    ):
        cells(text)


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ("level = None", None),
        ("level = 0", 0),
        ("del level", "absent"),
        ("%%mpreg --always\nlevel = abs(0)", 0),
        ("%%mpreg --detach\nlevel = abs(-5)", 5),
        ("%%mpreg --detach\nlevel = late(0)", 21),
    ],
)
def test_the_last_cell_that_assigns_a_name_decides(cells, gate, later, expected):
    detach(cells, gate)

    cells(later)
    gate.touch()
    cells("run.wait()")

    assert cells("globals().get('level', 'absent')") == expected


def test_the_old_value_returns_if_the_run_fails_or_is_cancelled(cells, gate, on_wait):
    detach(cells, gate, "level = late(1)\nnew = abs(level)")
    cells("%mpreg cancel")
    assert cells("level, 'new' in globals()") == (0, False)

    detach(cells, gate, "level = late(0)")
    on_wait.append(gate.touch)
    assert cells("level") == 0
    assert "Not assigned: level" in cells.said


def test_a_function_on_a_thread_still_reads_the_variable_that_its_run_replaces(cells, gate, on_wait):
    cells("def raised():\n    return late(2) + level")
    detach(cells, gate, "level = raised()")
    on_wait.append(gate.touch)

    assert cells("level") == 21


def test_an_interrupt_ends_the_waiting_cell_but_not_the_run(cells, gate, on_wait):
    detach(cells, gate)
    on_wait.append(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT))

    assert "'level'" in cells.error("begun = True\ngot = level")

    assert "begun" not in cells.names
    on_wait[:] = [gate.touch]
    assert cells("level") == 21


@pytest.fixture
def connected(cells, owner):
    cells(f"%mpreg connect {owner('start()')}\n%mpreg config view none")
    cells("import numpy as np\ndef load(n):\n    return np.full(100_000, n)\ndef total(x):\n    return int(np.sum(x))")
    cells("def head(x):\n    return x[:60_000]\ndef wrap(x):\n    return [x]")


@pytest.mark.slow
@pytest.mark.usefixtures("connected")
class TestOnAnotherMachine:
    def test_a_large_result_goes_from_node_to_node_until_the_notebook_uses_it(self, cells):
        cells("raw = 'old'\ndef peak():\n    return raw.max()")
        cells("%%mpreg -o first\nraw = load(2)\nparts = [load(n) for n in (1, 2)]\na = total(raw)\nb = total(parts)")
        cells("%%mpreg\nc = total(raw)\nd = [total(part) for part in parts]")

        assert not cells.names.keys() & {"raw", "parts"}
        assert not cells.names["first"]._arrived.payloads.keys() & {"raw", "parts[0]"}
        assert cells("c, d, peak()") == (200_000, [100_000, 200_000], 2)
        cells("raw += 1")
        cells("%%mpreg\nc = total(raw)")
        assert cells("c, parts[0][0]") == (300_000, 1)

    def test_variables_share_objects_as_in_python(self, cells):
        cells("%%mpreg\nraw = load(1)\npart = head(raw)\na = total(part)\nother = load(1)\nb = total(other)")
        assert not cells.names.keys() & {"raw", "part", "other"}
        cells("%%mpreg\nboth = wrap(other)")

        cells("raw[0] = 7")

        assert cells("part[0], both[0] is other") == (7, True)

    def test_a_later_cell_replaces_or_deletes_it_without_fetching_it(self, cells):
        cells("%%mpreg -o first\nraw = load(1)\nother = load(1)\na = total(raw) + total(other)")

        cells("raw = 5\ndel other")

        assert cells("raw, 'other' in globals()") == (5, False)
        assert not cells.names["first"]._arrived.payloads.keys() & {"raw", "other"}

    def test_a_lost_result_is_an_error_and_never_the_old_value(self, cells):
        cells("raw = 'old'")
        cells("%%mpreg\nraw = load(1)\na = total(raw)")
        cells("%mpreg stop")

        for _ in range(2):
            assert "'raw' has stayed on its node" in cells.error("print(raw)")
