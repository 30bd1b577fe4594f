"""What views know of a loop of `%%mpreg_parallel`. The steps of its run are batches, but its user thinks in iterations.

The thread of the loop writes the log, and views read it from other threads. It has no values of the user, only the
cells of their tables. Every loop has one, so this module imports nothing else of the package.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from .record import Failure, StepTable

Cells = dict[str, str | int | float | None]


class LoggedLine(NamedTuple):
    """A line of a loop, the parts in which it runs, and why it runs in order. `why` may be empty."""

    number: int
    parts: str
    code: str
    why: str


StagedLine = LoggedLine
"""Its name in the records that 1.1.0 and earlier releases have pickled."""


@dataclass(slots=True)
class LoggedBatch:
    """A step that runs consecutive iterations.

    Attributes:
        numbers: Those of its iterations, from 0.
        origin_s: When its run began, in seconds since the loop did.
        times_s: The duration of each iteration. Empty until the result has arrived.
    """

    table: StepTable
    key: int
    numbers: range
    origin_s: float
    times_s: Sequence[float] = ()


@dataclass(slots=True)
class LoggedIteration:
    """An iteration. Without a batch, it runs in the notebook, and has its own times, counted from the loop's start."""

    variables: Cells
    batch: LoggedBatch | None = None
    results: Cells | None = None
    started_s: float | None = None
    ended_s: float | None = None


@dataclass(slots=True)
class InnerLoop:
    """The loop inside an iteration, whose iterations are the rows of the table.

    Attributes:
        variables: Those of the outer iteration.
        count: How many numbers of the outer log it stands for.
        log: None: its iterations were not seen.
    """

    variables: Cells
    count: int
    log: LoopLog | None = None


@dataclass(slots=True)
class Timings:
    """The durations of some iterations, as sums."""

    count: int = 0
    wall_s: float = 0.0
    processor_s: float = 0.0


@dataclass
class LoopLog:
    """One execution of a loop.

    Attributes:
        title: Such as `line 3: for depth`.
        began_at: In seconds since 1970.
        iterations: The first ones and a failed one, by their numbers.
        total: The number of all iterations. None: it is not known.
        done: The number of those that have had their turn, including the `cached` ones.
        reused: The number of the first ones that a failed execution has finished, which this one continues.
        here, on_nodes: The iterations in the notebook, and those that nodes have computed.
        first_on_nodes_s: The duration of the first iteration of each node.
        in_order_s: The time of the lines that the notebook has run for the iterations on nodes.
        start_s: The time until the nodes were ready.
        threads: How many iterations could run at once on threads of the notebook. 0: they ran in other processes.
        has_own_bar: Whether the user's code shows a progress bar.
        inner: The inner loops of a sweep, by the numbers of their iterations.
        outer: The log that has this one as an inner loop.
        combinations: The variables and results of a comprehension, if its iterations do not have them one by one.
        lacking: What its table lacks, apart from iterations without an entry. May be empty.
    """

    title: str
    began_at: float
    lines: Sequence[LoggedLine] = ()
    status: Literal["running", "done", "failed", "cancelled"] = "running"
    failure: Failure | None = None
    took_s: float | None = None
    iterations: dict[int, LoggedIteration] = field(default_factory=dict)
    total: int | None = None
    done: int = 0
    cached: int = 0
    here: Timings = field(default_factory=Timings)
    on_nodes: Timings = field(default_factory=Timings)
    first_on_nodes_s: dict[str, float] = field(default_factory=dict)
    in_order_s: float = 0.0
    start_s: float = 0.0
    threads: int = 0
    has_own_bar: bool = False
    reused: int = 0
    inner: dict[int, InnerLoop] | None = None
    outer: LoopLog | None = None
    combinations: Sequence[tuple[Cells, Cells]] | None = None
    lacking: str = ""

    @property
    def outermost(self) -> LoopLog:
        """The log of the whole sweep."""
        return self if self.outer is None else self.outer.outermost
