"""Takes the large parts out of a packed value, and puts them back on a worker.

A *group* is the head, a large buffer, or consecutive small buffers. Its *mark* follows from its content, and takes its
place in the value. Dask holds the group with the mark as a further, first part.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby

from mpreg_lab.node.execution.caller import INLINE_BYTES
from mpreg_lab.values.comparing.hashing import digest_of

from .agent.pipe import Passed, Stored
from .files import read

_PREFIX = b"mpreg_lab: on Dask as "
_MOST_GROUPS = 64
"""About this many buffers of a value are groups of their own. Each one is an input of all tasks that use the value."""


def groups_of(parts: Stored) -> Iterator[Stored]:
    """Divide the parts of a value so that an array is the same group in all values that contain it."""
    head, *buffers = parts
    yield [head]
    limit_bytes = INLINE_BYTES
    if sum(len(buffer) > limit_bytes for buffer in buffers) > _MOST_GROUPS:
        limit_bytes = size_of(buffers) // _MOST_GROUPS
    for is_large, consecutive in groupby(buffers, lambda buffer: len(buffer) > limit_bytes):
        if is_large:
            yield from ([buffer] for buffer in consecutive)
        else:
            yield [*consecutive]


def size_of(parts: Stored) -> int:
    """Return the number of bytes in some parts."""
    return sum(map(len, parts))


def mark_for(group: Stored) -> bytes:
    """Return the mark of a group."""
    return _PREFIX + digest_of(b"".join(map(digest_of, group)))


class Groups:
    """The groups that a worker has lent for a task or an order."""

    def __init__(self, lent: Iterable[Passed]) -> None:
        self._by_mark = {bytes(read(value)[0]): value for value in lent}

    def is_mark(self, part: bytes | memoryview) -> bool:
        """Return whether a part stands for one of the groups."""
        return part[: len(_PREFIX)] == _PREFIX and bytes(part) in self._by_mark

    def put_back(self, marked: Stored) -> Stored:
        """Return the parts of a value, with groups in place of their marks."""
        parts: Stored = []
        for part in marked:
            # It is read for each mark. Two equal arrays in one mapping would see each other's changes.
            parts += read(self._by_mark[bytes(part)])[1:] if self.is_mark(part) else [part]
        return parts
