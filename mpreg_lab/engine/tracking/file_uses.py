"""Notes which files a step of a cell opens, so that the cell can tell if two lines have used one out of order.

Unlike a ledger, it reads no file. It needs the cache's replacements only for tests of paths. Of native code, it only
sees whether the files change that the cell names.
"""

from __future__ import annotations

import functools
import inspect
import os
import re
import sys
from collections.abc import Collection
from contextlib import suppress
from contextvars import ContextVar
from pathlib import PurePath
from types import FrameType
from typing import Any

from mpreg_lab.system.paths import is_never_data, is_of_system
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.findings import LOOKS, STAMP, FileUse, Findings, StampedFile

from .hooks import _origin, database_path, on_look, path_of
from .outside import Stamp, stamp_of
from .watch import patches

_EVENTS = frozenset(("open", "sqlite3.connect", "os.remove", "os.rename", "os.truncate"))
_GLOBS = frozenset(("glob.glob", "pathlib.Path.glob", "pathlib.Path.rglob"))
_LISTINGS = frozenset(("os.listdir", "os.scandir"))
_ALL_EVENTS = _EVENTS | _GLOBS | _LISTINGS
_MOST_FILES = 100
"""Of a step with more, only the first are compared with those of other lines."""
_OF_LIBRARY = re.compile(r"[/\\]\.|cache|\.lock$", re.I)
"""A library keeps such a path for itself, and expects several processes there."""
_DOWNLOADS = re.compile(r"[/\\][\w-]+[_-]data(sets)?[/\\]")
"""A folder in the home folder for the downloads of a library, such as `scikit_learn_data`."""

_current: ContextVar[FileUses | None] = ContextVar("mpreg_file_uses", default=None)


class FileUses:
    """The files that a call uses in the current context, from `begin` to `end`. The calls of a batch take turns.

    Args:
        watched: See `findings.LOOKS` and `findings.STAMP`.
    """

    def __init__(self, watched: Collection[str]) -> None:
        self._sees_looks = LOOKS in watched
        self._named = [each.removeprefix(STAMP) for each in watched if each.startswith(STAMP)][:_MOST_FILES]
        self._stamps: dict[tuple[str, str], Stamp] = {}
        self._uses: dict[tuple[str, FileUse], None] = {}
        self._databases: dict[str, object] = {}
        _install()

    def begin(self) -> None:
        """Start observing a call."""
        for text in self._named:
            with suppress(OSError):  # The working directory was removed.
                path = os.path.abspath(os.path.expanduser(text))
                if path.isprintable():
                    self._stamps[text, path] = stamp_of(path)
        _current.set(self)
        if self._sees_looks:
            patches.hold(self)
            on_look.set(self._note_look)

    def end(self) -> Findings | None:
        """Stop observing, and return the files of the call. None: it has none."""
        _current.set(None)
        if self._sees_looks:
            on_look.set(None)
            patches.release(self)
        if not (self._uses or self._databases or self._stamps):
            return None
        for path, state in self._databases.items():
            self._uses[path, "read" if state == _state_of_database(path) else "changed"] = None
        stamped = [StampedFile(text, path, stamp_of(path) != stamp) for (text, path), stamp in self._stamps.items()]
        findings = Findings(files=tuple(self._uses), stamped=tuple(stamped))
        self._uses.clear()
        self._databases.clear()
        self._stamps.clear()
        return findings

    def note(self, event: str, args: tuple[Any, ...], frame: FrameType | None) -> None:
        """Take an audit event."""
        if event in _GLOBS:
            if self._sees_looks:
                self._note_look(_pattern_of(event, args), frame)
            return
        if event in _LISTINGS:
            if self._sees_looks:
                self._note_look("." if args[0] is None else args[0], frame, is_listing=True)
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
            if is_never_data(path) or not path.isprintable():
                continue
            may_be_private = not (origin.own or origin.is_data) and _looks_private(path, event)
            if may_be_private and not _was_given(path, origin.frame):
                continue
            if not is_database:
                self._uses[path, _use_of(args[2]) if event == "open" else "changed"] = None
            elif path not in self._databases:
                self._databases[path] = _state_of_database(path)

    def _note_look(self, path: object, frame: FrameType | None, *, is_listing: bool = False) -> None:
        origin = _origin(frame)
        if origin is None or not origin.own or (is_listing and origin.is_glob):
            return
        if len(self._uses) < _MOST_FILES and (name := path_of(path)):
            absolute = os.path.abspath(name)
            if absolute.isprintable():
                self._uses[absolute + os.sep if is_listing else absolute, "read"] = None


def are_noted() -> bool:
    """Whether the files of the current context are compared with those of other lines."""
    return _current.get() is not None


def _looks_private(path: str, event: str) -> bool:
    """Whether a library that uses a file seems to keep it for itself."""
    folder = os.getcwd()
    home = os.path.expanduser("~")
    is_near = path.startswith(folder + os.sep)
    if path.startswith(home) and _DOWNLOADS.match(path, len(home)) and (folder == home or not is_near):
        return True
    if is_near:  # The project itself can be in a hidden folder.
        return bool(_OF_LIBRARY.search(path, len(folder)))
    # A cache for several processes is filled by renaming a complete file.
    return bool(_OF_LIBRARY.search(path)) or is_of_system(os.path.normcase(path)) or event == "os.rename"


def _was_given(path: str, frame: FrameType | None) -> bool:
    """Whether the user's call of a library, which has led to a frame, has a path among its arguments."""
    called = None
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if not is_library(module) or module.startswith("mpreg_lab."):
            break
        called, frame = frame, frame.f_back
    if called is None:
        return False
    names, more, keywords, variables = inspect.getargvalues(called)
    values = [variables.get(name) for name in names]
    if more and type(variables.get(more)) is tuple:
        values += variables[more]
    if keywords and type(variables.get(keywords)) is dict:
        values += variables[keywords].values()
    return any(
        issubclass(type(each), str | PurePath) and path_of(each) and os.path.abspath(path_of(each)) == path
        for each in values
    )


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
