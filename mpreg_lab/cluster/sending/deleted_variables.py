"""Notices when the program lets go of a large variable that a named function has taken to the nodes.

Python does not report `del`. A weak reference would not help, because the copy of the function has the value too.
"""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from typing import Any

from mpreg_lab.cluster.launcher import Launcher
from mpreg_lab.errors import MpregError
from mpreg_lab.node.cache.call_keys import forget_all_runs
from mpreg_lab.types import FunctionName
from mpreg_lab.values.payload import Payload

from .versions import FunctionVersions

_CHECK_S = 1.0


class DeletedVariables:
    """Checks the variables while functions have large ones. Must be used on the loop of the cluster.

    Args:
        release: A method that is called for each function whose large variables were deleted or replaced.
        collect: A method that frees the garbage here and on the nodes.

    Attributes:
        has_garbage: Whether a function with large variables was removed or sent again since the last collection.
    """

    def __init__(
        self,
        versions: FunctionVersions,
        release: Callable[[FunctionName], Awaitable[None]],
        collect: Callable[[], Awaitable[None]],
    ) -> None:
        self.has_garbage = False
        self._versions = versions
        self._collect = weakref.WeakMethod(collect)
        self._release = weakref.WeakMethod(release)
        self._releasing = asyncio.Lock()
        self._senders = 0
        self._task: asyncio.Task[None] | None = None
        self._is_due = False

    @asynccontextmanager
    async def sending(self) -> AsyncIterator[None]:
        """Release nothing while functions are sent in this context, and watch them afterwards."""
        async with self._releasing:
            self._senders += 1
        try:
            yield
        finally:
            self._senders -= 1
        self._check_later()

    def _check_later(self) -> None:
        if not self._is_due and (self.has_garbage or self._versions.with_large_variables()):
            self._is_due = True
            # The timer must not keep the cluster alive, to which the variables of functions can refer.
            asyncio.get_running_loop().call_later(_CHECK_S, _start_check, weakref.ref(self), context=Context())

    async def _check(self) -> None:
        async with self._releasing:
            release = self._release()
            for name in self._versions.with_large_variables():
                if release is not None and not self._senders and self._versions.replaced(name):
                    with suppress(MpregError):  # The next call of the function reports it.
                        await release(name)
        # While a function is being sent, its nodes still hold the old one.
        if self.has_garbage and not self._senders and (collect := self._collect()) is not None:
            self.has_garbage = False
            with suppress(MpregError):  # A node has ended.
                await collect()
        self._is_due = False
        self._check_later()


def _start_check(reference: weakref.ref[DeletedVariables]) -> None:
    if (variables := reference()) is not None:
        variables._task = asyncio.create_task(variables._check())


async def collect_garbage(launcher: Launcher) -> None:
    """Free the copies of functions here and on the nodes. A helper is in a cycle with the global variables."""
    gc.collect()
    await launcher.on_each({handle: handle.load(Payload(_Collection())) for handle in launcher.alive})


class _Collection:
    def __reduce__(self) -> tuple[Any, ...]:
        return _collect_on_node, ()


def _collect_on_node() -> None:
    forget_all_runs()  # A run that has ended stays known for its results.
    gc.collect()
