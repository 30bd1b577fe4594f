"""An event loop in virtual time. Instead of waiting for the next timer, it sets its clock to the time of that timer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from itertools import count
from typing import Any

__all__ = ["DeadlockError", "VirtualTimeLoop"]


_MOST_TURNS = 100_000
"""More turns without waiting than any scenario needs."""


class DeadlockError(Exception):
    """Virtual time does not advance: everything waits for something else, or callbacks schedule each other forever."""


class VirtualTimeLoop(asyncio.BaseEventLoop):
    """The scheduler of asyncio, without sockets and without waiting.

    Attributes:
        on_call: Receives the reports of the functions in `computing.py`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.on_call: Callable[[str, str], None] = lambda _, __: None
        self.now_s = 100.0
        self._selector = _JumpingClock(self)
        self._tasks = count(1)
        self.set_task_factory(self._make_task)  # type: ignore[arg-type]  # typeshed wants a generic protocol

    def time(self) -> float:
        return self.now_s

    def _make_task(
        self, loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **options: Any
    ) -> asyncio.Task[Any]:
        return _OrderedTask(coroutine, next(self._tasks), loop=loop, **options)

    # BaseEventLoop requires these methods of its subclasses.

    def _process_events(self, _: object) -> None:
        """Do nothing: there are no sockets."""

    def _write_to_self(self) -> None:
        """Do nothing: the loop never blocks, so it need not be woken."""


class _JumpingClock:
    """Replaces the selector, in which other event loops wait."""

    def __init__(self, loop: VirtualTimeLoop) -> None:
        self._loop = loop
        self._turns = 0

    def select(self, timeout_s: float | None) -> tuple[()]:
        if timeout_s is None:
            raise DeadlockError("everything waits, and no timer is set")
        self._turns = 0 if timeout_s > 0 else self._turns + 1
        if self._turns > _MOST_TURNS:
            raise DeadlockError(f"the loop has not waited for {_MOST_TURNS} turns")
        self._loop.now_s += max(0.0, timeout_s)
        return ()

    def close(self) -> None:
        """Do nothing: there are no resources to release."""


class _OrderedTask(asyncio.Task[Any]):
    """A task with its number as hash, so that sets of tasks have the same order in every process."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], number: int, **options: Any) -> None:
        self._number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._number
