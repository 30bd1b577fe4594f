"""Child processes that are controlled over pipes, and end with their parent in whatever way it ends.

|                         | Linux                 | macOS                    | Windows                       |
| ----------------------- | --------------------- | ------------------------ | ----------------------------- |
| its subprocesses        | a process group       | a process group          | a job object                  |
| Ctrl-C does not reach   | its own session       | its own session          | its own hidden console        |
| nor that of VS Code     | see `interrupts`      | see `interrupts`         | it sends none to them         |
| ends with the parent by | a signal from a pipe  | a shell that reads it    | the closed handle of the job  |
| pipes are served by     | the event loop        | the event loop           | a thread each                 |
"""

from __future__ import annotations

import asyncio
import io
import os
import select
import signal
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import IO, Any

from mpreg_lab import runtime

from . import processes
from .bare_children import without_debugger

if sys.platform == "win32":
    from .windows import api
    from .windows import processes as windows

_STDIN, _STDOUT, _STDERR = 0, 1, 2
_CHUNK_BYTES = 65536
_PARENT_CHECK_S = 0.5
_PIPES_END_S = 1.0
_WATCHDOG = "exec 3<&0; (read _ <&3; kill -s KILL 0) &"


def without_interrupts() -> dict[str, Any]:
    """Return the options of `subprocess.Popen` for a process that Ctrl-C and Stop do not reach, without a window."""
    if sys.platform == "win32":
        return {"creationflags": subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP}
    return {"start_new_session": True}


def interrupt(process: subprocess.Popen[Any]) -> None:
    """Interrupt such a process. Windows ends it, because it cannot send Ctrl-C to another console."""
    if sys.platform == "win32":
        process.kill()
    else:
        process.send_signal(signal.SIGINT)


def interrupt_start(process: subprocess.Popen[Any]) -> None:
    """Interrupt a Python that is stuck in its start, before or after it has executed `interrupts.SURVIVE_START`."""
    interrupt(process)
    if sys.platform != "win32":
        process.send_signal(signal.SIGURG)


def describe_end(code: int) -> str:
    """Return how a process with this return code has ended, as the rest of a sentence about it."""
    if sys.platform == "win32" and code >= 0xC0000000:
        return f"was ended by {windows.CRASHES.get(code, 'an exception')} (0x{code:X})"
    if code >= 0:
        return f"has exited with code {code}"
    name = signal.Signals(-code).name
    return f"was ended by {name}" + (", possibly for lack of memory" if name == "SIGKILL" else "")


# --- the parent ---


def start_python(arguments: Sequence[str], environment: Mapping[str, str]) -> Child:
    """Start this Python. It must wait for input before it starts subprocesses, and call `end_with_parent`.

    Raises:
        OSError: If the process cannot be started.
    """
    return _Child(arguments, environment)


