"""Async functions that are sent with their calls."""

import asyncio
import inspect
from concurrent.futures import CancelledError

import pytest

from mpreg_lab.node.execution import awaiting


def test_the_coroutine_of_a_call_that_is_cancelled_before_its_start_is_closed(monkeypatch):
    async def ask():
        raise AssertionError

    coroutine = ask()
    monkeypatch.setattr(awaiting, "cancel_with_step", lambda future: future.cancel())

    with asyncio.Runner() as runner:
        with pytest.raises(CancelledError):
            awaiting.call_on_loop(runner.get_loop(), lambda: coroutine)
        runner.run(asyncio.sleep(0))

    assert inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED
