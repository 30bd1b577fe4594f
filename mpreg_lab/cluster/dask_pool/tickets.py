"""Keeps large cached results in the program when a worker looks them up.

The worker gets a *ticket* with the size and the fingerprint, and the note by which it checks the files of the result.
It reports a hit with that ticket, and only asks for the bytes if a step loads them.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from itertools import count
from weakref import WeakValueDictionary

from mpreg_lab.values.comparing.fingerprint import from_trailer, trailer_of
from mpreg_lab.values.deferred import Deferred
from mpreg_lab.values.payload import Packed, Payload

from .agent.pipe import Stored
from .marks import size_of
from .wire import payload_of

TICKET_BYTES = 10_000
"""A smaller result is sent at once. The key of the next step would load it anyway, because it may be a path."""
_PREFIX = b"\0ticket"  # No pickle begins so.
_FIELDS = struct.Struct("<QQ")
"""A serial number, and the size of the result."""


class Tickets:
    """The results for which workers have tickets."""

    def __init__(self) -> None:
        self._numbers = count()
        self._results = WeakValueDictionary[bytes, Payload]()
        self._unreported: dict[bytes, Payload] = {}

    def issue(self, entry: Stored) -> Stored:
        """Return an entry of the cache with a ticket in place of its result, unless the worker needs the result."""
        *parts, note = entry
        size_bytes = size_of(parts)
        if size_bytes < TICKET_BYTES or (known := from_trailer(parts[0])) is None:
            return entry
        ticket = _PREFIX + _FIELDS.pack(next(self._numbers), size_bytes) + trailer_of(known)
        self._results[ticket] = self._unreported[ticket] = payload_of(parts)
        return [ticket, note]

    def get(self, ticket: bytes) -> Payload | None:
        """Return a result. None: no call needs it any more."""
        return self._results.get(ticket)

    def take(self, ticket: bytes) -> Payload | None:
        """Like `get`, for a hit. From now on, the ticket is valid as long as the caller keeps the result."""
        return self._unreported.pop(ticket, None) or self.get(ticket)

    def release_unreported(self) -> None:
        """Release the results that were no hits. No call may be running."""
        self._unreported.clear()


def payload_for(packed: Packed, fetch: Callable[[bytes], Packed]) -> Payload:
    """Return the payload for a packed value or a ticket, on a worker."""
    head, buffers = packed
    if head[: len(_PREFIX)] != _PREFIX or (known := from_trailer(head)) is None:
        return Payload.packed(head, buffers)
    _, size_bytes = _FIELDS.unpack_from(head, len(_PREFIX))
    return Deferred(bytes(head), size_bytes, known, fetch)
