"""Decides which removals of a cached call need not happen again. See `client/calls/kept_files.py`."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence

from mpreg_lab.protocol.file_states import FileState, unescaped


def without_removals(files: Sequence[FileState], kept: Collection[str] | None) -> list[FileState]:
    """Leave out the paths that a call has only removed, if nothing but kept files is there now.

    Args:
        kept: The files that later steps would write as they are. None: any file.
    """
    removed = only_removed(files)
    if kept is not None:
        absolute = set(map(os.path.abspath, kept))
        removed = {path for path in removed if _has_only(unescaped(path), absolute)}
    return [each for each in files if each.path not in removed]


def only_removed(files: Sequence[FileState]) -> set[str]:
    """Return the paths that a call has removed without looking at them."""
    inputs = {each.path for each in files if not each.is_output}
    return {each.path for each in files if each.is_output and not each.value} - inputs


def _has_only(path: str, kept: Collection[str]) -> bool:
    if os.path.islink(path):
        return False
    try:
        names = os.listdir(path)
    except OSError:
        return os.path.abspath(path) in kept
    return bool(names) and all(_has_only(os.path.join(path, name), kept) for name in names)
