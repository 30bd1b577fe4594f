"""How many processors this process can use."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath


def usable_processors(root: Path = Path("/")) -> int:
    """Return the number of processors that the affinity and the CPU quota of a container allow, at least 1.

    Args:
        root: The folder that contains `proc` and `sys`.
    """
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([count, *(math.ceil(quota) for group in _control_groups(root) if (quota := _quota(group)) > 0)])


def _control_groups(root: Path) -> Iterator[Path]:
    """Yield the folders of the control groups of this process and of their parents. Each of them can have a quota."""
    paths = {}
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or "cpu" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    # Where a container has its own group, also if `proc` cannot be read.
    yield from (root / "sys/fs/cgroup", root / "sys/fs/cgroup/cpu")
    for line in _read(root / "proc/self/mountinfo").splitlines():
        mount, _, system = (part.split() for part in line.partition(" - "))
        if len(mount) < 5 or len(system) < 3 or system[0] not in paths:
            continue
        if system[0] == "cgroup2" or "cpu" in system[2].split(","):
            folder = root / mount[4].lstrip("/")
            yield folder
            with suppress(ValueError):  # The group is outside of the mounted part.
                inside = paths[system[0]].relative_to(mount[3])
                yield from (folder / group for group in (inside, *inside.parents))


def _quota(group: Path) -> float:
    """Return the quota of a control group of version 2 or 1, in processors. Not positive: it has none."""
    words = _read(group / "cpu.max").split() or [_read(group / f"cpu.cfs_{name}_us") for name in ("quota", "period")]
    try:
        quota_us, period_us = map(int, words)
        return quota_us / period_us
    except (ValueError, ZeroDivisionError):  # "max", or no such files
        return 0.0


def _read(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
