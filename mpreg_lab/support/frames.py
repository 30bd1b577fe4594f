"""What the threads of this process are executing."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType, FrameType


def is_top_level(code: CodeType) -> bool:
    """Whether some code is that of a module or a cell. IPython 7, as on Colab, has another name for a cell."""
    return code.co_name == "<module>" or code.co_name.startswith("<cell line")


def current_frames() -> dict[int, FrameType]:
    """Same as `sys._current_frames`. In Python 3.11, a garbage collection within that can freeze the process."""
    with without_collections():
        # No variable holds the result: it contains this frame, and that cycle would keep all stacks alive.
        return _with_callers(sys._current_frames())  # noqa: TID251  # CPython's issue 106883


def _with_callers(frames: dict[int, FrameType]) -> dict[int, FrameType]:
    """Create the objects for the callers of these frames, which Python otherwise does when `f_back` is first read.

    In Python 3.11, that allocation can start a garbage collection, during which the other thread can leave the frame.
    The process then crashes.
    """
    frame: FrameType | None
    for frame in frames.values():
        while frame is not None:
            frame = frame.f_back
    return frames


@contextmanager
def without_collections() -> Iterator[None]:
    """Keep the garbage collector from running."""
    was_enabled = gc.isenabled()
    try:
        # Otherwise, another thread may just have ended its own pause, and nobody would end this one.
        if was_enabled:
            gc.disable()
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def importing_much() -> Iterator[None]:
    """Spare large imports the garbage collections that they cause. With large libraries, each takes 0.1 s or more."""
    modules = len(sys.modules)
    with without_collections():
        yield
        if len(sys.modules) > modules and not gc.get_freeze_count():
            # This moves the new objects to the oldest generation without a search.
            gc.freeze()
            gc.unfreeze()
