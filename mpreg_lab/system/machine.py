"""What the system says about the processors and the memory of this machine, container and process.

The functions import psutil themselves, because a browser tab lacks it and a node on Linux starts faster without it.
"""

from __future__ import annotations

import errno
import gc
import math
import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import pairwise
from pathlib import Path, PurePosixPath

from . import IN_BROWSER
from .mappings import c_library

if sys.platform != "win32" and sys.platform != "emscripten":
    import resource

_NETWORK_SYSTEMS = ("nfs", "cifs", "smb", "lustre", "gpfs", "beegfs", "ceph", "panfs", "wekafs", "afs", "9p", "fuse")
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_OWN_MAPPING_BYTES = 32 << 20
"""Smaller blocks of memory are used again, so the system need not clear their pages. Older glibc allows no more."""
_HUGE_PAGE_BYTES = 512 * mmap.PAGESIZE * (mmap.PAGESIZE // 4096)
"""The most that one page fault gives a process."""
_LEAST_ANNOUNCED_BYTES = 32 << 20
"""No kernel runs in less, so a smaller MEM_LIMIT is that of another program, in another unit."""
_YOUNG_OBJECTS = 20_000
"""With Python's 700, a step that builds a list of dicts spends up to half of its time in the garbage collector."""


def usable_processors(root: Path = Path("/")) -> int:
    """Return the number of processors that the affinity, the CPU quota of a container and a hub allow, at least 1.

    Args:
        root: The folder that contains `proc` and `sys`.
    """
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quotas = [_announced("CPU_LIMIT"), *map(_quota, _control_groups(root, "cpu"))]
    return min([count, *(math.ceil(quota) for quota in quotas if quota > 0)])


def _announced(variable: str) -> float:
    """Return a limit that JupyterHub announces. Not each of its spawners enforces it. 0: there is none."""
    try:
        limit = float(os.environ.get(variable, 0))
    except ValueError:  # Other programs use these names too, with units.
        return 0.0
    return limit if math.isfinite(limit) else 0.0


def _announced_memory_bytes() -> list[int]:
    limit_bytes = int(_announced("MEM_LIMIT"))
    return [limit_bytes] if limit_bytes >= _LEAST_ANNOUNCED_BYTES else []


def has_gil() -> bool:
    """Whether the threads of this process take turns to run Python. An import can turn the GIL on again."""
    is_enabled: bool = getattr(sys, "_is_gil_enabled", lambda: True)()
    return is_enabled


@cache
def physical_cores() -> int | None:
    """Return the number of the machine's cores without their hyper-threads. None: it is not known."""
    if IN_BROWSER:
        return None
    import psutil

    cores: int | None = psutil.cpu_count(logical=False)
    return cores


def _quota(group: Path) -> float:
    """Return the quota of a control group of version 2 or 1, in processors. Not positive: it has none."""
    words = _read_text(group / "cpu.max").split() or [
        _read_text(group / f"cpu.cfs_{name}_us") for name in ("quota", "period")
    ]
    try:
        quota_us, period_us = map(int, words)
        return quota_us / period_us
    except ValueError, ZeroDivisionError:  # "max", or no such files
        return 0.0


def queued_s() -> float:
    """Return how long this thread has been ready to run while others had the processors. 0: the system does not say."""
    if sys.platform != "linux":
        return 0.0
    try:
        file = os.open("/proc/thread-self/schedstat", os.O_RDONLY)  # `_read_text` takes several times as long.
        try:
            return int(_read_whole(file).split()[1]) / 1e9
        finally:
            os.close(file)
    except OSError, IndexError, ValueError:
        return 0.0


def processor_times_s() -> tuple[float, float]:
    """Return for how long processors were wanted, and how much of that the host of a virtual machine has withheld."""
    if sys.platform != "linux":
        return 0.0, 0.0
    import psutil

    times = psutil.cpu_times()
    return times.user + times.nice + times.system + times.steal, times.steal


def usable_memory_bytes(root: Path = Path("/")) -> int | None:
    """Return how much memory the machine, the container and a hub allow. None if that is unknown.

    Args:
        root: The folder that contains `proc` and `sys`.
    """
    limits = [limit for group in _control_groups(root, "memory") for limit in _memory_limits(group)]
    limits += _announced_memory_bytes()
    if sys.platform == "win32":
        import psutil

        limits.append(psutil.virtual_memory().total)
    else:
        with suppress(AttributeError, ValueError, OSError):  # Unlike psutil, this is also for a browser tab.
            limits.append(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
    return min((limit for limit in limits if limit > 0), default=None)


def free_memory_bytes(root: Path = Path("/")) -> int | None:
    """Return how much more memory the machine, the container and a hub allow. None if that is unknown."""
    # Without a control group, it is unknown which other processes count for the limit of a hub.
    found = [limit - (private_bytes() or 0) for limit in _announced_memory_bytes()]
    if not IN_BROWSER:
        import psutil

        found.append(psutil.virtual_memory().available)
    for group in _control_groups(root, "memory"):
        limits = _memory_limits(group)
        # The total of a group includes cached files, which the system gives up when it must.
        kinds = ("anon", "shmem") if (group / "memory.max").exists() else ("total_rss", "total_shmem")
        if limits:
            found.append(min(limits) - sum(_number_after(kind, group / "memory.stat") or 0 for kind in kinds))
    return min(found, default=None)


def _number_after(word: str, path: Path) -> int | None:
    """Return the number that follows a word in a file. None: there is no such number."""
    pairs = pairwise(_read_text(path).split())
    return next((int(then) for each, then in pairs if each == word and then.isdecimal()), None)


def _memory_limits(group: Path) -> list[int]:
    """Return the limits of a control group. Version 1 also shows the lowest of its parents, which may be hidden."""
    texts = [_read_text(group / name).strip() for name in ("memory.max", "memory.high", "memory.limit_in_bytes")]
    of_parents = _number_after("hierarchical_memory_limit", group / "memory.stat")
    return [int(text) for text in texts if text.isdecimal()] + ([of_parents] if of_parents else [])


def private_bytes() -> int | None:
    """Return the memory that this process occupies, without files and shared memory. None if that is unknown.

    Windows and macOS do not tell these apart quickly, so the result can include some of them.
    """
    if sys.platform == "linux":  # Importing psutil takes 10 ms, half as long as the start of a forked node.
        with suppress(IndexError, ValueError):
            fields = _read_text(Path("/proc/self/statm")).split()
            return (int(fields[1]) - int(fields[2])) * mmap.PAGESIZE
    elif not IN_BROWSER:
        import psutil

        with suppress(psutil.Error, OSError):
            found = psutil.Process().memory_info()
            # On Windows, `private` includes memory that is reserved but was never used.
            return int(min(found.rss, getattr(found, "private", 0) or found.rss))
    return None


class PeakMemory:
    """Measures the largest size of this process. Only Linux can begin such a measurement again."""

    def __init__(self) -> None:
        self._size_bytes: int | None = None
        """The size at the time of `begin`. None: it is unknown."""
        self._faults = 0
        self._files: tuple[int, ...] = ()
        """They stay open, because opening them takes longer than reading them."""
        if sys.platform == "linux":
            with suppress(OSError):
                modes = {"clear_refs": os.O_WRONLY, "statm": os.O_RDONLY, "status": os.O_RDONLY}
                self._files = tuple([os.open(f"/proc/self/{name}", mode) for name, mode in modes.items()])

    def begin(self) -> None:
        """Measure from now on."""
        if sys.platform == "linux" and self._files:
            clear, size, _ = self._files
            try:
                os.write(clear, b"5")  # Resets the maximum size to the current one.
                self._size_bytes = int(_read_whole(size).split()[1]) * mmap.PAGESIZE
            except OSError, IndexError, ValueError:  # A sandbox can offer the files, but refuse or empty them.
                self._size_bytes = None
            self._faults = _page_faults()

    def may_have_grown_by(self, size_bytes: int) -> bool:
        """Whether `growth_bytes` can be that much. This takes a fiftieth of its time."""
        return bool(self._files) and (_page_faults() - self._faults) * _HUGE_PAGE_BYTES >= size_bytes

    def growth_bytes(self) -> int | None:
        """Return by how much the largest size since `begin` exceeds the size at that time. None if that is unknown."""
        if sys.platform == "linux" and self._size_bytes is not None:
            if _page_faults() == self._faults:  # A process only grows by them, and its status takes long to read.
                return 0
            with suppress(OSError, IndexError, ValueError):
                most_kb = _read_whole(self._files[2]).partition(b"\nVmHWM:")[2].split(maxsplit=1)[0]
                return max(0, int(most_kb) * 1024 - self._size_bytes)
        return None


def _read_whole(descriptor: int) -> bytes:
    """Read an open file of `/proc` that has one record. A status lists all groups of the user, so it can be long."""
    if sys.platform != "linux":
        return b""
    size_bytes = mmap.PAGESIZE
    # From the start each time, because the parts of two readings need not fit together.
    while len(content := os.pread(descriptor, size_bytes, 0)) == size_bytes:
        size_bytes *= 4
    return content


def _page_faults() -> int:
    if sys.platform != "linux":
        return 0
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_minflt + usage.ru_majflt


def return_freed_memory() -> None:
    """Return the memory of released values to the system. Otherwise, glibc keeps most of it."""
    if sys.platform == "linux" and (trim := getattr(c_library(), "malloc_trim", None)) is not None:
        trim(0)


def tune_memory_for_steps() -> None:
    """Collect garbage less often, and let all threads use freed arrays again until `return_freed_memory` is called.

    This affects the whole process, so it is only for processes that do nothing but run steps.
    """
    gc.set_threshold(_YOUNG_OBJECTS)
    is_set = any(name.startswith("MALLOC_") or name == "GLIBC_TUNABLES" for name in os.environ)
    if sys.platform == "linux" and not is_set and (set_option := getattr(c_library(), "mallopt", None)) is not None:
        set_option(_M_MMAP_THRESHOLD, _OWN_MAPPING_BYTES)
        set_option(_M_TRIM_THRESHOLD, 4 * _OWN_MAPPING_BYTES)
        set_option(_M_ARENA_MAX, 1)


def allow_open_files(more: int) -> int | None:
    """Raise the soft limit of open files if that many more would come near it. Return the limit if it stays too low."""
    if sys.platform == "win32" or sys.platform == "emscripten":
        return None
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return None
    try:
        needed = more + len(os.listdir("/dev/fd"))  # noqa: PTH208 - only their number matters
    except OSError as error:
        needed = more + (soft if error.errno == errno.EMFILE else 0)
    # Shared memory and the program need room too. Not the hard limit: some programs close every possible descriptor.
    wanted = 2 * needed
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    if wanted > soft:
        with suppress(ValueError, OSError):  # macOS has a further limit.
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            soft = wanted
    return soft if soft < needed else None


def is_in_memory(folder: Path) -> bool:
    """Whether the files of a folder occupy memory, as in a tmpfs."""
    return _file_system(folder) in ("tmpfs", "ramfs", "devtmpfs")


def is_on_network(folder: Path) -> bool:
    """Whether the files of a folder are probably on another machine. It is only known on Linux."""
    return _file_system(folder).startswith(_NETWORK_SYSTEMS)


def _file_system(folder: Path) -> str:
    """Return the type of the file system of a folder. Empty: it is unknown."""
    if sys.platform != "linux":
        return ""
    device = folder.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    return next((system[0] for mount, system in _mounts(Path("/")) if mount[2] == number), "")


def _control_groups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the folders of the control groups of this process and of their parents. Each of them can have a limit."""
    paths = {}
    for line in _read_text(root / "proc/self/cgroup").splitlines():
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
    for line in _read_text(root / "proc/self/mountinfo").splitlines():
        mount, _, system = (part.split() for part in line.partition(" - "))
        if len(mount) >= 5 and len(system) >= 3:
            yield mount, system


def _read_text(path: Path) -> str:
    """Return the content of a file of the system. Empty if there is none."""
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
