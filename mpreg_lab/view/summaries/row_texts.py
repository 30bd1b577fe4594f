"""Finds the warnings in the rows of a record."""

from __future__ import annotations

import re

from mpreg_lab.workflow.record import StepTable
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import has_warning, may_have, notices_in

_MISALIGNED = re.compile(r"[\d,]+ of [\d,]+ results were left out of a list, .*")
"""Only for the runs in old stores, whose output has no notices."""


def warned_rows(table: StepTable) -> list[int]:
    """Return the rows of the steps that have warned."""
    return [key for key, printed in table.printed.copy().items() if has_warning(printed)]


def alignment_warnings(table: StepTable) -> list[str]:
    """Return the warnings of `fallbacks.py` about lists that may not match, each with the name of its step."""
    printed = sorted(table.printed.copy().items()) if table.fallback else ()
    return [f"step {table.names[key]!r}: {text}" for key, output in printed for text in _misaligned_in(output)]


def _misaligned_in(printed: str) -> list[str]:
    if may_have(printed, Notice):
        return [notice.text for notice in notices_in(printed) if notice.kind == NoticeKind.MISALIGNED]
    found = _MISALIGNED.match(printed)
    return [] if found is None else [found[0]]
