"""What differs on free-threaded Python. These tests pass on each build, and `.ci/run free_threaded` has that one."""

import warnings

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

SETUP = """
import warnings
from mpreg_lab import parallel_map
def is_quiet(number):
    try:
        if number % 2:
            warnings.warn("odd")
    except UserWarning:
        return False
    return True
"""
STRICT = "with warnings.catch_warnings():\n    warnings.simplefilter('error', UserWarning)\n    "


@pytest.fixture(scope="module")
def shell():
    shell = InteractiveShell.instance()
    with capture_output():
        shell.run_cell(f"%load_ext mpreg_lab\n%mpreg start 1 --processes{SETUP}", store_history=True).raise_error()
    yield shell
    shell.run_cell("cluster.stop()\n%unload_ext mpreg_lab")
    InteractiveShell.clear_instance()


def found_by(shell, cell):
    with capture_output(), warnings.catch_warnings(action="default"):
        shell.run_cell(cell, store_history=True).raise_error()
    return shell.user_ns["found"]


@pytest.mark.parametrize(
    ("magic", "loop"),
    [
        ("%%mpreg_parallel --always\n", "[is_quiet(n) for n in range(2)]"),
        ("", "parallel_map(is_quiet, range(2))"),
        ("", "[cluster.submit(is_quiet, n).result() for n in range(2)]"),
    ],
)
def test_the_filters_of_catch_warnings_hold_on_nodes_until_its_end(shell, magic, loop):
    assert found_by(shell, f"{magic}{STRICT}found = {loop}") == [True, False]
    assert found_by(shell, f"{magic}found = {loop}") == [True, True]


def test_a_parallel_loop_keeps_the_warnings_that_the_cell_records(shell):
    recording = "with warnings.catch_warnings(record=True) as log:\n    warnings.simplefilter('always')\n"
    cell = f"%%mpreg_parallel --always\n{recording}    quiet = [is_quiet(n) for n in range(4)]\n"

    assert found_by(shell, cell + "found = [str(each.message) for each in log]") == ["odd", "odd"]
