"""Why a run was not faster, from the times and sizes in its record."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from mpreg_lab.view.formats.style import duration
from mpreg_lab.workflow.record import MEASURED_S, RunRecord, RunStatus, StepTable

from .slot_times import covered_s

SHORTEST_S = 1.0
"""A shorter run leaves too little to gain."""
_PARALLEL = 1.5
"""From this average number of running steps, a run counts as parallel."""
_WAITING_SHARE = 0.1
"""An item that computes for less than this share of its time counts as waiting."""
_LEAST_BYTES = 10_000_000
_MOST_ROWS = 20_000
"""Larger runs only get the checks that need no loop over their steps."""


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
    "waiting": ("the options threads=True, n_jobs=32", "%%mpreg_parallel --threads --jobs 32"),
    "blocked": ("%%mpreg_workflow --threads --jobs 32",) * 2,
    "overhead": ("%%mpreg_parallel --graph",) * 2,
    "threads": ("cluster = LocalCluster(-1, processes=True)", "%mpreg start {processors} --processes"),
    "data": (
        "parallel_map(lambda path: summarize(read(path)), paths), or use threads: cluster = LocalCluster(2)",
        "[read_and_summarize(path) for path in paths], or use threads: %mpreg start 2",
    ),
}
"""The end of the message for each kind, in Python and with magics."""


def why_not_faster(record: RunRecord, processors: int, packed_s: float = 0.0) -> Slowness | None:
    """Return the main cause, if all steps have ended and the record shows one.

    Args:
        packed_s: The processor time that the program took to copy and pack the arguments.
    """
    table, total_s = record.table, record.now_s + packed_s
    if total_s < SHORTEST_S or len(table) < 2 or None in table.ended_s or record.status is RunStatus.FAILED:
        return None
    if len(table) > _MOST_ROWS and _has_several_processes(table):
        return None
    first_s = min(_known(table.started_s), default=None)
    if first_s is None or None in table.started_s:
        return None
    span_s = max(_known(table.ended_s)) - first_s
    ran_s = sum(_known(table.ended_s)) - sum(_known(table.started_s))
    is_parallel = span_s >= SHORTEST_S and ran_s >= _PARALLEL * span_s
    if processors > 1 and is_parallel and (found := _took_turns(table, span_s, ran_s)):
        return found
    if len(table) > _MOST_ROWS:
        return None
    return _moved_data(table, ran_s, packed_s)


def mostly_waited(record: RunRecord) -> Slowness | None:
    """Return advice if the items of a loop hardly used a processor, while others waited for their slots."""
    table = record.table
    # Async calls are not measured, and need no threads.
    cpu_s = {row: usage.cpu_s for row, usage in table.usage.items() if usage.cpu_s is not None}
    ran_s = sum(_ran_s(table, row) for row in cpu_s)
    if record.now_s < SHORTEST_S or len(cpu_s) < 2 or sum(cpu_s.values()) >= _WAITING_SHARE * ran_s:
        return None
    if max(_ran_s(table, row) for row in cpu_s) > record.now_s / 2:
        return None  # The longest item would take as long on a thread.
    if ran_s / len(cpu_s) * len(table) < record.now_s / 2:
        return None  # The time went into something else than the items.
    if record.cell is not None:
        return _waited_for_slots(record, cpu_s)
    text = (
        "The items of this loop mostly waited, and hardly used a processor. If they call a service and are "
        "thread-safe, run more of them at once with "
    )
    return Slowness("waiting", table.functions[0], text)


def _waited_for_slots(record: RunRecord, rows: Iterable[int]) -> Slowness | None:
    """Unlike the items of a loop, the steps of a cell can wait for each other, which no thread would shorten."""
    table = record.table
    first_s = min(_known(table.started_s), default=0.0)  # Before that, the nodes were starting.
    queued_s = max((table.started_s[row] or 0.0) - max(first_s, table.ready_s[row] or 0.0) for row in rows)
    if record.status is not RunStatus.DONE or queued_s < max(SHORTEST_S, record.now_s / 3):
        return None
    text = (
        "The steps of this cell mostly waited, and hardly used a processor. If they call a service and are "
        "thread-safe, run more of them at once with "
    )
    return Slowness("blocked", "", text)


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
    if _has_several_processes(table):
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


def _moved_data(table: StepTable, ran_s: float, packed_s: float) -> Slowness | None:
    """The program and the nodes were busy with large values for longer than the steps ran."""
    sizes = {row: (usage.in_bytes or 0) + (usage.out_bytes or 0) for row, usage in table.usage.items()}
    if (moved_bytes := sum(sizes.values())) < _LEAST_BYTES:
        return None
    held, ran = defaultdict(list), defaultdict(list)
    columns = table.node, table.sent_s, table.started_s, table.ended_s, table.known_s
    for node, sent_s, started_s, ended_s, known_s in zip(*columns, strict=True):
        if sent_s is not None and started_s is not None and ended_s is not None:
            held[node].append((sent_s, known_s or ended_s))
            ran[node].append((started_s, ended_s))
    # Before its first step, a node may have imported libraries.
    moved_s = packed_s + sum(covered_s(held[node], min(ran[node])[0]) - covered_s(ran[node], 0.0) for node in ran)
    if moved_s < max(SHORTEST_S, ran_s):
        return None
    text = (
        f"Moving at least {moved_bytes / 1e6:,.0f} MB between processes took {duration(moved_s)}, "
        f"and computing {duration(ran_s)}. Let one function load and reduce the data, as in "
    )
    return Slowness("data", table.functions[max(sizes, key=sizes.__getitem__)], text)