class Child(subprocess.Popen[bytes], ABC):
    """A process and its subprocesses. Must be used on one event loop, except for `wait` and `wait_and_clean_up`."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], **options: Any) -> None:
        pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with without_debugger():
            super().__init__(command, bufsize=0, env=environment, **pipes, **without_interrupts(), **options)

    @abstractmethod
    async def connect(self, output: asyncio.Protocol, errors: asyncio.Protocol) -> None:
        """Start passing stdout and stderr to the methods `data_received` and `connection_lost`."""

    @abstractmethod
    def write(self, data: bytes) -> None:
        """Send data to stdin without waiting. Does nothing before `connect`."""

    @abstractmethod
    def pause(self) -> None:
        """Suspend the processes."""

    @abstractmethod
    def resume(self) -> None:
        """Let the processes continue."""

    @abstractmethod
    def end(self, *, by_force: bool) -> None:
        """End the processes. Without force, they may clean up first if the system has a way to ask them."""

    @abstractmethod
    def wait_and_clean_up(self) -> None:
        """Wait until the process has ended, and end its subprocesses. Must be called once."""

    def close(self) -> None:
        """Close the pipes. May be called twice."""
        for pipe in self._pipes():
            pipe.close()

    def _pipes(self) -> list[IO[bytes]]:
        return [pipe for pipe in (self.stdin, self.stdout, self.stderr) if pipe is not None]


if sys.platform == "win32":

    class _Child(Child):
        """A selector loop cannot wait for pipes. Each thread closes its own, because closing waits for a read."""

        def __init__(self, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
            python, variables = windows.python()
            super().__init__([python, *arguments], {**environment, **variables})
            self._job: int | None = None
            # A job of this process can forbid it. The child then still ends when its input does.
            with suppress(OSError):
                self._job = windows.job_for(self.pid)
            self._unsent: runtime.SimpleQueue[bytes | None] = runtime.SimpleQueue()
            self._threads: list[runtime.Thread] = []
            self._paused: list[int] = []

        async def connect(self, output: asyncio.Protocol, errors: asyncio.Protocol) -> None:
            loop = asyncio.get_running_loop()
            stdin, stdout, stderr = self._pipes()
            self._start(self._send, stdin)
            self._start(self._receive, stdout, output, loop)
            self._start(self._receive, stderr, errors, loop)

        def write(self, data: bytes) -> None:
            if self._threads:
                self._unsent.put(data)

        def pause(self) -> None:
            processes.pause(self.pid)  # first, so that it starts no further processes
            self._paused = [self.pid, *processes.descendants(self.pid)]
            for pid in self._paused:
                processes.pause(pid)

        def resume(self) -> None:
            while self._paused:
                processes.resume(self._paused.pop())

        def end(self, *, by_force: bool) -> None:
            with suppress(PermissionError):  # It is ending.
                self.kill()

        def wait_and_clean_up(self) -> None:
            self.wait()
            if self._job is not None:
                api.close_handle(self._job)
            self._unsent.put(None)
            until_s = runtime.monotonic() + _PIPES_END_S  # A process that has left the job can keep a pipe open.
            for thread in tuple(self._threads):
                thread.join(max(0.0, until_s - runtime.monotonic()))

        def close(self) -> None:
            if not self._threads:
                super().close()

        def _start(self, target: Callable[..., None], *args: object) -> None:
            thread = runtime.Thread(target=target, args=args, name=f"mpreg-pipe-{self.pid}", daemon=True)
            thread.start()
            self._threads.append(thread)

        def _send(self, pipe: IO[bytes]) -> None:
            with suppress(OSError, ValueError), pipe:  # The process has ended.
                while (data := self._unsent.get()) is not None:
                    while data:
                        data = data[pipe.write(data) :]

        def _receive(self, pipe: IO[bytes], protocol: asyncio.Protocol, loop: asyncio.AbstractEventLoop) -> None:
            with suppress(RuntimeError):  # The loop is closed.
                with suppress(OSError, ValueError), pipe:
                    while data := pipe.read(_CHUNK_BYTES):
                        loop.call_soon_threadsafe(protocol.data_received, data)
                loop.call_soon_threadsafe(protocol.connection_lost, None)

else:

    class PosixChild(Child):
        """The last argument is the descriptor of a pipe that stays open as long as this process lives."""

        _life: IO[bytes]
        _readers: tuple[asyncio.ReadTransport, ...] = ()
        _writer: asyncio.WriteTransport | None = None

        def __init__(self, arguments: Sequence[str], environment: Mapping[str, str], pipes: Sequence[int] = ()) -> None:
            life, held = os.pipe()
            self._life = os.fdopen(held, "wb")
            try:
                super().__init__([sys.executable, *arguments, str(life)], environment, pass_fds=(*pipes, life))
            except OSError:
                self._life.close()
                raise
            finally:
                os.close(life)

        async def connect(self, output: asyncio.Protocol, errors: asyncio.Protocol) -> None:
            loop = asyncio.get_running_loop()
            stdin, stdout, stderr = self._pipes()
            self._readers += ((await loop.connect_read_pipe(lambda: output, stdout))[0],)
            self._readers += ((await loop.connect_read_pipe(lambda: errors, stderr))[0],)
            self._writer, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, stdin)

        def write(self, data: bytes) -> None:
            if self._writer is not None:
                self._writer.write(data)

        def pause(self) -> None:
            self._signal(signal.SIGSTOP)

        def resume(self) -> None:
            self._signal(signal.SIGCONT)

        def end(self, *, by_force: bool) -> None:
            self._signal(signal.SIGKILL if by_force else signal.SIGTERM)

        def wait_and_clean_up(self) -> None:
            self.wait()
            self._life.close()
            self._signal(signal.SIGKILL)

        def close(self) -> None:
            if self._writer is not None and not self._writer.is_closing():
                self._writer.abort()
            for reader in self._readers:
                reader.close()
            super().close()  # A pipe has no transport if `connect` was interrupted.
            self._life.close()

        def _signal(self, number: signal.Signals) -> None:
            # macOS raises a PermissionError if only zombies are left in the process group.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self.pid, number)

    _Child = PosixChild


# --- the child ---


def take_pipes() -> tuple[int, int]:
    """Return descriptors of stdin and stdout for the caller alone. Other code prints to stderr, and has no input."""
    pipes = os.dup(_STDIN), os.dup(_STDOUT)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, _STDIN)
    os.close(nothing)
    os.dup2(_STDERR, _STDOUT)
    if sys.platform == "win32":
        windows.update_standard_handles()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # The parent reads the same text, whatever the locale is.
            stream.reconfigure(encoding="utf-8", errors="backslashreplace", newline="\n", line_buffering=True)
    return pipes


def end_with_parent() -> None:
    """Let the system end this process and its subprocesses when the parent ends, even while a thread holds the GIL."""
    if sys.platform != "win32":
        import fcntl  # A browser tab may lack it.

        life = int(sys.argv[-1])
        os.set_inheritable(life, False)
        if (set_signal := getattr(fcntl, "F_SETSIG", None)) is not None:
            fcntl.fcntl(life, fcntl.F_SETOWN, -os.getpgrp())
            fcntl.fcntl(life, set_signal, signal.SIGKILL)
            fcntl.fcntl(life, fcntl.F_SETFL, fcntl.fcntl(life, fcntl.F_GETFL) | os.O_ASYNC)
        else:
            subprocess.call(_WATCHDOG, shell=True, stdin=life, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def from_parent(pipe: int) -> Iterator[bytes]:
    """Yield the input until the pipe closes or the parent ends."""
    if sys.platform == "win32":
        yield from iter(lambda: os.read(pipe, _CHUNK_BYTES), b"")
    else:
        parent = os.getppid()
        while os.getppid() == parent:  # A fork of the parent can keep the pipe open.
            if select.select([pipe], [], [], _PARENT_CHECK_S)[0]:
                if not (chunk := os.read(pipe, _CHUNK_BYTES)):
                    return
                yield chunk


def end_at_once() -> None:
    """End this process and its subprocesses without any clean-up, which could hang."""
    if sys.platform == "win32":
        processes.kill(os.getpid())
    else:
        os.killpg(os.getpgrp(), signal.SIGKILL)
