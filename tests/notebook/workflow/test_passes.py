"""How often a cell takes a value apart and rebuilds it."""

import os
from collections import Counter

import pytest

from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run

shell = test_magics.shell

# A pickle, a copy and a fingerprint all call `__reduce__`.
NOTEBOOK = """
import os, time
def note(event):
    with open(LOG, "a") as log:
        log.write(f"{event} {os.getpid()}\\n")
class Probe:
    def __reduce__(self):
        note("read")
        return rebuilt, ()
def rebuilt():
    note("rebuilt")
    return Probe()
class Bird:
    def __init__(self, number):
        self.number, self.place = number, [number]
def flock(first=0):
    birds = [*map(Bird, range(first, first + 5000))]
    birds[2503].place = Probe()  # Checks of samples miss it.
    return birds
def count(birds, least):
    time.sleep(0.02)
    return sum(bird.number >= least for bird in birds)
def count_all(least):
    return count(birds, least)
"""
READS = "total = 0\nfor bird in birds:\n    total += bird.number"
CHANGES = "for bird in birds:\n    bird.number = 7\ntotal = 0"
MAKES = "total = 0\nfor _ in range(1):\n    made = flock(total)\n    total += len(made)"
PASSES = [
    # the cell, its `total`, and the most readings and rebuildings in the notebook and on one node
    (READS, sum(range(5000)), (4, 0), (2, 1)),
    (MAKES, 5000, (0, 1), (1, 0)),
    (CHANGES, 0, (5, 2), (3, 1)),  # One of each moves the replaced list from the run to disk.
    ("total = [count(birds, least) for least in range(8)]", list(range(5000, 4992, -1)), (4, 0), (2 * 8, 8)),
    ("total = [count_all(least) for least in range(8)]", list(range(5000, 4992, -1)), (4, 1), (4 + 2 * 8, 1)),
]


@pytest.mark.weekly
@pytest.mark.slow
def test_a_list_of_objects_is_read_and_rebuilt_only_a_few_times(shell, tmp_path):
    log = tmp_path / "passes"
    run(shell, f"%mpreg start 1 --processes\nLOG = {str(log)!r}\n{NOTEBOOK}")

    for cell, total, in_notebook, on_node in PASSES:
        run(shell, "birds = flock()")
        log.write_text("")
        run(shell, f"%%mpreg_workflow --assign\n{cell}")
        events = [line.split() for line in log.read_text().splitlines()]
        here = Counter(event for event, process in events if int(process) == os.getpid())
        there = Counter(event for event, _ in events) - here

        assert shell.user_ns["total"] == total, cell
        for found, (most_read, most_rebuilt) in ((here, in_notebook), (there, on_node)):
            assert found["read"] <= most_read, cell
            assert found["rebuilt"] <= most_rebuilt, cell


@pytest.mark.slow
def test_the_view_shows_an_assigned_result_without_a_copy_of_its_own(shell, tmp_path):
    run(shell, f"%mpreg start 1 --processes\nLOG = {str(tmp_path / 'passes')!r}\n{NOTEBOOK}")
    run(shell, "%%mpreg_workflow --assign --detach -o done\nmade = flock()")
    done = shell.user_ns["done"]
    done.wait()

    assert done.shown_results()["made"] is done["made"]
