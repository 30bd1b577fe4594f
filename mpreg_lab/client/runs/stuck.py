"""Names the step that a run is stuck in: in the progress line, and when an interrupt or a timeout ends the wait."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol, Self

from mpreg_lab import runtime
from mpreg_lab.client.frontend import Waitable
from mpreg_lab.engine.calling.stacks import stack_text
from mpreg_lab.types import RunId
from mpreg_lab.view.formats.style import duration, line
from mpreg_lab.view.formats.values import call_text
from mpreg_lab.workflow.columns import keys_where
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus

NOTABLE_S = 1.0
"""An interrupt names no step that has run for less."""
STUCK_S = 3.0
_FAR_LONGER = 5
"""A step is stuck after `STUCK_S` if it takes so many times as long as nine in ten of the others."""
_ALONE_S = 10.0
"""Until another step has ended, it is named after this time."""
_SAMPLE = 100
_SEARCH_S = 1.0
_REST = 200
"""A search is repeated after `_SEARCH_S`, or after this multiple of its processor time."""
_NO_STACK = (
    "  Its stack cannot be read. That needs a node of a LocalCluster of this program, and on Windows a function that "
    "releases the GIL"
)


class Steps(Protocol):
    """A run, as this module reads it."""

    @property
    def record(self) -> RunRecord: ...
    def _step_at(self, row: int) -> Step: ...
    def _key_on_nodes(self, row: int) -> tuple[RunId, int]: ...


def step_at(run: Steps, row: int) -> Step | None:
    """Return a step with its arguments. None if they cannot be loaded."""
    try:
        return run._step_at(row)
    except Exception:  # noqa: BLE001  # unpickling an item
        return None


class RunningStep(NamedTuple):
    """A step that was running when it was found."""

    run: Steps
    row: int

    @property
    def is_running(self) -> bool:
        return self.run.record.table.status[self.row] is StepStatus.RUNNING

    @property
    def elapsed_s(self) -> float:
        record = self.run.record
        now_s = record.now_s if record.began_at is None else runtime.time() - record.began_at
        return now_s - (record.table.started_s[self.row] or 0.0)

    def title(self) -> str:
        """Return its name and its item."""
        name = line(self.run.record.table.names[self.row], 40)
        item = line(call_text(step_at(self.run, self.row)), 80)
        if self.run.record.loop is not None:  # Its name is that of a batch.
            return f"the iteration with {item}"
        record = self.run.record
        if words := record._in_words(record.table.names[self.row]):
            return line(words, 120)
        return f"{name} ({item})" if item else name

    def stack(self) -> str:
        """Return the lines that it is in now, or why they are unknown."""
        node = self.run.record.table.node[self.row]
        text = stack_text(*self.run._key_on_nodes(self.row), node) if node and self.is_running else ""
        return text or (_NO_STACK if self.is_running else "  It has ended")

    def is_stuck(self) -> bool:
        """Return whether it runs far longer than the other steps of its function."""
        if self.elapsed_s < STUCK_S:
            return False
        table = self.run.record.table
        # Its neighbours too, because most other steps may not have begun.
        rows = {*range(0, len(table), 1 + len(table) // _SAMPLE), *range(self.row + _SAMPLE)[-2 * _SAMPLE :]}
        alike = [row for row in rows if row < len(table) and table.functions[row] == table.functions[self.row]]
        others_s = sorted([ran_s for row in alike if (ran_s := StepRecord(table, row).ran_s) is not None])
        if not others_s:
            return self.elapsed_s >= _ALONE_S
        return self.elapsed_s >= _FAR_LONGER * others_s[len(others_s) * 9 // 10]


def longest_running(runs: Iterable[Steps]) -> RunningStep | None:
    """Return the step that has been running for the longest time."""
    is_running = StepStatus.RUNNING.__eq__
    steps = [RunningStep(run, row) for run in runs for row in keys_where(run.record.table.status, is_running)]
    return max(steps, key=lambda step: step.elapsed_s, default=None)


def running_note(runs: Iterable[Steps], least_s: float = 0.0) -> str:
    """Return that step with its stack, for an exception. Empty unless it has run for so long."""
    step = longest_running(runs)
    if step is None or step.elapsed_s < least_s:
        return ""
    return f"{step.title()} had run for {duration(step.elapsed_s)}, and was here:\n{step.stack()}"


class StuckWatch:
    """Looks for a stuck step from time to time, while a progress line is shown."""

    def __init__(self) -> None:
        self._due_s = runtime.monotonic() + STUCK_S
        self._found: tuple[int, int, str] | None = None
        """The `id` of the run, the row and the title. The run itself would keep its results in memory."""

    def text(self, runs: Sequence[Steps]) -> str:
        """Return the step with its time. Empty: there is none."""
        if runtime.monotonic() >= self._due_s:
            began_s = runtime.thread_time()
            step = longest_running(runs)
            self._found = (id(step.run), step.row, step.title()) if step and step.is_stuck() else None
            self._due_s = runtime.monotonic() + max(_SEARCH_S, _REST * (runtime.thread_time() - began_s))
        owner, row, title = self._found or (0, 0, "")
        for run in runs:
            step = RunningStep(run, row)
            if id(run) == owner and row < len(run.record.table) and step.is_running:
                # The time comes first, because a terminal cuts the line.
                return f"running for {duration(step.elapsed_s)}: {title}"
        return ""


class NotedWait:
    """A context that adds `running_note` to an interrupt. Implements Waitable, for use in place of the work.

    A notebook cancels the work before it raises the interrupt, and the stack would be gone by then.
    """

    def __init__(self, work: Waitable, runs: Iterable[Steps]) -> None:
        self._work = work
        self._runs = runs
        self._note = ""

    def on_end(self, callback: Callable[[], object]) -> None:
        self._work.on_end(callback)

    def cancel(self) -> None:
        try:
            self._look()
        finally:
            self._work.cancel()

    def _look(self) -> None:
        runs, self._runs = self._runs, ()
        self._note += running_note(runs, NOTABLE_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _frames: object) -> None:
        if isinstance(error, KeyboardInterrupt):
            self._look()
            if self._note:
                error.add_note(self._note)
        # Callbacks of the work can keep this object, which must not keep the runs and their results.
        self._runs = ()
