from __future__ import annotations

import asyncio
import copy
import pickle
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import pytest
from msgspec.structs import replace

from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import (
    ConnectionLostError,
    RunCancelledError,
    RunFailedError,
    StepNotFinishedError,
    StepSkippedError,
    UnknownStepError,
    UnserialisableResultError,
    UnserialisableRunError,
)
from mpreg_lab.protocol.messages import RunDone, StepError
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.workflow.model import Group, Ref, Step, Workflow
from mpreg_lab.workflow.plan import Plan, validate
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus
from tests.support import events

untyped: Any = events
Ended, Failed, Finished, Queued, Reused, Skipped = (
    untyped.Ended,
    untyped.Failed,
    untyped.Finished,
    untyped.Queued,
    untyped.Reused,
    untyped.Skipped,
)
NO = Failure("ValueError", "no", "")


def tell(run: Run, *happened: Any) -> None:
    for event in happened:
        events.happen(run.record, event)


class Client:
    """Stands in for the client of a run, and records the calls of the run."""

    here = False

    def __init__(self, values: dict[str, object] | None = None) -> None:
        self.asked: list[str] = []
        self.values = values or {}

    def cancel(self, run: RunId) -> None:
        self.asked.append("cancel")

    def forget(self, run: RunId) -> None:
        self.asked.append("forget")

    def call_soon(self, function: Callable[[], object]) -> None:
        function()

    def fetch(self, run: RunId, step: str) -> Future[Payload]:
        self.asked.append(f"fetch {step}")
        found: Future[Payload] = Future()
        if step in self.values:
            found.set_result(Payload(self.values[step]))
        else:
            found.set_exception(StepNotFinishedError(f"no result of {step!r} any more"))
        return found

    def function(self, name: str) -> None:
        """No function is known."""

    def rerun(self, plan: Plan, timeout: float | None) -> Future[Run]:
        self.asked.append(f"again {' '.join(plan.earlier)}")
        found: Future[Run] = Future()
        found.set_result(Run(RunId("again"), replace(plan, earlier={}), self, timeout=timeout))
        return found


PARTS = [Step(f"parts[{i}]", "f", (Ref("a"),)) for i in range(2)]
STEPS = [Step("a", "f"), Step("b", "g", (Ref("a"),)), *PARTS]
GROUPS = [Group("parts", [part.name for part in PARTS])]


def begun(client: Client | None = None, **options: Any) -> Any:
    return Run(RunId("r"), validate(Workflow(STEPS, groups=GROUPS, **options)), client or Client())


def done(results: dict[str, object] | None = None, errors: dict[str, Exception] | None = None, **more: Any) -> Any:
    told: Any = RunDone
    return told(
        "r",
        {name: Payload(value) for name, value in (results or {}).items()},
        tuple(StepError(name, Payload(error)) for name, error in (errors or {}).items()),  # type: ignore[arg-type]
        **more,
    )


def ended(client: Client | None = None) -> Any:
    """A successful run that has received the results which no other step uses."""
    run = begun(client)
    names = ["a", "b", "parts[0]", "parts[1]"]
    tell(run, *(Finished(1.0, name, "n1", 1) for name in names), Ended(2.0, RunStatus.DONE))
    run.finish(done({"b": "B", "parts[0]": 0, "parts[1]": 1}))
    return run


def failed() -> Any:
    """A failed run: the second attempt of b failed, and the first part was skipped because it depends on b."""
    run = begun()
    tell(run, Finished(1.0, "a", "n1"), Failed(2.0, "b", NO, "n2", 2), Skipped(2.0, "parts[0]", "b"))
    tell(run, Finished(2.0, "parts[1]", "n1"), Ended(2.0, RunStatus.FAILED))
    run.finish(done({"parts[1]": 1}, {"b": ValueError("no")}))
    return run


# --- results ------------------------------------------------------------------------------------------------------


def test_results_contains_the_requested_results():
    run = ended()

    assert run.results == {"b": "B", "parts": [0, 1]}
    assert (run["b"], run["parts"], run["parts[1]"]) == ("B", [0, 1], 1)


def test_other_results_are_fetched_once():
    client = Client({"a": "A"})
    run = ended(client)

    assert (run["a"], run["a"]) == ("A", "A")
    assert client.asked == ["fetch a"]


