"""Conformance tests for engines.

Subclass the test class and implement `run`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from itertools import pairwise
from queue import SimpleQueue
from typing import Any, NoReturn

import pytest

from mpreg_lab.errors import (
    CycleError,
    EmptyWorkflowError,
    ReferenceValueError,
    StepTimeoutError,
)
from mpreg_lab.testing.clock import Ran
from mpreg_lab.workflow.model import Group, Ref, Step, Workflow
from mpreg_lab.workflow.record import StepStatus


class EngineConformance:
    """Tests what all engines guarantee.

    Attributes:
        soon_s: The time after which a function that was sent has started.
    """

    soon_s = 0.2

    async def run(self, functions: Mapping[str, Callable[..., Any]], workflow: Workflow) -> Ran:
        """Run the workflow with these functions, and wait for its end.

        Raises:
            WorkflowError: If the workflow is invalid.
        """
        raise NotImplementedError

    # --- values ---------------------------------------------------------------------------------------------------

    async def test_results_reach_the_steps_that_refer_to_them(self) -> None:
        ran = await self.run({"add": add}, workflow(Step("a", "add", (1, 2)), Step("b", "add", (Ref("a"), 4))))

        assert ran.results == {"a": 3, "b": 7}
        assert ran.errors == {}
        assert ran.record.status == "done"

    async def test_steps_may_come_in_any_order(self) -> None:
        steps = Step("c", "add", (Ref("a"), Ref("b"))), Step("b", "add", (Ref("a"), 1)), Step("a", "add", (1, 1))

        assert (await self.run({"add": add}, workflow(*steps))).results == {"a": 2, "b": 3, "c": 5}

    async def test_references_work_at_any_depth_and_select_parts_of_results(self) -> None:
        table = {"rows": [{"n": 1}, {"n": 2}], "size": 3 + 4j}
        deep = Step("deep", "give", ([Ref("t")["rows"][-1]["n"], (Ref("t").attr("size").attr("real"),)],))
        keyword = Step("keyword", "give", (), {"value": {"all": Ref("t")["rows"], "set": {Ref("t")["rows"][0]["n"]}}})
        ran = await self.run({"give": give}, workflow(Step("t", "give", (table,)), deep, keyword))

        assert ran.results["deep"] == [2, (3.0,)]
        assert ran.results["keyword"] == {"all": [{"n": 1}, {"n": 2}], "set": {1}}

    async def test_a_string_is_a_string(self) -> None:
        ran = await self.run({"give": give}, workflow(Step("a", "give", ("b",)), Step("b", "give", ("a",))))

        assert ran.results == {"a": "b", "b": "a"}

    async def test_names_may_be_in_any_script(self) -> None:
        ran = await self.run(
            {"give": give}, workflow(Step("größe", "give", (1,)), Step("合計", "give", (Ref("größe"),)))
        )

        assert ran.results == {"größe": 1, "合計": 1}

    async def test_async_and_sync_functions_may_follow_each_other(self) -> None:
        steps = (
            Step("a", "add", (1, 1)),
            Step("b", "add_async", (Ref("a"), 1)),
            Step("c", "add", (Ref("b"), 1)),
            Step("d", "add_async", (Ref("c"), 1)),
        )
        assert (await self.run({"add": add, "add_async": add_async}, workflow(*steps))).results["d"] == 5

    @pytest.mark.slow
    @pytest.mark.parametrize("shape", ["chain", "fan", "layers"])
    async def test_large_workflows_run(self, shape: str) -> None:
        if shape == "chain":
            steps = [Step("s0", "add", (0, 1)), *(Step(f"s{i}", "add", (Ref(f"s{i - 1}"), 1)) for i in range(1, 2500))]
        elif shape == "fan":
            parts = [Step(f"p{i}", "add", (i, 0)) for i in range(500)]
            steps = [*parts, Step("end", "total", ([Ref(part.name) for part in parts],))]
        else:
            layers = [[Step(f"0-{i}", "add", (i, 1)) for i in range(10)]]
            for depth in range(1, 20):
                above = [Ref(step.name) for step in layers[-1]]
                layers.append([Step(f"{depth}-{i}", "add", (above[i], above[i - 1])) for i in range(10)])
            steps = [step for layer in layers for step in layer]

        functions: dict[str, Callable[..., Any]] = {"add": add, "total": total}
        expected: dict[str, Any] = {}
        for step in steps:
            expected[step.name] = functions[step.function](*(_by_hand(value, expected) for value in step.args))
        assert (await self.run(functions, workflow(*steps))).results == expected

    # --- failures -------------------------------------------------------------------------------------------------

    async def test_what_needs_a_failed_step_is_skipped_and_all_else_runs(self) -> None:
        steps = (
            Step("good", "give", (1,)),
            Step("bad", "fail", ("no",)),
            Step("x", "give", (Ref("bad"),)),
            Step("y", "give", ([Ref("x"), Ref("good")],)),
            Step("z", "give", (Ref("good"),)),
        )
        ran = await self.run({"give": give, "fail": fail}, workflow(*steps))

        assert ran.results == {"good": 1, "z": 1}
        assert [step.name for step in ran.record.failed] == ["bad"]
        assert [(step.name, step.because) for step in ran.record.skipped] == [("x", "bad"), ("y", "bad")]
        assert ran.record.status == "failed"

    async def test_an_exception_keeps_its_type_message_and_notes(self) -> None:
        ran = await self.run({"fail": fail}, workflow(Step("bad", "fail", ("no",))))

        failure = ran.record.failed[0].failure
        error = ran.errors["bad"]
        assert type(error) is ZeroDivisionError
        assert error.args == ("no",)
        assert "a note" in error.__notes__
        assert failure is not None
        assert (failure.type_name, failure.message) == ("ZeroDivisionError", "no")

    async def test_all_failures_are_kept(self) -> None:
        ran = await self.run({"fail": fail}, workflow(*(Step(f"bad{i}", "fail", (i,)) for i in range(5))))

        assert list(ran.errors) == [step.name for step in ran.record.failed] == [f"bad{i}" for i in range(5)]

    async def test_a_long_chain_that_fails_early_ends(self) -> None:
        steps = [Step("s0", "give", (0,)), Step("s1", "fail", (Ref("s0"),))]
        steps += [Step(f"s{i}", "give", (Ref(f"s{i - 1}"),)) for i in range(2, 50)]
        ran = await self.run({"give": give, "fail": fail}, workflow(*steps))

        assert ran.record.count(StepStatus.SKIPPED) == 48

    async def test_a_step_fails_if_the_value_of_a_reference_does_not_exist(self) -> None:
        steps = Step("a", "give", ({"x": 1},)), Step("b", "give", (Ref("a")["y"],)), Step("c", "give", (Ref("b"),))
        ran = await self.run({"give": give}, workflow(*steps))

        assert type(ran.errors["b"]) is ReferenceValueError
        assert (
            str(ran.errors["b"])
            == "the reference a['y'] has no value: a is a dict with 1 key ('x') and has no item 'y'"
        )
        assert [step.name for step in ran.record.skipped] == ["c"]

    # --- retries and timeouts -------------------------------------------------------------------------------------

    @pytest.mark.parametrize("kind", ["sync", "async"])
    async def test_a_step_is_started_again_until_it_works(self, kind: str) -> None:
        works = works_at(3)

        async def works_async(value: object) -> object:
            return works(value)

        function = works if kind == "sync" else works_async
        ran = await self.run(
            {"works": function, "give": give},
            workflow(Step("a", "works", ("x",), retries=5, backoff_s=0.001), Step("b", "give", (Ref("a"),))),
        )

        assert ran.results == {"a": "x", "b": "x"}
        assert ran.errors == {}
        a = next(iter(ran.record.steps.values()))
        assert a.attempts == 3
        assert [attempt.failure.message for attempt in a.earlier] == ["attempt 1", "attempt 2"]

    async def test_a_step_is_started_once_more_than_it_has_retries(self) -> None:
        works = works_at(99)
        ran = await self.run({"works": works}, workflow(Step("a", "works", (1,), retries=2)))

        assert str(ran.errors["a"]) == "attempt 3"
        assert ran.results == {}

    async def test_an_async_step_that_takes_too_long_is_cancelled(self) -> None:
        cancelled: SimpleQueue[bool] = SimpleQueue()

        async def hang() -> NoReturn:
            try:
                await asyncio.get_running_loop().create_future()
                raise AssertionError("a future that is never set")
            except asyncio.CancelledError:
                cancelled.put(True)
                raise

        steps = Step("slow", "hang", (), timeout_s=self.soon_s, retries=1), Step("below", "give", (Ref("slow"),))
        ran = await self.run({"hang": hang, "give": give}, workflow(*steps, Step("other", "give", (1,))))

        assert type(ran.errors["slow"]) is StepTimeoutError
        assert ran.results == {"other": 1}
        assert [step.name for step in ran.record.skipped] == ["below"]
        assert [await asyncio.to_thread(cancelled.get, True, 5) for _ in range(2)] == [True, True]

    # --- invalid workflows ----------------------------------------------------------------------------------------

    async def test_an_invalid_workflow_never_starts(self) -> None:
        calls: list[object] = []
        with pytest.raises(EmptyWorkflowError):
            await self.run({"note": calls.append}, workflow())
        steps = Step("free", "note", (1,)), Step("a", "note", (Ref("b"),)), Step("b", "note", (Ref("a"),))
        with pytest.raises(CycleError):
            await self.run({"note": calls.append}, workflow(*steps))
        assert calls == []

    # --- the record -----------------------------------------------------------------------------------------------

    async def test_the_record_has_every_step_in_the_order_of_the_workflow(self) -> None:
        steps = Step("b", "give", (Ref("a"),), resources=()), Step("a", "give", (1,))
        written = Workflow(steps, groups=(Group("both", ("a", "b")),), name="story")
        ran = await self.run({"give": give}, written)

        assert list(ran.record.steps) == ["b", "a"]
        assert (ran.record.groups, ran.record.name) == (written.groups, "story")
        assert [step.plan.needs for step in ran.record.steps.values()] == [("a",), ()]

    async def test_the_times_of_a_step_are_in_order(self) -> None:
        steps = [Step("s0", "give", (0,)), *(Step(f"s{i}", "give", (Ref(f"s{(i - 1) // 2}"),)) for i in range(1, 30))]
        ran = await self.run({"give": give}, workflow(*steps))

        assert ran.record.duration_s is not None
        for step in ran.record.steps.values():
            times = [step.ready_s, step.sent_s, step.started_s, step.ended_s, step.known_s]
            told = [time for time in times if time is not None]
            assert len(told) == 5
            # Transit times are estimates, with the precision of the clock.
            assert all(later >= earlier - 0.001 for earlier, later in pairwise(told)), times
            assert told[0] >= 0.0
            assert told[-1] <= ran.record.duration_s + 0.001


def workflow(*steps: Step) -> Workflow:
    """Create a workflow of these steps."""
    return Workflow(steps)


def give(value: Any) -> Any:
    """Return the argument."""
    return value


def add(left: Any, right: Any) -> Any:
    """Return the sum."""
    return left + right


async def add_async(left: Any, right: Any) -> Any:
    """Return the sum after several iterations of the loop."""
    await asyncio.sleep(0)
    return left + right


def total(values: list[Any]) -> Any:
    """Return the sum of a list."""
    return sum(values)


def fail(value: object) -> NoReturn:
    """Raise an error with a note."""
    error = ZeroDivisionError(value)
    error.add_note("a note")
    raise error


def works_at(attempt: int) -> Callable[[Any], Any]:
    """Return a function that succeeds on this attempt."""
    calls: list[object] = []

    def works(value: object) -> object:
        calls.append(value)
        if len(calls) < attempt:
            raise ConnectionError(f"attempt {len(calls)}")
        return value

    return works


def _by_hand(value: Any, results: Mapping[str, Any]) -> Any:
    if isinstance(value, list):
        return [_by_hand(item, results) for item in value]
    return results[value.step] if isinstance(value, Ref) else value
