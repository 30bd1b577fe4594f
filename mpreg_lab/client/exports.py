"""Writes the exports of runs, cells and load tests."""

from __future__ import annotations

from mpreg_lab.support.files import AnyPath, write_text
from mpreg_lab.workflow.steps import masking


def exported(text: str, path: AnyPath | None, *, secrets: bool = False) -> str:
    """Write an export to its path, if it has one, and return it. A file that may have secrets is private."""
    if path is not None:
        write_text(path, text, private=secrets or not masking.is_on)
    return text
