"""Start several children that import their modules only once. Linux only.

A new Python, the template, executes orders, then forks once per child, and exits. This process adopts the forks, so
they are its children like those of `children.start_python`. It never forks itself: it has threads, and the data of the
user. An order is a line of text. An empty line precedes the last one, which names the pipes of the forks.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import select
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from mpreg_lab import runtime

from .children import Child

CAN_FORK = sys.platform == "linux"
"""Other systems cannot adopt a process."""

if sys.platform != "linux":

    class Template:
        """Starts nothing."""

        def __init__(self, arguments: Sequence[str], environment: Mapping[str, str], first_input: bytes) -> None:
            pass

        def send(self, order: str) -> None:
            pass

        def is_importing(self) -> bool:
            return False

        def has_ended(self) -> bool:
            return True

        async def children(self, count: int, output: asyncio.Protocol) -> list[Child]:
            return []

        def interrupt(self) -> None:
            pass

        def close(self) -> None:
            pass

    class Parent:
        """Has no orders, because `Template` starts no process."""

        wants_forks = True

        def orders(self, timeout_s: float | None) -> list[str]:
            return []

        def answer(self) -> None:
            pass

        def fork(self) -> None:
            pass

    class LowPriority:
        """Has no effect."""

        def pause_s(self) -> float:
            return 0.0

        def end(self) -> None:
            pass

    def inherited_limits() -> tuple[object, ...]:
        """Return nothing, because there is no template to compare."""
        return ()

else:
    import resource

    from .children import PosixChild, end_with_parent, interrupt_start

    _SET_SUBREAPER, _GET_SUBREAPER = 36, 37
    _PIPES = (os.O_RDONLY, os.O_WRONLY, os.O_WRONLY, os.O_RDONLY)
    """A child has stdin, stdout, stderr and the pipe of `children.end_with_parent`."""
    _CHUNK_BYTES = 65536
    _PARENT_CHECK_S = 0.5
    _PAUSE_PER_WAIT = 3
    """Beside one busy process on its processor, a template gets a fifth of the time, as with `nice -n 6`."""
    _adopting = runtime.Lock()

    class Template:
        """Starts this Python, which must use `Parent`. That needs no event loop. Call `children` or `close` afterwards.

        Args:
            first_input: What it reads from stdin before the orders.
        """

        def __init__(self, arguments: Sequence[str], environment: Mapping[str, str], first_input: bytes) -> None:
            self._process: Child | None = None
            self._unanswered = 0
            self._cleanup = ExitStack()
            with suppress(OSError), ExitStack() as cleanup:
                self._reports, report = os.pipe()
                cleanup.callback(os.close, self._reports)
                try:
                    process = PosixChild([*arguments, str(report)], environment, [report])
                finally:
                    os.close(report)
                cleanup.callback(_discard, process)
                assert process.stdin is not None
                self._orders = os.dup(process.stdin.fileno())
                cleanup.callback(os.close, self._orders)
                os.write(self._orders, first_input)
                os.set_blocking(self._orders, False)
                self._process = process
                self._cleanup = cleanup.pop_all()

        def send(self, order: str) -> None:
            """Send an order without waiting. A template that cannot take it is ended."""
            if self._process is None:
                return
            line = order.encode() + b"\n"
            self._unanswered += 1
            with suppress(OSError):
                if os.write(self._orders, line) == len(line):
                    return
            self.close()

        def is_importing(self) -> bool:
            """Whether `children` would have to wait."""
            return not self.has_ended() and self._unanswered > 0

        def has_ended(self) -> bool:
            """Whether the process has ended, or has never started."""
            while self._process is not None and _is_readable(self._reports, 0):
                if answers := os.read(self._reports, _CHUNK_BYTES):
                    self._unanswered -= len(answers)
                else:
                    self._process = None
            return self._process is None

        async def children(self, count: int, output: asyncio.Protocol) -> list[Child]:
            """Return the forks, and close the template. The caller starts any children that are missing."""
            forks: list[_Fork] = []
            with suppress(OSError), ExitStack() as cleanup:
                cleanup.callback(self.close)
                cleanup.callback(_close_unused, forks)
                if self._process is not None:
                    # If it fails, so do the children that are started instead, which report it.
                    await self._process.connect(output, output)
                while self.is_importing():
                    await _readable(self._reports)
                if self._process is not None:
                    self._fork(self._process, count, forks)
            return [each for each in forks if each.pid]

        def _fork(self, process: Child, count: int, forks: list[_Fork]) -> None:
            """This takes milliseconds, and does not await: a cancellation would leave forks without an owner."""
            with ExitStack() as passed, _adoption(), os.fdopen(self._reports, closefd=False) as lines:
                theirs: list[int] = []
                for _ in range(count):
                    forks.append(_Fork(theirs, passed))  # The caller closes them after an error.
                numbers = Path("/proc/self").readlink(), *resource.getrlimit(resource.RLIMIT_NOFILE), *theirs
                os.write(self._orders, f"\n{' '.join(map(str, numbers))}\n".encode())
                for line in lines:
                    number, pid = map(int, line.split())
                    forks[number].pid = pid
                process.wait()

        def interrupt(self) -> None:
            """Let a process that is stuck print where it is."""
            if self._process is not None:
                interrupt_start(self._process)

        def close(self) -> None:
            """End the process. Its forks live on."""
            self._process = None
            self._cleanup.close()

    class Parent:
        """The parent, as the template sees it. The template ends when the parent does."""

        def __init__(self) -> None:
            end_with_parent()
            self._life = int(sys.argv.pop())
            self._reports = int(sys.argv.pop())
            self._pid = os.getppid()
            self._rest = b""
            self._unanswered = 0
            self._last_line = ""

        @property
        def wants_forks(self) -> bool:
            """Whether the next call must be `fork`."""
            return bool(self._last_line)

        def orders(self, timeout_s: float | None) -> list[str]:
            """Return the orders that have arrived, or wait for some. None: wait as long as is useful."""
            is_readable = _is_readable(0, _PARENT_CHECK_S if timeout_s is None else timeout_s)
            chunk = os.read(0, _CHUNK_BYTES) if is_readable else b""
            # A fork of the parent can keep the pipe open.
            if (is_readable and not chunk) or os.getppid() != self._pid:
                os._exit(0)
            self._rest += chunk
            if self._rest.startswith(b"\n"):
                self._last_line = self._rest.decode().strip() if self._rest.endswith(b"\n") else ""
                return []
            *lines, self._rest = self._rest.split(b"\n")
            self._unanswered += len(lines)
            return [line.decode() for line in lines]

        def answer(self) -> None:
            """Report that all orders so far have been executed."""
            if self._unanswered:
                self._unanswered -= os.write(self._reports, b"\n" * self._unanswered)

        def fork(self) -> None:
            """Return in each fork, which must then wait for input and call `children.end_with_parent`."""
            if len(list(Path("/proc/self/task").iterdir())) > 1:  # A fork would lack the threads, as of a debugger.
                os._exit(0)
            parent, soft, hard, *theirs = map(int, self._last_line.split())
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            paths = iter([f"/proc/{parent}/fd/{pipe}" for pipe in theirs])
            for number in range(len(theirs) // len(_PIPES)):
                # The pipes are newer than this process. Only a socket could pass them in another way.
                pipes = [os.open(next(paths), mode) for mode in _PIPES]
                if os.fork() == 0:
                    self._become_child(number, pipes)
                    return
                for pipe in pipes:
                    os.close(pipe)
            os._exit(0)

        def _become_child(self, number: int, pipes: list[int]) -> None:
            os.setsid()
            *standard, life = pipes
            for target, pipe in enumerate(standard):
                os.dup2(pipe, target)
            os.write(self._reports, f"{number} {os.getpid()}\n".encode())
            for pipe in (self._life, self._reports, *standard):
                os.close(pipe)
            sys.argv.append(str(life))

    class LowPriority:
        """Lets other processes go first, until `end`.

        `nice` cannot be undone without privileges: forks would keep it, and so would a template that a cell waits for.
        The policy for batch work can, but it only keeps a process from interrupting others. So the caller also pauses.
        """

        def __init__(self) -> None:
            self._is_low = True
            self._has_policy = False
            self._waited_s = _waited_s()
            with suppress(OSError):
                if os.sched_getscheduler(0) == os.SCHED_OTHER:
                    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
                    self._has_policy = True

        def pause_s(self) -> float:
            """Return how long to pause now. That is 0 if no other process has needed the processor."""
            if not self._is_low:
                return 0.0
            before_s, self._waited_s = self._waited_s, _waited_s()
            return min(_PARENT_CHECK_S, _PAUSE_PER_WAIT * max(0.0, self._waited_s - before_s))

        def end(self) -> None:
            """Return to the priority of the parent."""
            if self._has_policy:
                os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
            self._is_low = self._has_policy = False

    def inherited_limits() -> tuple[object, ...]:
        """Return what a child of this thread would inherit for good: its user, processors, priority and limits."""
        kinds = sorted({getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")})
        limits = [resource.getrlimit(kind) for kind in kinds if kind != resource.RLIMIT_NOFILE]  # Forks are told that.
        return os.getresuid(), os.getresgid(), os.sched_getaffinity(0), os.getpriority(os.PRIO_PROCESS, 0), limits

    def _waited_s() -> float:
        """Return how long this process has waited for a processor. 0: the system does not say."""
        try:
            return int(Path("/proc/self/schedstat").read_bytes().split()[1]) / 1e9
        except OSError, IndexError, ValueError:
            return 0.0

    def _is_readable(pipe: int, timeout_s: float) -> bool:
        pipes = select.poll()
        pipes.register(pipe, select.POLLIN)
        return bool(pipes.poll(int(timeout_s * 1000)))

    class _Fork(PosixChild):
        """Has the pipes of a child, and its id once it exists. `Popen` cannot wait for a process that it did not start.

        Args:
            theirs: Receives the other ends of the pipes, which `passed` closes.
        """

        def __init__(self, theirs: list[int], passed: ExitStack) -> None:
            ours = []
            for mode in ("wb", "rb", "rb", "wb"):
                own, other = os.pipe()[:: 1 if mode == "rb" else -1]
                passed.callback(os.close, other)
                theirs.append(other)
                ours.append(os.fdopen(own, mode, buffering=0))
            self.stdin, self.stdout, self.stderr, self._life = ours
            self.args, self.pid, self.returncode = sys.executable, 0, None
            self._ended = runtime.Event()

        def poll(self) -> int | None:
            return self.returncode

        def wait(self, timeout: float | None = None) -> int:
            if not self._ended.wait(timeout):
                raise subprocess.TimeoutExpired(self.args, timeout or 0.0)
            assert self.returncode is not None
            return self.returncode

        def wait_and_clean_up(self) -> None:
            try:
                self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
            except ChildProcessError:  # The program ignores SIGCHLD.
                self.returncode = 0
            self._ended.set()
            super().wait_and_clean_up()

    def _close_unused(forks: Sequence[_Fork]) -> None:
        for each in forks:
            if not each.pid:
                each.close()

    def _discard(template: Child) -> None:
        if template.poll() is None:
            template.end(by_force=True)
        template.wait()
        template.close()

    async def _readable(pipe: int) -> None:
        loop, ready = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(pipe, ready.set)
        try:
            await ready.wait()
        finally:
            loop.remove_reader(pipe)

    @contextmanager
    def _adoption() -> Iterator[None]:
        """Become the parent of the descendants whose parents end in this context. Raises OSError if that is refused."""
        before = ctypes.c_int()
        with _adopting:
            _prctl(_GET_SUBREAPER, ctypes.addressof(before))
            _prctl(_SET_SUBREAPER, 1)
            try:
                yield
            finally:
                _prctl(_SET_SUBREAPER, before.value)

    def _prctl(option: int, value: int) -> None:
        if ctypes.CDLL(None, use_errno=True).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))):
            raise OSError(ctypes.get_errno(), "prctl has failed")
