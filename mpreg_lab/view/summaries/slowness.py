"""Why a run was not faster, from the times in its record. A cause is only named if its remedy could save seconds."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.workflow.record import MEASURED_S, RunRecord, RunStatus, StepTable

_PARALLEL = 1.5
"""From this average number of running steps, a run counts as parallel."""
_WAITING_SHARE = 0.1
"""An item that computes for less than this share of its time counts as waiting."""
_OWN_THREADS = "threads"
"""The node of a loop with `threads=True`, which stays there on any cluster."""


class Slowness(NamedTuple):
    """A cause, the function that it concerns, and a message that leads up to its remedy."""

    kind: str
    function: str
    finding: str

    @property
    def text(self) -> str:
        """The message for a caller of the Python API."""
        return self.finding + _REMEDIES[self.kind][0]

    def text_for_magic(self, processors: int) -> str:
        """Return the message for a cell with a magic."""
        return self.finding + _REMEDIES[self.kind][1].format(processors=processors)


_REMEDIES = {
    "waiting": ("the options threads=True, n_jobs=32", "--threads --jobs 32"),
    "overhead": ("", ""),
    "threads": ("cluster = LocalCluster(-1, processes=True)", "%mpreg start {processors} --processes"),
}
"""The end of the message for each kind, in Python and with magics."""


def why_not_faster(record: RunRecord, processors: int) -> Slowness | None:
    """Return advice if all steps have ended, and have taken turns for one processor."""
    table = record.table
    if len(table) < 2 or None in table.ended_s or None in table.started_s or record.status is RunStatus.FAILED:
        return None
    span_s = max(_known(table.ended_s)) - min(_known(table.started_s))
    ran_s = sum(_known(table.ended_s)) - sum(_known(table.started_s))
    if span_s < WORTH_ADVICE_S or ran_s < _PARALLEL * span_s:
        return None
    saved_s = span_s - span_s / min(processors, ran_s / span_s)
    return _took_turns(table, span_s, ran_s) if saved_s >= WORTH_ADVICE_S else None


def mostly_waited(record: RunRecord) -> Slowness | None:
    """Return advice if the items of a loop hardly used a processor, while others waited for their slots."""
    table = record.table
    # Async calls are not measured, and need no threads.
    cpu_s = {row: usage.cpu_s for row, usage in table.usage.items() if usage.cpu_s is not None}
    ran_s = sum(_ran_s(table, row) for row in cpu_s)
    if len(cpu_s) < 2 or sum(cpu_s.values()) >= _WAITING_SHARE * ran_s:
        return None
    longest_s = max(_ran_s(table, row) for row in cpu_s)
    if record.now_s - longest_s < max(WORTH_ADVICE_S, longest_s):
        return None  # The longest item would take as long on a thread.
    if ran_s / len(cpu_s) * len(table) < record.now_s / 2:
        return None  # The time went into something else than the items.
    if record.cell is not None and not _has_waited_for_slots(record, cpu_s):
        return None
    subject = "items of this loop" if record.cell is None else "steps of this cell"
    text = (
        f"The {subject} mostly waited, and hardly used a processor. If they call a service and are "
        "thread-safe, run more of them at once with "
    )
    return Slowness("waiting", table.functions[0], text)


def _has_waited_for_slots(record: RunRecord, rows: Iterable[int]) -> bool:
    """Unlike the items of a loop, the steps of a cell can wait for each other, which no thread would shorten."""
    table = record.table
    first_s = min(_known(table.started_s), default=0.0)  # Before that, the nodes were starting.
    queued_s = max((table.started_s[row] or 0.0) - max(first_s, table.ready_s[row] or 0.0) for row in rows)
    return record.status is RunStatus.DONE and queued_s >= max(WORTH_ADVICE_S, record.now_s / 3)


def _known(times_s: Iterable[float | None]) -> Iterator[float]:
    return (time_s for time_s in times_s if time_s is not None)


def _has_several_processes(table: StepTable) -> bool:
    # Sizes are only known between processes.
    return len({table.node[row] for row, usage in table.usage.items() if usage.out_bytes is not None}) > 1


def _ran_s(table: StepTable, row: int) -> float:
    started_s, ended_s = table.started_s[row], table.ended_s[row]
    return 0.0 if started_s is None or ended_s is None else ended_s - started_s


def _took_turns(table: StepTable, span_s: float, ran_s: float) -> Slowness | None:
    """Several steps ran at once in one process, which used a single processor all the time."""
    measured = {row: usage for row, usage in table.usage.items() if usage.cpu_s is not None}
    if _has_several_processes(table) or _OWN_THREADS in table.node:
        return None
    cpu_s = sum(usage.cpu_s or 0.0 for usage in measured.values())
    other_s = ran_s - sum(_ran_s(table, row) for row in measured)
    if other_s < MEASURED_S * (len(table) - len(measured)):  # They were too short to be measured, and did not await.
        cpu_s += other_s
    if not 0.6 * span_s <= cpu_s <= 1.25 * span_s:
        return None
    function = table.functions[max(measured, key=lambda row: measured[row].cpu_s or 0.0, default=0)]
    text = (
        f"This was no faster than a loop: {ran_s / span_s:.0f} steps ran at once, but as threads that took turns for "
        "the GIL on one processor. To use all processors: "
    )
    return Slowness("threads", function, text)
