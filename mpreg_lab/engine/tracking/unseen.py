"""The inputs that only the code of a call shows: the clock, and the files of native libraries."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.library_names import Use

CLOCK = "the clock"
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


def unseen_inputs(uses: Collection[Use], texts: Iterable[str]) -> list[str]:
    """Return the inputs that a call seems to have, and that are not tracked.

    Args:
        texts: The strings in its code, its variables and its arguments.
    """
    texts = [*texts]
    reads_clock = (
        any(catalog.reads_date(name) or (is_bare and catalog.reads_date_if_bare(name)) for name, is_bare in uses)
        or (("now" in texts or "today" in texts) and any(catalog.parses_dates(name) for name, _ in uses))
        or any(" " in text and _CLOCK_IN_SQL.search(text) for text in texts)
    )
    return [CLOCK] * reads_clock
