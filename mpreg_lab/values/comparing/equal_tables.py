"""Recognizes a table that was read before, as the items of a fan-out each get a copy of one table.

Taking a table apart for its fingerprint takes several times as long as hashing its pickle. Each byte still counts.
"""

from __future__ import annotations

import pickle
import sys
from typing import Any

from mpreg_lab.values.copies.class_rules import adapter

from .fingerprint import Fingerprint
from .hashing import combined, digest_of
from .lasting import LastingFingerprints

_MOST_BYTES = 16 << 20
"""The time for a larger table goes into its bytes, which a new table would have hashed twice."""
_MOST_TABLES = 64

_known: dict[bytes, Fingerprint] = {}


class TableFingerprints(LastingFingerprints):
    """Lasting fingerprints, of which those of plain tables are remembered by their pickles."""

    def __call__(self, value: Any) -> Fingerprint:
        if not _is_plain_table(value):
            return super().__call__(value)
        buffers: list[pickle.PickleBuffer] = []
        head = pickle.dumps(value, 5, buffer_callback=buffers.append)
        key = combined(digest_of(head), *[digest_of(buffer.raw()) for buffer in buffers])
        found = _known.get(key)
        if found is None:
            if len(_known) >= _MOST_TABLES:
                _known.clear()
            found = _known[key] = super().__call__(value)
        return found


def _is_plain_table(value: Any) -> bool:
    pandas = sys.modules.get("pandas")
    if pandas is None or type(value) not in (pandas.DataFrame, pandas.Series) or value.attrs:
        return False
    if adapter("pandas").attributes_set_on(value):  # Its pickle lacks them.
        return False
    arrays = [*adapter("pandas").blocks_of(value), *value.axes]
    # Other objects may be the user's, whose pickles run code.
    if any(each.dtype.kind == "O" and not isinstance(each.dtype, pandas.StringDtype) for each in arrays):
        return False
    names = [axis.name for axis in value.axes] + ([value.name] if value.ndim == 1 else [])
    has_plain_names = all(name is None or type(name) in (str, int) for name in names)
    return has_plain_names and sum(each.nbytes for each in arrays) <= _MOST_BYTES
