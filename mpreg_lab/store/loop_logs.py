"""What a store keeps of the log of a parallel loop, so that views show its iterations after a restart.

It is a JSON text with a format number of its own. A run can be loaded without it, and then shows its batches.
"""

from __future__ import annotations

import json
from typing import Any, Literal

import msgspec

from mpreg_lab.workflow.loop_log import LoggedBatch, LoggedIteration, LoopLog, Timings
from mpreg_lab.workflow.record import Failure, StepPlan, StepState, StepTable


class _Batch(msgspec.Struct):
    """It has its own copy of its step, because the batches of a loop can belong to several runs."""

    plan: StepPlan
    state: StepState
    start: int
    stop: int
    origin_s: float
    times_s: list[float]


class _Iteration(msgspec.Struct, array_like=True):
    number: int
    batch: int | None
    variables: dict[str, Any]
    results: dict[str, Any] | None
    started_s: float | None
    ended_s: float | None


class _Log(msgspec.Struct):
    format: Literal[1]
    title: str
    began_at: float
    status: Literal["done", "failed", "cancelled"]
    failure: Failure | None
    took_s: float | None
    total: int | None
    done: int
    cached: int
    here: Timings
    batches: list[_Batch]
    iterations: list[_Iteration]


_COPIED = ("title", "began_at", "status", "failure", "took_s", "total", "done", "cached", "here")


def encode_log(log: LoopLog) -> str:
    """Return the text for a loop that has ended."""
    stored = _Log(format=1, batches=[], iterations=[], **{name: getattr(log, name) for name in _COPIED})
    positions: dict[int, int] = {}
    for number, each in log.iterations.copy().items():
        if each.batch is not None and id(each.batch) not in positions:
            positions[id(each.batch)] = len(stored.batches)
            stored.batches.append(_stored_batch(each.batch))
        position = positions.get(id(each.batch))
        iteration = _Iteration(number, position, each.variables, each.results, each.started_s, each.ended_s)
        stored.iterations.append(iteration)
    # Unlike msgspec, this module keeps NaN and lone surrogates.
    return json.dumps(msgspec.to_builtins(stored), separators=(",", ":"))


def _stored_batch(batch: LoggedBatch) -> _Batch:
    plan = batch.table.plan(batch.key)
    state = batch.table.state(batch.key)
    return _Batch(plan, state, batch.numbers.start, batch.numbers.stop, batch.origin_s, list(batch.times_s))


def decode_log(text: str) -> LoopLog | None:
    """Return the log in a text. None: it has another format."""
    try:
        stored = msgspec.convert(json.loads(text), _Log)
    except ValueError, msgspec.ValidationError:
        return None
    table = StepTable.of([batch.plan for batch in stored.batches])
    batches: dict[int | None, LoggedBatch] = {}
    for key, batch in enumerate(stored.batches):
        table.set(key, batch.state)
        batches[key] = LoggedBatch(table, key, range(batch.start, batch.stop), batch.origin_s, batch.times_s)
    log = LoopLog(**{name: getattr(stored, name) for name in _COPIED})
    for each in stored.iterations:
        iteration = LoggedIteration(each.variables, batches.get(each.batch), each.results, each.started_s, each.ended_s)
        log.iterations[each.number] = iteration
    return log
