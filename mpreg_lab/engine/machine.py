"""What the system says about the memory of this machine, container and process. Other systems than Linux say less."""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

from mpreg_lab.protocol.mappings import c_library

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_OWN_MAPPING_BYTES = 4 << 20
"""Smaller blocks of memory are used again, which is faster. From this size, NumPy asks for huge pages."""


def usable_memory_bytes(root: Path = Path("/")) -> int | None:
    """Return how much memory the machine and the container allow. None if that is unknown.

    Args:
        root: The folder that contains `proc` and `sys`.
    """
    files = [group / name for group in control_groups(root, "memory") for name in _MEMORY_LIMITS]
    limits = [int(text) for file in files if (text := read_text(file).strip()).isdecimal()]
    with suppress(AttributeError, ValueError, OSError):
        limits.append(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
    return min((limit for limit in limits if limit > 0), default=None)


_MEMORY_LIMITS = ("memory.max", "memory.high", "memory.limit_in_bytes")


def private_bytes() -> int | None:
    """Return the memory that this process occupies, without files and shared memory. None if that is unknown."""
    fields = read_text(Path("/proc/self/statm")).split()
    return (int(fields[1]) - int(fields[2])) * mmap.PAGESIZE if fields else None


def return_freed_memory() -> None:
    """Return the memory of released values to the system. Otherwise, glibc keeps most of it."""
    if sys.platform == "linux" and (trim := getattr(c_library(), "malloc_trim", None)) is not None:
        trim(0)


def return_large_blocks_at_once() -> None:
    """Let glibc return large arrays when they are freed. By default, it keeps up to 64 MB of them for each thread.

    This affects the whole process, so it is only for processes that do nothing but run steps.
    """
    is_set = any(name.startswith("MALLOC_") or name == "GLIBC_TUNABLES" for name in os.environ)
    if sys.platform == "linux" and not is_set and (set_option := getattr(c_library(), "mallopt", None)) is not None:
        set_option(_M_MMAP_THRESHOLD, _OWN_MAPPING_BYTES)
        set_option(_M_TRIM_THRESHOLD, 4 * _OWN_MAPPING_BYTES)


def is_in_memory(folder: Path) -> bool:
    """Whether the files of a folder occupy memory, as in a tmpfs."""
    device = folder.stat().st_dev
    return any(
        system[0] in ("tmpfs", "ramfs", "devtmpfs") and mount[2] == f"{os.major(device)}:{os.minor(device)}"
        for mount, system in _mounts(Path("/"))
    )


def control_groups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the folders of the control groups of this process and of their parents. Each of them can have a limit."""
    paths = {}
    for line in read_text(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or controller in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    # Where a container has its own group, also if `proc` cannot be read.
    yield from (root / "sys/fs/cgroup", root / "sys/fs/cgroup" / controller)
    for mount, system in _mounts(root):
        if system[0] in paths and (system[0] == "cgroup2" or controller in system[2].split(",")):
            folder = root / mount[4].lstrip("/")
            yield folder
            with suppress(ValueError):  # The group is outside of the mounted part.
                inside = paths[system[0]].relative_to(mount[3])
                yield from (folder / group for group in (inside, *inside.parents))


def _mounts(root: Path) -> Iterator[tuple[list[str], list[str]]]:
    """Yield the fields that describe each mount, and those that describe its file system."""
    for line in read_text(root / "proc/self/mountinfo").splitlines():
        mount, _, system = (part.split() for part in line.partition(" - "))
        if len(mount) >= 5 and len(system) >= 3:
            yield mount, system


def read_text(path: Path) -> str:
    """Return the content of a file of the system. Empty if there is none."""
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
