"""The files of large values and cached results. Readers see a complete file or none, and keep no file open."""

from __future__ import annotations

import io
import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.errors import StoreError
from mpreg_lab.system import files, permissions
from mpreg_lab.values.mappings import Region
from mpreg_lab.values.payload import Packed

LARGE_BYTES = 64 << 10
"""Values of at least this size have their own file, which is read when they are used."""
_MAPPED_AGAIN_BYTES = 1 << 20
"""The arrays of a smaller file are copied for each use, which is faster than opening it."""
_LONGEST_INSIDE = 80
"""The number of characters that the files of a store add to its path."""


def make_private(folder: Path) -> None:
    """Create a folder, or check that other users cannot write to it, because loading values executes code.

    Raises:
        StoreError: If they can, or if its path is too long.
    """
    if (limit := files.path_limit()) is not None and len(str(folder)) > limit - _LONGEST_INSIDE:
        raise StoreError(
            f"the path of the store {str(folder)!r} has more than {limit - _LONGEST_INSIDE} characters, so those of "
            "its files would be too long for Windows. Use a shorter path, or turn on the setting LongPathsEnabled"
        )
    permissions.make_folder(folder, parents=True)
    check_private(folder)


def check_private(folder: Path) -> None:
    """Check that other users cannot write to a folder. Raises StoreError if they can."""
    if permissions.others_can_write(folder):
        raise StoreError(
            f"the store {str(folder)!r} is not used, because other users can write to it, and loading a run executes "
            "code. Use a new folder, or one that only you can write to: "
            + permissions.command_to_restrict(folder, is_folder=True)
        )


def files_in(folder: Path) -> list[Path]:
    """Return the content of a folder, which may be missing. Unlike `glob`, it does not hide other errors."""
    try:
        return list(folder.iterdir())
    except FileNotFoundError:
        return []


def write(path: str | Path, parts: Sequence[bytes | memoryview]) -> None:
    """Write a file under another name, and then rename it. Another program may be reading the previous one."""
    new = f"{os.path.splitext(path)[0]}.{runtime.token_hex(4)}"  # noqa: PTH122 - a Path takes longer than the writing
    try:
        with permissions.create_file(new) as file:
            for part in parts:
                file.write(part)
        files.replace(new, path)
    except OSError:
        files.remove(Path(new))
        raise


class StoredFile(Region):
    """A file of the store. It is only open while it is first read.

    Args:
        shared: The name under which it can be mapped again, for the arrays of each use. None: these are copied.
    """

    in_memory = False

    def __init__(self, file: io.FileIO, status: os.stat_result, shared: Path | None) -> None:
        super().__init__(file.fileno(), status.st_size)
        self._file, self._shared, self.status = file, shared, status
        self.digest = "" if shared is None else shared.name

    def read_into(self, buffer: memoryview, offset: int) -> int:
        self._file.seek(offset)
        return self._file.readinto(buffer[: 1 << 30]) or 0

    def map(self) -> int | None:
        if not self._file.closed:
            return super().map()
        if self._shared is not None and self.size_bytes >= _MAPPED_AGAIN_BYTES:
            with suppress(OSError), files.open_to_read(self._shared) as file:
                if os.path.samestat(status := os.fstat(file.fileno()), self.status):
                    return StoredFile(file, status, None).map()
        return None


def content_of(path: str | Path, shared: Path | None = None) -> memoryview:
    """Return the content of a file, or nothing if it is missing. It remains readable if the file is removed.

    Args:
        shared: See `StoredFile`.
    """
    try:
        with files.open_to_read(path) as file:
            status = os.fstat(file.fileno())
            if status.st_size >= LARGE_BYTES:
                return StoredFile(file, status, shared).read()
            # `readall` takes three more system calls, and other threads take over at each.
            return memoryview(file.read(status.st_size))
    except FileNotFoundError:
        return memoryview(b"")


def split(content: memoryview, lengths: Sequence[int], alignment: int = 1) -> Packed | None:
    """Return the value that consists of parts of these lengths. None if the content is not complete.

    Args:
        alignment: Each part is padded to a multiple of this.
    """
    *starts, end = accumulate([length + -length % alignment for length in lengths], initial=0)
    if not lengths or len(content) != end:
        return None  # The computer crashed while the file was being written.
    head, *buffers = (content[start : start + length] for start, length in zip(starts, lengths, strict=True))
    return head, tuple(buffers)
