"""The hash of 128 bits behind all digests.

It is xxh3, which is more than twenty times as fast as the hashes of Python. An environment that was set up for an
earlier release does not have it, and uses BLAKE2. Digests of the two never match, which only costs time.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Iterable
from typing import Any

new_hash: Callable[..., Any]
"""Returns an object with the methods `update` and `digest`. It can be given the first bytes."""
digest_of: Callable[[Any], bytes]

try:
    import xxhash

    new_hash, digest_of = xxhash.xxh3_128, xxhash.xxh3_128_digest
except ImportError:
    new_hash = functools.partial(hashlib.blake2b, digest_size=16)
    digest_of = lambda data: new_hash(data).digest()  # noqa: E731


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
