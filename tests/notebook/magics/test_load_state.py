"""State inside the functions of a load test is shared by all requests, or the test is refused."""

import pytest

from mpreg_lab import LocalCluster
from tests.notebook.magics.test_load_cell import attempt
from tests.notebook.magics.test_magics import run
from tests.notebook.magics.test_magics import shell as shell

SET_UP = """
import os
from mpreg_lab import load_test
issued, calls, memo = 0, 0, {}
def note(key):
    file = os.open(path, os.O_APPEND | os.O_WRONLY)
    os.write(file, f"{key} ".encode())
    os.close(file)
def ticket():
    global issued
    issued += 1
    note(issued)
def other(): ticket()
def harmless(x):
    global calls
    calls += 1
    if x not in memo:
        memo[x] = 2 * x
    note(memo[x])
class Desk:
    def __init__(self): self.last = 0
    def take(self):
        self.last += 1
        return self.last
    def serve(self): ticket()
desk = Desk()
def given(desk): note(desk.take())
"""
LOAD = "%%mpreg_load --callers 1 --requests 3\n"
COUNTED = "1 2 3"


@pytest.fixture
def outcome(shell, tmp_path):
    """Return a function that returns the ids that a cell has given out, or its error if it has made no request."""
    path = tmp_path / "ids"
    shell.user_ns["path"] = str(path)

    def of(cell):
        path.write_text("")
        run(shell, SET_UP)
        error, _ = attempt(shell, cell)
        return path.read_text().strip() or str(error)

    return of


def test_threads_share_global_variables_but_not_arguments(shell, outcome):
    run(shell, "%mpreg start 2")

    assert outcome(f"{LOAD}ticket()") == outcome(f"{LOAD}desk.serve()") == COUNTED
    for cell in ("given(desk)", "key = desk.take()\nnote(key)"):
        assert "the same copy of 'desk'" in outcome(LOAD + cell)
    assert outcome(f"{LOAD}given(Desk())") == "1 1 1"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*changes the global variable")
def test_processes_share_only_within_one_function_on_one_node(shell, outcome):
    run(shell, "cluster = %mpreg start a=cpu b=gpu --processes")

    assert outcome(f'{LOAD}ticket() @ "gpu"') == COUNTED
    assert outcome(f"{LOAD}harmless(2)") == "4 4 4"
    for cell, why in [
        (f"{LOAD}ticket()", "each of the 2 nodes"),
        (f"{LOAD}[ticket() for _ in range(2)]", "each of the 2 nodes"),
        (f"{LOAD}x = abs(1)\nif x:\n    ticket()", "each of the 2 nodes"),
        (f"{LOAD}desk.serve()", "each of the 2 nodes"),
        (f'{LOAD}ticket() @ "gpu"\nother() @ "gpu"', "each function has its own copy"),
        ("load_test(cluster, ticket, requests=3)", "each of the 2 nodes"),
        ("load_test(cluster, 'ticket()', names=globals(), requests=3)", "each of the 2 nodes"),
    ]:
        said = outcome(cell)

        assert ("must share 'issued'" in said, why in said) == (True, True), (cell, said)


def test_a_connected_cluster_gets_a_copy_with_each_request(shell, outcome):
    with LocalCluster(1, name="theirs") as theirs:
        run(shell, f"%mpreg connect {theirs.url}")

        assert "each request brings its own copy" in outcome(f"{LOAD}ticket()")
        assert outcome(f"{LOAD}harmless(2)") == "4 4 4"


@pytest.mark.parametrize("taken", ["next(ids)", "next(alias)", "fresh()"])
def test_a_line_that_would_take_its_id_before_an_earlier_line_is_refused(shell, outcome, taken):
    run(shell, "%mpreg start 1")
    run(
        shell, "import itertools\nids = alias = itertools.count()\ndef fresh(): return next(ids)\ndef same(x): return x"
    )

    found = outcome(f"{LOAD}x = same({taken})\nk = next(ids)\nnote((x, k))")

    assert "line 3 would take its value from 'ids' before line 2" in found


def test_a_line_takes_its_id_below_a_line_with_another_counter(shell, outcome):
    run(shell, "%mpreg start 1")
    run(shell, "import itertools\nids, tens = itertools.count(), itertools.count(10)\ndef same(x): return x")

    assert outcome(f"{LOAD}x = same(next(tens))\nk = next(ids)\nnote((x, k))") == "(10, 0) (11, 1) (12, 2)"
