"""The files of large values and cached results. Readers see a complete file or none, and keep no file open."""

from __future__ import annotations

import ctypes
import os
import weakref
from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.errors import StoreError
from mpreg_lab.system import files, mappings, permissions
from mpreg_lab.values.payload import Packed

LARGE_BYTES = 64 << 10
"""Values of at least this size have their own file, which is read when they are used."""
_MOST_MAPPINGS = 30_000
"""Further files are read at once. Linux allows a process 65,530 mappings, and needs them to allocate memory too."""
_LONGEST_INSIDE = 80
"""The number of characters that the files of a store add to its path."""

_paths: dict[int, Path] = {}
"""The files that are mapped, by the id of their memory."""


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


def write(path: Path, parts: Sequence[bytes | memoryview]) -> None:
    """Write a file under another name, and then rename it. Another program may be reading the previous one."""
    new = path.with_suffix(f".{runtime.token_hex(4)}")
    try:
        with permissions.create_file(new) as file:
            for part in parts:
                file.write(part)
        files.replace(new, path)
    except OSError:
        files.remove(new)
        raise


def linked(path: Path, head: bytes | memoryview, size_bytes: int) -> bool:
    """Save a value by a link to its file, if it was loaded from one. Return whether that was possible."""
    memory = head.obj if isinstance(head, memoryview) else head
    if id(memory) not in _paths or memoryview(memory).nbytes != size_bytes:
        return False
    try:
        path.hardlink_to(_paths[id(memory)])
    except OSError:
        return False
    return True


def content_of(path: Path) -> memoryview:
    """Return the content of a file, or nothing if it is missing. It remains readable if the file is removed."""
    try:
        with files.open_to_read(path) as file:
            size_bytes = os.fstat(file.fileno()).st_size
            if size_bytes >= LARGE_BYTES and len(_paths) < _MOST_MAPPINGS:
                return _mapped(path, file.fileno(), size_bytes) or memoryview(file.readall())
            # `readall` takes three more system calls, and other threads take over at each.
            return memoryview(file.read(size_bytes) if size_bytes < LARGE_BYTES else file.readall())
    except FileNotFoundError:
        return memoryview(b"")


def split(content: memoryview, lengths: Sequence[int]) -> Packed | None:
    """Return the value that consists of parts of these lengths. None if the content is not complete."""
    if not lengths or len(content) != sum(lengths):
        return None  # The computer crashed while the file was being written.
    head, *buffers = (content[end - size : end] for end, size in zip(accumulate(lengths), lengths, strict=True))
    return head, tuple(buffers)


def _mapped(path: Path, descriptor: int, size_bytes: int) -> memoryview | None:
    """Map a file into memory. None if the system refuses."""
    if (address := mappings.map_file(descriptor, size_bytes, copy_on_write=False)) is None:
        return None
    memory = (ctypes.c_ubyte * size_bytes).from_address(address)
    _paths[id(memory)] = path
    # Not at exit, when the last runs are still being saved.
    weakref.finalize(memory, _unmap, id(memory), address, size_bytes).atexit = False
    return memoryview(memory).cast("B").toreadonly()


def _unmap(memory_id: int, address: int, size_bytes: int) -> None:
    del _paths[memory_id]
    mappings.unmap(address, size_bytes)
