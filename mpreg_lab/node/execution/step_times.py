"""Adds to the outcome of a call how much of its time was not that of the user's function.

The `ran_s` of an outcome includes copies and checks, because batches, placement and timeouts depend on the whole cost.
The record leaves them out: see `StepTable.set_usage`.
"""

from __future__ import annotations

from msgspec.structs import force_setattr

from mpreg_lab import runtime
from mpreg_lab.engine.calling.overhead import overhead_of
from mpreg_lab.protocol.messages import CallFailed, CallReturned
from mpreg_lab.workflow.record import MEASURED_S, Usage

from .jobs import Job


def add_overhead(job: Job, outcome: CallReturned | CallFailed, began_s: float, *, alone: bool) -> None:
    """Complete the usage of the call that has just ended on this thread.

    Args:
        alone: Whether no other step has run on the node since `began_s`.
    """
    if outcome.ran_s is None:
        return
    stopwatch = job.printed.stopwatch
    excluded_s = max(0.0, job.arrived_s + outcome.waited_s - began_s)
    ended_s = began_s + excluded_s + outcome.ran_s
    packing_s = runtime.monotonic() - ended_s if type(outcome) is CallReturned else 0.0
    overhead = overhead_of(stopwatch, began_s, ended_s, excluded_s=excluded_s, packing_s=packing_s, meter=job.meter)
    if overhead is None:
        return
    usage = outcome.usage or Usage()
    usage.overhead = overhead
    if usage.cpu_s is not None and job.meter is not None:
        function_s = max(0.0, outcome.ran_s - overhead.before_s - overhead.after_s)
        cpu_s = function_s
        if stopwatch.at_stop is not None:
            cpu_s = job.meter.cpu_s_between(stopwatch.at_start, stopwatch.at_stop, alone=alone)
            import_s = max(0.0, stopwatch.stopped_s - stopwatch.started_s - function_s)
            cpu_s = max(cpu_s - import_s, min(cpu_s, function_s))
        if not job.meter.counts_process(alone=alone):
            cpu_s = min(cpu_s, function_s)
        usage.cpu_s = None if function_s < MEASURED_S else min(usage.cpu_s, cpu_s)
    force_setattr(outcome, "usage", usage)  # It has not been sent yet.


def add_receiving(job: Job, outcome: CallReturned | CallFailed) -> None:
    """Add the wait for inputs from other nodes to the usage of the first call of a job."""
    receiving_s, job.receiving_s = job.receiving_s, 0.0
    if receiving_s >= MEASURED_S:
        usage = outcome.usage or Usage()
        usage.receiving_s = receiving_s
        force_setattr(outcome, "usage", usage)  # It has not been sent yet.
