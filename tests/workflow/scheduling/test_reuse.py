"""Which results a run reuses from an earlier one. The tests need no cluster."""

from __future__ import annotations

from typing import Any

import pytest

from mpreg_lab.workflow import plan as reuse
from mpreg_lab.workflow.model import Ref, Step, Workflow
from mpreg_lab.workflow.plan import Plan, Reuse, reusable, validate
from mpreg_lab.workflow.record import RunStatus, StepStatus
from mpreg_lab.workflow.scheduling.events import Execute, Returned
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from tests.support.events import write

untyped: Any = reuse
Earlier, kept_steps = untyped.Earlier, untyped.kept_steps


def plan(needs: dict[str, str], returns: tuple[str, ...] | None = None) -> Plan:
    """A plan with these steps and their dependencies: `plan({"a": "", "b": "a", "c": "a b"})`."""
    return validate(Workflow([Step(name, "f", map(Ref, some.split())) for name, some in needs.items()], returns))


def names(of: Plan, keys: frozenset[int]) -> str:
    return "".join(sorted(of.workflow.steps[key].name for key in keys))


def offered(of: Plan, steps: str, there: str | None = None) -> Reuse:
    """An offer to reuse these steps. `there` lists those whose results still exist. None means all."""
    found = steps if there is None else there
    return Reuse(
        frozenset(of.keys[name] for name in steps),  # type: ignore[index]
        {of.keys[name]: Earlier(f"{name}!", "n1") for name in found},  # type: ignore[index]
    )


def record(of: Plan, **states: StepStatus) -> Any:
    found = of.record()
    for name in found.steps:
        write(found, name, status=states.get(name, StepStatus.DONE))
    return found


DIAMOND = {"a": "", "b": "a", "c": "a", "d": "b c"}
CHAIN = {"a": "", "b": "a", "c": "b"}


@pytest.mark.parametrize(
    ("again", "kept"), [((), "abcd"), (("a",), ""), (("b",), "ac"), (("d",), "abc"), (("b", "c"), "a")]
)
def test_a_rerun_repeats_the_given_steps_and_all_that_depend_on_them(again: tuple[str, ...], kept: str):
    whole = plan(DIAMOND)

    assert "".join(kept_steps(whole, record(whole).steps, again)) == kept


def test_only_what_succeeded_is_kept():
    whole = plan(DIAMOND)
    steps = record(whole, a=StepStatus.REUSED, b=StepStatus.FAILED, d=StepStatus.SKIPPED).steps

    assert kept_steps(whole, steps, ()) == ("a", "c")


def test_results_that_are_there_are_used():
    whole = plan(DIAMOND)

    assert names(whole, reusable(whole, offered(whole, "abc"))) == "abc"


def test_a_missing_result_is_computed_again_if_a_step_needs_it():
    whole = plan(DIAMOND)

    assert names(whole, reusable(whole, offered(whole, "abc", there="ac"))) == "ac"


def test_the_inputs_of_a_missing_result_are_computed_again_too():
    whole = plan(CHAIN)

    assert names(whole, reusable(whole, offered(whole, "ab", there=""))) == ""


def test_a_missing_result_that_no_step_needs_is_not_computed_again():
    whole = plan(CHAIN)

    assert names(whole, reusable(whole, offered(whole, "ab", there="b"))) == "ab"


def test_a_missing_result_that_is_returned_is_computed_again():
    whole = plan(CHAIN, ("a", "c"))

    assert names(whole, reusable(whole, offered(whole, "ab", there="b"))) == "b"


class One:
    """A placer with a single node."""

    def choose(self, step: Any, near: Any, avoid: Any) -> Any:
        self.near = set(near)
        return "n1"

    def can_run(self, step: Any, node: str) -> bool:
        return True

    def can_run_elsewhere(self, step: Any, nodes: Any) -> bool:
        return False

    def began(self, node: str, step: Any) -> None: ...
    def ended(self, node: str, step: Any, ran_s: float | None) -> None: ...
    def overtaxed(self, node: str) -> None: ...


def started(whole: Plan, take: Reuse) -> tuple[RunScheduler, list[str], Any]:
    scheduler = RunScheduler(whole, One(), take)
    todo = [item for item in scheduler.start(0.5) if isinstance(item, Execute)]
    told: Any = scheduler.record.copy()
    return scheduler, [piece.step.name for item in todo for piece in (item, *item.then)], told


def test_a_machine_starts_only_steps_without_a_reused_result():
    whole = plan(DIAMOND)
    scheduler, todo, told = started(whole, offered(whole, "ab"))

    assert todo == ["c", "d"]
    assert [s.status for s in told.steps.values()] == ["reused", "reused", "queued", "waiting"]
    assert (told.steps["a"].node, told.steps["a"].attempts) == ("n1", 0)
    scheduler.handle(Returned(1.0, 2, 1, 0.9, 1.0, "c!"), Returned(1.0, 3, 1, 1.0, 1.0, "d!"))
    assert scheduler.done
    assert scheduler.status is RunStatus.DONE
    assert scheduler.values == {0: "a!", 1: "b!", 2: "c!", 3: "d!"}


def test_a_run_ends_at_once_if_all_results_are_reused():
    whole = plan(DIAMOND)
    scheduler, todo, told = started(whole, offered(whole, "abcd"))

    assert todo == []
    assert scheduler.done
    assert (told.status, told.count(StepStatus.REUSED)) == (RunStatus.DONE, 4)


def test_the_record_marks_steps_that_ran_again_because_their_results_were_missing():
    whole = plan(DIAMOND)
    _, todo, told = started(whole, offered(whole, "abc", there="ac"))

    assert todo == ["b", "d"]
    assert {name: step.gone for name, step in told.steps.items()} == {"a": False, "b": True, "c": False, "d": False}
