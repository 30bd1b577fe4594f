"""The last line of a cell whose loops have used nodes.

It claims no gain. The cell has not run as plain Python, and iterations are slower on nodes that share processors,
warm up, and record what they do. So their sum is only an upper bound of the plain time, which can prove a loss.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from mpreg_lab.view.formats.style import counted, duration
from mpreg_lab.workflow.loop_log import LoopLog

NOTABLE_START_S = 0.25
"""A shorter start is part of the total, but is not named."""
_CLEAR = 1.15
"""Two runs of the same cell differ by about this factor."""


class Verdict(NamedTuple):
    """The last line of a cell, in two parts. `is_gain` is False if the cell is known to have lost time."""

    counts: str
    times: str
    is_gain: bool

    def __str__(self) -> str:
        return f"{self.counts} {self.times}"


@dataclass
class Gain:
    """The sums over those loops of a cell that have used nodes.

    Attributes:
        plain_s: The most that they would take without the magic.
    """

    loops: int = 0
    iterations: int = 0
    cached: int = 0
    here: int = 0
    nodes: set[str] = field(default_factory=set)
    threads: int = 0
    took_s: float = 0.0
    start_s: float = 0.0
    plain_s: float = 0.0

    def add(self, log: LoopLog) -> None:
        """Count a loop that has ended."""
        self.loops += 1
        self.iterations += log.done
        self.cached += log.cached
        self.here += log.here.count
        self.nodes.update(log.first_on_nodes_s)
        self.threads = max(self.threads, min(log.threads, log.on_nodes.count))
        self.took_s += log.took_s or 0.0
        self.start_s += log.start_s
        # Plain Python runs an iteration once, even if the notebook has repeated it.
        used = max(0.0, min(1.0, (log.done - log.cached - log.here.count) / max(1, log.on_nodes.count)))
        self.plain_s += log.here.wall_s + used * log.on_nodes.wall_s + log.in_order_s

    def verdict(self, cell_s: float, own_s: float = 0.0) -> Verdict:
        """Return the line of a cell that has taken so long, of which the magic has used `own_s` before it began."""
        most_s = max(0.0, cell_s - self.took_s - own_s) + self.plain_s
        # The times of cached iterations are not known.
        is_loss = not self.cached and _CLEAR * most_s <= cell_s
        loss = f", slower than the estimated {seconds(most_s)} without the magic" if is_loss else ""
        start_s = self.start_s + own_s  # No line has the time in which a first cell imports the magic and its view.
        start = f" ({seconds(start_s)} to start)" if start_s >= NOTABLE_START_S else ""
        return Verdict(self._counts(), f"in {seconds(cell_s)}{loss}{start}", not is_loss)

    def _counts(self) -> str:
        text = counted(self.iterations, "iteration")
        if self.loops > 1:
            text += f" of {self.loops:,} loops"
        if self.cached:
            text += f" ({self.cached:,} cached)"
        if self.threads:
            return f"{text} on {counted(self.threads, 'thread')}"
        if len(self.nodes) == 1 and self.here:
            return f"{text} on 1 process and the notebook"
        if self.nodes:
            return f"{text} on {len(self.nodes)} {'process' if len(self.nodes) == 1 else 'processes'}"
        return text


def seconds(time_s: float) -> str:
    """Return a time as a clock shows it, such as `6.8 s`."""
    return f"{time_s:.1f} s" if time_s < 59.95 else duration(time_s)
