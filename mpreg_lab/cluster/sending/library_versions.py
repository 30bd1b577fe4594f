"""Warns if node processes have another version of a library than this process, as after an upgrade without a restart.

Only a library that was installed after this process began can differ. So the usual check reads the time of a folder,
and asks no node.
"""

from __future__ import annotations

import asyncio
import functools
import math
import os
import subprocess
import sys
from collections.abc import Hashable
from contextlib import suppress
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.cluster.launcher import Handle, Launcher
from mpreg_lab.errors import MpregError
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.system.files import status
from mpreg_lab.system.processes import start_time_s
from mpreg_lab.values.inspection.distributions import version_of
from mpreg_lab.values.inspection.libraries import imported_version, is_library, state_of_imports

_IMPORT_S = 20.0
_ANSWER_S = 5.0
"""A node whose step holds the GIL cannot answer. If all others are restarting, no step could start meanwhile."""
_QUICKEST_INSTALLATION_S = 0.01
"""The folders are read at most once in this time.

Each read releases the GIL. With one for each call, the event loop would send the calls of a burst one by one.
"""
_PRINTS_VERSION = "import sys; sys.path[:] = sys.argv[2:]; print('', __import__(sys.argv[1]).__version__, sep='\\n')"


class _Library(NamedTuple):
    """An imported package.

    Attributes:
        identity: The inode, time and size that its file had at the first look. None: the file was gone.
    """

    file: str
    identity: Hashable


_libraries: dict[str, _Library | None] = {}
"""The modules without a dot that this process has imported. None for those that were not installed separately."""


class _Installations:
    """Notices the libraries that were installed after this process began."""

    def __init__(self) -> None:
        self._began_s = start_time_s() or runtime.time()
        self._folders: tuple[str, ...] = ()
        self._folder_times: tuple[float | None, ...] = ()
        self._folders_read_s = -math.inf
        self._installed: list[str] = []
        """The imported libraries whose files are younger than this process."""
        self._checked: Hashable = None
        self._compared: Hashable = None
        self._upgraded: list[str] = []

    def upgraded(self) -> list[str]:
        """Return the imported libraries of which a new process gets another version."""
        if self._checked != self._state():
            self._look()
            self._upgraded = [name for name in self._installed if _other_version(name, imported_version(name))]
        return self._upgraded

    def _state(self) -> Hashable:
        """Return what changes with each import, and with each installation."""
        if runtime.monotonic() - self._folders_read_s >= _QUICKEST_INSTALLATION_S:
            self._read_folders()
        return state_of_imports(), self._folder_times

    def _read_folders(self) -> None:
        self._folders_read_s = runtime.monotonic()
        self._folder_times = tuple(map(_changed_s, self._folders))

    def _look(self) -> None:
        imports = state_of_imports()
        for name in [name for name in sys.modules.copy() if "." not in name and name not in _libraries]:
            _libraries[name] = _library_named(name)
        known = {name: library for name, library in _libraries.copy().items() if library is not None}
        self._folders = tuple({_folder_of(library.file) for library in known.values()})
        self._read_folders()
        self._checked = imports, self._folder_times
        times = {name: _changed_s(library.file) for name, library in known.items() if name in sys.modules}
        installed = sorted(name for name, time_s in times.items() if time_s is None or time_s > self._began_s)
        if installed or self._installed:
            self._compared = None
        self._installed = installed


@functools.cache
def _installations() -> _Installations:
    return _Installations()


def upgraded_libraries() -> list[str]:
    """See `_Installations.upgraded`. The magics keep the work that uses these in the notebook."""
    return _installations().upgraded()


