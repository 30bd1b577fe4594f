"""Notes which files a step of a cell opens, so that the cell can tell if two lines have used one out of order.

Unlike a ledger, it reads no file, and sees no native code. It needs the cache's replacements only for tests of paths.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from contextlib import suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any

from mpreg_lab.system.paths import is_never_data
from mpreg_lab.workflow.steps.findings import FileUse

from .hooks import _origin, database_path, on_look, path_of
from .watch import patches

_EVENTS = frozenset(("open", "sqlite3.connect", "os.remove", "os.rename", "os.truncate"))
_GLOBS = frozenset(("glob.glob", "pathlib.Path.glob", "pathlib.Path.rglob"))
_ALL_EVENTS = _EVENTS | _GLOBS
_MOST_FILES = 100
"""Of a step with more, only the first are compared with those of other lines."""
_OF_LIBRARY = re.compile(r"[/\\]\.|cache|\.lock$", re.I)
"""A library keeps such a path for itself, and expects several processes there."""

_current: ContextVar[FileUses | None] = ContextVar("mpreg_file_uses", default=None)


class FileUses:
    """The files that are used in the current context, until `end` is called.

    Args:
        sees_looks: See `findings.LOOKS`.
    """

    def __init__(self, *, sees_looks: bool = False) -> None:
        self._sees_looks = sees_looks
        self._uses: dict[tuple[str, FileUse], None] = {}
        self._databases: dict[str, object] = {}
        _install()
        _current.set(self)
        if sees_looks:
            patches.hold(self)
            on_look.set(self._note_look)

    def end(self) -> tuple[tuple[str, FileUse], ...]:
        """Stop observing, and return each absolute path with its use."""
        _current.set(None)
        if self._sees_looks:
            on_look.set(None)
            patches.release(self)
        for path, state in self._databases.items():
            self._uses[path, "read" if state == _state_of_database(path) else "changed"] = None
        return tuple(self._uses)

    def note(self, event: str, args: tuple[Any, ...], frame: FrameType | None) -> None:
        """Take an audit event."""
        if event in _GLOBS:
            if self._sees_looks:
                self._note_look(_pattern_of(event, args), frame)
            return
        if len(self._uses) + len(self._databases) >= _MOST_FILES:
            return
        origin = _origin(frame)
        # The paths of `rmtree` are relative to a folder that it has opened.
        if origin is None or origin.is_shared_cache or not origin.through.isdisjoint(("rmtree", "tempfile")):
            return
        is_database = event == "sqlite3.connect"
        names = [database_path(args[0])] if is_database else map(path_of, args[: 1 + (event == "os.rename")])
        for path in map(os.path.abspath, filter(None, names)):
            is_of_library = not (origin.own or origin.is_data) and _OF_LIBRARY.search(path)
            if is_of_library or is_never_data(path) or not path.isprintable():
                continue
            if not is_database:
                self._uses[path, _use_of(args[2]) if event == "open" else "changed"] = None
            elif path not in self._databases:
                self._databases[path] = _state_of_database(path)

    def _note_look(self, path: object, frame: FrameType | None) -> None:
        origin = _origin(frame)
        if origin is not None and origin.own and len(self._uses) < _MOST_FILES and (name := path_of(path)):
            absolute = os.path.abspath(name)
            if absolute.isprintable():
                self._uses[absolute, "read"] = None


def _pattern_of(event: str, args: tuple[Any, ...]) -> object:
    if event == "glob.glob":
        return args[0]
    folder, pattern = map(path_of, args)
    return os.path.join(folder, "**" if event == "pathlib.Path.rglob" else "", pattern)


def _use_of(flags: int) -> FileUse:
    if not flags & (os.O_WRONLY | os.O_RDWR):
        return "read"
    return "appended" if flags & os.O_APPEND else "changed"


def _state_of_database(path: str) -> object:
    """Return what changes with each transaction. Opening the file would release the locks that SQLite has on it."""
    found = []
    for file in (path, f"{path}-wal"):
        with suppress(OSError):
            status = os.stat(file)
            found += [(status.st_size, status.st_mtime_ns)] if status.st_size else []
    return found


@functools.cache
def _install() -> None:
    # A hook stays for good, and `id` raises an event, so `deepcopy` takes twice as long. Most cells never get here.
    sys.addaudithook(_on_event)


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    if event in _ALL_EVENTS and (uses := _current.get()) is not None:
        with suppress(OSError, ValueError):  # The operation itself reports a bad path.
            uses.note(event, args, sys._getframe().f_back)
