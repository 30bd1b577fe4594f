"""What an iteration prints appears while it runs, in Python's order, and once."""

import io
import sys
import textwrap

import pytest

from mpreg_lab.parallel_loops.runtime.replaying.early_prints import EarlyPrints, _WithoutShown
from mpreg_lab.parallel_loops.runtime.running import dispatch
from mpreg_lab.workflow.steps.output_codec import RunningPrints, find

pytestmark = pytest.mark.slow

SETUP = """
import sys, time, warnings
from concurrent.futures import ThreadPoolExecutor
def hold(n):
    end = time.monotonic() + 30
    while n == 0 and not os.path.exists({gate!r}) and time.monotonic() < end:
        time.sleep(0.01)
def train(n):
    print("epoch", n)
    hold(n)
    print("end", n)
    return n
def fail(n):
    return 1 / train(n)
"""


def has_printed(report):
    """Whether a report has the line with which the first iteration begins to wait."""
    return "epoch 0\n" in "".join(each.text for part in find(report, RunningPrints) for each in part.prints)


@pytest.fixture
def run(notebook, tmp_path, monkeypatch):
    """Runs a cell whose first iteration waits until the notebook has looked at its prints.

    Without `--independent`, that iteration then runs again in the notebook, because a file that it reads has changed.
    Returns what the cell had printed by then, the cell without the magic, and the cell with it.
    """
    gate = tmp_path / "gate"
    show = EarlyPrints.show
    monkeypatch.setattr(dispatch, "MOMENT_S", 0)

    def run(cell, flags="--independent", then=gate.touch):
        early = []

        def look(*args, **options):
            show(*args, **options)
            if not early and has_printed(args[1]):
                early.append(sys.stdout.getvalue())
                then()

        monkeypatch.setattr(EarlyPrints, "show", look)
        cell = textwrap.dedent(cell).strip()
        gate.touch()
        notebook.begin(SETUP.format(gate=str(gate)))
        plain = notebook.run(cell)
        gate.unlink()
        notebook.begin(SETUP.format(gate=str(gate)))
        seen = notebook.run(f"%%mpreg_parallel --always {flags}\n{cell}")
        gate.touch()
        return "".join(early), plain, seen

    return run


def test_the_oldest_iteration_prints_while_it_runs_unless_python_shows_something_else_first(run):
    loop = "best = total = 0\nfor n in range(3):\n"
    expected = {
        "out = [train(n) for n in range(3)]": "epoch 0\n",
        f"{loop}    total += train(n)": "epoch 0\n",
        f"{loop}    best = max(best, train(n))\n    print(best)": "epoch 0\n",
        f"{loop}    print('model', n, end=': ')\n    total += train(n)": "model 0: epoch 0\n",
        f"{loop}    print('a')\n    print('so far', total)\n    total += train(n)": "a\n",
        f"{loop}    print('a')\n    display(n)\n    total += train(n)": "a\n",
        "out = [list(ThreadPoolExecutor(1).map(train, [n])) for n in range(3)]": "epoch 0\n",
    }
    for cell, wanted in expected.items():
        early, plain, seen = run(cell)

        assert early == wanted, cell
        assert not seen.differences(plain), cell
        assert not seen.reasons, cell


def test_an_iteration_that_runs_again_does_not_print_twice(run):
    for flags in ("", "--independent", "--independent --retries 0"):
        early, plain, seen = run("out = [fail(n) for n in range(3)]", flags)

        assert early
        assert isinstance(seen.error, ZeroDivisionError)
        assert seen.printed == plain.printed == "epoch 0\nend 0\n", flags


def test_only_the_last_attempt_prints_however_long_the_first_one_takes(notebook, tmp_path, monkeypatch):
    gate = tmp_path / "gate"
    receive = dispatch.Dispatcher.receive

    def receive_and_open(dispatcher, show):
        logged = dispatcher.sent[0].logged

        def look():
            was_reported = has_printed(logged.table.printed.get(logged.key, ""))
            show()
            if was_reported:
                gate.touch()

        return receive(dispatcher, look)

    monkeypatch.setattr(dispatch, "MOMENT_S", 0)
    monkeypatch.setattr(dispatch.Dispatcher, "receive", receive_and_open)
    flaky = "from mpreg_lab import current_step\ndef flaky(n):\n    attempt = current_step().attempt\n"
    flaky += "    print('attempt', attempt)\n    return train(n) / (attempt - 1)"
    notebook.begin(SETUP.format(gate=str(gate)) + flaky)

    seen = notebook.run("%%mpreg_parallel --independent --retries 1\nout = [flaky(n) for n in range(2)]")

    assert (seen.error, seen.printed) == (None, "attempt 2\nepoch 0\nend 0\nattempt 2\nepoch 1\nend 1\n")


def test_a_loop_that_returns_to_the_notebook_repeats_no_print_and_no_warning(run):
    cell = "for n in range(3):\n    n or sys.stderr.write('a.py:1: UserWarning: odd\\n')\n    train(n)"
    for flags in ("", "--independent"):
        _, plain, seen = run(cell, flags)

        assert bool(seen.reasons) == (not flags)
        assert seen.said.count("odd") == 1
        assert seen.printed == plain.printed


def test_stop_keeps_the_prints_that_were_waiting(run):
    def stop():
        raise KeyboardInterrupt

    cell = "total = 0\nfor n in range(3):\n    print(total)\n    total += train(n)"

    early, _, seen = run(cell, then=stop)

    assert isinstance(seen.error, KeyboardInterrupt)
    assert (early, seen.printed) == ("", "epoch 0\n")


def test_a_timeout_keeps_the_prints(run, monkeypatch):
    monkeypatch.setattr(dispatch, "MOMENT_S", 100)

    _, _, seen = run("out = [train(n) for n in range(1)]", "--timeout 1.5", then=lambda: None)

    assert isinstance(seen.error, TimeoutError)
    assert seen.printed == "epoch 0\n"


def test_only_the_text_that_was_shown_is_left_out():
    cases = [
        ("a\nb\n", ["a", "\n", "b\nc\n"], "c\n"),
        ("a\nb", ["a\nbc\n"], "c\n"),
        ("a\nloss 1\n", ["a\nloss", " 2\n", "a\n"], "loss 2\na\n"),
        ("a\nloss 1", ["a\nloss 2\n"], "\nloss 2\n"),
        ("a\nb\n", ["a\n"], ""),
    ]
    for shown, writes, wanted in cases:
        stream = io.StringIO()

        _WithoutShown(stream, shown).writelines(writes)

        assert stream.getvalue() == wanted, (shown, writes)