class LibraryVersions(_Installations):
    """Compares the libraries of this process with those of its node processes. `check` must be used on their loop."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        super().__init__()
        self._warned: set[str] = set()

    def is_current(self) -> bool:
        """Whether `check` has nothing to do. Can be called on any thread."""
        return self._checked == self._state() and (not self._installed or self._compared == self._occasion())

    async def check(self) -> None:
        """Warn of each library that differs. That is repeated in each cell, if a node has imported the library."""
        if self._checked != self._state():
            self._look()
        occasion = self._occasion() if self._installed else None
        if self._compared == occasion:
            return
        self._compared = occasion
        of_nodes: list[dict[str, str]] = []
        awake = [handle for handle in self._launcher.alive if not handle.paused]
        if self._installed:
            with suppress(TimeoutError):
                async with asyncio.timeout(_ANSWER_S):
                    await self._launcher.on_each({handle: self._ask(handle, of_nodes) for handle in awake})
        for name in self._installed:
            if text := await self._difference(name, of_nodes):
                user_line().warn(f"{text}. To use one version everywhere, restart Python")
                self._warned.add(name)

    def _occasion(self) -> Hashable:
        history = vars(sys.modules["__main__"]).get("In")
        nodes = tuple([(handle.spec.name, handle.member.generation) for handle in self._launcher.alive])
        return len(history) if type(history) is list else 0, nodes

    async def _ask(self, handle: Handle, answers: list[dict[str, str]]) -> None:
        with suppress(MpregError):  # The node has ended.
            if (versions := await handle.imported_versions(self._installed)) is not None:
                answers.append(versions)

    async def _difference(self, name: str, of_nodes: list[dict[str, str]]) -> str:
        """Return how a library differs. Empty: it does not, or that is known and no node uses it."""
        ours = imported_version(name)
        theirs = {versions[name] for versions in of_nodes if name in versions}
        if not of_nodes or (name in self._warned and not theirs):
            return ""
        if not ours:
            library = _libraries[name]
            is_replaced = library is not None and library.identity != _identity_of(library.file)
            text = f"{name} was installed again after this process had imported it, so nodes can have another version"
            return text if is_replaced else ""
        if others := theirs - {ours, ""}:
            return f"this process has imported {name} {ours}, but a node has {name} {min(others)}"
        if all(name in versions for versions in of_nodes):
            return ""
        installed = await asyncio.to_thread(_other_version, name, ours)
        return (
            installed and f"this process has imported {name} {ours}, but nodes import the installed {name} {installed}"
        )


def _other_version(name: str, ours: str) -> str:
    """Return the installed version of a library. Empty: it is the imported one, or one of them is unknown."""
    installed = version_of.__wrapped__(name) if ours else ""
    if not installed or any(_is_same_version(ours, each) for each in installed.split()):
        return ""
    return "" if _stated_version(name, installed) == ours else installed


@functools.cache
def _stated_version(name: str, _installed: str) -> str:
    """Return the version that a library states in a new process. Empty: unknown.

    It need not be that of its distribution, as in OpenCV. Asking a node would leave the library imported there.
    """
    command = sys.executable, "-c", _PRINTS_VERSION, name, *map(str, sys.path)
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_IMPORT_S, check=True)
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.decode(errors="replace").rstrip().rpartition("\n")[2]


def _library_named(name: str) -> _Library | None:
    if name in sys.stdlib_module_names or name == "mpreg_lab" or not is_library(name):
        return None
    file = getattr(getattr(sys.modules.get(name), "__spec__", None), "origin", None)
    return _Library(file, _identity_of(file)) if type(file) is str and os.sep in file else None


def _folder_of(file: str) -> str:
    """Return the folder into which a package was installed."""
    folder, _, name = file.rpartition(os.sep)
    return folder.rpartition(os.sep)[0] if name.startswith("__init__.") else folder


def _changed_s(path: str) -> float | None:
    """An installer can keep the time of modification that a file has in its archive."""
    try:
        return status(path).st_ctime
    except OSError:
        return None


def _identity_of(path: str) -> Hashable:
    """Unlike `_changed_s`, this stays the same when uv links the file into another environment."""
    try:
        found = status(path)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


def _is_same_version(first: str, second: str) -> bool:
    """Whether two texts name one release, as "2.1.0+cpu" and "2.1" do, or "2024.01.5" and "2024.1.5"."""

    def parts(version: str) -> list[str]:
        found = [part.lstrip("v0") for part in version.partition("+")[0].split(".")]
        while found and not found[-1]:
            found.pop()
        return found

    return parts(first) == parts(second)
