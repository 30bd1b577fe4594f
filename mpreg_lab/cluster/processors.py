"""How many processors this process can use."""

from __future__ import annotations

import math
import os
from pathlib import Path

from mpreg_lab.engine.machine import control_groups, read_text


def usable_processors(root: Path = Path("/")) -> int:
    """Return the number of processors that the affinity and the CPU quota of a container allow, at least 1.

    Args:
        root: The folder that contains `proc` and `sys`.
    """
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([count, *(math.ceil(quota) for group in control_groups(root, "cpu") if (quota := _quota(group)) > 0)])


def _quota(group: Path) -> float:
    """Return the quota of a control group of version 2 or 1, in processors. Not positive: it has none."""
    words = read_text(group / "cpu.max").split() or [
        read_text(group / f"cpu.cfs_{name}_us") for name in ("quota", "period")
    ]
    try:
        quota_us, period_us = map(int, words)
        return quota_us / period_us
    except (ValueError, ZeroDivisionError):  # "max", or no such files
        return 0.0
