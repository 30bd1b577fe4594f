"""Reads an iterator for calls on threads with `share_values=True`.

Such calls should get the caller's own objects, but also each item as it was when the iterator yielded it. So each item
is copied, and gets its place back if it is unchanged when the iterator has ended. With a buffer, calls begin before
that is known, and keep the copies.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

from mpreg_lab.support.deprecation import warn_caller
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.reducers import CopyWarning


def originals_if_unchanged(items: list[Any], noted: Iterable[tuple[Any, Any, bytes]]) -> list[Any]:
    """Replace copies in the items of iterators that have ended.

    Args:
        noted: Each copy, its original, and the digest that the original had at that time.
    """
    digests: dict[int, bytes] = {}
    originals = {}
    for copy, original, digest in noted:
        if id(original) not in digests:
            digests[id(original)] = fingerprint(original).digest
        if digests[id(original)] == digest:
            originals[id(copy)] = original

    def restored(value: Any) -> Any:
        if id(value) in originals:
            return originals[id(value)]
        return tuple(map(restored, value)) if type(value) is tuple else value

    return list(map(restored, items)) if originals else items


class LostChanges:
    """Warns once if a call of a loop with a buffer has changed its copy of an item.

    Args:
        buffered: How many calls can be in progress.
    """

    def __init__(self, buffered: int) -> None:
        self._buffered = buffered
        self._waiting: deque[list[tuple[Any, bytes]]] = deque()
        """The new copies in the arguments of each call, with their digests."""
        self._latest: list[tuple[Any, bytes]] = []
        self._has_warned = False

    def note(self, copy: Any, _original: Any) -> None:
        """Note a copy for the call that is being read."""
        self._latest.append((copy, fingerprint(copy).digest))

    def watching(self, calls: Iterator[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
        """Yield the arguments of the calls, and check those that have left the buffer."""
        for arguments in calls:
            self._waiting.append(self._latest)
            self._latest = []
            self.check(running=self._buffered)
            yield arguments

    def check(self, running: int = 0) -> None:
        """Check all calls, except for the latest ones that may be running."""
        while len(self._waiting) > running:
            copies = self._waiting.popleft()
            if not self._has_warned and any(fingerprint(copy).digest != digest for copy, digest in copies):
                self._has_warned = True
                warn_caller(
                    "a call has changed a copy of its item, because with buffersize, an iterator could change an item "
                    "during its call. For share_values=True to pass your own objects, use a list, or no buffersize",
                    CopyWarning,
                )
