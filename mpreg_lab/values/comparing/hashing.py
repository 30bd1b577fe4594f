"""The hash of 128 bits behind all digests.

It is xxh3, which is more than twenty times as fast as the hashes of Python. An environment that was set up for an
earlier release does not have it, and uses BLAKE2. Digests of the two never match, which only costs time.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable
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
