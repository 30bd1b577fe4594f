"""Keeps a call that runs ahead of its line from changing anything outside of its process.

A line above it may yet fail, or change its inputs. The hooks report each operation before it happens, so the call ends
there, and the notebook makes it at its turn.
"""

from __future__ import annotations

from typing import Any

from mpreg_lab.effects import Effect
from mpreg_lab.engine.tracking import hooks

from .removals import GuardingObserver
from .trace import Recorder


class ReadingObserver(GuardingObserver):
    """Ends a call before its first write.

    Args:
        may_query: Whether it may open databases and connections, because its code shows that it only reads them.
    """

    def __init__(self, recorder: Recorder, may_query: bool) -> None:
        super().__init__(recorder)
        self._may_query = may_query
        self._is_running = True

    def put_off(self, origin: hooks.Origin, function: str, paths: list[str], options: dict[str, Any]) -> bool:
        return False  # The call itself is then reported.

    def change(self, path: str, effect: Effect = Effect.REPLACED, *, own: bool = False) -> None:
        if self._path(path, own=own):
            self.end_iteration("writes a file")

    def remove(self, path: str, *, own: bool = False) -> None:
        self.change(path, own=own)

    def run_program(self, words: list[str]) -> None:
        self.end_iteration("runs a program")

    def connect(self, path: str) -> None:
        if not self._may_query:
            self.end_iteration("opens a database")
        super().connect(path)

    def reach(self, effect: Effect) -> None:
        if not self._may_query and self._is_running:
            self.end_iteration("uses the network")
        super().reach(effect)

    def end_of_call(self) -> None:
        self._is_running = False
