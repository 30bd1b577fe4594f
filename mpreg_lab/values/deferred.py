"""A cached result whose bytes only reach a worker if a step loads it. Its fingerprint suffices for further keys."""

from __future__ import annotations

from collections.abc import Callable

from .comparing.fingerprint import Fingerprint
from .payload import _NOT_LOADED, Packed, Payload


class Deferred(Payload):
    """A payload that fetches its packed form at the first use, and blocks meanwhile.

    Attributes:
        ticket: Identifies the result where it is kept.
    """

    __slots__ = ("_fetch", "_fetched", "_size_bytes", "ticket")

    def __init__(self, ticket: bytes, size_bytes: int, known: Fingerprint, fetch: Callable[[bytes], Packed]) -> None:
        super().__init__(_NOT_LOADED)
        self.ticket = ticket
        self._size_bytes = size_bytes
        self._fingerprint = known
        self._fetch = fetch

    @property
    def _packed(self) -> Packed | None:
        if self._fetched is None:
            self._packed = self._fetch(self.ticket)
        return self._fetched

    @_packed.setter
    def _packed(self, packed: Packed | None) -> None:
        self._fetched: Packed | None = packed

    def fingerprint(self) -> Fingerprint:
        return self._fingerprint

    @property
    def size_bytes(self) -> int:
        return self._size_bytes

    @property
    def packed_bytes(self) -> int:
        return self._size_bytes

    @property
    def memory_bytes(self) -> int:
        """Nothing, because it only lasts as long as its task, and must not be fetched to be moved."""
        return 0
