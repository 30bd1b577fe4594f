"""How long the caller waited for the steps of each function, and for what.

The latency of a step lasts from when it is ready until its outcome has arrived. Unlike in `slot_times`, each step
counts its own wait for a slot. The items of a batch are read together, without Python code for each.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.workflow.record import StepRecord, StepTable

from .stretches import Stretch, stretches

PARTS = ("earlier attempts", "queued", "in transit", "copies and checks", "in the function")


class Waits:
    """The latencies of some steps.

    Attributes:
        all_s: The latency of each step, in no order.
        parts_s: The sum of each of the `PARTS`. Together, they are the sum of `all_s`.
    """

    def __init__(self) -> None:
        self.all_s: list[float] = []
        self.parts_s = [0.0] * len(PARTS)

    @classmethod
    def joined(cls, several: Iterable[Waits]) -> Waits:
        whole = cls()
        for each in several:
            whole.add(each.all_s, each.parts_s)
        return whole

    def add(self, all_s: Iterable[float], parts_s: Iterable[float]) -> None:
        self.all_s += all_s
        self.parts_s = [sum_s + part_s for sum_s, part_s in zip(self.parts_s, parts_s, strict=True)]


def waits(table: StepTable) -> dict[FunctionName, dict[NodeName | None, Waits]]:
    """Return the latencies of the steps that have run and ended, by their functions and their last nodes."""
    found: dict[FunctionName, dict[NodeName | None, Waits]] = defaultdict(lambda: defaultdict(Waits))
    for stretch in stretches(table):
        if not stretch.status.ended or not stretch.has_run:
            continue
        first = StepRecord(table, stretch.rows[0])
        if (latency_s := first.latency_s) is not None:
            _add(found[stretch.function][stretch.node], stretch, first, latency_s, table)
    return dict(found)


def _add(to: Waits, stretch: Stretch, first: StepRecord, latency_s: float, table: StepTable) -> None:
    queued_s, travel_s = first.queued_s or 0.0, first.travel_s or 0.0
    count = len(stretch.rows)
    if count == 1:
        # A retry is ready when its pause has ended.
        earlier_s = max(0.0, (first.ready_s or 0.0) - first.earlier[0].sent_s) if first.earlier else 0.0
        copies_s = table.overhead(stretch.rows[0]).total_s
        to.add((earlier_s + latency_s,), (earlier_s, queued_s, travel_s, copies_s, first.ran_s or 0.0))
        return
    # The items of a batch are ready together and share their transit. Each is queued while those before it run.
    offset_s: float = latency_s - stretch.ended_s[0]
    all_s = list(map(offset_s.__add__, stretch.ended_s))
    ran_s = sum(stretch.ran_s)
    to.add(all_s, (0.0, max(0.0, sum(all_s) - count * travel_s - ran_s), count * travel_s, 0.0, ran_s))
