"""The line that shows the progress of a wait for `map` or for futures."""

from __future__ import annotations

import math

import msgspec

from mpreg_lab.view.formats.style import clip, duration, line
from mpreg_lab.workflow.record import RunStatus

_BAR = 20


class ProgressLine(msgspec.Struct, frozen=True):
    """The progress of some calls, as numbers and as text.

    Attributes:
        total: None if more calls may follow.
        headline: The name and the counts, such as `fit: 12 of 40 done, 1 failed`.
        pace: The time so far, the rate and the time left, as far as they are known.
        earlier: The headlines of other loops of the same cell.
        stuck: An item that runs far longer than the others, with its time. There is then no time left.
        has_bar: False: the user's code shows one.
        can_cancel: False: the rest runs in the notebook, where only Stop ends it.
        is_gain: False: the calls have succeeded, but that has not made their cell faster.
    """

    status: RunStatus
    done: int
    failed: int
    total: int | None
    headline: str
    pace: str
    earlier: tuple[str, ...] = ()
    stuck: str = ""
    has_bar: bool = True
    can_cancel: bool = True
    is_gain: bool = True


class Counts(msgspec.Struct, frozen=True):
    """The numbers of calls by outcome."""

    done: int = 0
    failed: int = 0
    cancelled: int = 0
    left: int = 0
    cached: int = 0
    """Those of `done` whose results come from the cache."""

    @property
    def ended(self) -> int:
        return self.done + self.failed + self.cancelled

    def __add__(self, other: Counts) -> Counts:
        return Counts(*map(sum, zip(msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True)))


def progress_line(
    name: str,
    counts: Counts,
    waited_s: float,
    ended_before: int,
    *,
    can_grow: bool,
    stuck: str = "",
    paused_s: float = 0.0,
) -> ProgressLine:
    """Describe some calls.

    Args:
        waited_s: The time since the wait began.
        ended_before: The number of calls that had ended by then. They do not count for the rate.
        paused_s: The time left of a pause that a service has asked for.
    """
    total = None if can_grow else counts.ended + counts.left
    status = RunStatus.CANCELLED if counts.cancelled else RunStatus.DONE
    status = RunStatus.RUNNING if counts.left or can_grow else RunStatus.FAILED if counts.failed else status
    headline = f"{line(name, 40)}: {counts.done:,}{'' if total is None else f' of {total:,}'} done"
    if counts.cached:
        headline += f" ({counts.cached:,} cached)"
    headline += "".join(f", {n:,} {word}" for word in ("failed", "cancelled") if (n := getattr(counts, word)))
    pace = [f"{waited_s:.1f} s" if waited_s < 59.95 else duration(waited_s)]
    if paused_s > 0 and counts.left:
        left = f"{math.ceil(paused_s)} s" if paused_s < 59 else duration(paused_s)
        pace.append(f"paused for {left}, as the service asks")
    elif not stuck and waited_s > 0 and (per_s := (counts.done + counts.failed - ended_before) / waited_s) > 0:
        pace.append(f"{per_s:,.{int(per_s < 100)}f} per s" if per_s >= 1 else f"one per {duration(1 / per_s)}")
        if total is not None and (left_s := round(counts.left / per_s)):
            pace.append(f"~{left_s} s left" if left_s < 60 else f"~{duration(left_s)} left")
    return ProgressLine(status, counts.done, counts.failed, total, headline, " · ".join(pace), stuck=stuck)


def progress_bar(progress: ProgressLine, width: int) -> str:
    """Return the line for a terminal, with exactly `width` characters."""
    text = f"{progress.headline}, {progress.stuck or progress.pace.replace(' · ', ', ')}"
    room = min(_BAR, width - len(text) - 3)
    if progress.total and room >= _BAR // 4:
        text = f"[{'█' * (room * (progress.done + progress.failed) // progress.total):{room}}] {text}"
    return clip(text, width).ljust(width)
