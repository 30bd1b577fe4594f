"""Tells whether the order can matter in which the items of a loop have appended to a log."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path


def sizes_of(paths: Iterable[str]) -> dict[str, int]:
    """Return the sizes of some files in bytes, by their absolute paths."""
    sizes = dict.fromkeys(sorted(map(os.path.abspath, paths)), 0)
    for path in sizes:
        with suppress(OSError):
            sizes[path] = Path(path).stat().st_size
    return sizes


def has_only_equal_new_lines(path: str, old_size_bytes: int) -> bool:
    """Whether a file has grown by copies of one line, which give the same file in any order."""
    if not Path(path).is_file():  # Opening a pipe would block.
        return False
    try:
        with Path(path).open("rb") as file:
            file.seek(old_size_bytes)
            first = file.readline()
            repeats = {line == first for line in file}
    except OSError:
        return False
    return repeats == {True}
