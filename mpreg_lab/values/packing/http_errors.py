"""Takes apart the errors of urllib and aiohttp, which refer to their connections. Callers catch them by class."""

from __future__ import annotations

import io
from contextlib import suppress
from typing import Any

from mpreg_lab.values.copies.reducers import exception_parts
from mpreg_lab.values.inspection.libraries import module_of

_BODY_WAIT_S = 2.0
"""The time that a server has for each piece of the body of an error. It may never end its answer."""


def sendable_parts(error: BaseException) -> tuple[Any, Any, Any]:
    """Same as `exception_parts`, without the connections of an HTTP error."""
    bases = {(module_of(base), base.__name__) for base in type(error).__mro__}
    if ("urllib.error", "HTTPError") in bases:
        _keep_body(error)
    make, args, state = exception_parts(error)
    if type(state) is dict and any(module.startswith("aiohttp.") for module, _ in bases):
        return make, _detached(args), {name: _detached(value) for name, value in state.items()}
    return make, args, state


def _keep_body(error: Any) -> None:
    """Replace the open response in an error of urllib by its unread rest, so that original and copy can read it."""
    response = vars(error).get("fp")
    if response is None:
        return
    if type(response) is not io.BytesIO:
        error.fp = error.file = io.BytesIO(_rest_of(response))
        error._closer.close()
        error._closer.file = error.fp
    for name, value in vars(error).copy().items():
        if callable(value) and hasattr(value, "_closer"):  # The error keeps each method of its file that was used.
            delattr(error, name)


def _rest_of(response: Any) -> bytes:
    with suppress(AttributeError, OSError):  # It is closed, or has no socket.
        response.fp.raw._sock.settimeout(_BODY_WAIT_S)
    pieces = []
    with suppress(Exception):  # The status and the headers matter more than a body that is cut off.
        while piece := response.read1():
            pieces.append(piece)
    return b"".join(pieces)


def _detached(value: Any) -> Any:
    """Return a part of an error of aiohttp with plain headers, and without TLS contexts and earlier responses."""
    kind = type(value)
    if issubclass(kind, tuple):
        items = [_detached(item) for item in value if type(item).__name__ != "ClientResponse"]
        return tuple.__new__(kind, items)
    if module_of(kind).startswith("multidict."):
        return value.copy()
    if (module_of(kind), kind.__name__) == ("ssl", "SSLContext"):
        return True  # It stands for the default context.
    return value
