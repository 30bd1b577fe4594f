"""`%mpreg debug` in a real kernel, whose frontend answers the prompts of IPython's debugger."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from jupyter_client.blocking.client import BlockingKernelClient

from tests.notebook.real_kernel import WAIT_S, real_kernel, run_cell

SETUP = """
%load_ext mpreg_lab
%mpreg start 2
import asyncio

@cluster.function
def train(data, rate):
    if rate > 1:
        raise ValueError(f"a rate of {rate} is too high")
    return rate * sum(data)

@cluster.function
async def fetch(page):
    await asyncio.sleep(0)
    return 1 / page
"""
WORKFLOW = """%%mpreg_workflow -o run
data  = echo([1, 2])
score = train(data, 2)
page  = fetch(0)
next  = fetch(1)"""


@pytest.fixture(scope="module")
def kernel() -> Iterator[BlockingKernelClient]:
    with real_kernel(SETUP) as kernel:
        assert "a rate of 2 is too high" in entered(kernel, WORKFLOW)
        yield kernel


def entered(kernel: BlockingKernelClient, cell: str, *answers: str) -> str:
    """Run a cell, answer its prompts, and return its output without colours."""
    left = list(answers)
    shown: list[str] = []

    def answer(message: object) -> None:
        kernel.input(left.pop(0) if left else "q")

    def show(message: dict[str, Any]) -> None:
        content = message["content"]
        shown.append(content.get("text") or "\n".join(content.get("traceback", ())))

    kernel.execute_interactive(cell, allow_stdin=True, stdin_hook=answer, output_hook=show, timeout=WAIT_S)
    assert not left, "the debugger has ended before the last answer"
    return re.sub(r"\x1b\[[\d;]*m", "", "".join(shown))


def test_a_step_is_debugged_corrected_and_run_again(kernel: BlockingKernelClient):
    said = entered(kernel, "%mpreg debug", "p data, rate", "q")

    assert "raise ValueError" in said
    assert "([1, 2], 2)" in said

    run_cell(kernel, "def train(data, rate): return 7")
    assert "returned 7" in entered(kernel, "%mpreg debug score run")
    entered(kernel, "%mpreg rerun run --from score -o again")
    assert entered(kernel, "print(again['score'])") == "7\n"


def test_an_async_function_is_debugged_while_the_kernel_runs_its_event_loop(kernel: BlockingKernelClient):
    assert "ZeroDivisionError: division by zero" in entered(kernel, "%mpreg debug page run", "p page", "q")
    assert "---> 14     return 1 / page" in entered(kernel, "%mpreg debug next run", "next", "continue")
    assert entered(kernel, "await asyncio.sleep(0); print('alive')") == "alive\n"


def test_a_run_of_which_only_the_record_is_left_cannot_be_debugged(kernel: BlockingKernelClient):
    run_cell(kernel, "from mpreg_lab import Run\nsaved = Run.from_json(run.to_json())")

    said = entered(kernel, "%mpreg debug score saved")

    assert "DebugError: the arguments of step 'score' are gone: only the record of this run is left" in said
