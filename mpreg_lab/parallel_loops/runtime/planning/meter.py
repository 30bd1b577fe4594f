"""Collects what one execution of a loop has cost so far, for the policy and for the views.

Costs are first estimated from the size of the data, and replaced as measurements arrive. Two kinds of time do not count
as work, because nodes could not save them: our own (`Stopwatch.all_paused`), and on Linux the time in which a busy
machine keeps the notebook waiting for a processor. Pauses are summed for the whole process, so they hold for all
stopwatches that are running.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.policy import RemainingCosts
from mpreg_lab.system.machine import queued_s

_WINDOW_S = 0.5
"""Earlier measurements count as if they had taken at most this long, because iterations can grow and shrink."""
EVIDENCE_S = 0.02
"""A shorter measurement may be a garbage collection, or a turn of another process."""
_JUMP = 10
"""Iterations that take so many times as long as the mean, twice in a row, are of another kind."""
_UNDISTURBED = 0.95
"""Code that has computed for this share of its time has hardly waited for anything."""
_LEAST_SHARE = 0.2
"""Work that gets less of a processor has probably begun to wait for something else."""
_ANALYSIS_S = 0.02
PASSES_TO_PREPARE = 3
_PASSES_TO_LOAD = 8
_PASSES_PER_ITEM = 6
"""How often the variables are read to prepare a loop and then to run it on a node, and an item in each place."""


class _Pauses(NamedTuple):
    """The sums of our own time. `own_s` is the processor time without imports, which a kernel only needs once."""

    wall_s: float = 0.0
    processor_s: float = 0.0
    own_s: float = 0.0


class Stopwatch:
    """Begins when it is created."""

    _all_pauses = _Pauses()

    def __init__(self) -> None:
        self._queued_s = queued_s()
        self._modules = len(sys.modules)
        self._earlier = Stopwatch._all_pauses
        self._began_s = runtime.monotonic()
        self._processor_s = runtime.process_time()

    def read(self) -> tuple[float, float]:
        """Return the time so far, and the processor time of this process in it."""
        pauses = Stopwatch._all_pauses
        duration_s = runtime.monotonic() - self._began_s - (pauses.wall_s - self._earlier.wall_s)
        processor_s = runtime.process_time() - self._processor_s - (pauses.processor_s - self._earlier.processor_s)
        return max(0.0, duration_s), max(0.0, processor_s)

    def undelayed_s(self) -> float:
        """Return the time so far as on a quiet machine.

        On a busy one, brief work would seem slow. It would also seem to wait, which promises a gain with any nodes.
        """
        duration_s, processor_s = self.read()
        if processor_s >= _UNDISTURBED * duration_s:
            return duration_s
        paused_s = Stopwatch._all_pauses.processor_s - self._earlier.processor_s
        undelayed_s = runtime.monotonic() - self._began_s - paused_s - (queued_s() - self._queued_s)
        return min(duration_s, max(processor_s, undelayed_s))

    @property
    def own_s(self) -> float:
        """Our own processor time so far, without imports."""
        return Stopwatch._all_pauses.own_s - self._earlier.own_s

    @property
    def has_imports(self) -> bool:
        """Whether a module has been imported so far."""
        return len(sys.modules) > self._modules

    @staticmethod
    @contextmanager
    def all_paused() -> Iterator[None]:
        """Keep our own time out of the measurements. An outer loop would take it for work that nodes can share."""
        earlier = Stopwatch._all_pauses
        modules = len(sys.modules)
        began_s = runtime.monotonic()
        processor_began_s = runtime.thread_time()
        try:
            yield
        finally:
            # These include nested pauses.
            processor_s = runtime.thread_time() - processor_began_s
            wall_s = runtime.monotonic() - began_s
            own_s = 0.0 if len(sys.modules) > modules else processor_s
            Stopwatch._all_pauses = _Pauses(
                earlier.wall_s + wall_s, earlier.processor_s + processor_s, earlier.own_s + own_s
            )


class Mean:
    """A duration for each iteration, in which the latest measurements count the most.

    Attributes:
        all_s: The sum of all measurements, and `total_s` the part of it that still counts.
        longest_s: The longest of them.
    """

    def __init__(self) -> None:
        self.all_s = 0.0
        self.total_s = 0.0
        self.longest_s = 0.0
        self._count = 0.0

    def add(self, duration_s: float, count: int) -> None:
        """Note the total duration of some iterations."""
        if self.total_s > _WINDOW_S:
            self._count *= _WINDOW_S / self.total_s
            self.total_s = _WINDOW_S
        self.total_s += duration_s
        self.all_s += duration_s
        self.longest_s = max(self.longest_s, duration_s)
        self._count += count

    def forget(self) -> None:
        """Let the mean begin again."""
        self.total_s = self._count = 0.0

    def get(self, default_s: float = 0.0) -> float:
        """Return the mean, or the default if nothing was measured."""
        return self.total_s / self._count if self._count else default_s


@dataclass
class Meter:
    """The measurements of a loop. They begin with what its last execution has shown.

    Attributes:
        work_s: The work of one iteration, lately. None: it is not known.
        busy: See `RemainingCosts`.
        used: See `RemainingCosts`. The same holds for `earlier_s`.
        only_computes: Whether the notebook has seen that the work waits for nothing.
        notebook_s: See `RemainingCosts`. None: no batch has shown it yet. The same holds for `node_s`.
        item_pass_s: The time of one pass over an item, and `variables_pass_s` that over the variables of the work.
        underestimate: How many times as long as estimated that has taken. Native objects hide their size.
        entries: How many values an iteration hands to lines in the notebook.
        in_notebook: The number of iterations that ran in the notebook, and `in_notebook_s` their total time.
        on_nodes: The number of those that nodes have returned, and `on_nodes_s` the total time of their work.
    """

    work_s: float | None = None
    busy: float = 1.0
    used: float = 1.0
    earlier_s: float = 0.0
    only_computes: bool = False
    notebook_s: float | None = None
    node_s: float | None = None
    item_pass_s: float = 0.0
    variables_pass_s: float = 0.0
    underestimate: float = 1.0
    entries: float = 0.0
    is_prepared: bool = False
    in_notebook: int = 0
    in_notebook_s: float = 0.0
    on_nodes: int = 0
    on_nodes_s: float = 0.0

    def __post_init__(self) -> None:
        self._work = Mean()
        self._was_slower = False
        self._processor_s = 0.0

    def recall(self, last: Meter) -> None:
        """Take over what the last execution has measured, as far as this one has not."""
        self.notebook_s = last.notebook_s
        self.node_s = last.node_s
        self.item_pass_s = last.item_pass_s
        self.underestimate = last.underestimate
        self.entries = last.entries
        self.earlier_s = last.earlier_s + last.in_notebook_s
        if self.work_s is None:
            self.work_s = last.work_s
            self.busy, self.used = last.busy, last.used
            self.only_computes = last.only_computes

    def add_inner(self, inner: Meter, items: int) -> None:
        """Add the iterations of inner loops that were sent one by one, which belong to so many items of this loop."""
        self.in_notebook += inner.in_notebook
        self.in_notebook_s += inner.in_notebook_s
        self.on_nodes += inner.on_nodes
        self.on_nodes_s += inner.on_nodes_s
        self._processor_s += inner._processor_s
        self.work_s = (inner.in_notebook_s + inner.on_nodes_s) / max(1, items)

    def add_in_notebook(self, count: int, duration_s: float, processor_s: float) -> None:
        """Note iterations that have run in the notebook."""
        is_first = not self.in_notebook
        self.in_notebook += count
        self.in_notebook_s += duration_s
        self._processor_s += processor_s
        self.used = self._processor_s / max(self.in_notebook_s, 1e-9)
        # Libraries whose threads spin would seem to use all processors, so one is the most.
        self.busy = min(1.0, self.used)
        self.only_computes = self.busy >= _UNDISTURBED
        if is_first:  # It may have imported or compiled something, so it only counts until there is another.
            self.work_s = duration_s / count
        else:
            is_slower = duration_s > max(EVIDENCE_S, _JUMP * count * self._work.get())
            if is_slower and self._was_slower:  # The many brief iterations before them would hide these for long.
                self._work.forget()
            self._was_slower = is_slower
            self._work.add(duration_s, count)
            self.work_s = self._work.get()

    def undelayed_share(self, work_s: float, processor_s: float) -> float:
        """Return the share of a node's time that it would take on a quiet machine, given the times of its work."""
        if not self.only_computes or not processor_s:
            return 1.0
        return max(_LEAST_SHARE, processor_s / max(work_s, processor_s))

    def add_on_nodes(self, count: int, work_s: float) -> None:
        """Note iterations that a node has returned."""
        self.on_nodes += count
        self.on_nodes_s += work_s
        self._work.add(work_s, count)
        self.work_s = self._work.get()

    @property
    def has_evidence(self) -> bool:
        """Whether `work_s` rests on enough time to invest in it."""
        # One pause among the first of a million tiny iterations would otherwise start a cluster.
        confirmed_s = self._work.all_s - self._work.longest_s
        return confirmed_s >= EVIDENCE_S or (self.work_s or 0.0) >= policy.LONG_ITERATION_S

    def costs(self, left: int | None, slots: int, processors: int) -> RemainingCosts:
        """Return the costs of the rest. Without a known end, a loop is expected to last as long again."""
        if left is None:
            left = max(4, self.in_notebook + self.on_nodes)
        overhead_s = policy.ITERATION_OVERHEAD_S + _PASSES_PER_ITEM * self.item_pass_s
        overhead_s += self.entries * policy.ENTRY_OVERHEAD_S
        return RemainingCosts(
            left,
            slots,
            processors,
            work_s=self.work_s or 0.0,
            busy=self.busy,
            used=self.used,
            earlier_s=self.earlier_s,
            is_confirmed=bool(self._work.all_s or self.earlier_s),
            notebook_s=overhead_s if self.notebook_s is None else self.notebook_s,
            node_s=overhead_s if self.node_s is None else self.node_s,
            prepare_s=0.0 if self.is_prepared else _ANALYSIS_S + PASSES_TO_PREPARE * self.variables_pass_s,
            load_s=0.0 if self.on_nodes else _PASSES_TO_LOAD * self.variables_pass_s,
            check_s=self.variables_pass_s,
        )
