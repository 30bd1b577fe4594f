"""The flags --threads and --jobs of workflow cells."""

import os

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab import Client
from mpreg_lab.client.calls import advice
from mpreg_lab.errors import MagicError
from mpreg_lab.view.reports.state import headline
from mpreg_lab.view.summaries import slowness
from tests.notebook.magics.test_magics import run, shell  # noqa: F401
from tests.support.waiting import until

SETUP = """
import os, threading, time
def meet(x):
    has_seat = seats.acquire(blocking=False)  # A bare call would count as a change, which keeps a loop in order.
    position = barrier.wait(20) if x is not None else None
    time.sleep(0.02)
    left = seats.release()
    return x if has_seat else "one too many"
def nap(x, seconds=0.03):
    time.sleep(seconds)
    return x
def process(): return os.getpid()
"""


@pytest.fixture
def said(shell):  # noqa: F811
    shell.run_cell(SETUP, store_history=True)

    def said(cell):
        with capture_output() as output:
            shell.run_cell(cell, store_history=True).raise_error()
        return "\n".join([output.stdout, output.stderr, *(each.data["text/plain"] for each in output.outputs)])

    return said


@pytest.mark.parametrize(
    ("cell", "count"),
    [
        ("--threads --jobs 12\nout = [meet(x) for x in range(24)]", 12),
        ("--threads -j 12\nxs = nap(list(range(24)))\nout = [meet(x) for x in xs]", 12),
        ("--threads -j 12\nxs = [meet(x) for x in range(24)]\nout = [abs(x) for x in xs]", 12),
        ("--threads -j 12 --assign\nout = []\nfor x in range(24):\n    out.append(meet(x))", 12),
        ("--threads\nout = [meet(x) | limit(40) for x in range(80)]", 40),
        ("--threads -j 3\nout = [meet(x) | limit(40) for x in range(6)]", 3),
        ("--threads -j 40\nout = [meet(x) | limit(3) for x in range(6)]", 3),
        ("--jobs 2\nother = [meet(None) for x in range(4)]\nout = [meet(x) for x in range(4)]", 2),
    ],
)
def test_so_many_steps_run_at_once_also_in_a_rerun(shell, said, cell, count):  # noqa: F811
    # The barrier needs so many calls at once, and the semaphore has no room for more. The times in the record cannot
    # tell: each shifts by as much as a busy machine delays its report.
    said(f"%mpreg start 1 --slots 4\nbarrier = threading.Barrier({count})\nseats = threading.Semaphore({count})")

    said(f"%%mpreg -o done {cell}")

    first = shell.ev("done")
    assert first in shell.ev("cluster.runs")
    for done in (first, first.rerun()):
        assert done["out"] == list(range(2 * count))
        assert "other" not in cell or done["other"] == [None] * 4


def test_threads_call_the_current_functions_of_the_cluster(shell, said):  # noqa: F811
    said("%mpreg start 1")
    for factor in (2, 3):
        said(f"cluster.register(lambda x: {factor} * x, name='scale')")

        said("%%mpreg --threads -o done\na = scale(5)")

        assert shell.ev("done['a']") == 5 * factor


def test_cells_on_threads_and_on_nodes_use_each_others_results(shell, said):  # noqa: F811
    said("%mpreg start 1")
    text = said("%%mpreg --cache -o one\na = nap(1)")
    text += said("%%mpreg --cache --threads -o two\nb = nap(a + one['a'])")
    text += said("%%mpreg --cache -o three\nc = nap(b + two['b'])")

    assert shell.ev("three['c']") == 4
    assert "outdated" not in text


def test_the_cache_and_its_checks_work_on_threads(shell, said):  # noqa: F811
    cell = "%%mpreg --cache --threads -o done {}\nout = [nap(x) for x in range(3)]"
    said(cell.format(""))

    assert "3 cached" in said(cell.format("--jobs 2"))
    said(cell.format("--dry-run"))
    assert "outdated" not in repr(shell.ev("done")).replace("0 outdated", "")
    assert "3 " in said(cell.format("--check"))


@pytest.mark.slow
def test_only_the_cell_with_the_flag_runs_in_the_notebook(shell, said):  # noqa: F811
    for flag in ("--threads", "", "--threads", "--jobs 1"):
        said(f"%%mpreg --always {flag} -o done\nwhere = process()")

        assert (shell.ev("done['where']") == os.getpid()) == (flag == "--threads")


def test_flags_that_cannot_hold_are_refused(shell, said):  # noqa: F811
    said("%mpreg start one=gpu")
    with Client(shell.ev("cluster.url")) as shell.user_ns["client"]:
        for cell, fact in [
            ("--jobs 0\na = nap(1)", "must not be 0"),
            ("--threads --jobs 1025\na = nap(1)", "1024"),
            ("--threads\na = nap(1) @ 'gpu'", "'a' asks for"),
            ("--threads -c client\na = echo(1)", "Client"),
            ("--jobs -2 -c client\na = echo(1)", "Client"),
        ]:
            with pytest.raises(MagicError, match=fact):
                said(f"%%mpreg {cell}")


@pytest.mark.slow
def test_a_slow_run_names_the_flags_once_if_they_would_help(said, monkeypatch):
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    monkeypatch.setattr(advice, "_said", set())
    for module in (advice, slowness):
        monkeypatch.setattr(module, "WORTH_ADVICE_S", 1.0)
    said("%mpreg start 1 --slots 1")
    fan_out = "\nout = [nap(x, 0.3) | limit({}) for x in range(6)]"

    assert "--threads" not in said("%%mpreg\na = nap(1, 0.5)\nb = nap(a, 0.5)\nc = nap(b, 0.5)")
    assert "--threads" not in said("%%mpreg" + fan_out.format(1))
    assert "--threads" not in said("%%mpreg --jobs 1" + fan_out.format(20))
    assert "with --threads --jobs" in said("%%mpreg" + fan_out.format(20))
    assert "--threads" not in said("%%mpreg" + fan_out.format(20))


@pytest.mark.parametrize(
    ("flags", "options", "words"),
    [
        ("", "limit(20)", "2 running, 4 waiting for a free slot"),
        ("", "limit(20, per_node=True)", "2 running, 4 waiting for a free slot"),
        ("", "rate(20)", "2 running, 4 waiting for a free slot"),
        ("", "limit(2)", "2 running, 4 waiting for limit(2)"),
        ("", "limit(1, per_node=True)", "1 running, 5 waiting for limit(1, per_node=True)"),
        ("", "limit(20) | rate(1, per=600)", "1 running, 5 waiting for rate(1, per=600)"),
        ("--threads -j 3", "limit(20)", "3 running, 3 waiting for a free job (3 at once)"),
        ("--threads -j 3", "limit(3)", "3 running, 3 waiting for limit(3)"),
    ],
)
def test_the_view_names_what_the_steps_wait_for(shell, said, flags, options, words):  # noqa: F811
    said("%mpreg start 1 --slots 2\ngate = threading.Event()\ndef stuck(x): gate.wait(60)")

    said(f"%%mpreg --detach -o done {flags}\nout = [stuck(x) | {options} for x in range(6)]")

    try:
        until(lambda: headline(shell.ev("done.record")).endswith(words))
    finally:
        shell.ev("done.cancel(), gate.set()")
