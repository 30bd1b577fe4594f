"""Render a run as a log: lines with a time, which are never redrawn or cut to the width of a terminal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from mpreg_lab.types import StepName
from mpreg_lab.view.drawing.charts import FAULT_MARK
from mpreg_lab.view.drawing.graph import group_status
from mpreg_lab.view.formats.style import MARK, duration, line, listed
from mpreg_lab.workflow.record import Failure, FaultNote, RunRecord, RunStatus, StepRecord, StepStatus, consequential
from mpreg_lab.workflow.steps.text import plain

from .state import headline

PROGRESS_EVERY_S = 60.0
_LONGEST = 2000
"""The maximum length of a message."""


class RunLog:
    """Says what has happened in a run since it was last asked.

    A step gets a line when it ends, and a fan-out one when all its steps have. Failures, retries and output have
    their own lines.

    Args:
        with_output: False: the caller shows what the steps print.
    """

    def __init__(self, *, with_output: bool = True) -> None:
        self._with_output = with_output
        self._open: list[int] = []
        """The rows that had not ended."""
        self._rows = 0
        self._retries: dict[int, int] = {}
        self._fan_outs: dict[StepName, int] = {}
        """The fan-outs that have their line, with their length at that time."""
        self._faults: set[FaultNote] = set()
        self._progress_s = 0.0

    def news(self, record: RunRecord, now_s: float) -> list[str]:
        """Return the new lines in the order of their events, without the time of day.

        Args:
            record: It must not change meanwhile.
            now_s: Seconds since the run began.
        """
        events = sorted([*self._of_steps(record), *self._of_faults(record)], key=lambda event: event[0])
        lines = [text for _, text in events]
        if record.status is RunStatus.RUNNING and now_s - self._progress_s >= PROGRESS_EVERY_S:
            self._progress_s = now_s
            lines.append(f"{MARK[StepStatus.RUNNING]}  {headline(record)}")
        return lines

    def _of_steps(self, record: RunRecord) -> Iterator[tuple[float, str]]:
        table = record.table
        rows, self._rows = [*self._open, *range(self._rows, len(table))], len(table)
        self._open = [row for row in rows if not table.status[row].ended]
        for row in filter(table.earlier.__contains__, rows):
            attempts = table.earlier[row]
            for attempt in attempts[self._retries.get(row, 0) :]:
                text = f"{_title(record, row)} will be retried: {_error(attempt.failure)}"
                yield attempt.ended_s, f"{MARK[StepStatus.RETRYING]}  {text}"
            self._retries[row] = len(attempts)
        if len(self._open) == len(rows):
            return
        members = {step for group in record.groups for step in group.steps}
        for row in (row for row in rows if table.status[row].ended):
            step = StepRecord(table, row)
            at_s = _ended_s(record, [step])
            for text in plain(step.printed).splitlines() if self._with_output else ():
                yield at_s, f"   {line(step.name)} | {text}"
            if step.status is StepStatus.FAILED and step.failure is not None:
                where = "" if step.node is None else f" on {line(step.node)}"
                yield at_s, f"{MARK[step.status]}  {_title(record, row)} failed{where}: {_error(step.failure)}"
            elif step.name not in members:
                yield at_s, _outcome(step.name, [step], str(step.status))
        # The copy of a record that grows can have a fan-out without its rows.
        ended = set(table.names) - {table.names[row] for row in self._open}
        for group in record.groups:
            if self._fan_outs.get(group.name, 0) < len(group.steps) and ended.issuperset(group.steps):
                self._fan_outs[group.name] = len(group.steps)
                steps = [record.steps[name] for name in group.steps]
                counts = Counter(step.status for step in steps)
                states = ", ".join(f"{counts[status]:,} {status}" for status in StepStatus if counts[status])
                yield _ended_s(record, steps), _outcome(group.name, steps, states)

    def _of_faults(self, record: RunRecord) -> Iterator[tuple[float, str]]:
        for fault in consequential(record.faults):
            if fault not in self._faults:
                self._faults.add(fault)
                yield fault.now_s, f"{FAULT_MARK[fault.kind]}  {line(fault.text, _LONGEST)}"


def _outcome(name: StepName, steps: Sequence[StepRecord], states: str) -> str:
    """Return the line of a step or fan-out, with the time from the first start to the last end, and why it ran."""
    text = f"{MARK[group_status(Counter(step.status for step in steps))]}  {line(name)}: {states}"
    ran = [step for step in steps if step.status in (StepStatus.DONE, StepStatus.FAILED) and step.ran_s is not None]
    if ran:
        text += f" in {duration(max(s.ended_s or 0.0 for s in ran) - min(s.started_s or 0.0 for s in ran))}"
    notes = (step.cache for step in ran if step.cache is not None)
    reasons = dict.fromkeys(line(reason.text, 160) for note in notes for reason in note.reasons)
    return f"{text} ({listed(reasons, 3)})" if reasons else text


def _ended_s(record: RunRecord, steps: Sequence[StepRecord]) -> float:
    return max(record.now_s if step.known_s is None else step.known_s for step in steps)


def _title(record: RunRecord, row: int) -> str:
    return line(record.title(record.table.names[row]), 200)


def _error(failure: Failure) -> str:
    return line(f"{failure.type_name}: {failure.message}", _LONGEST)
