"""Whether the user's program is waiting for a run. If it is, only steps can change its variables."""

from __future__ import annotations

from collections.abc import Callable

from mpreg_lab import runtime
from mpreg_lab.step_context import is_in_step


class Program:
    """The program in this process. `with program:` encloses the submission of a run and the wait for its end.

    Attributes:
        is_here: False in the process of a node, where only steps run.
        on_resume: Called before the program continues.
    """

    def __init__(self) -> None:
        self.is_here = True
        self.on_resume: list[Callable[[], object]] = []
        self._waits = self._turn = 0
        self._lock = runtime.Lock()

    def turn(self) -> int | None:
        """Return a number that is the same as long as the program waits. None while it runs."""
        return self._turn if self._waits or not self.is_here else None

    def __enter__(self) -> None:
        if self.is_here and not is_in_step():
            with self._lock:
                self._waits += 1

    def __exit__(self, *_: object) -> None:
        if self.is_here and not is_in_step():
            with self._lock:
                self._waits -= 1
                if self._waits:
                    return
                self._turn += 1
            for callback in self.on_resume:
                callback()


program = Program()
