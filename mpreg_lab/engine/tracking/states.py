"""Reads the state of a path, and compares earlier states with the present ones."""

from __future__ import annotations

import glob
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress

from msgspec.structs import replace

from mpreg_lab.protocol.file_states import Aspect, FileChange, FileState, readable, unescaped
from mpreg_lab.system import files
from mpreg_lab.system.paths import SEPARATORS

from .appends import has_range
from .digests import BY_STAMP, content_of, is_in_store, stamp_of
from .remote import remote_state

FOLDER, FILE, OTHER, PATTERN = "folder", "file", "other", "pattern"
_NOT_DATA = frozenset(("__pycache__", ".ipynb_checkpoints", ".git"))


def file_changes(states: Iterable[FileState]) -> list[FileChange]:
    """Return how the file system differs from some states, with one item for each path. Empty: it does not."""
    found: dict[str, FileChange] = {}
    for state in states:
        for change in changes_of(state.converted(unescaped)):
            found.setdefault(change.path, replace(change, path=readable(change.path)))
    return [*found.values()]


def changes_of(state: FileState, path: str | None = None) -> list[FileChange]:
    """Return how one state has changed.

    Args:
        path: Where to look, if the working directory is not the one that the state refers to.
    """
    path = state.path if path is None else path
    if state.stamp is not None and (status := status_of(path)) is not None and stamp_of(status) == state.stamp:
        return []
    if state.aspect == "appended":
        if status_of(path) is None:
            return [FileChange(state.path, "was deleted", is_output=True)]
        return [] if has_range(path, state) else [FileChange(state.path, "has lost what the step appended", True)]
    now = state_of(path, state.aspect, by_stamp=state.value.startswith(BY_STAMP))
    if now.value != state.value:
        if state.aspect == "directory":
            return [FileChange("the working directory", "changed")]
        if state.value and now.value:
            return [FileChange(state.path, "changed", state.is_output)]
        return [FileChange(state.path, "was deleted" if state.value else "was added", state.is_output)]
    if now.names == state.names:
        return []
    before, after = {*state.names}, {*now.names}
    folder = state.path if state.aspect in ("names", "tree") and state.path != "." else ""
    return [
        FileChange(os.path.join(folder, name), "was added" if name in after else "was deleted")
        for name in sorted(before ^ after)
    ]


def state_of(path: str, aspect: Aspect, *, wait: bool = False, by_stamp: bool = False) -> FileState:
    """Return the present state of a path. See `content_of` for the options."""
    if aspect == "remote":
        return FileState(path, aspect, remote_state(path))
    if aspect == "directory":
        return FileState(path, aspect, "here" if working_directory() == path else "elsewhere")
    if aspect in ("matches", "all matches"):
        return FileState(path, aspect, PATTERN, names=matches_of(path, hidden=aspect == "all matches"))
    status = status_of(path)
    if status is not None and not status.st_size and path.endswith("-wal"):
        status = None  # SQLite creates an empty log for readers.
    kind = kind_of(status)
    if aspect == "kind":
        with suppress(OSError, ValueError):
            kind = f"link to {os.readlink(path)} {kind}"
    elif status is None:
        pass
    elif aspect == "content" and kind == FILE:
        return FileState(path, aspect, *content_of(path, status, wait=wait, by_stamp=by_stamp))
    elif aspect in ("size", "time"):
        kind = f"{kind} {status.st_size} {status.st_mtime_ns if aspect == 'time' else ''}"
    elif aspect == "tree" and kind == FOLDER:
        return FileState(path, aspect, kind, names=tuple(sorted(files_below(path))))
    elif aspect == "names" and kind == FOLDER:
        try:
            with os.scandir(path) as entries:
                names = sorted(entry.name + os.sep * entry.is_dir() for entry in entries)
        except OSError:
            return FileState(path, aspect, "unreadable")
        return FileState(path, aspect, kind, names=tuple(names))
    return FileState(path, aspect, kind)


def status_of(path: str) -> os.stat_result | None:
    """Return the status of a path, or None if it leads to nothing."""
    try:
        return files.status(path)
    except OSError, ValueError:
        return None


def kind_of(status: os.stat_result | None) -> str:
    """Return FILE, FOLDER or OTHER. Empty for None."""
    if status is None:
        return ""
    return FILE if stat.S_ISREG(status.st_mode) else FOLDER if stat.S_ISDIR(status.st_mode) else OTHER


def working_directory() -> str:
    """Return the working directory. Empty if it was deleted."""
    try:
        return os.getcwd()
    except OSError:
        return ""


def matches_of(pattern: str, *, hidden: bool, root: str | None = None) -> tuple[str, ...]:
    """Return the paths that match a pattern, sorted."""
    found = glob.glob(pattern, root_dir=root, recursive=True, include_hidden=hidden)
    return tuple(sorted(path for path in found if "**" not in pattern or not is_in_store(os.path.abspath(path))))


def files_below(folder: str) -> Iterator[str]:
    """Yield the files in a folder and its subfolders, relative to it. Links to folders are followed once."""
    seen = set()
    for parent, folders, names in os.walk(folder, followlinks=True):
        real = os.path.realpath(parent)
        if real in seen or is_in_store(real + os.sep):
            folders.clear()
            continue
        seen.add(real)
        folders[:] = sorted({*folders} - _NOT_DATA)
        inner = parent[len(folder) :].lstrip(SEPARATORS)
        yield from [os.path.join(inner, name) for name in names]
