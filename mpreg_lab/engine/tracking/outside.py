"""Notes what an iteration does outside of its process, to tell whether it depends on others and can be repeated."""

from __future__ import annotations

import glob
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from mpreg_lab.protocol.file_states import Aspect
from mpreg_lab.support.replacements import original_of

from . import hooks
from .ledger import NETWORK, SUBPROCESS, Ledger, Writing
from .states import working_directory
from .watch import patches

Stamp = tuple[int, int] | None
OPENED_DATABASE = "opened the database"
USED_SUBPROCESS = f"used {SUBPROCESS}"
_MOST_PATHS = 10_000
_access = original_of(os.access)


class Outside(NamedTuple):
    """What an iteration has done. Paths are absolute.

    Attributes:
        read: The files that it has read or looked for, as they were then.
        listed: The folders that it has listed.
        rereads: Whether it has read a file that it had written.
        irreversible: What must not happen twice, such as "used the network". Empty: nothing.
    """

    read: dict[str, Stamp]
    listed: set[str]
    written: set[str]
    rereads: bool
    irreversible: str


def stamp_of(path: str) -> Stamp:
    """Return something that changes with a file. None: there is no file."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None
    return None if stat.S_ISDIR(status.st_mode) else (status.st_mtime_ns, status.st_size)


class OutsideLedger(Ledger):
    """Receives the operations that a ledger of the cache does, but only notes their paths."""

    sees_shared_caches = False

    def __init__(self) -> None:
        super().__init__(str)
        self._read: dict[str, Stamp] = {}
        self._listed: set[str] = set()
        self._written: set[str] = set()
        self._given: dict[str, Stamp] = {}
        self._databases: list[str] = []
        self._paths: dict[tuple[str, bool, str], str] = {}
        self._rereads = False
        self._irreversible = ""

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Receive the operations of the current context. The ledger of a cached call still gets them too."""
        patches.hold(self)
        try:
            with hooks.also_reporting_to(self):
                yield
        finally:
            patches.release(self)

    def take(self) -> Outside | None:
        """Return what has happened since the last call. None: nothing."""
        self.forget_readings()
        while self._given:
            name, stamp = self._given.popitem()
            if name in self._written or name in self._read:
                continue
            if stamp_of(name) == stamp:
                self._read[name] = stamp
            else:
                self._written.add(name)
        if not (self._read or self._listed or self._written or self.untracked):
            return None
        while self._databases:  # Their writes are not seen.
            name = self._databases.pop()
            if name in self._read and stamp_of(name) != self._read[name]:
                self._written.add(name)
        used = [f"used {what}" for what in (NETWORK, SUBPROCESS) if what in self.untracked]
        taken = Outside(self._read, self._listed, self._written, self._rereads, used[0] if used else self._irreversible)
        self._read = {}
        self._listed = set()
        self._written = set()
        self._rereads = False
        self._irreversible = ""
        self.untracked.clear()
        return taken

    def read(self, path: str, *, own: bool = False) -> None:
        name = self._path(path, own=own)
        if name in self._written:
            self._rereads = True
        elif name and name not in self._read:
            self._read[name] = stamp_of(name)

    def knows_all_about(self, path: str) -> bool:
        name = self._path(path, own=True)
        return name not in self._written and (not name or name in self._read or os.path.isdir(path))

    def read_all(self, path: str, *, own: bool = False) -> None:
        if "://" in path:
            self.untracked[NETWORK] = None
        elif glob.has_magic(path) or os.path.isdir(path):
            self.look(path, "matches" if glob.has_magic(path) else "names", own=own)
        else:
            self.read(path, own=own)

    def use(self, path: str) -> None:
        self.read_all(path, own=True)

    def connect(self, path: str) -> None:
        self._irreversible = self._irreversible or f"{OPENED_DATABASE} {path}"
        self.read(path, own=True)
        self._databases.append(self._path(path, own=True))

    def look(self, path: str, aspect: Aspect, *, own: bool = False) -> tuple[str, ...]:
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
        if name and name not in self._written and "\0" not in name and not _access(name, os.F_OK):
            self._read.setdefault(name, None)  # A shortcut: it saves two calls of `os.stat` with their exceptions.
        elif os.path.isdir(path):
            self.name(path, own=True)
        else:
            self.read(path, own=True)

    def _note_listing(self, folder: str) -> None:
        self._listed.add(folder)

    def write(self, path: str, what: Writing = "content", *, own: bool = False) -> None:
        self.forget_readings()
        name = self._path(path, own=own)
        if not name or name in self._written:
            return
        is_file = stamp_of(name) is not None
        if what == "kind" and not is_file:  # Each iteration may make the same folder.
            return
        if what == "log" or what == "kind" or name in self._read:
            self._irreversible = self._irreversible or f"changed the file {path}"
        self._written.add(name)

    def write_unseen(self, path: str) -> None:
        """Note that native code has changed a file. It may have added to it, which counts as reading it too."""
        self._rereads |= self._path(path, own=True) not in self._written
        self.write(path, own=True)

    def move(self, source: str, target: str) -> None:
        # Another iteration with the same temporary file may have written what is moved.
        if (name := self._path(source, own=True)) in self._written:
            self._read.setdefault(name, None)
        self.remove(source)
        self.write(target, own=True)

    def name(self, text: str, *, own: bool = True, is_argument: bool = False) -> None:
        """Note a path that a subprocess or native code can read or write. `take` tells which."""
        name = self._path(text, own=own)
        if name and name not in self._written and not os.path.isdir(name):
            self._given.setdefault(name, stamp_of(name))
        elif name in self._written and own:
            self._rereads = True

    def lose_sight(self) -> None:
        """Do nothing: the notebook stamps the paths in the code."""

    def _path(self, path: str, *, own: bool) -> str:
        """Return the absolute path. Empty for files that hold no data of the user."""
        # Each iteration may look at the same paths, and judging one takes ten times as long as `os.stat`.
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
