"""Observe and control processes by their ids, and list the sockets of this one.

The functions import psutil themselves, because a browser tab lacks it and a node on Linux starts faster without it.
"""

from __future__ import annotations

import faulthandler
import os
import platform
import signal
import socket
import sys
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

from . import IN_BROWSER, clock

State = Literal["working", "idle", "paused", "unknown"]
"""A process is working if it uses a processor, or waits for one or for a disk. "unknown": it is working or idle."""

_STATES: dict[str, State] = {"R": "working", "D": "working", "T": "paused", "t": "paused"}
_ENDED = frozenset("ZXx")
_suspended: set[tuple[int, float]] = set()
"""The ids and start times of the processes that this one has suspended on Windows.

Windows counts suspensions, and reports one only as long as no other program has started a thread in the process.
"""


class Activity(NamedTuple):
    """What a process does. The units of the numbers depend on the system.

    Attributes:
        started: When it started. Ids of processes are reused, but not together with this time.
        used: The processor time that it has used.
    """

    state: State
    started: int
    used: int


def activity(pid: int) -> Activity | None:
    """Return what a process does. None if it has ended, or the system does not say."""
    if IN_BROWSER:
        return None
    # On Linux, the start time of psutil moves when the clock is set, so it would not identify a process.
    return _from_proc(pid) if sys.platform == "linux" else _from_psutil(pid)


def start_time_s() -> float | None:
    """Return when this process began, as `time.time` would have said. None if the system does not say."""
    if (found := activity(os.getpid())) is None:
        return None
    if sys.platform == "linux":
        return clock.boot_time_s() + found.started / os.sysconf("SC_CLK_TCK")
    return found.started / 1000


def _from_proc(pid: int) -> Activity | None:
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes().decode("latin-1")
    except OSError:
        return None
    # The second field is the program name in brackets, which can contain any character.
    fields = text.rpartition(")")[2].split()
    if len(fields) < 20 or fields[0] in _ENDED:
        return None
    return Activity(_STATES.get(fields[0], "idle"), int(fields[19]), int(fields[11]) + int(fields[12]))


def _from_psutil(pid: int) -> Activity | None:
    import psutil

    try:
        process = psutil.Process(pid)
        with process.oneshot():
            status, started_s, used = process.status(), process.create_time(), process.cpu_times()
    except psutil.Error, OSError:
        return None
    if status in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
        return None
    # Windows and macOS also call a process "running" if all of its threads sleep.
    state: State = "paused" if status == psutil.STATUS_STOPPED or (pid, started_s) in _suspended else "unknown"
    return Activity(state, round(started_s * 1000), round((used.user + used.system) * 1000))


def id_space() -> str:
    """Return a word that is equal for programs that see the same process ids. A container has ids of its own."""
    namespace = 0
    if sys.platform == "linux":
        try:
            namespace = Path("/proc/self/ns/pid").stat().st_ino
        except OSError:  # No other program is known to have the same ids.
            return os.urandom(8).hex()
    # Machines can share a folder, and all of them have the same number for their first namespace.
    return f"{zlib.crc32(os.fsencode(platform.node())):08x}{namespace:x}"


def may_exist(pid: int) -> bool:
    """Return False if there is certainly no process with this id in the `id_space` of this one."""
    if IN_BROWSER:
        return True
    import psutil

    return bool(psutil.pid_exists(pid))


def descendants(pid: int) -> list[int]:
    """Return the subprocesses of a process, and theirs."""
    import psutil

    with suppress(psutil.Error):
        return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    return []


def kill(pid: int) -> None:
    """End a process at once, unless it has ended."""
    import psutil

    with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # Windows denies access to a process that is ending.
        psutil.Process(pid).kill()


def pause(pid: int) -> None:
    """Suspend a process, unless it has ended."""
    import psutil

    with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
        process = psutil.Process(pid)
        if (key := (pid, process.create_time())) not in _suspended:
            process.suspend()
            if sys.platform == "win32":
                _suspended.add(key)


def resume(pid: int) -> None:
    """Let a process continue, unless it has ended."""
    import psutil

    with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
        process = psutil.Process(pid)
        if (key := (pid, process.create_time())) in _suspended or sys.platform != "win32":
            process.resume()
            _suspended.discard(key)


def is_root() -> bool:
    """Whether this process belongs to the user root, which Windows does not have."""
    return os.name == "posix" and hasattr(os, "geteuid") and os.geteuid() == 0


def as_system_status(code: int) -> int:
    """Convert a return code of `subprocess` to what `os.system` returns."""
    if sys.platform == "win32":
        return code - (1 << 32) if code >> 31 else code
    return -code if code < 0 else code << 8


def offer_dumps(path: str) -> int | None:
    """Let `request_dump` write the stacks of this process to a file, although a thread holds the GIL.

    Returns:
        The descriptor of the file. None on Windows, which has no signal for that.
    """
    if sys.platform == "win32":
        return None
    descriptor = os.open(path, os.O_WRONLY)
    # Unlike SIGUSR1, this signal ends no process whose handler a library has reset.
    faulthandler.register(signal.SIGWINCH, descriptor, all_threads=True)
    return descriptor


def request_dump(pid: int) -> None:
    """Ask a process that has called `offer_dumps`."""
    if sys.platform != "win32":
        with suppress(OSError):
            os.kill(pid, signal.SIGWINCH)


def open_sockets() -> dict[str, str]:
    """Return descriptions of the network sockets of this process by their identity. Empty except on Linux.

    `net_connections` of psutil omits a TCP socket that neither listens nor is connected, although it can be a leak.
    """
    found = {}
    entries: list[Path] = []
    with suppress(OSError):
        entries += Path("/proc/self/fd").iterdir() if sys.platform == "linux" else ()
    for entry in entries:
        with suppress(OSError):  # It was closed in the meantime.
            identity = str(entry.readlink())
            if identity.startswith("socket:"):
                with socket.socket(fileno=os.dup(int(entry.name))) as own:
                    if own.family in (socket.AF_INET, socket.AF_INET6):
                        found[identity] = _described(own)
    return found


def _described(own: socket.socket) -> str:
    kind = "udp" if own.type == socket.SOCK_DGRAM else "tcp"
    text = "{} {}:{}".format(kind, *own.getsockname())
    with suppress(OSError):  # It is not connected.
        text += " -> {}:{}".format(*own.getpeername())
    return text
