"""Fails the steps whose programs an interrupt has reached, although it was meant for another cell.

    def count(path):
        return len(subprocess.getoutput(f"grep error {path}").split())  # Too few if the signal has ended grep.

VS Code signals each descendant of the kernel, parents first. A node holds its own signal back, so it knows that the
programs which ran at that time have got one too, even those that exit with 0. On threads, the programs are in the
process group that Jupyter signals, and only their return codes tell.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.errors import NoStepError
from mpreg_lab.step_context import current_step
from mpreg_lab.support.patches import Patch, Patches, observing
from mpreg_lab.system import interrupts
from mpreg_lab.types import RunId, StepName

_Step = tuple[RunId, StepName, int]
_INTERRUPTED = (
    "an interrupt of the kernel (SIGINT) has reached a program of this step, so its result may be incomplete. "
    "Run the step again"
)


class Programs:
    """The programs that steps have started in this process. Thread-safe.

    Attributes:
        were_started: False: no step needs `check`.
    """

    def __init__(self) -> None:
        self.were_started = False
        self._is_node = False
        self._process = os.getpid()
        self._lock = runtime.RLock()
        self._running: dict[int, _Step | None] = {}
        """The step of each program, by its process id. None: it is unknown or has ended, so any step may use it."""
        self._reached: set[int] = set()
        """The programs that were running at an interrupt, until a wait for them has raised."""
        self._disturbed: set[_Step] = set()
        self._interrupts = 0
        self._signals = Patches(
            {"os": lambda os: [observing(os, name, self._note_signal) for name in ("kill", "killpg")]}
        )
        """They apply while a step on a thread has a program."""

    def watch_node(self) -> None:
        """Watch the programs of this process, which holds SIGINT back."""
        self._is_node, self._process = True, os.getpid()

    def count_interrupts(self) -> int:
        """Return how many interrupts have reached programs that belong to no running step."""
        if self._running and self._is_node and os.getpid() == self._process:
            with self._lock:
                # In this order, because a program that ends in between can have ended for the signal.
                ended = [program for program in self._running if interrupts.has_ended(program)]
                if interrupts.has_arrived():
                    self._note_interrupt(*self._running)
                for program in ended:
                    del self._running[program]
        return self._interrupts

    def check(self, interrupts_before: int) -> None:
        """Raise InterruptedError if the current step, whose function has just returned, was disturbed.

        Args:
            interrupts_before: `count_interrupts` when it began.
        """
        is_disturbed = self.count_interrupts() != interrupts_before
        if (self._running or self._disturbed) and os.getpid() == self._process:
            step = _current()
            with self._lock:
                is_disturbed |= step in self._disturbed
                self._disturbed -= {step}
                for program in [program for program, owner in self._running.copy().items() if owner == step]:
                    self._running[program] = None
                    if not self._is_node:
                        self._forget(program)
        if is_disturbed:
            raise InterruptedError(_INTERRUPTED)

    def _forget(self, program: int) -> None:
        self._running.pop(program, None)
        if not self._running and self._signals.is_held_by(self):
            self._signals.release(self)

    def _note_interrupt(self, *reached: int) -> None:
        self._reached.update(reached)
        owners = {self._running.get(program) for program in reached}
        self._interrupts += None in owners
        self._disturbed.update(filter(None, owners))

    def _starting(self, original: Callable[..., None]) -> Callable[..., None]:
        @wraps(original)
        def start(process: Any, *args: Any, **options: Any) -> None:
            step = _current()
            # After a fork, the lock may be held by a thread that does not exist.
            if os.getpid() != self._process or (step is None and not self._is_node):
                original(process, *args, **options)
                return
            if self._is_node:
                with self._lock:
                    if interrupts.has_arrived():
                        self._note_interrupt(*self._running)
            original(process, *args, **options)
            with self._lock:
                self.were_started = True
                self._running[process.pid] = step
                if not self._is_node:
                    self._signals.hold(self)

        return start

    def _waiting(self, original: Callable[..., int | None]) -> Callable[..., int | None]:
        @wraps(original)
        def wait(process: Any, *args: Any, **options: Any) -> int | None:
            code = original(process, *args, **options)
            if code is not None and self.were_started and os.getpid() == self._process:
                self._end(process.pid, code)
            return code

        return wait

    def _end(self, program: int, code: int) -> None:
        """Raise at once for a disturbed program, so that the step does not go on to store its output."""
        with self._lock:
            self.count_interrupts()
            if not self._is_node and program in self._running and code in interrupts.RETURN_CODES:
                self._note_interrupt(program)
            self._forget(program)
            if program in self._reached:
                self._reached.remove(program)
                # Other threads, such as those of asyncio, only collect the return code.
                if _current() is not None:
                    raise InterruptedError(_INTERRUPTED)

    def _note_signal(self, program: int, number: int) -> None:
        if number == signal.SIGINT and type(program) is int:
            self._running.pop(abs(program), None)  # The user's code means to interrupt it.

    def patches_of_subprocess(self, module: Any) -> list[Patch]:
        """Return the patches that observe the start and the end of programs."""
        wrappers = {"__init__": self._starting, "wait": self._waiting, "poll": self._waiting}
        return [Patch(module.Popen, *each) for each in wrappers.items()]


def _current() -> _Step | None:
    with suppress(NoStepError):
        step = current_step()
        return step.run, step.step, step.attempt
    return None


programs = Programs()
