"""Recognises the code of cells, and pauses the garbage collector."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType


def is_top_level(code: CodeType) -> bool:
    """Whether some code is that of a module or a cell."""
    return code.co_name == "<module>"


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
