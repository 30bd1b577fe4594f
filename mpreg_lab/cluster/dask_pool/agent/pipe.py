"""How a worker and its child exchange messages and values. Both import this module, so it must not import Dask."""

from __future__ import annotations

import pickle
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import IO, Any, ClassVar

Stored = list[bytes | memoryview]
"""The head and the buffers of a packed value."""
Passed = tuple[str, Sequence[Any]]
"""The path of a file and the lengths of the parts in it, or an empty path and the parts themselves."""

FILE_BYTES = 1_000_000
"""A value of this size passes through a file."""
STARTED = b"mpreg_lab has started\n"
"""Precedes the first message of a child. Python can print other lines before."""
_ALIGNMENT = 64


class Pipe:
    """Messages are tuples of built-in values: a number, a verb, and its arguments. Any thread can send."""

    def __init__(self, incoming: IO[bytes], outgoing: IO[bytes]) -> None:
        self._incoming, self._outgoing = incoming, outgoing
        self._sending = threading.Lock()

    def send(self, *message: Any) -> None:
        """Send a message, unless the other process has ended. Blocks while that process does not read."""
        with self._sending, suppress(OSError, ValueError):
            _Pickler(self._outgoing, 5).dump(message)
            self._outgoing.flush()

    def receive(self) -> tuple[Any, ...]:
        """Wait for a message. It is empty if the other process has ended."""
        try:
            message: tuple[Any, ...] = _Unpickler(self._incoming).load()
        except (EOFError, OSError, pickle.UnpicklingError):
            return ()
        return message


class _Pickler(pickle.Pickler):
    dispatch_table: ClassVar = {memoryview: lambda view: (memoryview, (pickle.PickleBuffer(view),))}  # type: ignore[misc]


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> type:
        if (module, name) != ("builtins", "memoryview"):
            raise pickle.UnpicklingError(f"{module}.{name} is not a built-in value")
        return memoryview


def write(file: IO[bytes], parts: Stored) -> None:
    """Write the parts of a value, each at a position that suits arrays."""
    for part in parts:
        file.write(part)
        file.write(bytes(-len(part) % _ALIGNMENT))


def split(content: memoryview, lengths: Sequence[int]) -> Iterator[memoryview]:
    """Undo `write`."""
    at = 0
    for length in lengths:
        yield content[at : at + length]
        at += length + -length % _ALIGNMENT
