"""The hash of 128 bits behind all digests.

It is xxh3, which is more than twenty times as fast as the hashes of Python.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import xxhash

new_hash: Callable[..., Any] = xxhash.xxh3_128
"""Returns an object with the methods `update` and `digest`. It can be given the first bytes."""
digest_of: Callable[[Any], bytes] = xxhash.xxh3_128_digest


class InPieces:
    """Has the fingerprint of a `memoryview` of all its pieces, which are never joined.

    Args:
        pieces: They are read once. Each can be made when its turn comes.
        item_format: That of the view.
    """

    def __init__(self, pieces: Iterable[Any], size_bytes: int, item_format: str) -> None:
        self._pieces = pieces
        self.size_bytes = size_bytes
        self.item_format = item_format

    def digest(self) -> bytes:
        """Return the digest of the bytes."""
        found = new_hash()
        for piece in self._pieces:
            found.update(piece)
        return bytes(found.digest())


def combined(*digests: bytes | str) -> bytes:
    """Return one digest for a sequence of digests and words."""
    return digest_of(b"".join(pieces_of(*digests)))


def pieces_of(*digests: bytes | str) -> list[bytes]:
    """Return the bytes that `combined` reads for each digest or word."""
    data = [item if isinstance(item, bytes) else item.encode("utf-8", "surrogatepass") for item in digests]
    return [b"%d:%b" % (len(item), item) for item in data]
