"""Load packed values. This is the only module that unpickles data."""

from __future__ import annotations

import pickle
from typing import Any

from .mappings import writable

Packed = tuple[bytes | memoryview, tuple[bytes | memoryview, ...]]
"""A pickled value: its head and its buffers. A named tuple would take longer to create than most pickles."""


def loads(packed: Packed) -> Any:
    """Unpickle a value. Its buffers are not modified, and can be used again."""
    head, buffers = packed
    # Arrays become views of the buffers, which are shared with other users of the value.
    return pickle.loads(head, buffers=buffers and writable(buffers))  # noqa: S301 - the sender has the token
