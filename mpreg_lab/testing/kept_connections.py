"""Finds the connections that belong to fixtures of a wider scope, such as those in the pool of an HTTP client."""

from __future__ import annotations

import asyncio
import gc
import logging
import socket
import sys
import threading
import traceback
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import FrameType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.values.inspection.libraries import module_of

Ends = frozenset[str]
"""The two addresses of a connection, which are equal for its sockets."""

_MOST_OBJECTS = 200_000
_LEAD_EVERYWHERE = (type, ModuleType, FrameType, asyncio.AbstractEventLoop, logging.Logger)
_OF_ALL_TESTS = ("_pytest", "pluggy", "mpreg_lab")


def connections_of(fixtures: Iterable[object]) -> set[Ends]:
    """Return the connections whose sockets are parts of these values."""
    return {ends for fixture in fixtures for ends in _ends_of(_parts(fixture))}


def serves_one_of(thread: threading.Thread, connections: set[Ends]) -> bool:
    """Return whether a thread of `socketserver`, as in `ThreadingHTTPServer`, serves one of some connections."""
    frame = sys._current_frames().get(thread.ident or 0)
    frames = [] if frame is None else [each for each, _ in traceback.walk_stack(frame)]
    requests = [each.f_locals.get("request") for each in frames if each.f_globals.get("__name__") == "socketserver"]
    return not connections.isdisjoint(_ends_of(requests))


def _ends_of(values: Iterable[Any]) -> Iterator[Ends]:
    for value in values:
        if issubclass(type(value), socket.socket) and value.family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError):  # It is closed, or listens.
                yield frozenset("{}:{}".format(*address) for address in (value.getsockname(), value.getpeername()))


def _parts(fixture: object) -> Iterator[object]:
    seen = {id(fixture): fixture}
    waiting: deque[Any] = deque([fixture])
    while waiting:
        value = waiting.popleft()
        yield value
        kind = type(value)
        # What a server has accepted is kept only if a fixture has the other end too.
        if issubclass(kind, (*_LEAD_EVERYWHERE, threading.Thread)) or module_of(kind).startswith(_OF_ALL_TESTS):
            continue
        parts = value.__closure__ or () if kind is FunctionType else gc.get_referents(value)
        for part in filter(gc.is_tracked, parts):
            if id(part) not in seen and len(seen) < _MOST_OBJECTS:
                seen[id(part)] = part
                waiting.append(part)
