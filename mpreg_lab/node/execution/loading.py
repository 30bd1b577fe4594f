"""Loads the functions that a client sends to a node."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine.calling.changed_copies import restore_variables
from mpreg_lab.engine.calling.usage import has_own_process
from mpreg_lab.errors import (
    FunctionError,
    MpregError,
    UnserialisableResultError,
)
from mpreg_lab.node.functions import Function, FunctionTable, function_name
from mpreg_lab.protocol.messages import (
    Register,
)
from mpreg_lab.types import FunctionName

from .unloaded_functions import UnloadedFunction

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


class Restored(NamedTuple):
    """Loading it gives variables of a registered function these values, by their names in `Parts`."""

    function: FunctionName
    values: dict[str, Any]


async def load_functions(message: Register, table: FunctionTable) -> tuple[dict[FunctionName, Function], float]:
    """Return the functions in a message (none if it contains classes), and the processor time for loading them.

    They are loaded in a thread, because they may import modules.

    Args:
        table: The functions that the node has so far.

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
    if isinstance(functions, Restored):
        if (registered := table.get(functions.function)) is not None:
            await asyncio.to_thread(_restore, registered[0], functions.values)
        return {}, took_s
    if isinstance(functions, list):
        _latest_classes[:] = functions
        return {}, took_s
    if not isinstance(functions, dict):
        raise FunctionError(f"only a dict of functions can be registered, not {functions!r:.60}")
    return {function_name(function, name): function for name, function in functions.items()}, took_s


def _restore(function: Function, values: dict[str, Any]) -> None:
    if type(function) is UnloadedFunction:
        # Its pickle has its own variables unchanged. Those of modules and classes belong to other functions too.
        if function.function is None and not any("." in name for name in values):
            return
        function = function.load()
    restore_variables(function, values)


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
