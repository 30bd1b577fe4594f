"""Observe and control processes by their ids, and list the sockets of this one."""

from __future__ import annotations

import faulthandler
import functools
import os
import platform
import signal
import socket
import sys
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

from . import clock
from .library import psutil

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
    return _from_proc(pid) if _has_proc() else _from_psutil(pid)


def start_time_s() -> float | None:
    """Return when this process began, as `time.time` would have said. None if the system does not say."""
    if (found := activity(os.getpid())) is None:
        return None
    if sys.platform == "linux" and _has_proc():
        return clock.boot_time_s() + found.started / os.sysconf("SC_CLK_TCK")
    return found.started / 1000


@functools.cache
def _has_proc() -> bool:
    return sys.platform == "linux" and _from_proc(os.getpid()) is not None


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
    if (library := psutil()) is None:
        return None
    try:
        process = library.Process(pid)
        with process.oneshot():
            status, started_s, used = process.status(), process.create_time(), process.cpu_times()
    except (library.Error, OSError):
        return None
    if status in (library.STATUS_ZOMBIE, library.STATUS_DEAD):
        return None
    # Windows and macOS also call a process "running" if all of its threads sleep.
    state: State = "paused" if status == library.STATUS_STOPPED or (pid, started_s) in _suspended else "unknown"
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
    if sys.platform == "win32":  # `os.kill(pid, 0)` would send Ctrl-C.
        return (library := psutil()) is None or bool(library.pid_exists(pid))
    try:
        os.kill(pid, 0)
    except OSError as exc:
        return not isinstance(exc, ProcessLookupError)
    return True


def descendants(pid: int) -> list[int]:
    """Return the subprocesses of a process, and theirs. Empty without psutil."""
    if (library := psutil()) is not None:
        with suppress(library.Error):
            return [child.pid for child in library.Process(pid).children(recursive=True)]
    return []


def kill(pid: int) -> None:
    """End a process at once, unless it has ended."""
    if sys.platform == "win32":
        with suppress(OSError):
            os.kill(pid, signal.SIGTERM)  # This calls TerminateProcess.
    else:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def pause(pid: int) -> None:
    """Suspend a process, unless it has ended."""
    if sys.platform == "win32":
        _suspend(pid, wanted=True)
    else:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)


def resume(pid: int) -> None:
    """Let a process continue, unless it has ended."""
    if sys.platform == "win32":
        _suspend(pid, wanted=False)
    else:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def _suspend(pid: int, *, wanted: bool) -> None:
    library = psutil(needed_for="pause()")
    with suppress(library.NoSuchProcess, library.AccessDenied):  # Access to a process that is ending is denied.
        process = library.Process(pid)
        key = pid, process.create_time()
        if wanted and key not in _suspended:
            process.suspend()
            _suspended.add(key)
        elif not wanted and key in _suspended:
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
    """Return descriptions of the network sockets of this process by their identity. Empty except on Linux."""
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
