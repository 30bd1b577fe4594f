"""Keeps SIGINT from the worker processes of joblib, where Polars and other libraries would act on it.

Each worker imports this module, so it must import little.
"""

from __future__ import annotations

import functools
import os
import subprocess
from collections.abc import Callable
from typing import Any

from mpreg_lab.system import interrupts

from .patches import Patch


@functools.cache
def shield_worker() -> None:
    """Hold the signal back in a process that was started within `interrupts.blocked`, but not in its programs."""
    interrupts.hold_back()
    Patch(subprocess.Popen, "__init__", _with_signal).apply()
    Patch(os, "system", _with_signal).apply()


def _with_signal(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def start(*args: Any, **options: Any) -> Any:
        interrupts.has_arrived()  # Otherwise, an earlier signal would now reach the handlers.
        with interrupts.let_through():
            return original(*args, **options)

    if original is os.system:
        start.__module__ = "os"  # Pickle finds it there. `posix` keeps the original.
    return start
