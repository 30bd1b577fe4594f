"""The values that Dask holds for programs. A worker never unpickles them.

A large value is in a file, which steps map copy-on-write. The system keeps it in memory while there is room.
"""

from __future__ import annotations

import mmap
import os
import shutil
import tempfile
import threading
import weakref
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

from distributed.protocol.serialize import dask_deserialize, dask_serialize

from mpreg_lab.system.memory_files import file_in_memory

from .pipe import FILE_BYTES, Passed, Stored, split, write

RESERVE_BYTES = 200_000_000
"""This much of a disk always stays free."""
_SHARED_BYTES = 16_000_000
"""Without a disk, a value of this size moves to shared memory. Each one needs an open file."""
_numbers = count()


class Held:
    """A packed value. Dask counts, sends and spills it without a copy. One on disk counts as small.

    Attributes:
        content: It only changes from parts to a file. The file is removed with this object.
        number: Identifies the object in this process.
    """

    def __init__(self, parts: Sequence[bytes | memoryview]) -> None:
        self.content: Passed = "", parts
        self.size_bytes = sum(map(len, parts))
        self.is_on_disk = False
        self.number = next(_numbers)
        self.moving = threading.Lock()

    def __sizeof__(self) -> int:
        return 0 if self.is_on_disk else self.size_bytes

    def parts(self) -> Stored:
        """Return the head and the buffers."""
        path, parts = self.content
        if not path:
            return [*parts]
        with Path(path).open("rb") as file:
            return [*split(memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)), parts)]


dask_serialize.register(Held, lambda value: ({}, value.parts()))  # type: ignore[no-untyped-call]  # it has no hints
dask_deserialize.register(Held, lambda _, parts: Held([memoryview(part) for part in parts]))  # type: ignore[no-untyped-call]


class Folder:
    """The private files of one program on one worker.

    Attributes:
        has_disk, has_shared_memory: Whether values may be written there.
    """

    def __init__(self, parent: str) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="mpreg-", dir=parent if Path(parent).is_dir() else None))
        self.has_disk = self.has_shared_memory = False
        self._sizes: dict[str, int] = {}

    @property
    def size_bytes(self) -> int:
        """The size of the values on disk."""
        return sum(self._sizes.copy().values())

    def take(self, value: Passed) -> Held:
        """Return a value that a step has made. Its file now belongs to the returned object."""
        path, parts = value
        held = Held(() if path else parts)
        if path:
            held.size_bytes = sum(parts)
            self._keep(held, value)
        return held

    def lend(self, held: Held) -> Passed:
        """Return a value for a step. A large one moves to a file first, if there is room. Can take long."""
        with held.moving, suppress(OSError):
            path, parts = held.content
            if path or held.size_bytes < FILE_BYTES:
                return held.content
            if self.has_disk and shutil.disk_usage(self.path).free > held.size_bytes + RESERVE_BYTES:
                path = str(self.path / f"input-{held.number}")
                weakref.finalize(held, self._remove, path)  # Also if only a part is written.
                with Path(path).open("wb") as file:
                    write(file, [*parts])
                self._keep(held, (path, [*map(len, parts)]))
            elif self.has_shared_memory and held.size_bytes >= _SHARED_BYTES:
                descriptor, path = file_in_memory("mpreg-dask")
                weakref.finalize(held, os.close, descriptor)
                with os.fdopen(descriptor, "wb", closefd=False) as file:
                    write(file, [*parts])
                held.content = path, [*map(len, parts)]
        return held.content

    def _keep(self, held: Held, value: Passed) -> None:
        held.content, held.is_on_disk, self._sizes[value[0]] = value, True, held.size_bytes
        weakref.finalize(held, self._remove, value[0])

    def _remove(self, path: str) -> None:
        self._sizes.pop(path, None)
        with suppress(OSError):  # Windows refuses while it is mapped. It then goes with the folder.
            Path(path).unlink()

    def remove_unreported(self) -> None:
        """Remove the results that a child has written, but not reported before its end."""
        for path in {*map(str, self.path.glob("result-*"))} - self._sizes.copy().keys():
            self._remove(path)

    def close(self) -> None:
        """Remove all files."""
        shutil.rmtree(self.path, ignore_errors=True)
