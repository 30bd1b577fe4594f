"""Finds the warnings in the rows of a record."""

from __future__ import annotations

import re

from mpreg_lab.workflow.record import StepTable
from mpreg_lab.workflow.steps.notices import NOTICE_MARK, NoticeKind, notices_in
from mpreg_lab.workflow.steps.text import ERROR_MARK

_MISALIGNED = re.compile(r"[\d,]+ of [\d,]+ results were left out of a list, .*")
"""Only for the runs in old stores, whose output has no notices."""
_WARNING = re.compile(f"{re.escape(ERROR_MARK)}(?:{NOTICE_MARK}|[^\n\x1b]*(?:Warning: |WARNING))")
"""Only the warnings that Python does not repeat are notices. Others, and those of logs, are plain standard error."""


def warned_rows(table: StepTable) -> list[int]:
    """Return the rows of the steps that have warned."""
    return [key for key, printed in table.printed.copy().items() if ERROR_MARK in printed and _WARNING.search(printed)]


def alignment_warnings(table: StepTable) -> list[str]:
    """Return the warnings of `fallbacks.py` about lists that may not match, each with the name of its step."""
    printed = sorted(table.printed.copy().items()) if table.fallback else ()
    return [f"step {table.names[key]!r}: {text}" for key, output in printed for text in _misaligned_in(output)]


def _misaligned_in(printed: str) -> list[str]:
    if NOTICE_MARK in printed:
        return [notice.text for notice in notices_in(printed) if notice.kind == NoticeKind.MISALIGNED]
    found = _MISALIGNED.match(printed)
    return [] if found is None else [found[0]]
