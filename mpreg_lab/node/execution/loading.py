"""Loads the functions and the items that a client sends to a node."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import sys
from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling.usage import has_own_process
from mpreg_lab.errors import (
    FunctionError,
    MpregError,
    UnserialisableResultError,
)
from mpreg_lab.node.functions import Function, function_name
from mpreg_lab.protocol.messages import (
    Call,
    OfLoop,
    Register,
)
from mpreg_lab.types import FunctionName, RunId
from mpreg_lab.values.blocks import Block, arguments_of, item_at, items_for_calls, items_in
from mpreg_lab.values.items import Item

KEPT_BLOCKS = 16
"""Items are sent in order, so a node is done with older blocks. Keeping all would copy the whole input to each node."""
_latest_classes: list[type] = []
"""Keeps the latest versions of classes alive. Otherwise, loading an old result would restore an earlier version."""


class Imports:
    """Loading it imports libraries, and registers no function."""

    def __init__(self, libraries: list[str]) -> None:
        self._libraries = libraries

    def __reduce__(self) -> tuple[Any, ...]:
        return _import_libraries, (self._libraries,)


def _import_libraries(libraries: list[str]) -> dict[FunctionName, Function]:
    for library in libraries:
        with contextlib.suppress(Exception):  # The steps that need it report the error.
            importlib.import_module(library)
    return {}


async def load_functions(message: Register) -> tuple[dict[FunctionName, Function], float]:
    """Return the functions in a message (none if it contains classes), and the processor time for loading them.

    They are loaded in a thread, because they may import modules.

    Raises:
        FunctionError: If they cannot be loaded on this node, or are not callable.
    """
    loop = asyncio.get_running_loop()
    loaded: asyncio.Future[Any] = loop.create_future()

    def load() -> None:
        began_s = runtime.thread_time()
        try:
            value, error = message.functions.value(), None
        except MpregError as exc:
            value, error = None, exc
        with contextlib.suppress(RuntimeError):  # the node was stopped and its loop closed
            loop.call_soon_threadsafe(_settle, loaded, (value, runtime.thread_time() - began_s), error)

    # Not in the thread pool of the loop: Python waits for these threads at exit, and an import may never end.
    runtime.Thread(target=_import_in, args=([load],), name="mpreg-loads-functions", daemon=True).start()
    try:
        functions, took_s = await loaded
    except UnserialisableResultError as exc:
        raise FunctionError(f"a function cannot be loaded on the node: {exc}") from exc
    if isinstance(functions, list):
        _latest_classes[:] = functions
        return {}, took_s
    if not isinstance(functions, dict):
        raise FunctionError(f"only a dict of functions can be registered, not {functions!r:.60}")
    return {function_name(function, name): function for name, function in functions.items()}, took_s


def _import_in(work: list[Callable[[], None]]) -> None:
    """Call the function in a list, without keeping it. If it imports modules in a node process, never return.

    A native library can take the thread that imports it for the main one. On Windows, the allocator of polars crashes
    in later threads if that one has ended.
    """
    modules = len(sys.modules)
    work.pop()()
    if has_own_process() and len(sys.modules) > modules:
        runtime.Event().wait()


def _settle(loaded: asyncio.Future[Any], value: Any, error: MpregError | None) -> None:
    if loaded.done():
        return
    if error is None:
        loaded.set_result(value)
    else:
        loaded.set_exception(error)


class LoadedBlocks:
    """The blocks that a node has unpickled last. A block arrives again with each batch or single item of it.

    Args:
        numbered: The values that the blocks refer to.
        have_states: Whether items may have closures or objects with `__del__` in common, and so always need copies.
    """

    def __init__(self, numbered: Sequence[Any] = (), *, have_states: bool = False) -> None:
        self._numbered = numbered
        self._have_states = have_states
        self._lock = runtime.Lock()
        self._blocks: dict[tuple[RunId, int], _Loaded] = {}
        """By the run and the key of the first item. The one that was used last comes last."""

    def items(self, run: RunId, first: int, block: Block, loop: OfLoop | None = None) -> Sequence[Item]:
        """Same as `items_in`, for the block that begins with this key. Can be called on any thread."""
        if block.value.is_loaded or block.count == 1:  # A single item can have any size.
            return items_in(block, self._numbered)
        with self._lock:
            loaded = self._blocks.pop((run, first), None) or _Loaded()
            self._blocks[run, first] = loaded
            if len(self._blocks) > KEPT_BLOCKS:
                del self._blocks[next(iter(self._blocks))]
        with loaded.lock:
            if loaded.items is None:
                load = items_in if loop is None or loop.has_retries or self._have_states else items_for_calls
                loaded.items = load(block, self._numbered)
            return loaded.items

    def with_item(self, run: RunId, call: Call) -> tuple[Call, float]:
        """Return a call with its item in `arguments`, and the time that this has taken."""
        item = call.item
        assert item is not None
        began_s = runtime.monotonic()
        items = self.items(run, call.key - item.position, item.block, call.loop)
        arguments = arguments_of(item_at(items, item.position), item.shared)
        return replace(call, arguments=arguments, item=None), runtime.monotonic() - began_s

    def forget(self, run: RunId) -> None:
        """Release the blocks of a run."""
        with self._lock:
            self._blocks = {place: loaded for place, loaded in self._blocks.items() if place[0] != run}


class _Loaded:
    """The items of one block. Other threads wait while one unpickles them."""

    def __init__(self) -> None:
        self.lock = runtime.Lock()
        self.items: Sequence[Item] | None = None
