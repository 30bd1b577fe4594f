"""Finds the files that steps leave on a worker, so that the program can say if it does not see them.

A child notes the paths that steps may write, and looks at them when these steps have ended. Temporary files are gone by
then. A path that exists on both sides proves nothing, so the program compares the state of the file.
"""

from __future__ import annotations

import os
import re
import stat
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine.tracking.hooks import Origin, path_of, unreported
from mpreg_lab.errors import MpregError
from mpreg_lab.step_context import current_step
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.support.replacements import Replacement
from mpreg_lab.system.paths import is_never_data, is_of_system
from mpreg_lab.types import RunId, StepName

_TARGETS = {
    **dict.fromkeys(("open", "os.truncate", "os.mkdir", "sqlite3.connect", "os.system"), 0),
    **dict.fromkeys(("os.rename", "os.link", "_winapi.CopyFile2", "subprocess.Popen"), 1),
}
"""The position of the path or the command among the arguments of each audit event."""
_WORD = re.compile(r"""[^\s"'<>=;|&]+""")
_MOST_ENTRIES = 1000
"""How much of a folder is searched for a file that native code has written."""
_COARSE_S = 0.02
"""The times of files lag behind the clock by up to a tick of the system."""

Owner = tuple[RunId, StepName] | None
"""A step. None: a thread that a step has started."""


class Written(NamedTuple):
    """A file as its worker sees it. The number of an inode is a text, because it can exceed 64 bits."""

    path: bytes
    size_bytes: int
    modified_ns: int
    folder_inode: str


def is_visible(file: Written) -> bool:
    """Return whether this process sees a file that a worker has written."""
    path = Path(os.fsdecode(file.path))
    try:
        if path.is_file():
            with suppress(PermissionError):
                path.open("rb").close()  # NFS then asks its server for the state.
        ours = _state_of(path)
    except OSError:
        with suppress(OSError):  # Another step may have removed it from a shared folder.
            folder = path.parent.stat()
            return str(folder.st_ino) == file.folder_inode and folder.st_mtime_ns >= file.modified_ns
        return False
    if ours.modified_ns == file.modified_ns:
        return ours.size_bytes >= file.size_bytes
    return ours.modified_ns > file.modified_ns and ours.folder_inode == file.folder_inode  # Others write it too.


class WrittenFiles:
    """Observes this process from its creation on."""

    def __init__(self) -> None:
        self._noted: dict[tuple[Owner, str], float] = {}
        """When each step has first used each path."""
        self._reported: set[tuple[RunId, Path]] = set()
        sys.addaudithook(self._on_event)
        # pyarrow and polars pass each path to this function, and then open it in native code.
        expanding = partial(_Expanding, self._note)
        Patches({os.path.__name__: lambda module: [Patch(module, "expanduser", expanding)]}).hold(self)

    def _on_event(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in _TARGETS or (event == "open" and not args[2] & (os.O_WRONLY | os.O_RDWR)):
            return
        target = args[_TARGETS[event]]
        paths = [*map(path_of, target if isinstance(target, list | tuple) else [target])]
        if event in ("os.system", "subprocess.Popen"):
            paths += _WORD.findall(" ".join(paths))
            with suppress(IndexError):
                paths = [str(Path(path_of(args[2]), path)) for path in paths]  # The directory of the subprocess.
        self._note(paths, sys._getframe().f_back)

    def _note(self, paths: Iterable[str], frame: FrameType | None) -> None:
        with unreported(frame) as origin:  # For the cache, the step does not depend on what is looked up here.
            if origin is not None and not origin.is_shared_cache:
                self._note_from(origin, paths)

    def _note_from(self, origin: Origin, paths: Iterable[str]) -> None:
        owner: Owner = None
        with suppress(MpregError):
            step = current_step()
            owner = step.run, step.step
        with suppress(OSError):  # The step has entered a directory that is gone.
            for path in [str(Path(path).absolute()) for path in paths if path]:
                is_housekeeping = is_of_system(path) or "tempfile" in origin.through
                if not is_never_data(path) and (origin.own or origin.is_data or not is_housekeeping):
                    self._noted.setdefault((owner, path), runtime.time())

    def note_named(self, owner: Owner, paths: Iterable[bytes]) -> None:
        """Note the paths that a step names. One that does not exist can be the beginning of the names of files."""
        for text in paths:
            with suppress(OSError, RuntimeError):  # It is too long, or names an unknown user.
                path = Path(os.fsdecode(text)).expanduser().absolute()
                for each in (path,) if path.exists() else (path, path.parent):
                    if not is_never_data(str(each)):
                        self._noted.setdefault((owner, str(each)), runtime.time())

    @property
    def has_notes(self) -> bool:
        """Whether `take` may find anything."""
        return bool(self._noted)

    def take(self, run: RunId, running: Collection[Owner]) -> list[Written]:
        """Return a file of each further folder in which the steps of a run have left any, except the running steps."""
        self._reported = {each for each in self._reported if each[0] == run}
        found = []
        noted = self._noted.copy()
        in_use = {text for owner, text in noted if owner in running}
        for owner, text in noted:
            if owner in running or (owner is None and running):
                continue
            since_s = self._noted.pop((owner, text)) - _COARSE_S
            if (run, Path(text)) in self._reported:
                continue
            with suppress(OSError, ValueError, RuntimeError):  # It is gone, or was no path.
                file = next((each for each in _changed_files(Path(text), since_s) if str(each) not in in_use), None)
                if file is not None and (run, file.parent) not in self._reported:
                    found.append(_state_of(file))
                    self._reported.add((run, file.parent))
        return found


class _Expanding(Replacement):
    def __init__(self, note: Callable[[list[str], FrameType | None], None], original: Callable[..., Any]) -> None:
        super().__init__(os.path, "expanduser", original)
        self._note = note

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        path = self._original(*args, **kwargs)
        if args != ("~",):  # Libraries look for their settings there.
            self._note([path_of(path)], sys._getframe().f_back)
        return path


def _changed_files(path: Path, since_s: float) -> Iterator[Path]:
    """Yield a file, or the files in a folder, if they have changed since a time."""
    status = path.stat()
    if max(status.st_mtime, status.st_ctime) < since_s:
        return
    if stat.S_ISREG(status.st_mode):
        yield path
    elif stat.S_ISDIR(status.st_mode) and not _is_of_others(path):
        with os.scandir(path) as entries:
            inner = [Path(entry) for entry in islice(entries, _MOST_ENTRIES) if not entry.is_symlink()]
        for each in inner:
            yield from _changed_files(each, since_s)


def _is_of_others(folder: Path) -> bool:
    """Whether other programs are likely to write below a folder, as the worker itself does."""
    return any(each.is_relative_to(folder) for each in (Path.cwd(), Path.home(), Path(tempfile.gettempdir())))


def _state_of(file: Path) -> Written:
    status = file.stat()
    return Written(os.fsencode(file), status.st_size, status.st_mtime_ns, str(file.parent.stat().st_ino))
