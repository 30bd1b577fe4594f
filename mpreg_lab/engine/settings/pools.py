"""Pools of `multiprocessing` in steps, with functions that another program has defined."""

from __future__ import annotations

from types import FunctionType
from typing import Any

from mpreg_lab.values.payload import Payload


def send_code() -> None:
    """Let the pools of this process send functions and classes of `__main__` as code.

    By default, they are sent by name, but `__main__` does not contain those that this process has received.
    """
    from multiprocessing.reduction import ForkingPickler  # The import takes 10 ms; only node processes need it.

    ForkingPickler.reducer_override = _reduce  # type: ignore[method-assign]


def set_authkey(key: bytes) -> None:
    """Set the key with which proxies connect to their managers."""
    import multiprocessing  # as in `send_code`

    multiprocessing.current_process().authkey = key


def _reduce(_: object, value: Any) -> Any:
    if isinstance(value, (FunctionType, type)) and value.__module__ == "__main__":
        head, buffers = Payload.as_code(value, None).pack()
        return _load, (bytes(head), tuple(map(bytes, buffers)))
    return NotImplemented


def _load(head: bytes, buffers: tuple[bytes, ...]) -> Any:
    send_code()  # The results can be objects of such classes.
    return Payload.packed(head, buffers).value()
