"""Awaits the calls of an async function that is sent with them, such as a partial function or a method.

The entry node does not see such a function, so its calls take slots. With `n_jobs`, they give them up while they wait.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Coroutine
from concurrent.futures import CancelledError
from typing import Any

from mpreg_lab.node.functions import Function
from mpreg_lab.step_context import cancel_with_step, release_slot


def call_on_loop(loop: asyncio.AbstractEventLoop, function: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Call a function. If it returns a coroutine, wait for it without a slot.

    All coroutines run on the node's loop, because a semaphore or a client that they share belongs to one loop.
    """
    result = function(*args, **kwargs)
    if not inspect.iscoroutine(result):
        return result
    future = asyncio.run_coroutine_threadsafe(_outcome_of(result), loop)
    cancel_with_step(future)
    try:
        with release_slot():
            value, error = future.result()
    except CancelledError:
        try:
            loop.call_soon_threadsafe(_close_unstarted, result)
        except RuntimeError:  # The loop was closed.
            _close_unstarted(result)
        raise
    if error is not None:
        raise error
    return value


async def _outcome_of(coroutine: Coroutine[Any, Any, Any]) -> tuple[Any, BaseException | None]:
    try:
        return await coroutine, None
    except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the loop
        return None, error


def _close_unstarted(coroutine: Coroutine[Any, Any, Any]) -> None:
    """Close the coroutine of a call that was cancelled before its start. Python would warn that it was not awaited."""
    if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
        coroutine.close()
