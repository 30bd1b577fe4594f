"""Warns if steps on several threads use one connection or open file at the same time, which can mix up their data.

    cursor = database.cursor()
    def total(customer):
        cursor.execute(QUERY, [customer])
        return cursor.fetchone()    # Another thread may have executed its query in between.

A running call registers the connections that its function can reach. It warns if another call has registered one of
them, unless the function also reaches a lock.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.comparing.parts import variables_of
from mpreg_lab.values.copies import step_warnings
from mpreg_lab.values.copies.differences import warn_once
from mpreg_lab.values.inspection.libraries import is_library, is_own_module, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.wrappers import layers_of, user_function

from .watch import Called, Watch, Work

_MOST_HELPERS = 50
_LOCKS = ("lock", "RLock", "Semaphore", "BoundedSemaphore", "Condition")

_users: dict[int, list[object]] = {}
"""The calls that are running, by the address of a connection that they can reach."""
_lock = runtime.Lock()


def watch_connections(work: Work, called: Called) -> Watch | None:
    """Register the connections of a function until the watch is closed. None: it reaches no connection."""
    given, known = called.function, called.known
    function = user_function(given)
    run = called.run_with_equal_copies(work)
    if type(function) is not FunctionType or not known.without_connection.needs_search(function.__code__, run):
        return None
    owner = next((each.__self__ for each in layers_of(given) if type(each) is MethodType), None)
    found = _connections(function, owner)
    if not found:
        return None
    known.without_connection.count = 0
    call = _UsedConnections(found)
    with _lock:
        shared = [found[address] for address in found if address in _users]
        for address in found:
            _users.setdefault(address, []).append(call)
    try:
        for name, connection, noun in shared:
            text = (
                f"several steps use the {noun} {name!r} at the same time, so they can mix up each other's data. Open "
                "one in each step or in a helper with @mpreg_lab.per_thread, guard it with a threading.Lock, or run "
                "the steps with limit(1)"
            )
            step_warnings.keep_doubt(Notice(NoticeKind.SHARED_CONNECTION, (name,), text))  # It warns only once.
            warn_once(connection, text)
    except BaseException:  # The warning is an error.
        call.close()
        raise
    return call


class _UsedConnections(Watch):
    def __init__(self, found: dict[int, Any]) -> None:
        self._found = found

    def close(self) -> None:
        with _lock:
            for address in self._found:
                _users[address].remove(self)
                if not _users[address]:
                    del _users[address]


def _connections(function: FunctionType, owner: object) -> dict[int, tuple[str, object, str]]:
    """Return the connections of a function and its helpers by address, with name and noun. None if it has a lock."""
    found: dict[int, tuple[str, object, str]] = {}
    for user, name, value in _reached_variables(function, owner):
        if type(value).__name__ in _LOCKS:
            return {}
        if noun := _noun(value, user.__code__.co_names):
            found[id(value)] = name, value, noun
    return found


def _reached_variables(function: FunctionType, owner: object) -> Iterator[tuple[FunctionType, str, Any]]:
    """Yield the variables of a function and of its helpers, each with the function that names it."""
    functions = [function]
    for each in functions:
        for name, value in _variables(each, owner if each is function else None):
            if type(value) is not FunctionType:
                yield each, name, value
            elif value not in functions and len(functions) < _MOST_HELPERS and not is_library(module_of(value)):
                functions.append(value)


def _variables(function: FunctionType, owner: object) -> Iterator[tuple[str, Any]]:
    """Yield the variables of a function, and the attributes that it names of the user's modules and objects."""
    if is_library(module_of(function)):
        return
    for name, value in (("self", owner), *variables_of(function)):
        yield name, value
        kind = type(value)
        is_own_object = kind.__dictoffset__ and not is_library(module_of(kind))
        if is_own_object or (type(value) is ModuleType and is_own_module(value)):
            attributes = vars(value)
            yield from [(f"{name}.{key}", attributes[key]) for key in function.__code__.co_names if key in attributes]


def _noun(value: object, used: tuple[str, ...]) -> str:
    """Return what a value is, if only one thread at a time can use it. `used`: the attributes that the code names."""
    kind = type(value)
    has = partial(attribute_of, kind)
    if issubclass(kind, io.IOBase):
        return "" if getattr(value, "name", None) in ("<stdout>", "<stderr>", "stdout", "stderr") else "open file"
    if has("execute") and (has("fetchall") or has("rollback")):
        return "" if "cursor" in used and has("cursor") else "connection"  # Each cursor has its own rows.
    return "connection" if has("recv") and has("fileno") else ""
