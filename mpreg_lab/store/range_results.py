"""The small results of a range of items, as one value of a store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from mpreg_lab.values.items import payload_of, with_classes_once, with_classes_shared
from mpreg_lab.values.payload import Packed

RESULTS = -(1 << 41)
"""The base key of these values. The range that starts at step n has the key RESULTS - n."""
ELSEWHERE: list[Any] = []
"""Stands for a result that is a value of its own, or was not saved. No SmallResult is a list."""


def pack_results(briefs: Sequence[Any]) -> Packed:
    """Return the value for a SmallResult or ELSEWHERE for each step."""
    return msgspec.msgpack.encode(with_classes_once(list(briefs))), ()


def unpack_results(packed: Packed) -> list[Any]:
    """Undo `pack_results`. Nothing is unpickled."""
    return with_classes_shared(msgspec.msgpack.decode(packed[0], type=list))


def result_at(briefs: Sequence[Any], position: int) -> Packed | None:
    """Return one result as it would be saved alone. None: the range does not have it."""
    if position >= len(briefs) or briefs[position] == ELSEWHERE:
        return None
    return payload_of(briefs[position]).pack()
