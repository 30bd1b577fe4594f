"""The files for results that have left memory.

Other users cannot open them, and the system removes them when the last result in them is released or the process ends
in any way. A process that has received a result maps it from the same file, and keeps that file. Results are therefore
only appended, and never overwritten.
"""

from __future__ import annotations

import errno
import mmap
import shutil
import weakref
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.system.files import TemporaryFile, temporary_folders
from mpreg_lab.system.machine import is_in_memory
from mpreg_lab.system.permissions import make_folder
from mpreg_lab.system.shared_files import shared_name
from mpreg_lab.values.mappings import Region

_RESERVE_BYTES = 200_000_000
"""This much of a disk always stays free."""
_FEW_FILES = 40
"""While fewer files are open, runs do not share one."""


class Disk:
    """Writes results to a folder. Thread-safe.

    The files never take more space than they leave free.

    Args:
        folder: The preferred folder. None, or one that is unsuitable: that for temporary files, or another one on disk.
    """

    def __init__(self, folder: str | None = None) -> None:
        self._preferred = folder
        self.folder: Path | None = None
        """The folder that was last used."""
        self._files: WeakSet[_File] = WeakSet()
        self._last: weakref.ref[_File] | None = None
        self._sizes: dict[int, int] = {}
        self._lock = runtime.Lock()

    @property
    def size_bytes(self) -> int:
        """The size of the results on disk. Can be read on any thread."""
        return sum(self._sizes.copy().values())

    def write(self, run: str, parts: Sequence[bytes | memoryview]) -> Region:
        """Write a result of a run. Raises OSError if there is no room for it."""
        with self._lock:
            return self._write(run, parts)

    def _write(self, run: str, parts: Sequence[bytes | memoryview]) -> Region:
        size_bytes = sum(map(len, parts))
        file = self._file(run)
        free_bytes = shutil.disk_usage(file.folder).free - size_bytes
        if free_bytes < max(_RESERVE_BYTES, size_bytes + sum(each.size_bytes for each in self._files)):
            raise OSError(errno.ENOSPC, "too little space is left")
        try:
            region = file.append(parts)
        except OSError as error:
            if error.errno != errno.EFBIG or not file.size_bytes:
                raise
            self._last = None
            return self._write(run, parts)
        self._sizes[id(region)] = size_bytes
        weakref.finalize(region, self._sizes.pop, id(region)).atexit = False
        return region

    def _file(self, run: str) -> _File:
        """Return the file for the next result. The more files are open, the larger they get: 60 hold 200 GB."""
        file, count = None if self._last is None else self._last(), len(self._files)
        if file is None or file.size_bytes >= 2 ** (20 + count / 4) or (file.run != run and count < _FEW_FILES):
            file = self._open(run)
            self._files.add(file)
            self._last = weakref.ref(file)
        return file

    def _open(self, run: str) -> _File:
        error = OSError(errno.ENOENT, "all folders for temporary files are in memory")
        for folder in self._folders():
            try:
                if folder.is_dir() and not is_in_memory(folder):
                    file, self.folder = _File(folder, run), folder
                    return file
            except OSError as exc:
                error = exc
        raise error

    def _folders(self) -> list[Path]:
        if self._preferred is None:
            return temporary_folders()
        with suppress(OSError):
            make_folder(Path(self._preferred), parents=True)
        return [Path(self._preferred), *temporary_folders()]


class _File:
    def __init__(self, folder: Path, run: str) -> None:
        self.folder, self.run = folder, run
        self.size_bytes = 0
        self.file = TemporaryFile(folder)
        weakref.finalize(self, self.file.close).atexit = False
        self.name = shared_name(self.file.descriptor)

    def append(self, parts: Sequence[bytes | memoryview]) -> Region:
        begin = at = self.size_bytes + -self.size_bytes % mmap.ALLOCATIONGRANULARITY
        try:
            for part in parts:
                view = memoryview(part)
                while len(view):
                    count = self.file.write_at(view, at)
                    view, at = view[count:], at + count
        except OSError:
            self.file.shorten(self.size_bytes)
            raise
        self.size_bytes = at
        return DiskRegion(self, at - begin, begin)


class DiskRegion(Region):
    """The place of a result on disk."""

    in_memory = False

    def __init__(self, file: _File, size_bytes: int, offset: int) -> None:
        super().__init__(file.file.descriptor, size_bytes, offset)
        self._file = file
        self.name = file.name

    def read_into(self, buffer: memoryview, offset: int) -> int:
        return self._file.file.read_into(buffer, offset)
