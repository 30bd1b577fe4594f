"""How a worker and its child exchange messages and values. Both import this module, so it must not import Dask."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import IO, Any

import msgpack  # type: ignore[import-untyped]  # Dask depends on it

Stored = list[bytes | memoryview]
"""The head and the buffers of a packed value."""
Passed = tuple[str, Sequence[Any]]
"""The path of a file and the lengths of the parts in it, or an empty path and the parts themselves."""

FILE_BYTES = 1_000_000
"""A value of this size passes through a file."""
STARTED = b"mpreg_lab has started\n"
"""Precedes the first message of a child. Python can print other lines before."""
_ALIGNMENT = 64
_LONG_BYTES = 1 << 16
"""Longer strings of bytes follow their message, so that they are not copied."""


class Pipe:
    """Messages are tuples of built-in values: a number, a verb, and its arguments. Any thread can send."""

    def __init__(self, incoming: IO[bytes], outgoing: IO[bytes]) -> None:
        self._incoming, self._outgoing = incoming, outgoing
        self._sending = threading.Lock()

    def send(self, *message: Any) -> None:
        """Send a message, unless the other process has ended. Blocks while that process does not read."""
        long: Stored = []
        head = msgpack.packb(_without_long(message, long), unicode_errors="surrogatepass")
        with self._sending, suppress(OSError, ValueError):
            self._outgoing.writelines((len(head).to_bytes(8), head, *long))
            self._outgoing.flush()

    def receive(self) -> tuple[Any, ...]:
        """Wait for a message. It is empty if the other process has ended. Lists arrive as tuples."""
        try:
            head, options = self._read(0, self._read(0, (8).to_bytes())), {"unicode_errors": "surrogatepass"}
            message: tuple[Any, ...] = msgpack.unpackb(head, use_list=False, ext_hook=self._read, **options)
        except EOFError, OSError:
            return ()
        return message

    def _read(self, _: int, length: bytes) -> bytes:
        if len(content := self._incoming.read(size_bytes := int.from_bytes(length))) < size_bytes:
            raise EOFError
        return content


def _without_long(value: Any, long: Stored) -> Any:
    if isinstance(value, tuple | list):
        return [_without_long(each, long) for each in value]
    if isinstance(value, bytes | memoryview) and len(value) > _LONG_BYTES:
        long.append(value)
        return msgpack.ExtType(0, len(value).to_bytes(8))
    return value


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
