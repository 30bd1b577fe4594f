"""Notices requests that fail. Code that catches such an error returns a result that the cache must not keep."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Any

from mpreg_lab.support.patches import Define, Patch, Patches, private_patch

from .hooks import current_ledgers

_ANSWERS = (HTTPStatus.NOT_FOUND, HTTPStatus.GONE)
"""These statuses say something about the item, and would be the same next time."""
_TRY_ALL_ADDRESSES = "create_connection"
"""It is no error if one address of a host refuses. The callers of these functions are watched instead."""


def keep_out_of_cache(reason: str) -> None:
    """Prevent that the result of the current call is cached."""
    for ledger in current_ledgers():
        ledger.problem = ledger.problem or reason


def watch_requests(ledger: object) -> None:
    """Keep the result of the call with this ledger out of the cache if one of its requests fails."""
    _patches.hold(ledger)
    _watched.add(ledger)


def stop_watching_requests(ledger: object) -> None:
    """Undo `watch_requests`. It can be called repeatedly."""
    if ledger in _watched:
        _watched.discard(ledger)
        _patches.release(ledger)


def _note(what: object) -> None:
    if not _watched.isdisjoint(current_ledgers()):
        keep_out_of_cache(f"a request has failed ({what})")


def _note_status(response: Any) -> None:
    status = getattr(response, "status_code", None) or getattr(response, "status", None)
    if isinstance(status, int) and status >= HTTPStatus.BAD_REQUEST and status not in _ANSWERS:
        _note(f"status {status}")


def _noting(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            result = original(*args, **kwargs)
        except Exception as error:
            if not isinstance(error, BlockingIOError) and sys._getframe(1).f_code.co_name != _TRY_ALL_ADDRESSES:
                _note(type(error).__name__)
            raise
        _note_status(result)
        return result

    return call


def _noting_async(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    async def call(*args: Any, **kwargs: Any) -> Any:
        try:
            result = await original(*args, **kwargs)
        except BaseException as error:  # A timeout cancels it.
            _note(type(error).__name__)
            raise
        _note_status(result)
        return result

    return call


def _watching(*names: str, awaited: str = "") -> Define:
    """Watch functions and methods of a module, such as "Client.send"."""

    def define(module: Any) -> Iterator[Patch]:
        for name in filter(None, (*names, awaited)):
            kind, _, attribute = name.rpartition(".")
            owner = getattr(module, kind, None) if kind else module
            if owner is not None:
                yield Patch(owner, attribute, _noting_async if name == awaited else _noting)

    return define


_watched: set[object] = set()
_patches = Patches(
    {
        "socket": _watching("create_connection", "getaddrinfo", "socket.connect", "socket.recv", "SocketIO.readinto"),
        "http.client": _watching("HTTPConnection.endheaders", "HTTPConnection.getresponse", "HTTPResponse.read"),
        "urllib3.connectionpool": _watching("HTTPConnectionPool.urlopen"),
        "requests.sessions": _watching("Session.send"),
        "aiohttp.client": lambda module: private_patch(
            module, "ClientSession._request", _noting_async, "a call with a failed request can be cached"
        ),
        **dict.fromkeys(("httpx", "httpx2"), _watching("Client.send", awaited="AsyncClient.send")),
    }
)
