"""Plays a program on a cluster through the public API, and compares each outcome with that of plain Python."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import CancelledError
from dataclasses import dataclass
from functools import partial
from typing import Any

from mpreg_lab import Client, LocalCluster, Ref, Run, Step, Workflow, runtime
from mpreg_lab.errors import (
    ClusterError,
    ConnectError,
    ConnectionLostError,
    MpregError,
    NodeLostError,
    RemoteError,
    RoutingError,
    RunCancelledError,
    StepNotFinishedError,
    StepSkippedError,
)
from mpreg_lab.workflow.model import EACH, FanOut, GrowingWorkflow

from .computing import PlannedError, Task, large_value, result_of, sent
from .programs import Block, Flow, Instruction, Map, Pause, Program, Submit, Use, Work

__all__ = ["Player"]

_OF_FAULTS = (NodeLostError, ConnectionLostError, ConnectError, RoutingError, ClusterError)


class _BlockError(Exception):
    """Ends the block of an open run."""


@dataclass
class _Call:
    """What plain Python says about a call.

    Attributes:
        value: Its result if no call fails. The large part is left out, so that it does not count as a leak.
        cancelled: Whether the program may have cancelled it.
    """

    work: Work
    value: dict[str, Any]
    needs: Sequence[_Call]
    retries: int = 0
    cancelled: bool = False

    @property
    def result(self) -> dict[str, Any]:
        return {**self.value, "bulk": large_value(self.work.tag) if self.work.large else ""}

    @property
    def lineage(self) -> list[_Call]:
        """This call, and all that it depends on."""
        found, todo = {}, [self]
        for call in todo:
            if call.work.tag not in found:
                found[call.work.tag] = call
                todo += call.needs
        return [*found.values()]

    @property
    def can_start(self) -> bool:
        return not any(call.work.fails for call in self.lineage[1:])

    @property
    def succeeds(self) -> bool:
        return not any(call.work.fails or call.cancelled for call in self.lineage)


class Player:
    """Plays one program.

    Args:
        calm: Whether no fault can make a call fail. Otherwise, an error that names a fault may replace any result.
        note: Adds an event to the history.
        on_read: Called with the tag of a result just before it is read.

    Attributes:
        broken: The violated guarantees.
        doing: What the program is doing, for the message if it hangs.
    """

    def __init__(
        self, program: Program, *, calm: bool, note: Callable[[str], None], on_read: Callable[[str], None]
    ) -> None:
        self.program = program
        self.broken: list[str] = []
        self.doing = "connects"
        self._calm, self._note, self._on_read = calm, note, on_read
        self._calls: dict[str, _Call] = {}
        self._futures: dict[str, Any] = {}
        self._runs: list[tuple[Run, dict[str, _Call]]] = []
        self._returned: set[str] = set()
        self._callbacks: dict[str, int] = {}

    def play(self, client: LocalCluster | Client) -> None:
        """Follow the instructions, read all outcomes, and drop all futures and runs."""
        self._client, self._shared = client, large_value(self.program.name)
        try:
            self._follow(self.program.instructions)
            self._follow([Use("read", tag) for tag in self._futures])
            for run, steps in self._runs:
                self._check_run(run, steps)
        finally:
            del self._client, self._shared
            self._futures.clear()
            self._runs.clear()
        self.doing = "closes its client"

    def wrong_starts(self, starts: Counter[str]) -> Iterator[str]:
        """Yield the calls that have started too often or too rarely. Call this when the cluster is idle."""
        for tag, call in self._calls.items():
            most = call.retries + 1 if call.can_start else 0
            # Deleting a future does not cancel its call.
            certain = self._calm and call.can_start and not any(earlier.cancelled for earlier in call.lineage)
            least = int(certain or tag in self._returned)
            if not least <= starts[tag] <= most:
                yield f"starts a call too {'often' if starts[tag] > most else 'rarely'}: {tag}, {starts[tag]} times"
        for tag, count in self._callbacks.items():
            if count != 1:
                yield f"calls a done callback {count} times: {tag}"

    # --- instructions ---

    def _follow(self, instructions: Sequence[Instruction]) -> None:
        for instruction in instructions:
            self.doing = "opens a run" if isinstance(instruction, Block) else f"does {instruction}"
            self._note(f"{self.program.name} {self.doing}")
            match instruction:
                case Pause(seconds):
                    runtime.sleep(seconds)
                case Submit():
                    self._submit(instruction)
                case Use(action, tag) if tag in self._futures:
                    {"read": self._read, "cancel": self._cancel, "delete": self._futures.pop}[action](tag)
                case Map():
                    self._map(instruction)
                case Flow():
                    self._flow(instruction)
                case Block():
                    self._block(instruction)

    def _submit(self, submit: Submit) -> None:
        def arguments(inputs: list[Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
            if submit.passed == "keyword":
                return self._shared_by(submit.work), {f"k{i}": value for i, value in enumerate(inputs)}
            passed = inputs if submit.passed == "positional" else [{"first": inputs[:1], "rest": tuple(inputs[1:])}]
            return (*self._shared_by(submit.work), *passed), {}

        tag, (futures, needs) = submit.work.tag, self._inputs(submit.inputs)
        call = self._expect(submit.work, needs, *arguments([need.result for need in needs]))
        args, kwargs = arguments(futures)
        try:
            future = self._futures[tag] = self._client.submit(
                submit.function or sent, _task(submit.work), *args, **kwargs
            )
        except MpregError as error:
            self._check_error(f"submit() of {tag}", error, [call])
            return
        if submit.callback:
            self._callbacks[tag] = 0
            future.add_done_callback(partial(self._called_back, tag))

    def _called_back(self, tag: str, future: Any) -> None:
        self._callbacks[tag] += 1
        if not future.done():
            self._break(f"calls a done callback too early: {tag}")

    def _read(self, tag: str) -> None:
        future = self._futures[tag]
        if future.done():
            self._on_read(tag)
        self._check(tag, future.result, self._calls[tag])
        if not future.done():
            self._break(f"has a future that is not done after result(): {tag}")

    def _cancel(self, tag: str) -> None:
        future = self._futures[tag]
        cancelled = future.cancel()
        self._calls[tag].cancelled |= cancelled
        if cancelled != future.cancelled() or (cancelled and not future.done()):
            self._break(f"has a future whose cancel() returns {cancelled}: {tag} is {future!r}")

    def _map(self, mapped: Map) -> None:
        futures, needs = self._inputs(mapped.inputs)
        inputs = [need.result for need in needs]
        calls = [self._expect(work, needs, (self._shared_by(work), inputs), {}) for work in mapped.works]
        columns = [_task(w) for w in mapped.works], [self._shared_by(w) for w in mapped.works], [futures] * len(calls)
        taken = 0
        try:
            results = self._client.map(mapped.function or sent, *columns, chunksize=mapped.chunksize)
        except (Exception, CancelledError) as error:  # noqa: BLE001 - compared with the expected ones
            self._check_error("map()", error, calls)
        else:
            for call in calls[: mapped.takes]:
                runtime.sleep(mapped.pause_s)
                self._on_read(call.work.tag)
                if not self._check(call.work.tag, partial(next, results), call):
                    break
                taken += 1
            if taken == len(calls) < mapped.takes and (more := list(results)):
                self._break(f"gets too many results from map(): {more!r:.100}")
        for call in calls[taken:]:
            call.cancelled = True

    def _flow(self, flow: Flow) -> None:
        refs, needs = [], []
        for future, need in zip(*self._inputs(flow.inputs), strict=True):
            try:
                future.exception()
                refs.append(future.ref())
                needs.append(need)
            except (Exception, CancelledError) as error:  # noqa: BLE001 - compared with the expected ones
                self._check_error(f"ref() of {need.work.tag}", error, [need])
        shared = self._shared_by(flow.first)
        first = self._expect(flow.first, needs, (*shared, *(need.result for need in needs)), {})
        members = [self._expect(work, [first], (first.result, *shared), {}) for work in flow.members]
        # Without members, `last` must still wait for the length of a fan-out.
        before_last = [first, *members] if flow.grows else members
        last = self._expect(flow.last, before_last, ([member.result for member in members],), {})
        steps = {"first": first, **{f"member[{i}]": call for i, call in enumerate(members)}, "last": last}
        for call in steps.values():
            call.retries = flow.retries
        try:
            run = self._client.submit(_workflow(flow, shared, refs))
        except MpregError as error:
            self._check_error(f"submit() of the workflow of {flow.first.tag}", error, [])
            return
        self._runs.append((run, steps))
        if flow.cancel_after_s is not None and not run.join(flow.cancel_after_s):
            run.cancel()
            for call in steps.values():
                call.cancelled = True

    def _block(self, block: Block) -> None:
        known, error = len(self._calls), None
        try:
            with self._client.open_run("block") as run:
                self._follow(block.instructions)
                self.doing = "leaves the block of an open run"
                self._note(f"{self.program.name} {self.doing}")
                if block.raises:
                    raise _BlockError
        except _BlockError:
            for call in [*self._calls.values()][known:]:
                call.cancelled = True
        except (Exception, CancelledError) as raised:  # noqa: BLE001 - compared with the expected ones
            error = raised
        if error is not None:
            self._check_error("the end of a block", error, [*self._calls.values()][known:])
        self._check_ended("an open run", run)
        self._check_rows(run, [step.work.tag for step in block.instructions if isinstance(step, Submit)])

    def _inputs(self, tags: Sequence[str]) -> tuple[list[Any], list[_Call]]:
        known = [tag for tag in tags if tag in self._futures]
        return [self._futures[tag] for tag in known], [self._calls[tag] for tag in known]

    def _shared_by(self, work: Work) -> tuple[str, ...]:
        return (self._shared,) if work.shares else ()

    def _expect(self, work: Work, needs: Sequence[_Call], args: tuple[Any, ...], kwargs: dict[str, Any]) -> _Call:
        self._calls[work.tag] = _Call(work, {**result_of(_task(work), args, kwargs), "bulk": ""}, needs)
        return self._calls[work.tag]

    # --- checks ---

    def _check(self, what: str, read: Callable[[], Any], call: _Call, *, of_run: bool = False) -> bool:
        """Compare an outcome with the expected one. Return whether it is a result."""
        try:
            value = read()
        except (Exception, CancelledError) as error:  # noqa: BLE001 - compared with the expected ones
            if not (of_run and isinstance(error, StepSkippedError) and not (self._calm and call.succeeds)):
                self._check_error(what, error, [call])
            return False
        self._note(f"{self.program.name} has the result of {what}")
        self._returned.add(call.work.tag)
        if call.work.fails or not call.can_start:
            self._break(f"has a result instead of an exception: {what}")
        elif value != call.result:
            self._break(f"has a wrong result: {what} is {value!r:.80}, not {call.result!r:.80}")
        return True

    def _check_error(self, what: str, error: BaseException, calls: Sequence[_Call]) -> None:
        """Check that the program or a fault explains an exception of some calls."""
        self._note(f"{self.program.name} gets {error!r:.150} from {what}")
        lineage = [earlier for call in calls for earlier in call.lineage]
        if isinstance(error, ExceptionGroup):
            is_lost = any(isinstance(part, ConnectionLostError) for part in error.exceptions)
            for part in error.exceptions:
                # Exceptions arrive at the end of a workflow. If it is lost, only their types and texts are known.
                is_text = is_lost and isinstance(part, RemoteError) and part.type_name == PlannedError.__name__
                self._check_error(what, PlannedError(*part.args) if is_text else part, calls)
            return
        if isinstance(error, RemoteError) and error.type_name == PlannedError.__name__ and not self._calm:
            # The record says that the call has failed, and the exception itself was lost with the entry node.
            error = PlannedError(*error.args)
        if isinstance(error, PlannedError):
            explained = any(call.work.fails and error.args == (call.work.tag,) for call in lineage)
        elif isinstance(error, (CancelledError, RunCancelledError)):
            # After a fault, the entry node also cancels the steps that the client has given up.
            explained = any(call.cancelled for call in lineage) or (not self._calm and isinstance(error, MpregError))
        else:
            # A node that was restarted, or has lost the entry node, says that it does not have a result.
            gone = isinstance(error, StepNotFinishedError) and "no longer has the result" in str(error)
            explained = not self._calm and (gone or isinstance(error, _OF_FAULTS))
        if not explained:
            self._break(f"gets an unexpected {type(error).__name__}: {what} raises {error!r:.300}")

    def _check_run(self, run: Run, steps: dict[str, _Call]) -> None:
        what = f"the workflow of {steps['first'].work.tag}"
        self.doing = f"waits for {what}"
        run.join()
        self._check_ended(what, run)
        if run.exception is not None:
            self._check_error(what, run.exception, [*steps.values()])
        elif any(call.work.fails and not call.cancelled for call in steps.values()):
            self._break(f"gets no exception from a run in which a step fails: {what}")
        for name, call in steps.items():
            if name == "first":
                continue  # Its result is part of those of the members.
            if run.exception is None or (name in run.record.steps and run.record.steps[name].status.succeeded):
                self._on_read(call.work.tag)
                self._check(f"{name} of {what}", partial(run.__getitem__, name), call, of_run=True)
            elif self._calm and call.succeeds:
                self._break(f"has no result of a step whose inputs succeed: {name} of {what}")

    def _check_ended(self, what: str, run: Run) -> None:
        steps = run.record.steps.values()
        left = {step.name: str(step.status) for step in steps if not step.status.ended}
        # If no node could take the run, there are no events of its steps.
        if not run.done or (left and any(step.attempts for step in steps)):
            self._break(f"has a run that is over, but not its steps: {what} is {run.status}, with {left}")

    def _check_rows(self, run: Run, tags: Sequence[str]) -> None:
        """Check that an open run has the right results, including those of the futures with these tags."""
        found = set()
        for name, state in run.record.steps.items():
            if state.status.succeeded:
                try:
                    value = run[name]
                except MpregError:
                    continue  # `map` has released it, or it was lost with its node.
                if isinstance(value, dict):
                    found.add(value["tag"])
                    self._check(f"{name} of an open run", value.copy, self._calls[value["tag"]])
        if self._calm and (missing := [tag for tag in tags if self._calls[tag].succeeds and tag not in found]):
            self._break(f"has an open run without some results: {missing}")

    def _break(self, text: str) -> None:
        self.broken.append(f"{self.program.name} {text}")


def _task(work: Work) -> Task:
    return work.tag, work.takes_s, work.fails, work.large


def _workflow(flow: Flow, shared: tuple[str, ...], refs: Sequence[Ref]) -> Workflow:
    step = partial(Step, retries=flow.retries, backoff_s=0.1 if flow.retries else 0.0)
    first = step("first", "split", (_task(flow.first), [_task(work) for work in flow.members], *shared, *refs))
    if flow.grows:
        member = step("member", "compute", (Ref("first", (EACH, 0)), Ref("first", (EACH, 1)), *shared))
        last = step("last", "compute", (_task(flow.last), Ref("member")))
        return GrowingWorkflow((first, last), fan_outs=(FanOut(member, first.name),))
    members = [
        step(f"member[{i}]", "compute", (Ref("first")[i][0], Ref("first")[i][1], *shared))
        for i in range(len(flow.members))
    ]
    last = step("last", "compute", (_task(flow.last), [Ref(member.name) for member in members]))
    return Workflow((first, *members, last))
