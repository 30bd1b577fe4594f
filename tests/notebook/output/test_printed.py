"""Where the output of steps is displayed, in a real kernel: with the step, and in the cell that started the run."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator

import pytest
from jupyter_client.blocking.client import BlockingKernelClient

from tests.notebook.real_kernel import WAIT_S, real_kernel, run_cell

pytestmark = [pytest.mark.slow]

# Logging is configured before the package is imported, because its handler keeps a reference to the stream. The package
# also changes the class of existing progress bars.
SETUP = """
    import logging, sys, threading, warnings
    logging.basicConfig(level="INFO", format="%(message)s")
    from tqdm.auto import tqdm, trange
    closed = tqdm(range(2))
    closed.close()
    %load_ext mpreg_lab
"""
CLUSTER = """
    %mpreg start 2;
    go = threading.Event()

    @cluster.function
    def noisy(x):
        print("printed", x)
        print("to stderr", x, file=sys.stderr)
        warnings.warn(f"warned {x}")
        logging.getLogger("mine").info("logged %s", x)
        return x

    @cluster.function
    def late(x):
        go.wait()
        print("late", x)
        logging.warning("late too %s", x)
"""
NOISE = (
    "printed {0}\nto stderr {0}\nnotebook cell:8: UserWarning: warned {0}\n"
    '  warnings.warn(f"warned {{x}}")\nlogged {0}\n'
)


@pytest.fixture(scope="module")
def kernel() -> Iterator[BlockingKernelClient]:
    with real_kernel(SETUP) as kernel:
        run_cell(kernel, CLUSTER)
        yield kernel


def run(kernel: BlockingKernelClient, code: str) -> str:
    """Run a cell that must not fail, and return what it prints. Output that belongs to another cell is marked."""
    cell = kernel.execute(textwrap.dedent(code))
    printed = ""
    while True:
        message = kernel.get_iopub_msg(timeout=WAIT_S)
        kind, content = message["msg_type"], message["content"]
        own = message["parent_header"].get("msg_id") == cell
        assert kind != "error", content["traceback"]
        if kind == "stream":
            printed += content["text"] if own else f"IN ANOTHER CELL: {content['text']}"
        if kind == "status" and own and content["execution_state"] == "idle":
            return printed


def test_the_output_of_a_step_is_under_its_cell_and_in_its_record(kernel: BlockingKernelClient):
    assert run(kernel, "%%mpreg_workflow -o one\na = noisy(1)") == NOISE.format(1)
    assert run(kernel, "print(one.record.steps['a'].printed, end='')") == NOISE.format(1)


def test_what_a_single_call_prints_is_printed_by_its_cell(kernel: BlockingKernelClient):
    assert run(kernel, "cluster.call('noisy', 2);") == NOISE.format(2)
    assert run(kernel, "await cluster.call_async('noisy', 3);") == NOISE.format(3)


def test_the_outputs_of_two_detached_runs_are_separate_and_not_printed_by_a_cell(kernel: BlockingKernelClient):
    assert run(kernel, "%%mpreg_workflow --detach -o first\na = late('one') | on('node-1')") == ""
    assert run(kernel, "%%mpreg_workflow --detach -o second\na = late('two') | on('node-2')") == ""

    text = run(kernel, "go.set(); first.wait(); second.wait(); print('mine')")

    assert text == "mine\n"
    assert run(kernel, "print(first.record.steps['a'].printed, second.record.steps['a'].printed, end='')") == (
        "late one\nlate too one\n late two\nlate too two\n"
    )


def test_runs_of_two_threads_at_once(kernel: BlockingKernelClient):
    text = run(
        kernel,
        """
        from mpreg_lab import Step, Workflow
        runs = {}
        def begin(x): runs[x] = cluster.run(Workflow([Step("a", "noisy", (x,))]))
        threads = [threading.Thread(target=begin, args=(x,)) for x in "xy"]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads];
        """,
    )

    assert text == ""
    for x in "xy":
        assert f"printed {x}\nto stderr {x}\n" in run(kernel, f"print(runs['{x}'].record.steps['a'].printed)")


def test_the_streams_are_restored_when_the_last_cluster_ends(kernel: BlockingKernelClient):
    run(kernel, "%mpreg stop")

    assert run(kernel, "print(type(sys.stdout).__name__, type(logging.root.handlers[0].stream).__name__)") == (
        "OutStream OutStream\n"
    )
    assert run(kernel, "logging.info('mine')") == "mine\n"
    run_cell(kernel, CLUSTER)


def test_the_notebook_bars_of_tqdm_are_text_in_steps_and_widgets_elsewhere(kernel: BlockingKernelClient):
    bars = """
        import pandas as pd

        class Named(tqdm):
            def __init__(self, *args, name, **options):
                super().__init__(*args, desc=name, **options)

        @cluster.function
        def loops():
            for _ in trange(2, desc="outer", display=False):
                for _ in Named(range(3), name="inner", leave=False, disable=None):
                    pass
            tqdm.pandas(desc="rows")
            pd.Series([1, 2]).progress_apply(abs)
            with tqdm(total=4, desc="half") as bar:
                bar.reset(total=8)
                bar.update(4)

        @cluster.function
        async def awaits():
            async for _ in tqdm(range(2), desc="async"):
                pass
    """
    run(kernel, bars)

    shown = run(kernel, "%%mpreg_workflow -o barred\na = loops()\nb = awaits()")
    assert [line.partition(":")[0] for line in shown.splitlines()] == ["outer", "rows", "half", "async"]

    shown = "print([line.split('|')[0] for step in 'ab' for line in barred.record.steps[step].printed.splitlines()])"
    assert run(kernel, shown) == "['outer: 100%', 'rows: 100%', 'half:  50%', 'async: 100%']\n"
    assert run(kernel, "print(type(tqdm(range(2)).container).__name__)") == "TqdmHBox\n"
    assert run(kernel, "closed.close()") == ""
