"""Reads durations from the cells of a table, and from the words of a filter."""

from __future__ import annotations

import re
from datetime import timedelta
from decimal import Decimal

_SECOND_NS = 10**9
DAY_NS = 86_400 * _SECOND_NS
_UNITS_NS = {
    name: unit_ns
    for unit_ns, names in (
        (7 * DAY_NS, "w week weeks"),
        (DAY_NS, "d day days"),
        (3600 * _SECOND_NS, "h hr hour hours"),
        (60 * _SECOND_NS, "m min minute minutes"),
        (_SECOND_NS, "s sec second seconds"),
        (10**6, "ms millisecond milliseconds"),
        (10**3, "us \N{MICRO SIGN}s microsecond microseconds"),
        (1, "ns nanosecond nanoseconds"),
    )
    for name in names.split()
}
_NUMBER = r"(?:\d{1,30}(?:\.\d{0,30})?|\.\d{1,30})"
_PART = re.compile(rf"([-+]?)(?:(\d{{1,30}}):(\d\d)(?::({_NUMBER}))?|({_NUMBER}) ?([^\W\d]+)),? ?")


def nanoseconds_of(cell: object) -> int | None:
    """Return None unless a cell is a duration, or a text such as `90min`, `1:30:00` or `-1 days +23:00:00`."""
    if isinstance(cell, timedelta):
        seconds = cell.days * 86_400 + cell.seconds
        return seconds * _SECOND_NS + cell.microseconds * 1000 + getattr(cell, "nanoseconds", 0)
    return _of_text(cell.lower()) if isinstance(cell, str) and cell else None


def _of_text(text: str) -> int | None:
    total_ns = position = 0
    is_negative = False
    while position < len(text):
        part = _PART.match(text, position)
        if part is None or (part[6] and part[6] not in _UNITS_NS):
            return None
        sign, hours, minutes, seconds, number, unit = part.groups()
        if unit:
            part_ns = int(Decimal(number) * _UNITS_NS[unit])
            is_negative |= sign == "-"
        else:
            part_ns = int((int(hours) * 3600 + int(minutes) * 60 + Decimal(seconds or 0)) * _SECOND_NS)
            is_negative = sign == "-"  # Python writes minus one hour as `-1 day, 23:00:00`.
        total_ns += -part_ns if is_negative else part_ns
        position = part.end()
    return total_ns