def test_an_unfinished_run_has_no_results():
    run = begun()
    tell(run, Queued(1.0, "a"))

    assert run.results == {}
    with pytest.raises(StepNotFinishedError) as caught:
        run["a"]
    assert str(caught.value) == "step 'a' is queued. Wait for it: run.wait()"

    tell(run, Failed(1.0, "a", NO))

    with pytest.raises(StepNotFinishedError, match="'a' has failed"):
        run["a"]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("party", "the run has no step 'party'. Did you mean 'parts'?"),
        ("zebra", "the run has no step 'zebra'. Its steps: a, b, parts[0], parts[1], parts"),
    ],
)
def test_an_unknown_step_is_an_error_that_lists_the_steps(name, message):
    with pytest.raises(UnknownStepError) as caught:
        ended()[name]
    assert str(caught.value) == message


def test_a_result_that_cannot_be_unpickled_is_an_error():
    run = begun()
    tell(run, Finished(1.0, "b", "n1"))
    run.finish(RunDone(RunId("r"), {"b": Payload.packed(b"no pickle")}))  # type: ignore[dict-item]  # names are plain

    with pytest.raises(UnserialisableResultError, match="the value cannot be loaded here"):
        run["b"]


def test_a_result_that_cannot_be_unpickled_is_named_and_does_not_hide_the_others(caplog):
    run = Run(RunId("r"), validate(Workflow([Step("good", "f"), Step("bad", "f")])), Client())
    tell(run, Finished(1.0, "good", "n1"), Finished(1.0, "bad", "n1"))
    run.finish(RunDone(run.id, {"good": Payload(4711), "bad": Payload.packed(b"no pickle")}))

    html = run._repr_mimebundle_()[0]["text/html"]

    assert "4711" in html
    assert "the value cannot be loaded here" in html
    assert run.loadable_results() == {"good": 4711}
    assert "'bad' is left out: the value cannot be loaded here" in caplog.text


# --- failures -----------------------------------------------------------------------------------------------------


def test_a_run_with_one_failed_step_has_its_exception():
    run = failed()

    assert type(run.exception) is ValueError
    assert run.exception.__notes__ == ["in step 'b' (g) on node 'n2', attempt 2", "skipped because of it: parts[0]"]
    assert run.results == {}
    with pytest.raises(ValueError, match="no"):
        run.wait()
    with pytest.raises(ValueError, match="no"):
        run["b"]
    with pytest.raises(StepSkippedError) as caught:
        run["parts"]
    assert str(caught.value) == "step 'parts[0]' was skipped, because 'b' failed"


def test_several_exceptions_are_a_group_in_the_order_of_the_steps():
    run = begun()
    tell(run, Finished(1.0, "a", "n1"), *(Failed(2.0, name, NO, "n1") for name in ("b", "parts[0]")))
    run.finish(done({"parts[1]": 1}, {"b": ValueError("B"), "parts[0]": KeyError("P")}))
    error = run.exception

    assert type(error) is RunFailedError
    assert str(error) == "2 steps failed: b, parts[0]"
    assert [type(each) for each in error.exceptions] == [ValueError, KeyError]
    assert error.run is run


def test_the_cost_of_a_failure_does_not_depend_on_the_number_of_steps(monkeypatch):
    skipped: Any = vars(RunRecord)["skipped"]
    reads: list[object] = []

    def read(run: object) -> object:
        reads.append(run)
        return skipped.fget(run)

    monkeypatch.setattr(RunRecord, "skipped", property(read))
    steps = [Step(f"s{i}", "f") for i in range(50)]
    run: Any = Run(RunId("r"), validate(Workflow(steps)), Client())
    tell(run, *(Failed(1.0, step.name, NO, "n1") for step in steps))

    run.finish(done({}, {step.name: ValueError("no") for step in steps}))

    assert len(run.errors) == 50
    assert len(reads) == 1


