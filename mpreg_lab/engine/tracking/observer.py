"""Turns the operations that `hooks.py` reports into the `Effects` of a call. It reads no file."""

from __future__ import annotations

import glob
import os
import stat
from collections.abc import Hashable
from contextlib import suppress

from mpreg_lab.effects import Deed, Effect, Effects, Version, net_effect
from mpreg_lab.protocol.file_states import Aspect
from mpreg_lab.support.replacements import original_of
from mpreg_lab.system.paths import is_never_data, is_of_system

from .digests import is_in_store
from .states import working_directory

_MOST_PATHS = 10_000
_access = original_of(os.access)


def version_of(path: str) -> Version:
    """Return something that changes with a file. None: there is no file."""
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return None
    return None if stat.S_ISDIR(status.st_mode) else (status.st_mtime_ns, status.st_size)


class Observer:
    """Receives the operations of a call before they happen, from any thread.

    Methods take paths as the call has given them. `own` says that the code of the user has done so, and no library.

    Attributes:
        is_open: Whether the call is still running.
        untracked: See `Observed`.
        problem: See `Observed`.
        asked_directory: Whether the call has asked for the working directory, for example to make a path absolute.
        readings: The paths and the ways of looking at them that would add nothing, until something else happens.
    """

    sees_shared_caches = False
    """Whether it receives the operations of `joblib.Memory` on its files."""
    needs_all_files = True
    """Whether a result depends on it. It then follows the threads of the call, and joblib starts no further workers."""
    counts_each_reading = False
    """Whether it must also receive a reading that repeats an earlier one."""

    def __init__(self) -> None:
        self.is_open = True
        self.enclosing: tuple[Observer, ...] = ()
        """The observers of the calls around its call, which receive its operations too."""
        self.untracked: dict[str, None] = {}
        self.problem: str | None = None
        self.asked_directory = False
        self.readings: set[Hashable] = set()
        self._directory = working_directory()
        self._read: dict[str, Version] = {}
        self._listed: set[str] = set()
        self._changed: dict[str, Effect] = {}
        self._reached: dict[Effect, str] = {}
        self._rereads = False
        self._given: dict[str, Version] = {}  # paths that a program or native code can read or write
        self._touched: set[str] = set()
        self._databases: dict[str, object] = {}
        self._paths: dict[tuple[str, bool, str], str] = {}

    def take(self) -> Effects | None:
        """Return what has happened since the last call. None: nothing."""
        self.forget_readings()
        while self._given:
            name, version = self._given.popitem()
            if name in self._changed or name in self._read:
                continue
            if version_of(name) == version:
                self._read[name] = version
            else:
                self._changed[name] = Effect.REPLACED
        while self._touched:
            name = self._touched.pop()
            if self._changed.get(name) is Effect.APPENDED and (version := version_of(name)) and not version[1]:
                self._changed[name] = Effect.REPLACED  # It is only a marker, which a repetition leaves as it is.
        if not (self._read or self._listed or self._changed or self._reached):
            return None
        while self._databases:
            name, state = self._databases.popitem()
            if _state_of_database(name) != state:
                self._changed.setdefault(name, Effect.DATABASE)
        order = (Effect.SERVICE, Effect.PROGRAM, Effect.DATABASE)
        reached = tuple([Deed(effect, self._reached[effect]) for effect in order if effect in self._reached])
        taken = Effects(self._read, self._listed, self._changed, reached, self._rereads)
        self._read = {}
        self._listed = set()
        self._changed = {}
        self._reached = {}
        self._rereads = False
        return taken

    def read(self, path: str, *, own: bool = False) -> None:
        """Note that a file is read."""
        name = self._path(path, own=own)
        self._rereads |= name in self._changed
        if name and name not in self._read and self._changed.get(name) in (None, Effect.MADE, Effect.APPENDED):
            self._read[name] = version_of(name)

    def read_all(self, path: str, *, own: bool = False) -> None:
        """Note that a file, all files below a folder or all matches of a pattern are read."""
        if "://" in path:
            self.reach(Effect.SERVICE)
        elif glob.has_magic(path) or os.path.isdir(path):
            self.look(path, "matches" if glob.has_magic(path) else "names", own=own)
        else:
            self.read(path, own=own)

    def use(self, path: str) -> None:
        """Note that a path is read or written in a way that cannot be seen."""
        self.read_all(path, own=True)

    def look(self, path: str, aspect: Aspect, *, own: bool = False) -> tuple[str, ...]:
        """Note that a folder is listed, a pattern is expanded, or a status is read. Return its names, if known."""
        if aspect in ("names", "matches", "all matches"):
            name = self._path(path, own=own)
            self._note_listing(name if aspect == "names" else os.path.dirname(name))
        elif own:
            self._test(path)
        else:
            self.name(path, own=own)  # Libraries test a file before their native code opens it.
        return ()

    def _test(self, path: str) -> None:
        """Note that the user's code has asked about a path, which counts as reading unless it is a folder."""
        name = self._path(path, own=True)
        if name and name not in self._changed and "\0" not in name and not _access(name, os.F_OK):
            self._read.setdefault(name, None)  # A shortcut: it saves two calls of `os.stat` with their exceptions.
        elif os.path.isdir(path):
            self.name(path, own=True)
        else:
            self.read(path, own=True)

    def _note_listing(self, folder: str) -> None:
        self._listed.add(folder)

    def change(self, path: str, effect: Effect = Effect.REPLACED, *, own: bool = False) -> None:
        """Note that a path is written, made or removed."""
        self.forget_readings()
        name = self._path(path, own=own)
        # Each call may make or clear the same folder.
        if not name or (effect in (Effect.MADE, Effect.REMOVED) and version_of(name) is None):
            return
        earlier = self._changed.get(name)
        if name in self._read and earlier in (None, Effect.APPENDED, Effect.REMOVED):
            earlier = Effect.READ
        self._changed[name] = net_effect(earlier, effect)

    def log(self, path: str, *, own: bool = False) -> None:
        """Note that `os.open` has opened a file for appending."""
        self.change(path, Effect.APPENDED, own=own)

    def map(self, path: str, *, own: bool = False) -> None:
        """Note that `numpy.memmap` has opened a file, to change it in place."""
        self.change(path, own=own)

    def touch(self, path: str, *, own: bool = False) -> None:
        """Note that `Path.touch` creates a file. Like an append, that keeps the rows of other calls."""
        self.change(path, Effect.APPENDED, own=own)
        self._touched.add(self._path(path, own=own))

    def write_all(self, path: str, *, own: bool = False) -> None:
        """Note that a file is written, or files below a folder."""
        self.change(path, own=own)

    def write_unseen(self, path: str) -> None:
        """Note that native code has changed a file. It may have added to it, which counts as reading it too."""
        self._rereads |= self._path(path, own=True) not in self._changed
        self.change(path, own=True)

    def remove(self, path: str, *, own: bool = False) -> None:
        """Note that a file or a folder is removed."""
        self.change(path, Effect.REMOVED, own=own)

    def move(self, source: str, target: str, *, own: bool = False) -> None:
        """Note that a file or a folder is renamed."""
        # Another call with the same temporary file may have written what is moved.
        if (name := self._path(source, own=True)) in self._changed:
            self._read.setdefault(name, None)
        self.remove(source)
        self.change(target, own=True)

    def connect(self, path: str) -> None:
        """Note that a database is opened."""
        self._reached.setdefault(Effect.DATABASE, path)
        self.read(path, own=True)
        if (name := self._path(path, own=True)) and name not in self._databases:
            self._databases[name] = _state_of_database(name)

    def reach(self, effect: Effect) -> None:
        """Note that a service or a program is used."""
        self._reached[effect] = ""

    def has_reached(self, effect: Effect) -> bool:
        """Whether that has been noted."""
        return effect in self._reached

    def run_program(self, words: list[str]) -> None:
        """Note that a program starts, with the words of its command."""
        self.lose_sight()
        for word in words:
            self.name(word, own=not os.path.isabs(word) or not os.access(word, os.X_OK) or os.path.isdir(word))
        self.reach(Effect.PROGRAM)

    def name(self, text: str, *, own: bool = True, is_argument: bool = False) -> None:
        """Note a path that a program or native code can read or write. `take` tells which."""
        name = self._path(text, own=own)
        if name and name not in self._changed and not os.path.isdir(name):
            self._given.setdefault(name, version_of(name))
        elif name in self._changed and own:
            self._rereads = True

    def lose_sight(self) -> None:
        """Note that the call can open files unseen. The notebook itself compares the paths in the code."""

    def knows_all_about(self, path: str) -> bool:
        """Whether no further way of looking at a path adds anything, so that its origin does not matter."""
        name = self._path(path, own=True)
        return name not in self._changed and (not name or name in self._read or os.path.isdir(path))

    def forget_readings(self) -> None:
        """Let the next look at each path count. Call it if files may have changed."""
        self.readings = set()

    # --- paths ---

    def _path(self, path: str, *, own: bool) -> str:
        """Return the absolute path. Empty for files that hold no data of the user."""
        # Each call may look at the same paths, and judging one takes ten times as long as `os.stat`.
        key = path, own, ""
        if key not in self._paths and not os.path.isabs(path):
            key = path, own, working_directory() + os.sep
        found = self._paths.get(key)
        if found is None:
            if len(self._paths) >= _MOST_PATHS:
                self._paths = {}
            name = self._name(path, own=own)
            found = self._paths[key] = "" if name is None else self._absolute(name)
        return found

    def _name(self, path: str, *, own: bool) -> str | None:
        """Return the path under which a file is recorded. None if it is no data of the user."""
        if not path or "\0" in path:
            return None
        # Not `normpath`: "link/.." is not the folder that contains the link.
        name = os.path.normpath(path) if ".." not in path else path
        if not os.path.isabs(name) and (directory := working_directory()) != self._directory:
            name = os.path.join(directory, name)
            with suppress(ValueError):  # It is on another drive.
                name = os.path.relpath(name, self._directory)
        absolute = self._absolute(name) + os.sep
        if is_never_data(absolute) or is_in_store(absolute):
            return None
        is_near = not os.path.isabs(name) or is_of_system(os.path.normcase(self._directory + os.sep))
        return name if own or is_near or not is_of_system(absolute) else None

    def _absolute(self, name: str) -> str:
        """Return the form in which paths are compared."""
        return os.path.normcase(os.path.normpath(os.path.join(self._directory, name)))


def _state_of_database(path: str) -> object:
    """Return what changes with each transaction. Opening the file would release the locks that SQLite has on it."""
    return [version for version in map(version_of, (path, f"{path}-wal")) if version is not None and version[1]]
