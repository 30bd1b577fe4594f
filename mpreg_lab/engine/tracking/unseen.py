"""The inputs that only the code of a call shows: the clock, and the files of native libraries."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.library_names import Use, named_by, own_functions, passed_names
from mpreg_lab.values.comparing.parts import Parts

from .clock_flow import only_measures

DATE = "the date or the time"
CLOCK = "the clock"
"""Releases up to 1.5.0 have noted this instead, also for a call that only times itself."""
_CLOCK_IN_SQL = re.compile(
    r"\bcurrent_(date|timestamp|time)\b|\b(now|today|getdate|curdate)\(\)|\b(date|datetime|julianday|strftime|unixepoch)"
    r"\([^()]*'now'",
    re.I,
)
_READER = re.compile(r"(\w+\.)+((im|safe_)?(read|open|load)\w*|parse|\w*(File|Dataset|Reader|Capture|Session))", re.I)


def native_readers(uses: Iterable[Use]) -> list[str]:
    """Return the libraries with which a call seems to open files unseen."""
    readers = (name for name, _ in uses if catalog.opens_files_natively(name) and _READER.fullmatch(name))
    return sorted({name.partition(".")[0] for name in readers})


def uses_clock(parts: Parts) -> bool:
    """Whether the result of a call can depend on a reading of the clock, other than through a duration."""
    if any(catalog.reads_date(name) for name, _ in passed_names(parts)):
        return True
    clocks = {
        function.__code__: {
            words: name
            for words, (name, _) in named_by(function)
            if catalog.reads_date(name) or catalog.formats_date(name)
        }
        for function in own_functions(parts)
    }
    return any(clocks.values()) and not only_measures(clocks)


def asks_for_date(uses: Collection[Use], texts: Collection[str]) -> bool:
    """Whether the strings in the code, the variables and the arguments of a call make a library read the clock."""
    if ("now" in texts or "today" in texts) and any(catalog.parses_dates(name) for name, _ in uses):
        return True
    return any(" " in text and _CLOCK_IN_SQL.search(text) for text in texts)
