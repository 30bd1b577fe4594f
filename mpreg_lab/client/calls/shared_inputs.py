"""Reads an iterator for calls on threads with `share_values=True`.

Such calls should get the caller's own objects, but also each item as it was when the iterator yielded it. So each item
is copied when it is read. Before the calls begin, the original replaces the copy if it has not changed. With a buffer,
the iterator then must not continue until those calls have ended, because it could change an item during its call.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any

from mpreg_lab.support.deprecation import warn_caller
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import owns_parts
from mpreg_lab.values.copies.reducers import CopyWarning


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
        self._kept: list[Any] = []
        """The copies that the latest calls have got, because the iterator has changed their originals."""
        self._digests_of_kept: list[bytes] = []
        self._has_warned = False

    def note(self, copy: Any, original: Any) -> None:
        """Note a copy that was just made."""
        self._originals[id(original)] = original
        self._copies.append((copy, id(original), fingerprint(original).digest))

    def are_held_elsewhere(self) -> bool:
        """Whether other code, such as the iterator, may refer to one of the noted objects, or to a part of one."""
        self.recent.clear()  # Its references would count.
        return not owns_parts(self._originals)

    def restored(self, items: list[Any]) -> list[Any]:
        """Return the items with the unchanged originals in place of their copies, and forget the noted objects."""
        digests = {key: fingerprint(original).digest for key, original in self._originals.items()}
        changed = {key for _, key, digest in self._copies if digests[key] != digest}
        originals = {id(copy): self._originals[key] for copy, key, _ in self._copies if key not in changed}
        self._kept = [copy for copy, key, _ in self._copies if key in changed]
        self._originals.clear()
        self._copies.clear()
        self.recent.clear()
        return [_replaced(item, originals) for item in items] if originals else items

    def watch_copies(self) -> None:
        """Note the state of the copies that `restored` has left, before their calls begin."""
        self._digests_of_kept = [fingerprint(copy).digest for copy in self._kept]

    def warn_of_lost_changes(self) -> None:
        """Warn once if a call has changed one of the watched copies."""
        watched = zip(self._kept, self._digests_of_kept, strict=False)
        if not self._has_warned and any(fingerprint(copy).digest != digest for copy, digest in watched):
            self._has_warned = True
            warn_caller(
                "a call has changed a copy of its item. The call got a copy despite share_values=True, because the "
                "iterator changed the item after yielding it. Yield a new object for each item",
                CopyWarning,
            )


def _replaced(value: Any, originals: dict[int, Any]) -> Any:
    if id(value) in originals:
        return originals[id(value)]
    if type(value) is tuple:
        return tuple(_replaced(part, originals) for part in value)
    return value
