"""Keeps `shutil.rmtree` working while another thread replaces or restores `os.lstat` or `os.rmdir`.

Its stack has these functions, and it asserts that each still is the attribute of `os` when its turn comes.
"""

from __future__ import annotations

import functools
import os
import shutil
from collections.abc import Callable
from typing import Any

from .patches import private_patch

_Step = Callable[[list[tuple[Any, ...]], Any], None]


@functools.cache
def tolerate_replacements() -> None:
    """Call this before either function is replaced. It is never undone, because a removal can outlast any patch."""
    for patch in private_patch(shutil, "_rmtree_safe_fd_step", _tolerant, "shutil.rmtree can fail beside a step"):
        patch.apply()


def _tolerant(original: _Step) -> _Step:
    @functools.wraps(original)
    def step(stack: list[tuple[Any, ...]], on_error: Any) -> None:
        function, *arguments = stack[-1]
        try:
            original(stack, on_error)
        except AssertionError as error:
            present = [each for each in (os.lstat, os.rmdir) if each == function]  # A replacement equals its original.
            frames = error.__traceback__ and error.__traceback__.tb_next
            if not present or frames is None or frames.tb_next is not None:  # It comes from the program's handler.
                raise
            stack.append((present[0], *arguments))  # The step has done nothing yet, so the next one repeats it.

    return step
