"""Reads an iterator for calls on threads with `share_values=True`.

Such calls should get the caller's own objects, but also each item as it was when the iterator yielded it. So each item
is copied when it is read. Before the calls begin, the original replaces the copy if it has not changed. With a buffer,
the iterator then pauses until those calls have ended, because it could change an item during its call.

A call may itself wait for a later item, so the pause has a time limit. After it, some reads overlap the calls, and a
change can come from either side. What the iterator has done so far then decides: if it has changed an item, these
calls get copies. Otherwise they get the originals, and one warning appears if a read leaves one of these changed.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, NamedTuple

from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import owns_parts
from mpreg_lab.values.copies.reducers import CopyWarning

_BACKOFF = 8
"""Each pause that expires lets this many times as many reads overlap as the one before."""


class _Read(NamedTuple):
    """The objects that the calls of one refill of the buffer have received.

    Attributes:
        stop: The position after its last item.
        is_held: Whether other code, such as the iterator, may refer to one of the items, or to a part of one.
        lent: The originals by their ids. Empty unless `is_held`.
        copies: Each copy, with its digest before the calls.
    """

    stop: int
    is_held: bool
    lent: dict[int, Any]
    copies: list[tuple[Any, bytes]]


class Originals:
    """The objects that iterators have yielded, with their copies.

    Attributes:
        recent: The latest objects by their ids, each with the copy that is used again if it has not changed.
    """

    def __init__(self) -> None:
        self.recent: OrderedDict[int, tuple[Any, Any]] = OrderedDict()
        self._originals: dict[int, Any] = {}
        self._copies: list[tuple[Any, int, bytes]] = []
        """Each copy, with the id of its original and the digest that the original had at that time."""
        self._overlapping_reads = 0
        """How many further reads may overlap calls that use objects which the iterator may hold."""
        self._expired_pauses = 0
        self._changes_items = False
        """Whether the iterator is known to change what it has yielded."""
        self._reads: deque[_Read] = deque()
        """Those whose calls may still run."""
        self._exposed: dict[int, tuple[Any, bytes]] = {}
        """The originals that must not change during the current read, with their digests."""
        self._has_warned_of_copy = False
        self._has_warned_of_overlap = False

    @property
    def pauses_iterator(self) -> bool:
        """Whether the next read should wait until all calls have ended."""
        return not self._overlapping_reads and any(read.is_held for read in self._reads)

    @property
    def needs_copies(self) -> bool:
        """Whether a yielded object is copied and passed to `note`. Otherwise, it is passed to `lend`."""
        return not self._overlapping_reads or self._changes_items

    def end_pause(self) -> None:
        """Let the next reads overlap the calls. One slow call ends only one pause, and calls that wait end few."""
        self._overlapping_reads = _BACKOFF**self._expired_pauses
        self._expired_pauses += 1

    def note(self, copy: Any, original: Any) -> None:
        """Note a copy that was just made."""
        self._originals[id(original)] = original
        self._copies.append((copy, id(original), fingerprint(original).digest))

    def lend(self, original: Any) -> None:
        """Note an object that a call gets in any case."""
        self._originals[id(original)] = original
        self._expose(original)

    def restored(self, items: list[Any], stop: int) -> list[Any]:
        """Return the items of `stop` calls, with the unchanged originals in place of their copies. See `release`."""
        as_copies = self._changed()
        if as_copies:
            self._reads.append(_Read(stop, False, {}, self._digests_of_copies(as_copies)))
        return self._restored(items, as_copies)

    def begin_read(self, ended: int) -> None:
        """Prepare a refill of the buffer, after the first `ended` calls have ended."""
        self.release(ended)
        for read in self._reads:
            for original in read.lent.values():
                self._expose(original)

    def end_read(self, calls: list[tuple[Any, ...]], stop: int) -> list[Any]:
        """Same as `restored`, for a refill that ends before the position `stop`. Returns a flat list."""
        self.recent.clear()  # Its references would count.
        is_held = not owns_parts(self._originals)
        as_copies = {key for _, key, _ in self._copies} if self._overlapping_reads else self._changed()
        if as_copies and len(calls) > 1:
            # The iterator has had no chance to change its last item. Expect the same as for the one before.
            keys = {id(copy): key for copy, key, _ in self._copies}
            for before, last in zip(_objects_in(calls[-2]), _objects_in(calls[-1]), strict=False):
                if keys.get(id(before)) in as_copies and id(last) in keys:
                    as_copies.add(keys[id(last)])
        self._changes_items |= bool(as_copies)
        if self._originals:
            lent = {key: original for key, original in self._originals.items() if is_held and key not in as_copies}
            self._reads.append(_Read(stop, is_held, lent, self._digests_of_copies(as_copies)))
        self._overlapping_reads = max(0, self._overlapping_reads - 1)
        self._check_exposed()
        return self._restored(list(chain.from_iterable(calls)), as_copies)

    def release(self, ended: int) -> None:
        """Forget the objects of the first `ended` calls. Warn once if a call has changed a copy."""
        while self._reads and self._reads[0].stop <= ended:
            copies = self._reads.popleft().copies
            if not self._has_warned_of_copy and _has_any_changed(copies):
                self._has_warned_of_copy = True
                warn_caller(
                    "a call has changed a copy of its item. The call got a copy despite share_values=True, because the "
                    "iterator changed an item after yielding it. Yield a new object for each item",
                    CopyWarning,
                )

    def _digests_of_copies(self, keys: set[int]) -> list[tuple[Any, bytes]]:
        return [(copy, fingerprint(copy).digest) for copy, key, _ in self._copies if key in keys]

    def _expose(self, original: Any) -> None:
        if not self._has_warned_of_overlap and id(original) not in self._exposed:
            self._exposed[id(original)] = original, fingerprint(original).digest

    def _check_exposed(self) -> None:
        exposed, self._exposed = self._exposed, {}
        if _has_any_changed(exposed.values()):
            self._has_warned_of_overlap = True
            self._overlapping_reads = 0  # The call that ended the pause may only have been slow.
            warn_caller(
                "with share_values=True and buffersize, an item changed while both the iterator and calls were "
                "running. If the iterator changed it, the results of those calls may be wrong. Yield a new object "
                "for each item, or pass a list",
                CopyWarning,
            )

    def _changed(self) -> set[int]:
        digests = {key: fingerprint(original).digest for key, original in self._originals.items()}
        return {key for _, key, digest in self._copies if digests[key] != digest}

    def _restored(self, items: list[Any], as_copies: set[int]) -> list[Any]:
        originals = {id(copy): self._originals[key] for copy, key, _ in self._copies if key not in as_copies}
        self._originals.clear()
        self._copies.clear()
        self.recent.clear()
        return [_replaced(item, originals) for item in items] if originals else items


def _has_any_changed(digests: Iterable[tuple[Any, bytes]]) -> bool:
    return any(fingerprint(value).digest != digest for value, digest in digests)


def _objects_in(value: Any) -> Iterator[Any]:
    if type(value) is tuple:
        yield from chain.from_iterable(map(_objects_in, value))
    else:
        yield value


def _replaced(value: Any, originals: dict[int, Any]) -> Any:
    if id(value) in originals:
        return originals[id(value)]
    if type(value) is tuple:
        return tuple(_replaced(part, originals) for part in value)
    return value
