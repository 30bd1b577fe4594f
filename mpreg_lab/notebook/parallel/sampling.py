"""Finds out where the time of a cell goes, by reading its stack from another thread a few times in a second.

The samples only serve advice. Unlike a profiler, they cost the cell nothing for each call.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.support.frames import current_frames, is_top_level
from mpreg_lab.system import IN_BROWSER

_EVERY_S = 0.05
_SHARE_OF_CELL = 0.04
"""The interval grows to this share of the time so far. Waiting for the GIL slows a loop of brief NumPy calls."""
_DEEPEST = 60


class Call(NamedTuple):
    """A frame of a stack. It keeps no variables alive."""

    code: CodeType
    line: int
    module: str


Stack = tuple[Call, ...]
"""It begins with the frame of the cell."""


class Sampler:
    """Samples the cell that the current thread is about to run. Call `stop` in any case."""

    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables
        self._thread_id = runtime.current_thread().ident or 0
        # A cell can be run by another one, as below `%%time`.
        self._outer_cells = sum(map(self._is_cell, _frames_from(sys._getframe())))
        self._seconds: defaultdict[Stack, float] = defaultdict(float)
        self._began_s = runtime.monotonic()
        self._stopped = runtime.Event()
        if not IN_BROWSER:
            runtime.Thread(target=self._sample_all, name="mpreg-sampler", daemon=True).start()

    def stop(self) -> dict[Stack, float]:
        """Return the seconds that the cell has spent in each stack."""
        self._stopped.set()
        return self._seconds.copy()

    def _sample_all(self) -> None:
        last_s = self._began_s
        while not self._stopped.wait(max(_EVERY_S, _SHARE_OF_CELL * (last_s - self._began_s))):
            now_s = runtime.monotonic()
            # A call that holds the GIL delays the sample until it returns, and then gets all of that time.
            if stack := self._stack():
                self._seconds[stack] += now_s - last_s
            last_s = now_s

    def _stack(self) -> Stack:
        frames = list(_frames_from(current_frames().get(self._thread_id)))[::-1]
        cells = [depth for depth, frame in enumerate(frames) if self._is_cell(frame)]
        if len(cells) <= self._outer_cells:  # It awaits something, or has ended.
            return ()
        own = frames[cells[self._outer_cells] :][:_DEEPEST]
        return tuple([Call(each.f_code, each.f_lineno or 0, str(each.f_globals.get("__name__"))) for each in own])

    def _is_cell(self, frame: FrameType) -> bool:
        return frame.f_globals is self._variables and is_top_level(frame.f_code)


def _frames_from(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back
