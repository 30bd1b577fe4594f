"""Start several children that import their modules only once. Linux only.

A new Python imports the modules, forks once per child, and exits. This process adopts the forks, so they are its
children like those of `children.start_python`. It never forks itself: it has threads, and the data of the user.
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

if sys.platform != "linux":

    class Template:
        """Starts nothing: other systems cannot adopt a process."""

        def __init__(
            self, count: int, arguments: Sequence[str], environment: Mapping[str, str], first_input: bytes
        ) -> None:
            pass

        def is_importing(self) -> bool:
            return False

        async def children(self, output: asyncio.Protocol) -> list[Child]:
            return []

        def interrupt(self) -> None:
            pass

        def close(self) -> None:
            pass

    def fork() -> None:
        """Do nothing, because `Template` starts no process."""

else:
    from .children import PosixChild, interrupt

    _SET_SUBREAPER, _GET_SUBREAPER = 36, 37
    _PIPES = 4
    """A child has stdin, stdout, stderr and the pipe of `children.end_with_parent`."""
    _adopting = runtime.Lock()

    class Template:
        """Starts this Python, which must call `fork`. That needs no event loop. Call `children` or `close` afterwards.

        Args:
            first_input: What it reads from stdin before it calls `fork`.
        """

        def __init__(
            self, count: int, arguments: Sequence[str], environment: Mapping[str, str], first_input: bytes
        ) -> None:
            self._forks: list[_Fork] = []
            self._process: Child | None = None
            self._cleanup = ExitStack()
            with suppress(OSError), ExitStack() as cleanup:
                cleanup.callback(_close_unused, self._forks)
                with ExitStack() as passed:
                    self._reports, report = os.pipe()
                    cleanup.callback(os.close, self._reports)
                    passed.callback(os.close, report)
                    theirs = [report]
                    for _ in range(count):
                        self._forks.append(_Fork(theirs, passed))
                    process = PosixChild([*arguments, ",".join(map(str, theirs))], environment, theirs)
                cleanup.callback(_discard, process)
                assert process.stdin is not None
                self._orders = os.dup(process.stdin.fileno())
                cleanup.callback(os.close, self._orders)
                os.write(self._orders, first_input)
                self._process = process
                self._cleanup = cleanup.pop_all()

        def is_importing(self) -> bool:
            """Whether `children` would have to wait."""
            if self._process is None:
                return False
            reports = select.poll()
            reports.register(self._reports, select.POLLIN)
            return not reports.poll(0)

        async def children(self, output: asyncio.Protocol) -> list[Child]:
            """Return the forks, and close the template. The caller starts any children that are missing."""
            if self._process is None:
                return []
            with suppress(OSError), self._cleanup:
                # If it fails, so do the children that are started instead, which report it.
                await self._process.connect(output, output)
                await _readable(self._reports)
                if os.read(self._reports, 1):
                    # This takes milliseconds, and does not await: a cancellation would leave forks without an owner.
                    with _adoption(), os.fdopen(self._reports, closefd=False) as lines:
                        os.write(self._orders, b"\n")
                        for line in lines:
                            number, pid = map(int, line.split())
                            self._forks[number].pid = pid
                        self._process.wait()
            return [each for each in self._forks if each.pid]

        def interrupt(self) -> None:
            """Let a process that is stuck print where it is."""
            if self._process is not None:
                interrupt(self._process)

        def close(self) -> None:
            """End the process, which has not forked."""
            self._cleanup.close()

    def fork() -> None:
        """Return in each fork, which must then wait for input and call `children.end_with_parent`."""
        os.close(int(sys.argv.pop()))  # It ends with the parent anyway, because its input does.
        report, *pipes = map(int, sys.argv.pop().split(","))
        if len(list(Path("/proc/self/task").iterdir())) > 1:  # A fork would lack the threads, as of a debugger.
            os._exit(0)
        os.write(report, b"\n")
        for number in range(len(pipes) // _PIPES if os.read(0, 1) else 0):
            if os.fork() == 0:
                os.setsid()
                *standard, life = pipes[number * _PIPES : (number + 1) * _PIPES]
                for target, pipe in enumerate(standard):
                    os.dup2(pipe, target)
                os.write(report, f"{number} {os.getpid()}\n".encode())
                for pipe in {report, *pipes} - {life}:
                    os.close(pipe)
                sys.argv.append(str(life))
                return
        os._exit(0)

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
