"""Runs that their callers give up at a known time. An entry node in this process starts none of their steps after it.

The caller still cancels such a run. But under overload, that message waits behind many others, while slots become free.
"""

from __future__ import annotations

from mpreg_lab import runtime
from mpreg_lab.types import RunId

expiries_s: dict[RunId, float] = {}
"""On the clock of `runtime.monotonic`. The caller removes its run when that has ended."""


def has_expired(run: RunId) -> bool:
    """Whether the caller of a run no longer waits for it."""
    return (expiry_s := expiries_s.get(run)) is not None and runtime.monotonic() >= expiry_s
