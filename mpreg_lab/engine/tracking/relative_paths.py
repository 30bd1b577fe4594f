"""Refuses relative paths in a process whose working directory is not that of its program.

Only audit events count. What `native.py` and `duckdb.py` take for a path can also be a table or a key in a bucket.
"""

from __future__ import annotations

import functools
import os
import sys
import traceback
from contextlib import suppress
from typing import Any

from .hooks import _origin, path_of

_PATHS: dict[str, tuple[int, ...]] = {
    **dict.fromkeys(("open", "os.listdir", "os.scandir", "os.walk", "pathlib.Path.glob", "pathlib.Path.rglob"), (0,)),
    **dict.fromkeys(("os.mkdir", "os.remove", "os.rmdir", "os.truncate", "os.utime", "os.chmod", "os.chdir"), (0,)),
    **dict.fromkeys(("shutil.rmtree", "sqlite3.connect", "glob.glob/2"), (0,)),
    **dict.fromkeys(("os.rename", "os.link", "_winapi.CopyFile2"), (0, 1)),
    "os.symlink": (1,),
}
"""The positions of the paths among the arguments of each event."""
_BY_DESCRIPTOR = ("_rmtree", "_fwalk")
"""The paths of these functions are relative to a folder that they have opened."""
_reasons: dict[str, str] = {}


class RelativePathRefused(BaseException):
    """A step has used a relative path. It is no Exception, so that no handler takes it for a missing file."""


class _RefusedInPoolError(RelativePathRefused, Exception):
    """A pool of `multiprocessing` would wait forever for a task that raises anything else."""


def refuse_relative_paths(directory: str, reason: str) -> None:
    """Let relative paths fail while the process is in this directory. Empty: in none."""
    _reasons.clear()
    if directory:
        _reasons[directory] = reason
        _install()


@functools.cache
def _install() -> None:
    sys.addaudithook(_on_event)


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    if event not in _PATHS or not (path := _relative_path(event, args)):
        return
    frame = sys._getframe().f_back
    origin = _origin(frame)
    if origin is None or any(name.startswith(_BY_DESCRIPTOR) for name in origin.through):
        return
    reason = None
    with suppress(OSError):  # The step has entered a directory that is gone.
        reason = _reasons.get(os.getcwd())
    if reason is not None:
        modules = [each.f_globals.get("__name__") for each, _ in traceback.walk_stack(frame)]
        kind = _RefusedInPoolError if "multiprocessing.pool" in modules else RelativePathRefused
        raise kind(f"the step uses the relative path {path!r}, but {reason}")


def _relative_path(event: str, args: tuple[Any, ...]) -> str:
    """Return the first relative path of an event. Empty: it has none."""
    paths = [path_of(args[position]) for position in _PATHS[event]]
    if event in ("os.listdir", "os.scandir") and args[0] is None:
        paths = [os.curdir]
    elif event == "glob.glob/2" and args[3] is None:
        paths = [os.path.join(path_of(args[2]), paths[0])]
    elif event == "glob.glob/2":
        paths = []
    elif event == "sqlite3.connect":
        name, _, options = paths[0].removeprefix("file:").partition("?")
        paths = [] if name == ":memory:" or "mode=memory" in options else [name]
    return next((path for path in paths if path and path != os.devnull and not os.path.isabs(path)), "")
