"""What clients know about the entries of the cache: a packed result, and JSON about it in a further buffer."""

from __future__ import annotations

import json

from mpreg_lab.values.payload import Packed, Payload
from mpreg_lab.workflow.cache_notes import CacheNote

NUMBERED = b"numbered"
"""Follows a pickle that refers to the classes and functions of its call by number. Unpickling ignores it."""


def result_of(note: CacheNote, entry: Packed | None) -> Payload | None:
    """Return the result of a step from its entry in the cache. None if that was replaced, or needs its call to load."""
    if entry is None or not entry[1] or entry[0][-len(NUMBERED) :] == NUMBERED:
        return None
    head, (*buffers, text) = entry
    try:
        about = json.loads(bytes(text))
        is_same = (about["result"], about["computed_at"]) == (note.result, note.computed_at)
    except ValueError, LookupError, TypeError:
        return None
    return Payload.packed(head, tuple(buffers)) if is_same else None
