"""Wait for a condition that no event announces. It imports no library, because functions on nodes use it too."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

PATIENCE_S = 60.0
"""Long enough for a busy machine, and shorter than the limit of a test, whose message says less."""
_INTERVAL_S = 0.01


def wait_for(condition: Callable[[], T], patience_s: float = PATIENCE_S) -> T:
    """Return the first true value of the condition, or its last false one when the time is up."""
    end_s = time.monotonic() + patience_s
    while not (found := condition()) and time.monotonic() < end_s:
        time.sleep(_INTERVAL_S)
    return found


def until(condition: Callable[[], T], patience_s: float = PATIENCE_S) -> T:
    """Return the first true value of the condition. Fail when the time is up."""
    __tracebackhide__ = True
    found = wait_for(condition, patience_s)
    assert found, f"the condition is still {found!r} after {patience_s} s"
    return found


async def until_async(condition: Callable[[], T], patience_s: float = PATIENCE_S) -> T:
    """Wait as `until` does, while the event loop runs. A simulated loop supplies its own time."""
    async with asyncio.timeout(patience_s):
        while not (found := condition()):  # noqa: ASYNC110
            await asyncio.sleep(_INTERVAL_S)
    return found
