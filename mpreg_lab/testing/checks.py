"""Assertions about runs, which show the whole run when they fail, and snapshots without times."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from mpreg_lab.errors import UnknownStepError
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import counted
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus


class HasRecord(Protocol):
    """A run of a cluster or of a virtual clock."""

    @property
    def record(self) -> RunRecord:
        """The record of the run."""


def assert_steps_ran(
    run: HasRecord | RunRecord,
    *steps: str,
    on: Mapping[str, str] | None = None,
    attempts: Mapping[str, int] | None = None,
) -> None:
    """Assert that exactly these steps have succeeded, including those in `on`.

    Args:
        on: The node of each step.
        attempts: The number of attempts of each step.

    Raises:
        AssertionError: If the assertion fails. The message shows all steps and the expected values.
        UnknownStepError: If the run has no such step.
    """
    __tracebackhide__ = True
    on, attempts = on or {}, attempts or {}
    claimed = {*steps, *on}
    record = _record(run, *claimed, *attempts)
    wrong: dict[str, list[str]] = {}
    for name, step in record.steps.items():
        done = step.status is StepStatus.DONE
        if done is not (name in claimed):
            wrong.setdefault(name, []).append("expected: done" if not done else "expected: not done")
        if name in on and step.node != on[name]:
            wrong.setdefault(name, []).append(f"expected: on {on[name]}")
        if name in attempts and step.attempts != attempts[name]:
            wrong.setdefault(name, []).append(f"expected: {counted(attempts[name], 'attempt')}")
    _claim(record, wrong)


def assert_steps_failed(run: HasRecord | RunRecord, expected: Mapping[str, str | type[BaseException]]) -> None:
    """Assert that exactly these steps have failed, each with this type of exception.

    Args:
        expected: The exception of each step, as a class or by name.

    Raises:
        AssertionError: If the assertion fails. The message shows all steps.
        UnknownStepError: If the run has no such step.
    """
    __tracebackhide__ = True
    record = _record(run, *expected)
    kinds = {name: kind if isinstance(kind, str) else kind.__name__ for name, kind in expected.items()}
    wrong = {}
    for name, step in record.steps.items():
        failure = step.failure if step.status is StepStatus.FAILED else None
        if (failure and failure.type_name) != kinds.get(name):
            wrong[str(name)] = [f"expected: failed with {kinds[name]}" if name in kinds else "expected: not failed"]
    _claim(record, wrong)


def assert_steps_skipped(run: HasRecord | RunRecord, expected: Mapping[str, str]) -> None:
    """Assert that exactly these steps were skipped, each because of this failed step.

    Raises:
        AssertionError: If the assertion fails. The message shows all steps.
        UnknownStepError: If the run has no such step.
    """
    __tracebackhide__ = True
    record = _record(run, *expected, *expected.values())
    wrong = {}
    for name, step in record.steps.items():
        because = step.because if step.status is StepStatus.SKIPPED else None
        if because != expected.get(name):
            wanted = f"skipped because of {expected[name]}" if name in expected else "not skipped"
            wrong[str(name)] = [f"expected: {wanted}"]
    _claim(record, wrong)


def assert_ran_in_order(run: HasRecord | RunRecord, *steps: str) -> None:
    """Assert that each of these steps had ended before the next one started.

    The clocks of nodes in separate processes can differ by a millisecond.

    Raises:
        AssertionError: If the assertion fails. The message shows all steps.
        UnknownStepError: If the run has no such step.
    """
    __tracebackhide__ = True
    record = _record(run, *steps)
    wrong = {}
    ended_s, last = 0.0, ""
    for name in steps:
        step = record.steps[StepName(name)]
        if step.started_s is None or step.ended_s is None:
            wrong[name] = ["expected: to have run"]
            continue
        if step.started_s < ended_s:
            wrong[name] = [f"expected: after {last}, which ended {ended_s - step.started_s:.6f} s later than it began"]
        ended_s, last = step.ended_s, name
    _claim(record, wrong)


def record_snapshot(run: HasRecord | RunRecord, *, nodes: bool = False) -> dict[str, Any]:
    """Return the outcome of a run as plain, reproducible data, without times, ids, addresses and frames.

    Use it with a snapshot library: `record_snapshot(run) == snapshot`.

    Args:
        nodes: Whether to include the node of each step. Only useful if there is a single suitable node.
    """
    record = _record(run)
    return {
        "name": record.name,
        "status": str(record.status),
        "steps": {str(name): _snapshot(step, nodes) for name, step in record.steps.items()},
    }


def _snapshot(step: StepRecord, nodes: bool) -> dict[str, Any]:
    found: dict[str, Any] = {"function": str(step.plan.function), "status": str(step.status)}
    optional = {
        "needs": [str(need) for need in step.plan.needs],
        "resources": [str(resource) for resource in step.plan.resources],
        "node": str(step.node) if nodes and step.node is not None else "",
        "attempts": step.attempts if step.attempts > 1 else 0,
        "earlier": [f"{a.failure.type_name}: {a.failure.message}" for a in step.earlier],
        "failure": "" if step.failure is None else f"{step.failure.type_name}: {step.failure.message}",
        "because": str(step.because or ""),
        "printed": step.printed,
    }
    return found | {key: value for key, value in optional.items() if value}


def _record(run: HasRecord | RunRecord, *names: str) -> RunRecord:
    """Return the record of a run after checking that it has these steps."""
    __tracebackhide__ = True
    record = run if isinstance(run, RunRecord) else run.record
    for name in names:
        if name not in record.steps:
            hint = did_you_mean(name, record.steps, "Its steps: ")
            raise UnknownStepError(f"the run has no step {name!r}. {hint}", step=name)
    return record


def _claim(record: RunRecord, wrong: Mapping[str, list[str]]) -> None:
    __tracebackhide__ = True
    if not wrong:
        return
    width = max(map(len, record.steps))
    lines = []
    for name, step in record.steps.items():
        mark = ">" if name in wrong else " "
        lines.append(f"{mark} {name:<{width}}  {_told(step)}")
        lines += [f"  {'':<{width}}  {problem}" for problem in wrong.get(name, ())]
    count = "1 step is" if len(wrong) == 1 else f"{len(wrong)} steps are"
    raise AssertionError(f"{count} not as expected:\n" + "\n".join(lines))


def _told(step: StepRecord) -> str:
    parts = [str(step.status)]
    if step.node is not None:
        parts.append(f"on {step.node}")
    if step.attempts:
        parts.append(counted(step.attempts, "attempt"))
    if step.failure is not None:
        parts.append(f"{step.failure.type_name}: {step.failure.message}")
    if step.because is not None:
        parts.append(f"because of {step.because}")
    return ", ".join(parts)
