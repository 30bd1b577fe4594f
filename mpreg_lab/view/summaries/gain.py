"""The line that says what a cell has gained from its parallel loops.

The cell has not run as plain Python, so that time is an estimate with two bounds. The upper one is the sum of the
measured iterations. But work is slower on nodes that share processors, and each node warms up once. The lower bound
leaves that out. A gain is claimed by the lower bound, and a loss by the upper one.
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
_COMPUTING = 0.25
"""Work that has kept less of one processor busy has waited for something else than a processor."""
_BUSY = 0.75
"""Work that has computed for a smaller share of its time has also waited, and the cause is not known."""
_ALIKE = 0.35
"""Up to this coefficient of variation, the iterations in the notebook stand for those on nodes."""


class PlainTime(NamedTuple):
    """The bounds of the time that a loop would take without the magic.

    Attributes:
        is_compared: False: nothing shows whether the notebook computes faster, as with the threads of a library.
    """

    least_s: float
    most_s: float
    is_compared: bool


def plain_time(log: LoopLog) -> PlainTime:
    """Estimate the time of a loop that has ended."""
    here, nodes = log.here, log.on_nodes
    # Plain Python runs an iteration once, even if the notebook has repeated it.
    used = max(0.0, min(1.0, (log.done - log.cached - here.count) / max(1, nodes.count)))
    most_s = here.wall_s + used * nodes.wall_s + log.in_order_s
    if not nodes.wall_s:
        return PlainTime(most_s, most_s, True)
    work_s, is_alike = _without_warming_up(log)
    here_s = here.wall_s
    parallel_s = nodes.wall_s / min(nodes.count, log.threads or len(log.first_on_nodes_s))
    computes = nodes.processor_s >= _COMPUTING * parallel_s
    if computes:
        threads = _threads_here(log)
        work_s *= min(1.0, nodes.processor_s / nodes.wall_s / threads)
        here_s = min(here_s, here.processor_s / threads)
    if here.count and is_alike:
        work_s = min(work_s, nodes.count * _iteration_here_s(log, computes=computes))
    return PlainTime(here_s + used * work_s + log.in_order_s, most_s, bool(here.count) or not computes)


def _threads_here(log: LoopLog) -> float:
    """Return how many processors the work would use without the magic. Above 1, a library has threads of its own."""
    here = log.here
    if not here.wall_s:
        return 1.0
    busy = here.processor_s / here.wall_s
    # Beside working nodes, a library gets only about half of the processors, but its threads still share the work.
    # Our own threads compute while the nodes start.
    library_s = max(0.0, log.other_threads_s - log.start_s)
    sharing = 1 + library_s / max(here.processor_s - log.other_threads_s, 1e-9)
    return max(1.0, busy, min(sharing, 2 * busy))


def _without_warming_up(log: LoopLog) -> tuple[float, bool]:
    """Return the work of the nodes if only one process had warmed up, and whether its iterations were alike."""
    nodes = log.on_nodes
    first_s = list(log.first_on_nodes_s.values())
    count = nodes.count - len(first_s)
    if not count:
        return nodes.wall_s, max(first_s) <= (1 + _ALIKE) * min(first_s)
    mean_s = (nodes.wall_s - sum(first_s)) / count
    variance = (log.squares - sum(each_s**2 for each_s in first_s)) / count - mean_s**2
    # What all nodes have spent in excess is their warming up. The rest is due to their items.
    excess_s = max(0.0, min(first_s) - mean_s)
    repeats = len(first_s) if log.here.count else len(first_s) - 1
    return nodes.wall_s - repeats * excess_s, variance <= (_ALIKE * mean_s) ** 2


def _iteration_here_s(log: LoopLog, *, computes: bool) -> float:
    count, wall_s, processor_s = log.here.count, log.here.wall_s, log.here.processor_s
    if count > log.first_here.count:
        count -= log.first_here.count
        wall_s -= log.first_here.wall_s
        processor_s -= log.first_here.processor_s
    return (min(wall_s, processor_s) if computes else wall_s) / count


class Verdict(NamedTuple):
    """The last line of a cell, in two parts, and whether the magic was worth it."""

    counts: str
    times: str
    is_gain: bool

    def __str__(self) -> str:
        return f"{self.counts} {self.times}"


@dataclass
class Gain:
    """The sums over those loops of a cell that have used nodes."""

    loops: int = 0
    iterations: int = 0
    cached: int = 0
    here: int = 0
    nodes: set[str] = field(default_factory=set)
    threads: int = 0
    took_s: float = 0.0
    start_s: float = 0.0
    in_order_s: float = 0.0
    longest_s: float = 0.0
    on_nodes_s: float = 0.0
    processor_s: float = 0.0
    plain: PlainTime = field(default_factory=lambda: PlainTime(0.0, 0.0, True))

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
        self.in_order_s += log.in_order_s
        self.on_nodes_s += log.on_nodes.wall_s
        self.processor_s += log.on_nodes.processor_s
        # This is close to the longest iteration if one dominates, and far below the loop's time otherwise.
        self.longest_s += max(log.first_here.wall_s, log.squares / (log.on_nodes.wall_s or 1.0))
        least_s, most_s, is_compared = plain_time(log)
        before = self.plain
        self.plain = PlainTime(before.least_s + least_s, before.most_s + most_s, before.is_compared and is_compared)

    def verdict(self, cell_s: float, own_s: float = 0.0) -> Verdict:
        """Return the line of a cell that has taken so long, of which the magic has used `own_s` before it began."""
        comparison, is_gain = self._comparison(cell_s, own_s)
        start = f" ({seconds(self.start_s)} to start)" if self.start_s >= NOTABLE_START_S else ""
        return Verdict(self._counts(), f"in {seconds(cell_s)}{comparison}{start}", is_gain)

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

    def _comparison(self, cell_s: float, own_s: float) -> tuple[str, bool]:
        if self.cached:  # Their times are those of another day, and perhaps of another machine.
            return "", True
        others_s = max(0.0, cell_s - self.took_s - own_s)
        least_s = others_s + self.plain.least_s
        most_s = others_s + self.plain.most_s
        if least_s >= _CLEAR * cell_s:
            # A node gives a library one thread. In the notebook, the same work may already use all processors.
            baseline = "" if self.plain.is_compared else " as on one processor"
            return f", about {least_s / cell_s:.1f} times as fast{baseline}", True
        if _CLEAR * most_s <= cell_s:
            return f", slower than the estimated {seconds(most_s)} without the magic", False
        return ", with no clear gain", False

    def why_none(self) -> str:
        """Return the main cost of loops that have gained nothing, and what would help. Empty: it is unknown."""
        of_all = f"of {seconds(self.took_s)}"
        if self.start_s >= self.took_s / 3:
            return f"Starting the nodes took {seconds(self.start_s)} {of_all}. They are ready for the next cell."
        if self.in_order_s >= self.took_s / 2:
            return (
                f"The lines that run in order took {seconds(self.in_order_s)} {of_all}. --dry-run shows which they "
                "are: do their slow part in a line of its own."
            )
        if self.longest_s >= self.took_s * 2 / 3:
            return f"One iteration took about {seconds(self.longest_s)} {of_all}. Split the work into more items."
        if (self.threads or len(self.nodes) + bool(self.here)) == 1:
            return "The iterations ran one at a time. Use a cluster with more nodes, or a higher --jobs."
        if self.plain.most_s < _CLEAR * self.took_s:
            return (
                f"The iterations themselves took {seconds(self.plain.most_s)}. The rest went into sending and checking "
                "their data, or into a limit such as --rate. Loop over larger parts, and keep only small results."
            )
        if self.threads:
            return (
                "The threads slowed each other down, as they do if they compute in Python. Use processes: leave out "
                "--threads, and give %mpreg start the flag --processes."
            )
        if self.processor_s < _BUSY * self.on_nodes_s:
            return ""  # They have waited, for a service or for other programs.
        return (
            "The iterations seem to have slowed each other down. That happens if other programs use the processors, "
            "or a library already uses all of them. Compare with %%time and without the magic."
        )


def seconds(time_s: float) -> str:
    """Return a time as a clock shows it, such as `6.8 s`."""
    return f"{time_s:.1f} s" if time_s < 59.95 else duration(time_s)
