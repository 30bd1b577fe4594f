"""What the oldest running item of a `map` prints appears at once, and so does what the threads of a step print."""

import io
import threading
from contextlib import redirect_stderr, redirect_stdout

import pytest

from mpreg_lab import LocalCluster, current_step
from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.client.loop.live_output import LiveOutput
from mpreg_lab.engine.output import Printed
from mpreg_lab.workflow.steps.output_codec import Figure, encode, unmarked

FUNCTIONS = """
import contextlib, io, logging, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
def wait_for(path):
    end = time.monotonic() + 30
    while not os.path.exists(path) and time.monotonic() < end:
        time.sleep(0.01)
    return os.path.exists(path)
def train(n, gate):
    print("careful", n, file=sys.stderr)
    print(f"epoch {n}\\nloss", end="")
    was_seen = n > 0 or wait_for(gate)
    print(" low")
    return was_seen
def in_threads(n):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(print, "page", n).result()
        pool.submit(logging.getLogger("pages").warning, "slow page").result()
        with contextlib.redirect_stdout(io.StringIO()) as quiet:
            pool.submit(print, "hidden").result()
    return quiet.getvalue()
def beside_another(n, folder):
    open(f"{folder}/began {n}", "w").close()
    wait_for(f"{folder}/began {1 - n}")
    list(ThreadPoolExecutor(1).map(print, [f"page {n}"]))
    open(f"{folder}/printed {n}", "w").close()
    wait_for(f"{folder}/printed {1 - n}")
"""


@pytest.fixture(scope="module")
def functions():
    names = {"__name__": "__main__"}
    exec(FUNCTIONS, names)
    return names


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=2) as cluster:
        yield cluster


class Screen(io.StringIO):
    """Calls a function when a text appears."""

    def __init__(self, text, then):
        super().__init__()
        self.text, self.then = text, then

    def write(self, text):
        written = super().write(text)
        if self.text in text:
            self.then()
        return written


@pytest.mark.slow
def test_the_lines_of_the_first_item_appear_while_it_runs_and_on_their_streams(cluster, functions, tmp_path):
    gate = tmp_path / "gate"

    with redirect_stdout(Screen("epoch 0", gate.touch)) as out, redirect_stderr(io.StringIO()) as errors:
        were_seen = list(cluster.map(functions["train"], range(2), [str(gate)] * 2))

    assert were_seen == [True, True]
    assert out.getvalue() == "epoch 0\nloss low\nepoch 1\nloss low\n"
    assert errors.getvalue() == "careful 0\ncareful 1\n"


@pytest.mark.slow
def test_stop_and_timeouts_keep_all_that_the_item_has_printed(cluster, functions, tmp_path):
    gate = tmp_path / "gate"

    def stop():
        raise KeyboardInterrupt

    ways = [
        (KeyboardInterrupt, cluster, {}, stop),
        (TimeoutError, cluster, {"timeout": 2}, lambda: None),
        (TimeoutError, cluster.options(timeout=2), {}, lambda: None),
    ]
    for error, executor, options, then in ways:
        cluster.submit(abs, 0).result()  # The last cancellation has restarted the node, which must not use up the time.
        with redirect_stdout(Screen("epoch 0", then)) as out, pytest.raises(error):
            list(executor.map(functions["train"], [0], [str(gate)], **options))

        assert out.getvalue() == "epoch 0\nloss", options


@pytest.mark.slow
def test_the_threads_of_a_step_print_to_its_output(cluster, functions, capsys, caplog):
    hidden = list(cluster.map(functions["in_threads"], [1]))

    assert hidden == ["hidden\n"]
    out, errors = capsys.readouterr()
    assert out == "page 1\n"
    assert (errors + caplog.text).count("slow page") <= 1


@pytest.mark.slow
def test_a_message_names_the_log_if_several_steps_share_the_node(cluster, functions, tmp_path, capsys):
    list(cluster.map(functions["beside_another"], range(2), [str(tmp_path)] * 2))

    assert "".join(capsys.readouterr()).count("cluster.log('node-1')") == 1


def shown_of(writes):
    """Return what is written early and at the end, with a report after each write."""
    written = []
    output = LiveOutput(lambda text: written.append(unmarked(text)))
    printed = Printed()
    for text in writes:
        printed.write(text)
        output.show_lines(printed.news()[0])
    early = "".join(written)
    output.show_rest(printed.take())
    return early, "".join(written)[len(early) :]


def test_no_line_appears_twice_after_a_bar_or_a_figure():
    assert shown_of(["a \n", "\r10%", "\r99%", "\nb\n", "c"]) == ("a \n99%\nb\n", "c")
    assert shown_of(["0%\n", "\x1b[A\r50%\n", "\x1b[A\r99%\n"]) == ("0%\n", "99%\n")
    assert shown_of(["a\n", encode(Figure()), "b\n"]) == ("a\n", "[figure]\nb\n")


def test_only_the_last_attempt_prints_however_long_the_first_one_takes(monkeypatch, capsys):
    looks, was_reported = [], threading.Event()
    wait = Progress.wait

    def look(progress, *args):
        looks.extend(progress.run.table.printed.values())
        if len(looks) > 1:  # The loop has had its chance to show the report.
            was_reported.set()
        return wait(progress, *args)

    def flaky(item):
        print("attempt", current_step().attempt)  # noqa: T201
        assert was_reported.wait(60)
        return item / (current_step().attempt - 1)

    monkeypatch.setattr(Progress, "wait", look)
    with LocalCluster(1) as cluster:
        assert list(cluster.options(retries=1).map(flaky, [3])) == [3]

    assert capsys.readouterr().out == "attempt 2\n"
