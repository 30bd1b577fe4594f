"""Checks the guarantees of docs/reference/faults.md for a simulated run. Each check yields its violations."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from mpreg_lab import Run
from mpreg_lab.errors import MpregError, NodeLostError, RunCancelledError, RunFailedError
from mpreg_lab.workflow.record import RunStatus, StepStatus

from .scenario import right_results

__all__ = ["FlakyError", "Start", "broken_promises", "wrong_results"]


class FlakyError(Exception):
    """The exception that functions of a scenario raise on purpose."""


@dataclass(frozen=True)
class Start:
    """A call of a function."""

    run: str
    step: str
    attempt: int
    node: str
    tag: str


def broken_promises(run: Run, starts: Sequence[Start]) -> Iterator[str]:
    """Yield the violations of a run.

    Args:
        starts: The starts of all runs.
    """
    if not run.done:
        left = {
            step.name: f"{step.status} on {step.node}" for step in run.record.steps.values() if not step.status.ended
        }
        yield f"hangs: {left}"
        return
    yield from _starts(run, [start for start in starts if start.run == run.id])
    yield from _states(run)
    yield from _failures(run)
    yield from _results(run)


def wrong_results(run: Run) -> Iterator[str]:
    """After the end of a run, the result of each step is either correct, or reading it raises an error."""
    right = right_results(run.workflow)
    for name, state in run.record.steps.items():
        if state.status.succeeded:
            try:
                value = run[name]
            except MpregError:
                continue  # The result was forgotten, or lost with its node.
            if value != right[name]:
                yield f"gives a wrong result of {name} afterwards: {value!r:.60}, not {right[name]!r:.60}"


def _starts(run: Run, starts: Sequence[Start]) -> Iterator[str]:
    """Without retry, a step starts at most once; with retry(n), at most n + 1 times."""
    for (name, attempt), count in Counter((start.step, start.attempt) for start in starts).items():
        if count > 1:
            yield f"starts an attempt twice: {name}, attempt {attempt}"
    counts = Counter(start.step for start in starts)
    for step in run.workflow.steps:
        if counts[step.name] > step.retries + 1:
            yield f"starts a step too often: {step.name}, {counts[step.name]} times with retry({step.retries})"
        if run.record.steps[step.name].status is StepStatus.DONE and not counts[step.name]:
            yield f"has a step that is done and never started: {step.name}"


def _states(run: Run) -> Iterator[str]:
    """When a run has ended, all its steps have ended."""
    steps = run.record.steps
    began = any(step.attempts for step in steps.values())
    for step in steps.values():
        # If no node could take the run, there are no events of its steps.
        if not step.status.ended and began:
            yield f"is over, but not its step {step.name}: {step.status}"
        if step.because is not None and steps[step.because].status is not StepStatus.FAILED:
            yield f"skips {step.name} because of {step.because}, which is {steps[step.because].status}"
    if run.status is RunStatus.DONE and run.exception is not None:
        yield f"is done and raises {run.exception!r:.200}"


def _failures(run: Run) -> Iterator[str]:
    """All failures are reported, each with its own exception."""
    for step in run.workflow.steps:
        state, error = run.record.steps[step.name], run.errors.get(step.name)
        if state.status is not StepStatus.FAILED:
            continue
        if error is None:
            yield f"does not tell that {step.name} failed: {state.failure}"
        elif state.failure is not None and state.failure.type_name != getattr(error, "type_name", type(error).__name__):
            yield f"tells {error!r:.100} of {step.name}, which failed with {state.failure.type_name}"
        text = str(error)
        names_loss = re.search("lost (with|before)|could not fetch the result of step .* from node", text)
        if isinstance(error, NodeLostError) and not (repr(step.name) in text and names_loss):
            yield f"does not say what was lost: {error}"
        # If no node is set, no node was left to retry the step.
        if isinstance(error, FlakyError) and state.node is not None and state.attempts != step.retries + 1:
            yield f"gives {step.name} up after {state.attempts} of {step.retries + 1} attempts"
    # Steps that were lost together have the same exception. Cancelling a run takes precedence over its failures.
    different = {id(error) for error in run.errors.values()}
    if len(different) > 1 and not isinstance(run.exception, (RunFailedError, RunCancelledError)):
        yield f"raises one of {len(different)} failures: {run.exception!r:.200}"


def _results(run: Run) -> Iterator[str]:
    """The results are correct, and none of the requested ones is missing."""
    right = right_results(run.workflow)
    for name, value in run.results.items():
        if value != right[name]:
            yield f"has a wrong result of {name}: {value!r:.60}, not {right[name]!r:.60}"
    if run.status is RunStatus.DONE and run.exception is None:
        missing = set(run.plan.returns) - run.results.keys()
        if missing:
            yield f"is done without the results of {sorted(missing)}"
