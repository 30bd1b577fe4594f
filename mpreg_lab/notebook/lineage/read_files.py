"""Tells cheaply whether the files that a cached cell has read may have changed, also after its run is released."""

from __future__ import annotations

import glob
from collections.abc import Hashable, Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path

from mpreg_lab.workflow.cache_notes import CacheNote

_MOST_FILES = 5000
"""Each later workflow cell pays a `stat` for each."""


class ReadFiles:
    """The inputs of some steps, as they are at the end of their cell.

    Attributes:
        is_complete: Whether this process sees them all. Otherwise, only the cache can tell that they are unchanged.
    """

    def __init__(self, notes: Iterable[CacheNote]) -> None:
        notes = list(notes)
        paths = dict.fromkeys(path for note in notes for path in note.read)
        self._folder = Path()
        with suppress(OSError):  # The working directory was deleted.
            self._folder = Path.cwd()
        self._stamps = {path: self._stamp(path) for path in islice(paths, _MOST_FILES)}
        has_more = len(paths) > _MOST_FILES or any(note.more_files for note in notes)
        self.is_complete = not has_more and None not in self._stamps.values()

    def touched(self) -> str:
        """Return the first path that was written since. Empty: there is none.

        A deleted file does not count, because notebooks clean up at their end.
        """
        return next((path for path, stamp in self._stamps.items() if self._stamp(path) not in (stamp, None)), "")

    def accept(self) -> None:
        """Note that the cache has found the contents unchanged."""
        self._stamps = {path: self._stamp(path) for path in self._stamps}

    def _stamp(self, name: str) -> Hashable | None:
        path = self._folder / name
        try:
            if path.is_dir():
                return hash(frozenset(path.iterdir()))
            status = path.stat()
        except OSError:
            matches = glob.glob(name, root_dir=self._folder, recursive=True)  # noqa: PTH207  # It may be absolute.
            return hash(frozenset(matches)) if matches else None
        return status.st_size, status.st_mtime_ns