def test_exceptions_are_loaded_by_the_thread_that_asks_for_them():
    loaders: list[threading.Thread] = []

    class Slow(Payload):
        def take(self) -> Any:
            loaders.append(threading.current_thread())
            return ValueError("B")

    run = begun()
    tell(run, Failed(2.0, "b", NO, "n1"))
    loop = threading.Thread(target=run.finish, args=[RunDone(run.id, {}, (StepError(StepName("b"), Slow(None)),))])
    loop.start()
    loop.join()

    assert run.done
    assert loaders == []
    assert [str(run.exception), str(run.exception)] == ["B", "B"]
    assert loaders == [threading.current_thread()]


def test_notes_are_added_once():
    run = failed()
    run.finish(done({}, {"b": run.exception}))

    assert len(run.exception.__notes__) == 2


def test_the_exception_of_a_cancelled_run_has_the_cause_and_the_completed_steps():
    run = begun(returns=["a", "b"])
    tell(run, Finished(1.0, "a", "n1"), Ended(1.0, RunStatus.CANCELLED))
    run.finish(done({"a": 1}, refused=Payload(RunCancelledError("the run was cancelled"))))

    assert run.results == {"a": 1}
    assert run.status is RunStatus.CANCELLED
    with pytest.raises(RunCancelledError) as caught:
        run.wait()
    assert caught.value.run is run


def test_a_run_whose_connection_is_lost_permanently_has_failed():
    run = begun()
    run.lose(ConnectionLostError("gone"), 1.0)
    run.lose(ConnectionLostError("again"), 2.0)

    assert run.done
    assert run.record.duration_s == 1.0
    assert run.status is RunStatus.FAILED
    with pytest.raises(ConnectionLostError, match="gone"):
        run.wait()
    with pytest.raises(ConnectionLostError, match="gone"):
        run["a"]


def test_a_value_that_is_not_an_exception_is_reported_as_such():
    run = begun()
    run.finish(done(refused=Payload("nonsense")))

    assert str(run.exception) == "expected an exception, not 'nonsense'"


# --- waiting ------------------------------------------------------------------------------------------------------


def test_a_run_that_has_ended_is_not_cancelled():
    client = Client()
    run = ended(client)
    run.cancel()

    assert run.wait() is run
    assert client.asked == []


def test_the_end_of_a_run_wakes_a_waiting_thread():
    run = begun()
    waiting = threading.Thread(target=run.join)
    waiting.start()
    run.finish(done())
    waiting.join(30)

    assert not waiting.is_alive()


async def test_the_end_of_a_run_wakes_a_waiting_task():
    run = begun()
    awaiting = [asyncio.ensure_future(run.ended()) for _ in range(3)]
    await asyncio.sleep(0)
    run.finish(done())

    assert await asyncio.gather(*awaiting) == [run] * 3
    assert await run is run


async def test_on_change_is_called_after_changes_and_once_at_the_end():
    run, told = begun(), []
    changed = asyncio.Event()

    def note(run: Run) -> None:
        told.append((run.record.version, run.done))
        changed.set()

    run.on_change(note)
    tell(run, Queued(1.0, "a"))
    changed.clear()
    await changed.wait()
    tell(run, Finished(1.0, "a", "n1"), Ended(1.0, RunStatus.DONE))
    run.finish(done())

    assert told == [(0, False), (1, False), (3, True)]


def test_a_repr_counts_steps_by_state():
    assert repr(begun()) == "Run(4 steps: 4 waiting)"
    assert repr(failed()) == "Run(4 steps: 2 done, 1 failed, 1 skipped)"


# --- rerun --------------------------------------------------------------------------------------------------------


def test_a_rerun_reuses_the_results_of_the_right_steps():
    client = Client()
    run = ended(client)

    for options in ({}, {"from_failed": True}, {"from_step": "b"}, {"from_step": "parts"}, {"from_step": "a"}):
        run.rerun(wait=False, **options)
    assert client.asked == ["again ", "again a b parts[0] parts[1]", "again a parts[0] parts[1]", "again a b", "again "]


@pytest.mark.parametrize("take", [pickle.dumps, copy.copy, copy.deepcopy])
def test_pickling_a_run_is_an_error_that_names_the_alternative(take: Any):
    with pytest.raises(UnserialisableRunError, match=r"run\.to_json\(\).*run\.record"):
        take(ended())


def test_a_run_as_an_argument_is_an_error_that_names_it():
    with pytest.raises(CannotTravelError, match=r"Run at value\[0\]"):
        Payload([ended()]).pack()
