"""Run: one execution of a workflow, during the run and afterwards. Can be used from any thread."""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from copy import deepcopy
from functools import partial
from os import PathLike
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.client.blocking import hide_internal_frames, in_a_thread, wait, wait_async
from mpreg_lab.client.exports import exported
from mpreg_lab.client.frontend import frontend
from mpreg_lab.engine.driver import LIVE_S
from mpreg_lab.engine.memory import SMALL_BYTES
from mpreg_lab.engine.program import program
from mpreg_lab.errors import (
    DebugError,
    MpregError,
    NodeLostError,
    RemoteError,
    RunCancelledError,
    RunError,
    RunFailedError,
    RunNotFinishedError,
    RunTimeoutError,
    StepNotFinishedError,
    StepSkippedError,
    StepTimeoutError,
    UnknownFunctionError,
    UnknownStepError,
    UnserialisableResultError,
    UnserialisableRunError,
    WorkflowError,
    WrongThreadError,
)
from mpreg_lab.log_records import deliver
from mpreg_lab.protocol.messages import RemoteResult, RunDone
from mpreg_lab.protocol.mpreg import raised
from mpreg_lab.step_context import CurrentStep, cancel_with_step
from mpreg_lab.support.user_warnings import user_line, warn_caller
from mpreg_lab.types import FunctionName, NodeName, RunId, StepName
from mpreg_lab.values.copies.differences import warn_again
from mpreg_lab.values.payload import Payload, add_note, loaded_error, message_of
from mpreg_lab.view.formats.style import listed
from mpreg_lab.view.summaries.alerts import note_on_reused_inputs
from mpreg_lab.view.summaries.failures import name_of
from mpreg_lab.view.summaries.row_texts import alignment_warnings
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.cell_lines import EXCERPT
from mpreg_lab.workflow.model import Group, GrowingWorkflow, Ref, Step, Workflow, follow
from mpreg_lab.workflow.plan import (
    DEFINE,
    EARLIER_RESULT,
    REGISTER,
    SENT_FUNCTION,
    Plan,
    did_you_mean,
    map_steps,
    named_groups,
    unknown_function,
    with_further_needs,
)
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus, StepRecord, StepStatus
from mpreg_lab.workflow.review import Watch
from mpreg_lab.workflow.scheduling.fallbacks import LeftOutError, fallbacks_for, with_fallbacks
from mpreg_lab.workflow.stage_output import keys_with_output, output_of, without_later_turns
from mpreg_lab.workflow.steps.blocks import Missing, stayed_in
from mpreg_lab.workflow.steps.names import by_name, line_of
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind, as_notices
from mpreg_lab.workflow.steps.output_codec import Figure, encode, find, may_have

from .code_versions import note_unmodified, note_versions
from .completion import Completion
from .failed_items import debug_note, set_note
from .moved_arguments import W, with_loaded_arguments
from .rerun import Rerun, warn_of_rerun
from .reuse import Origins, Reuse
from .run_errors import RunErrors
from .run_results import RunResults, Taken, is_modified
from .run_review import RunReview
from .saved_run import SavedRun, Unavailable
from .stuck import NotedWait

if TYPE_CHECKING:
    from mpreg_lab.client.debug import StepCall
    from mpreg_lab.view.reports.results_tab import SavedVariables


_WHY = "mpreg_why_no_arguments"
_FETCHED_AT_ONCE = 8
_FETCHED_TOGETHER = 500
"""So many small results come in one reply. A request for each would take longer than brief steps do."""


class Owner(Protocol):
    """The client that started a run, as the run uses it. All methods can be called from any thread."""

    def cancel(self, run: RunId) -> None:
        """Request the cancellation of a run."""

    def fetch(self, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None) -> Future[Payload]:
        """Fetch the result of a step from its node. See `Fetch` for `rows`."""

    def fetch_small(self, run: RunId, steps: Sequence[StepName]) -> dict[StepName, Payload]:
        """Return those results of some steps that one request can bring. The others must be fetched singly."""

    def function(self, name: FunctionName) -> Callable[..., Any] | None:
        """Return the latest version of a function. None if it was not registered by this process."""

    def rerun(self, plan: Plan, timeout: float | None) -> Future[Run]:
        """Run a workflow again, with the results in `plan.earlier`."""

    def look_up(self, plan: Plan, timeout: float | None) -> Future[Run]:
        """Same as `rerun`, but outside of the history."""

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function on the event loop of the client."""

    def has_run(self, run: Run) -> bool:
        """Whether the client has started this run."""

    @property
    def here(self) -> bool:
        """Whether the caller is on the event loop of the client, where waiting for it would deadlock."""


class Run(SavedRun):
    """One execution of a workflow.

    Attributes:
        record: The status, times and output of all steps so far. See RunRecord.
        timeout: Seconds after which the run is cancelled. None: no limit.
        plain: Whether a notebook displays the run as plain text.
    """

    _left_out = ""
    """The lines below the steps of its cell that the notebook runs, such as "lines 5, 6". A rerun lacks them."""
    _repeats_on_request = False
    """Whether it is a rerun of all steps or from a step, and does not only make up for failed or outdated ones."""
    _has_moved_arguments = False
    """Whether its steps contain a `MovedArgument`."""
    _withdrawn: Mapping[StepName, Exception] = {}
    """The steps whose results its cell has found to be wrong, each with the error that takes their place."""
    _verdict: RunError | None = None
    """Why its review has withdrawn results that no cell can make up for."""
    _watch: Watch | None = None
    _review: RunReview | None = None
    _continues: tuple[RunRecord, ...] = ()
    """The records of the runs whose place it has taken while their cell waited. They have had no review."""

    def __init__(
        self,
        run_id: RunId,
        plan: Plan,
        owner: Owner,
        *,
        timeout: float | None = None,
        record: RunRecord | None = None,
    ) -> None:
        self.id = run_id
        self.timeout = timeout
        super().__init__(plan.record() if record is None else record)
        if record is None:
            self.record.groups = named_groups(plan.workflow, owner.function)
            self.record.began_at = runtime.time()
        self._plan = plan
        self._owner = owner
        self._user_line = user_line()
        self.inputs: dict[StepName, tuple[RunId, StepName]] = {}
        """For each step that represents a result of an earlier run: that run, and the step there."""
        self._completion: Completion[Run] = Completion()
        self.after_wait: Callable[[Run, float | None], object] | None = None
        """Completes the record when the program has waited for the end. It can block, up to the given timeout."""
        self.lazy = False
        """Whether large results stay on their nodes until they are requested."""
        self.cell: tuple[str, Mapping[StepName, int]] = "", {}
        """The text of the workflow cell in a notebook, and the line of each step in it."""
        self.constants: Mapping[str, Any] = {}
        """The names of that cell that are no steps, such as imports and constants."""
        self.assigned_parts: Mapping[StepName, Ref] = {}
        """The steps that take a variable out of another result, if the cell assigns it from there."""
        self.raised = False
        """Whether a method has raised an exception of this run."""
        self.can_define = False
        """Whether steps can call functions of this program that are not registered."""
        self.sent_functions: frozenset[FunctionName] = frozenset()
        """The functions that its steps name, but that nodes have received as a further, first argument."""
        self.copies_results = True
        """Whether results are copied for the caller, because other steps may use the same object."""
        self.template: GrowingWorkflow | None = None
        """The workflow, if it has fan-outs over results. `workflow` then contains the expanded steps."""
        self.saved: Callable[[Iterable[StepName]], Mapping[StepName, Payload]] | None = None
        """Returns results from the store that the run was loaded from. None: the nodes of the cluster have them."""
        self.flush: Callable[[float], object] | None = None
        """Waits until the run is in the store, at most for so many seconds. None: it is not saved."""
        self.produced: Mapping[int, Payload | RemoteResult] = {}
        """The results by the key of the step, as far as they are in this process and a store needs them."""
        self._complete_results: set[str] = set()
        """The names whose results are known to contain no placeholder."""
        self._origins = Origins()
        self._exceptions = RunErrors()
        self._arrived = RunResults()
        self.taken: dict[str | tuple[Any, ...], Taken] = self._arrived.taken
        """The results that the caller has received and may modify, by name, as they were at that moment."""
        self._refused: Exception | None = None
        self._on_new_record: Callable[[RunRecord], object] | None = None
        """Tells the history that `lose` has replaced the record."""
        self._without_stages: Callable[[], Workflow] | None = None
        """Evaluates its cell again, with values in place of the stages that compute arguments."""
        if plan.workflow.watch is not None:
            self._use_watch(plan.workflow.watch)
        if record is not None:
            self._follow_withdrawals()
        cancel_with_step(self)

    @property
    def plan(self) -> Plan:
        """The validated workflow."""
        return self._plan

    @property
    def workflow(self) -> Workflow:
        """The workflow."""
        return self._loaded(self._kept_workflow())

    @property
    def _uses_cache(self) -> bool:
        """Whether one of its steps does."""
        return any(step.cache for step in every_step(self.template or self._kept_workflow()))

    def _kept_workflow(self) -> Workflow:
        """Return the workflow without loading the arguments that have moved to disk."""
        return self._plan.workflow

    def _loaded(self, workflow: W) -> W:
        return with_loaded_arguments(workflow) if self._has_moved_arguments else workflow

    # --- results and exceptions ---

    @property
    def results(self) -> dict[str, Any]:
        """The requested results by the name of the step or fan-out. By default, those of all steps without dependents.

        While the run is in progress, or if it failed, the results of the steps that have succeeded.
        """
        self._judged()
        found: dict[str, Any] = {}
        for name in filter(self._is_there, self._returned):
            value = self._arrived.hand_out(name, self._item(name))
            if self.record.cell is None or (type(value) is not Missing and stayed_in(value) is None):
                found.setdefault(name, value)
        return by_name(found)

    def _is_there(self, name: StepName) -> bool:
        """Whether a step has a result, or all steps of a fan-out have."""
        if name in self._withdrawn:
            return False
        return name in self._arrived.payloads or all(map(self._has_result, self._steps_of(name)))

    def _steps_of(self, name: StepName) -> Sequence[StepName]:
        """Return the steps of a fan-out that were not left out, or else the step itself."""
        record = self.record
        return (name,) if (group := record.group(name)) is None else record.present(group).steps

    def _names_here(self) -> Iterable[str]:
        return filter(self._is_there, self._returned)

    def _shown(self, name: str) -> Any:
        step = StepName(name)
        # Not the caller's list. If that was sorted, its results would stand beside the wrong parameters.
        if step not in self._arrived.payloads and self.record.group(step) is not None:
            return list(map(self._shown, self._steps_of(step)))
        if step in self._arrived.values:
            return self._arrived.values[step]
        if (assigned := self._assigned_part(step)) is not None:
            return assigned.value()
        try:
            payload = self._arrived.payloads.get(step)
            # The run would keep the caller's copy in memory, while the payload can move to disk.
            return payload.copy() if payload is not None and self._is_large(payload) else self._result(step)
        except Exception as error:  # noqa: BLE001  # a view must appear, also if the step has failed when it ran again
            return Unavailable(error)

    def _names_to_compare(self) -> Iterable[str]:
        # Also those that the caller has fetched, such as the variables that a cell assigns.
        payloads, cell = self._arrived.payloads, self.record.cell
        fetched = [StepName(name) for name in tuple(self.taken) if isinstance(name, str)]
        fetched += [name for name in tuple(payloads) if not name.endswith("]")]
        fetched = [name for name in fetched if cell is None or name.isidentifier() or not cell.is_helper(name)]
        here = [name for name in fetched if name in payloads or all(map(payloads.__contains__, self._steps_of(name)))]
        return dict.fromkeys([*self._names_here(), *[name for name in here if not name.endswith("]")]])

    def _is_modified(self, name: str) -> bool:
        names = {name, *self._steps_of(StepName(name))}.intersection(self.taken)
        return any(is_modified(self._item(each), self.taken[each]) for each in names)

    def _assigned_part(self, step: StepName) -> Payload | None:
        """Return the variable of the notebook for a result that takes long to load. It must not be modified."""
        place, payload = self.assigned_parts.get(step), self._arrived.payloads.get(step)
        if place is None or payload is None or not payload.has_many_objects or self._owner.here:
            return None
        with suppress(Exception):  # The other result is gone, or cannot be unpickled.
            if type(value := follow(self._result(place.step), place)) is not Missing:
                return Payload(value)
        return None

    def _is_large(self, payload: Payload) -> bool:
        size_bytes = payload.memory_bytes if payload.is_loaded else payload.size_bytes
        return self.copies_results and size_bytes >= SMALL_BYTES

    @property
    def _returned(self) -> tuple[StepName, ...]:
        """The steps and fan-outs in `results`."""
        return self.plan.returns

    def _follow_withdrawals(self) -> None:
        """Hand out errors in place of the results that the notices of the record call invalid."""
        notices = [each for each in self.record.notices if each.kind == NoticeKind.WITHDRAWN]
        errors = {line: RunError(notice.text) for notice in notices for line in notice.values}
        names = [*self.record.table.names, *(group.name for group in self.record.groups)] if errors else []
        found = {name: errors.get(name) or errors.get(line_of(name)) for name in names}
        self._withdrawn = {name: error for name, error in found.items() if error is not None}
        for name in self._withdrawn:
            self._arrived.discard(name)

    def _has_result(self, step: StepName) -> bool:
        if step in self._withdrawn:
            return False
        if step in self._arrived.payloads:
            return True
        if self._replacement(self._plan.keys[step]) is not None:
            return True
        # After the end, all requested results have arrived, unless the run is lazy. Others are fetched.
        can_fetch = (self.lazy or not self.done) and not self._owner.here
        return can_fetch and self.record.table.status[self._plan.keys[step]].succeeded

    def _replacement(self, key: int) -> Payload | None:
        """Return the value that `on_error` puts in place of the result of a failed step. None: there is none."""
        fallback = self.record.table.fallback.get(key)
        return None if fallback is None or fallback.is_left_out else Payload(deepcopy(fallback.value))

    def as_completed(self) -> Iterator[tuple[str, Any]]:
        """Yield the name and the result of each requested step as soon as it has succeeded.

        A fan-out is yielded step by step: `scores[2]`, `scores[0]`, and so on. An interrupt cancels the run.

        Raises:
            Exception: If the run failed, after all results. See `exception`.
        """
        yielded: set[StepName] = set()
        change = _NextChange(self)
        while True:
            done = self.join(0)
            returned = self._returned  # More steps may follow if the run grows.
            members = self.record.members
            left = [step for name in returned for step in members(name) if step not in yielded]
            for step in filter(self._has_result, left):
                yielded.add(step)
                yield str(step), self[step]
            if done:
                break
            change.wait()
        self.wait()

    @hide_internal_frames
    def __getitem__(self, name: str | tuple[Any, ...]) -> Any:
        """Return the result of any step, or the list of results of a fan-out. Fetches it from its node if necessary.

        Args:
            name: The name of a step or fan-out. For a step of a fan-out, also the name of the fan-out and the values of
                its parameters: `run["scores", "svc", 10]`.

        Raises:
            UnknownStepError: If the run has no such step or fan-out.
            StepNotFinishedError: If the step has not ended, or it has failed and the run has not ended.
            StepSkippedError: If the step was skipped.
            Exception: The exception of the step, if it failed.
        """
        return self._without_placeholder(name, self._stored(name))

    def _without_placeholder(self, name: object, value: Any) -> Any:
        """Return a result. Raise the reason if the step of a cell has no value for its variable."""
        # A loop may look up a long list for each of its items, so that is searched only once.
        if self.record.cell is None or (isinstance(name, str) and name in self._complete_results):
            return value
        if (stayed := stayed_in(value)) is not None:
            raise UnserialisableResultError(
                f"{name!r} has stayed on its node, because this {stayed.kind} cannot be sent. Assign what you need "
                "in the same cell, or run its line in a plain cell",
                step=str(name),
            )
        if type(value) is Missing and not value.kind:
            raise UnknownStepError(f"{name!r} has no value: its cell has not assigned it, or has deleted it")
        if type(value) is Missing:
            return value.restored()
        if self.done and isinstance(name, str):
            self._complete_results.add(name)
        return value

    def _stored(self, name: str | tuple[Any, ...]) -> Any:
        """Like `run[name]`, but with the placeholders of a cell's steps."""
        if isinstance(name, str) and name in self.constants:
            return self.constants[name]
        self._judged()
        if not isinstance(name, tuple):
            name = self.record.known(name)
        return self._arrived.hand_out(name, self._item(name))

    def _ipython_key_completions_(self) -> list[str]:
        return list(dict.fromkeys([*super()._ipython_key_completions_(), *self.constants]))

    def _item(self, name: str | tuple[Any, ...]) -> Any:
        if isinstance(name, tuple):
            return self._result_with(name, self._item)
        if (group := self.record.group(name)) is not None:
            return self._items(group)
        return self._result(StepName(name))

    def _result(self, name: StepName) -> Any:
        if name not in self._arrived.payloads or name in self._withdrawn:
            self._check_result(name)
            self._arrived.payloads[name] = self._replacement(self._plan.keys[name]) or self._fetch(name)
        return self._arrived.own(name, copy=self.copies_results)

    def _check_result(self, name: StepName) -> None:
        """Raise the exception that says why a step has no result, unless it has one."""
        key = self._plan.keys.get(name)
        if key is None:
            raise self._unknown(name)
        if name in self._withdrawn:
            raise self._withdrawn[name].with_traceback(None)
        if not self.record.table.status[key].succeeded and self._replacement(key) is None:
            raise self._as_it_came(self._why_no_result(name))

    def _items(self, group: Group) -> list[Any]:
        """Return the results of a fan-out. After the end, it is the same list each time: callers may modify it."""
        if group.name not in self._arrived.values:
            items = [self._item(member) for member in self._fetched_ahead(self.record.present(group).steps)]
            if not self.done:  # More steps may follow.
                return items
            self._arrived.values.setdefault(group.name, items)
        found: list[Any] = self._arrived.values[group.name]
        return found

    def _fetched_ahead(self, steps: Sequence[StepName]) -> Iterator[StepName]:
        """Yield steps while the results of the next ones are being fetched, so that their nodes work at once."""
        payloads, status = self._arrived.payloads, self.record.table.status
        missing = deque(step for step in steps if step not in payloads and status[self._plan.keys[step]].succeeded)
        if len(missing) < 2 or self._owner.here or self._on_nodes is not self:
            yield from steps
            return
        listed = list(missing) if len(missing) > _FETCHED_AT_ONCE else []
        for first in range(0, len(listed), _FETCHED_TOGETHER):
            small = self._owner.fetch_small(self.id, listed[first : first + _FETCHED_TOGETHER])
            for step, payload in small.items():
                payloads.setdefault(step, payload)
        missing = deque(step for step in missing if step not in payloads)
        fetching: dict[StepName, Future[Payload]] = {}
        for step in steps:
            while missing and len(fetching) < _FETCHED_AT_ONCE:
                later = missing.popleft()
                fetching[later] = self._owner.fetch(self.id, later)
            if step in fetching:
                payloads.setdefault(step, fetching.pop(step).result())
            yield step

    @property
    def errors(self) -> dict[str, Exception]:
        """The exceptions of all failed steps, by the name of the step."""
        return by_name({str(step): error for step, error in self._errors.items()})

    @property
    def exception(self) -> Exception | None:
        """The exception that `wait` raises. None if the run is in progress or succeeded.

        If several steps failed, it is a RunFailedError, which is an ExceptionGroup of their exceptions.
        """
        if isinstance(self._refused, RunCancelledError):
            return self._refused
        errors = without_later_turns(self.record, self._untolerated())
        # If the entry node was lost, all steps that were in progress have the same exception.
        failed = list({id(error): error for error in (*errors.values(), self._refused) if error is not None}.values())
        if (cell := self.record.cell) is not None:
            for error in failed:
                if isinstance(error, MpregError) and (message := cell.worded(str(error))) != str(error):
                    error.args = (message, *error.args[1:])
        if len(failed) <= 1:
            return failed[0] if failed else self._judged() if self.done else None
        names = (name_of(self.record, step) if step.startswith("each ") else step for step in errors)
        group = RunFailedError(f"{len(failed)} steps failed: {listed(names, 8)}", failed, run=self)
        if advice := self.advice:
            group.add_note(advice)
        return group

    def _untolerated(self) -> dict[StepName, Exception]:
        """Return the exceptions of the failed steps that have no fallback."""
        errors, table = self._errors, self.record.table
        tolerated = {table.names[key] for key in tuple(table.fallback)}
        return {step: error for step, error in errors.items() if step not in tolerated} if tolerated else errors

    @property
    def advice(self) -> str:
        """How to get the results of a fan-out of which only some steps have failed. Empty: there is no such fan-out."""
        return ". ".join(self._advice_for("run"))

    def _advice_for(self, variable: str) -> list[str]:
        """Return the sentences of `advice`, for a user who has the run in this variable, or else its live view."""
        record = self.record
        failed = {step.name: step._key for step in record.failed if step.fallback is None}
        for group in record.groups if failed else ():
            first = next((failed[step] for step in group.steps if step in failed), None)
            if first is not None and (stopped := self._note_on_max_failures(first, self.workflow.steps[first])):
                return [stopped]
            if first is not None and (good := sum(record.steps[step].status.succeeded for step in group.steps)):
                name = repr(group.name if record.cell is None else record.cell.name_for_users(group.name))
                way = f"{variable}.frame({name})" if variable else "see the tab Results"
                return [
                    f"{good:,} of {len(group.steps):,} steps of {name} have results: {way}",
                    'To go on without the others, add | on_error("skip") or | on_error(None) (in a Step: on_error=)',
                ]
        return []

    def _note_on_max_failures(self, key: int, step: Step) -> str:
        """Return a note if a step has failed although it has `on_error`, because too many others have."""
        if step.max_failures is None or key in self.record.table.fallback:
            return ""
        return f"more steps have failed than max_failures={step.max_failures} allows, so the rest was not started"

    @property
    def status(self) -> RunStatus:
        """The status of the run, now or when it was saved."""
        return self.record.status

    @property
    def done(self) -> bool:
        """Whether the run has ended, successfully or not."""
        return self._completion.done.is_set()

    # --- notices ---

    def _use_watch(self, watch: Watch) -> None:
        self._watch = watch
        if watch.review is not None:
            self._review = RunReview(watch.review)
            self.record.add_notices(as_notices(NoticeKind.CODE, watch.review.doubts))

    @property
    def _is_settled(self) -> bool:
        """Whether the run has ended, and no cell is about to add notices."""
        return self.done and (self._review is None or not self._review.shared.is_open)

    def _judged(self) -> RunError | None:
        """Withdraw the results that the findings so far make invalid, and return why. None: there are none."""
        if self._review is not None and not self._owner.here:
            self._review.judge(self, has_ended=self.done)
        return self._verdict

    def _complete_notices(self) -> None:
        if self._review is not None and self._is_settled:
            self._review.complete(self)

    def _take_notices(self) -> list[Notice]:
        """Return the notices that follow from the end of the run, and have not been shown. The caller shows them."""
        return self._review.take(self) if self._review is not None and self.done else []

    # --- waiting ---

    @hide_internal_frames
    def wait(self, timeout: float | None = None) -> Run:
        """Wait until the run has ended. An interrupt (Ctrl-C, the Stop button) cancels it.

        Args:
            timeout: Maximum time to wait, in seconds. The run continues afterwards.

        Returns:
            The run itself.

        Raises:
            TimeoutError: If the run has not ended within the timeout.
            Exception: If the run failed. See `exception`.
        """
        self.join(timeout)
        if not self.done:
            raise _goes_on(timeout)
        if (exception := self.exception) is not None:
            raise self._as_it_came(exception)
        if self.record.table.fallback:
            for text in alignment_warnings(self.record.table)[:1]:
                warn_caller(text, repeats=False)
        return self

    def join(self, timeout: float | None = None) -> bool:
        """Same as `wait`, but raise no exception of the run. Return whether the run has ended."""
        if not self.done:
            if self._owner.here:
                raise WrongThreadError(
                    "waiting for a run on the event loop of the cluster would deadlock. Use `await run`"
                )
            try:
                with program, NotedWait(self, [self]) as noted:
                    if not wait(noted, self._completion.done, timeout):
                        return False
            except KeyboardInterrupt:
                self.cancel()
                raise
        if self.after_wait is not None and not self._owner.here:
            self._complete(timeout)
        self._deliver_records()
        if self._review is not None:
            self._review.warn(self)
        return True

    def _deliver_records(self) -> None:
        """Pass what the steps have logged to the handlers. A cell that waits does that as it writes their output."""
        if (printed := self.record.table.printed) and not self.cell_has_output:
            for _, text in sorted(printed.copy().items()):
                deliver(text)

    def _complete(self, timeout: float | None) -> None:
        if (after_wait := self.after_wait) is not None and (timeout is None or timeout > 0):
            self.after_wait = None
            after_wait(self, timeout)

    def __await__(self) -> Generator[Any, None, Run]:
        """Same as `wait`, on any event loop. Cancelling the awaiting task cancels the run."""
        return self._wait_async().__await__()

    async def wait_async(self, timeout: float | None = None) -> Run:
        """Async variant of `wait`. Works on any event loop. Without a timeout, it is the same as `await run`.

        Cancelling the awaiting task cancels the run.
        """
        if not await self.join_async(timeout):
            raise _goes_on(timeout)
        return await self

    async def join_async(self, timeout: float | None = None) -> bool:
        """Async variant of `join`. Works on any event loop."""
        if not self.done:
            try:
                await wait_async(self, self.at_end, timeout)
            except TimeoutError:
                return self.done
        if self.after_wait is not None:
            await in_a_thread(lambda: self._complete(timeout))
        self._deliver_records()
        if self._review is not None:
            self._review.warn(self)
        return True

    async def ended(self) -> Run:
        """Wait until the run has ended, without raising its exception."""
        await self.join_async()
        return self

    async def result_async(self, name: str) -> Any:
        """Async variant of `run[name]`. Works on any event loop, and does not block it while a result is fetched."""
        return await in_a_thread(lambda: self[name])

    def single_result(self) -> Any:
        """Return the result of a run that only its caller uses, and that has one step. The result is not copied."""
        if not self._arrived.payloads:  # The step has failed, and has `on_error`.
            return self._result(self.record.table.names[0])
        (payload,) = self._arrived.payloads.values()
        return payload.value()

    def arrived_results(self) -> dict[StepName, Any]:
        """Return the results that are in this process."""
        return {step: self._arrived.own(step, copy=self.copies_results) for step in tuple(self._arrived.payloads)}

    def print_output(self) -> None:
        """Print the output of all steps."""
        notes: set[str] = set()
        output = self.record.table.printed.copy()
        for key in keys_with_output(self.record, output):
            printed = output_of(self.record, key, output)
            terminal.write(terminal.without_repeats(warn_again(printed, notes), notes))

    def show_figures(self) -> None:
        """Show the figures that steps have drawn with pyplot, in the order of the steps, except returned ones."""
        table = self.record.table
        notes: set[str] = set()
        for key in sorted(key for key, printed in table.printed.copy().items() if may_have(printed, Figure)):
            if not self._returns_picture(table.names[key]):
                figures = encode(*find(table.printed[key], Figure))
                terminal.write(terminal.without_repeats(figures, notes))

    def _returns_picture(self, step: StepName) -> bool:
        from mpreg_lab.view.formats.values import is_picture

        try:
            return step in self._arrived.payloads and is_picture(self._result(step))
        except MpregError:  # It cannot be loaded here.
            return False

    def ref(self, name: str) -> Any:
        """Return a reference to a result, for use as an argument in other workflows on the same cluster.

        The result is only sent to nodes that need it, and not to this process. For a fan-out, return a list.

        Raises:
            UnknownStepError: If the run has no step or fan-out of this name.
            StepNotFinishedError: If the step has not ended.
            Exception: The exception of the step, if it failed.
        """
        self._judged()
        name = self.record.known(name)
        if (group := self.record.group(name)) is not None:
            return [self.ref(member) for member in self.record.present(group).steps]
        self._check_result(StepName(name))
        if (replacement := self._replacement(self._plan.keys[StepName(name)])) is not None:
            return replacement.value()
        return Ref(name, run=self)

    def cancel(self) -> None:
        """Cancel the run. Results of steps that have ended are kept. Has no effect if the run has ended."""
        if not self.done:
            self._owner.cancel(self.id)

    # --- running again ---

    @hide_internal_frames
    def rerun(
        self,
        *,
        from_failed: bool = False,
        from_step: str | None = None,
        timeout: float | None = None,
        check: bool = True,
        wait: bool = True,
        from_outdated: bool = False,
    ) -> Run:
        """Run the same workflow again, on the same cluster.

        Results that are reused stay on the nodes that hold them. If a result is no longer available, because its node
        was lost or the result was discarded, its step runs again if another step or the caller needs the result. The
        record marks such steps: see `StepRecord.gone`.

        An outdated result of a step with `cache` is not reused. For other steps, a warning names the reused results
        whose function has changed.

        Args:
            from_failed: Whether to reuse the results of all steps that succeeded, and run only the others.
            from_step: The name of a step or fan-out that runs again, even with `cache`, together with all steps that
                depend on it. Results of other steps are reused. Without `from_step` and `from_failed`, all steps run
                that are not cached.
            timeout: Seconds after which the new run is cancelled. None: the timeout of this run.
            check: Whether to raise an exception if the new run fails. Otherwise, see its `exception`.
            wait: Whether to wait until the new run has ended. An interrupt then cancels it.
            from_outdated: Whether steps whose function has changed run again too, with all steps that depend on them.
                Without `from_step`, it implies `from_failed`.

        Returns:
            The new run.

        Raises:
            RunNotFinishedError: If this run is in progress.
            UnknownStepError: If the workflow has no step or fan-out named `from_step`.
            WorkflowError: If both `from_failed` and `from_step` are given.
            ConnectionLostError: If the cluster was stopped.
            RoutingError: If no node can run one of the steps. This run then remains the last one in `cluster.runs`.
            Exception: With `check`, the exception of a failed step.
        """
        with program:
            run, reuse = start_rerun(self, from_failed, from_step, from_outdated, timeout)
            warn_of_rerun(reuse, run, self._rerun_warning())
            if wait:
                run.join()
        return run.wait() if wait and check else run

    async def rerun_async(
        self,
        *,
        from_failed: bool = False,
        from_step: str | None = None,
        timeout: float | None = None,
        check: bool = True,
        wait: bool = True,
        from_outdated: bool = False,
    ) -> Run:
        """Async variant of `rerun`. Works on any event loop."""
        rerun = self._new_rerun(from_failed, from_step, from_outdated, timeout)
        with program:
            run = await rerun.start_async(self._rerun)
            run._take_over(rerun, self)
            warn_of_rerun(rerun.reuse, run, self._rerun_warning())
            if not wait:
                return run
            return await (run if check else run.ended())

    def _rerun_warning(self) -> str:
        """Return what a rerun leaves undone. Empty: nothing."""
        if not self._left_out:
            return ""
        return f"A rerun does not repeat {self._left_out}, which only the notebook can run. Run the cell again"

    def _workflow_to_repeat(self) -> Workflow:
        return self._loaded(self.template or self._kept_workflow())

    def _rerun(self, rerun: Rerun) -> Future[Run]:
        workflow = rerun.workflow_from(self._workflow_to_repeat())
        if rerun.stand_in is not None:
            workflow = map_steps(workflow, rerun.stand_in)
        plan = self.plan if rerun.change is None else with_further_needs(self.plan, workflow)
        plan = replace(plan, workflow=workflow, earlier=rerun.earlier, fresh=rerun.fresh)
        return self._owner.rerun(plan, rerun.timeout)

    def _restore_steps(self, steps: Mapping[StepName, Step]) -> None:
        """Put steps in the place of their stand-ins, after the end of the run."""
        self._plan = replace(self._plan, workflow=map_steps(self.workflow, lambda step: steps.get(step.name, step)))

    def _variables_of_cell(self) -> list[dict[str, Any]]:
        """Return the values of its cell that it keeps beside the arguments of its steps."""
        kept = (self.constants, *getattr(self._without_stages, "args", ()))
        return [each for each in kept if type(each) is dict]

    def note_cell(
        self,
        constants: Mapping[str, Any],
        run_with_stage: Callable[[Any, str], SavedRun | None] | None,
        without_stages: Callable[[], Workflow] | None,
    ) -> None:
        """Take what only the cell of this run has: its constants, its skipped stages, and its form without stages."""
        self.constants = constants
        self._run_with_stage = run_with_stage
        self._without_stages = without_stages

    def _take_over(self, rerun: Rerun, old: Run) -> None:
        """Take the text of the workflow from the run that this one repeats, and the origins of reused results."""
        self.cell = old.cell
        self._repeats_on_request = not rerun.continues
        self._left_out = old._left_out
        self.constants = old.constants
        self._without_stages = old._without_stages
        if rerun.change is not None:
            self._continues = (*old._continues, old.record)
        # What was observed about a result holds for as long as that may be reused.
        kept = [each for each in old._still.notices if rerun.earlier or each.kind == NoticeKind.CODE]
        self.record.add_notices(kept)
        self._follow_withdrawals()
        self._earlier_output = {old.record.table.names[key]: text for key, text in old._whole_output().items()}
        note_functions(self, self.workflow.steps)
        rerun.hand_over(self._origins, self.record)

    def _new_rerun(self, from_failed: bool, from_step: str | None, from_outdated: bool, timeout: float | None) -> Rerun:
        """Check the arguments of `rerun`, and prepare it."""
        others = self.record.other_lines
        if others and from_step not in others.own.lines and from_step in others.above.lines:
            raise WorkflowError(f"{from_step!r} is no step of this run: its cell has run that line. Run the cell again")
        if not self.done:
            raise RunNotFinishedError(
                "the run is still in progress. Wait for it with run.wait() or cancel it with run.cancel() first",
                run=self,
            )
        if from_failed and from_step is not None:
            raise WorkflowError("give from_failed=True or from_step=..., not both")
        if from_step is not None:
            again = self.record.members(self.record.known(from_step))
            if not self.record.steps.keys() >= set(again):
                raise self._unknown(from_step)
        return Rerun(self, self._origins, self._owner, from_failed, from_step, from_outdated, timeout)

    def on_change(self, callback: Callable[[Run], object]) -> None:
        """Call `callback(run)` on the event loop of the client after each change, and once when the run has ended."""
        if self._completion.on_change(callback):
            self._owner.call_soon(self._report_changes)

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call `callback()` on the event loop of the client when the run has ended.

        If the run has already ended, call it immediately, on the current thread.
        """
        self._completion.on_end(callback)

    def at_end(self, callback: Callable[[], object]) -> None:
        """Call `callback()` immediately when the run has ended, on any thread. It must not block."""
        self._completion.at_end(callback)

    # --- export and display ---

    @property
    def _source_text(self) -> str:
        return self.cell[0]

    def to_python(self, path: str | PathLike[str] | None = None, *, secrets: bool = False) -> str:
        """Return a Python script that runs the same workflow on any cluster with the same functions.

        Args:
            path: A file to which the script is also written.
            secrets: Whether to write secrets, into a file that only you can read. Otherwise, the script reads them
                from environment variables.

        Raises:
            WorkflowError: If an argument cannot be written as a Python literal, such as a DataFrame. Names the step and
                the argument.
        """
        from mpreg_lab.cells.workflows.export import python_script

        for step in self.workflow.steps:
            if why := _why_no_arguments(step):
                raise WorkflowError(f"step {step.name!r} cannot be exported: {why}", step=step.name)
        doubts = [notice.text for notice in self.notices if notice.kind != NoticeKind.ASSIGNMENT]
        try:
            text = python_script(self._workflow_to_repeat(), doubts, secrets=secrets)
        except WorkflowError:
            if self._without_stages is None:
                raise
            text = python_script(self._without_stages(), doubts, secrets=secrets)
        return exported(text, path, secrets=secrets)

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise UnserialisableRunError(
            "a run holds a connection to its cluster, so it cannot be pickled or copied. Save run.to_json(), which "
            "Run.from_json() loads, or run.record, or run.results"
        )

    def __repr__(self) -> str:
        return self._text(type(self).__name__)

    def _ipython_display_(self) -> None:
        if not frontend().show_run(self):
            # IPython then uses _repr_mimebundle_.
            raise NotImplementedError

    def _repr_mimebundle_(self, **_: Any) -> Any:
        bundle, metadata = self._output()
        return frontend().output_of_run(self, bundle), metadata

    def _saved_variables(self, record: RunRecord, *, is_report: bool) -> SavedVariables | None:
        from .variables import RunVariables

        # Waiting for a node on the event loop of the cluster would deadlock.
        return RunVariables(self).saved(record, is_report=is_report) if self.done and not self._owner.here else None

    def _display_(self) -> object:
        return frontend().run_view(self)  # for marimo

    # --- called by the client ---

    def finish(self, done: RunDone) -> None:
        """End the run with the results and exceptions that the entry node has sent."""
        self._arrived.add(done.results)
        if done.errors:
            self._exceptions.packed = {failed.step: failed.error for failed in done.errors}
        if done.refused is not None:
            self._refused = loaded_error(done.refused)
            if isinstance(self._refused, MpregError) and hasattr(self._refused, "run"):
                self._refused.run = self
            self._suggest_function(self._refused)
        self._end()

    def lose(self, error: MpregError, now_s: float, *, is_stale: bool = False) -> None:
        """End the run with an error, because the client will not receive the outcome or no longer waits for it.

        Args:
            error: The exception of the run, and of all steps that were in progress.
            now_s: Seconds since the run began.
            is_stale: See `in_doubt`. The steps then fail, even if the run is cancelled: they may have run.
        """
        if self.done:
            return
        self._refused = error
        # If the record is shared, the entry node may continue to modify it.
        self.record = self.record.copy()
        if self._on_new_record is not None:
            self._on_new_record(self.record)
        skipped = self._skipped_by_cause()
        for step in self.record.failed:
            if step.failure is not None and step.name not in self._errors:
                # Only the text of this exception is known: the original would have arrived at the end of the run.
                self._errors[step.name] = self._with_notes(step.name, _from_text(step.failure, step.name), skipped)
        is_cancelled = isinstance(error, RunCancelledError | RunTimeoutError)
        failure = None if is_cancelled and not is_stale else Failure(type(error).__name__, str(error))
        for name in self.record.give_up(failure, now_s, is_stale=is_stale):
            self._errors[name] = error
        if is_cancelled:
            self.record.status = RunStatus.CANCELLED
        self._end()

    # --- helpers ---

    def _suggest_function(self, error: Exception) -> None:
        """Name the function of the notebook that the user meant. The nodes only know those that they have received."""
        if not isinstance(error, UnknownFunctionError) or error.gone_nodes:
            return
        key = self._plan.keys.get(StepName(error.step or ""), -1)
        wanted = "" if key < 0 else self.record.table.functions[key]
        program = [name for name, value in vars(sys.modules["__main__"]).copy().items() if callable(value)]
        others = [name for name in program if name != wanted and self._owner.function(FunctionName(name))]
        hint = did_you_mean(wanted, others, "")
        if hint.endswith("?"):
            error.args = (unknown_function(error.step or "", wanted, hint),)
        elif self.can_define and self._owner.function(FunctionName(wanted)) is None:
            error.args = (str(error).replace(REGISTER, DEFINE),)

    @property
    def _errors(self) -> dict[StepName, Exception]:
        """The exceptions of failed steps."""
        errors = self._exceptions
        if errors.packed:
            with errors.lock:
                skipped = self._skipped_by_cause()
                # If several steps have failed without a fallback, their group has the advice.
                advises = len(errors.packed) + len(errors.loaded) == len(self.record.table.fallback) + 1
                for step in tuple(errors.packed):
                    errors.load(step, partial(self._with_notes, step, skipped=skipped, advises=advises))
        return errors.loaded

    def _end(self) -> None:
        if self.record.status is RunStatus.RUNNING:  # It was refused, so no step has started.
            if isinstance(self._refused, RunCancelledError):
                self.record.give_up(None, self.record.now_s)
            else:
                self.record.end(RunStatus.FAILED, self.record.now_s)
        self._origins.ended_at = runtime.time()
        self._origins.mark(self.record)  # Changes from another process have replaced the marks.
        if self.record.status is not RunStatus.DONE:
            note_unmodified(self._origins.versions, self._owner.function)
        if self._completion.end():
            if self._owner.here:
                self._completion.notify(self)
            else:
                self._owner.call_soon(partial(self._completion.notify, self))

    def _as_it_came(self, error: Exception) -> Exception:
        """Return the exception with its original traceback."""
        self.raised = True
        return error.with_traceback(self._exceptions.traceback_of(error))

    def _report_changes(self, seen: object = None) -> None:
        """Call the listeners if the record has changed, now and repeatedly until the run ends."""
        version = self.record.version, self.record.link_down
        if not self.done:
            asyncio.get_running_loop().call_later(LIVE_S, self._report_changes, version)
            if version != seen:
                self._completion.changed(self)

    async def _wait_async(self) -> Run:
        await self.ended()
        if isinstance(stop := self.exception, StopIteration):
            raise in_coroutine(stop)  # `run.exception` returns the original.
        return self.wait()

    @property
    def _on_nodes(self) -> Run:
        """The run that the nodes know. This one may only show some of its rows."""
        return self

    def _uses(self, function: FunctionName) -> bool:
        """Whether a step that may still run calls this function."""
        return any(step.function == function for step in self._kept_workflow().steps)

    def _name_on_nodes(self, step: StepName) -> StepName:
        return step

    def _key_on_nodes(self, row: int) -> tuple[RunId, int]:
        whole, _, key = place_on_nodes(self, self.record.table.names[row])
        return whole.id, key

    def _step_at(self, row: int) -> Step:
        return self.workflow.steps[row]

    def _call_of(self, name: str | None, function: Callable[..., Any] | None) -> StepCall:
        # The search and the workflow would create all steps of a large loop.
        step = StepName(name) if name and self._plan.keys.get(StepName(name), -1) >= 0 else self._step_to_debug(name)
        return self._call_with(step, self._step_at(self._plan.keys[step]), function)

    def _call_with(self, name: StepName, step: Step, function: Callable[..., Any] | None = None) -> StepCall:
        """Return the call of the step of this name, given with its arguments."""
        from mpreg_lab.client.debug import call_of  # It imports pdb.

        if self._owner.here:
            raise WrongThreadError("debugging on the event loop of the cluster would block it. Use another thread")
        record = StepRecord(self.record.table, self._plan.keys[name])
        if step.function == EARLIER_RESULT:
            raise DebugError(f"{name!r} is a result of an earlier run. Debug the step of that run", step=name, run=self)
        if why := _why_no_arguments(step):
            raise DebugError(f"the call of step {name!r} is not available: {why}", step=name, run=self)
        function = function or (step.args[0] if step.function == SENT_FUNCTION else self._owner.function(step.function))
        if function is None:
            raise DebugError(
                f"step {name!r}: the function {step.function!r} was not registered by this program. Import it, and "
                f"use run.debug({name!r}, function={step.function})",
                step=name,
                run=self,
            )
        context = CurrentStep(self.id, name, max(1, record.attempts), record.node or NodeName("notebook"))
        if fallbacks := fallbacks_for(self.record.table, self.record.table.needs[record._key]):
            try:
                function, args, kwargs = with_fallbacks(function, step.args, step.kwargs, fallbacks)
                step = replace(step, args=args, kwargs=kwargs)
            except LeftOutError:
                pass  # `_used_result` says which step to debug instead.
        return call_of(context, step, function, partial(self._used_result, user=name), self._errors.get(name))

    def _used_result(self, name: StepName, user: StepName) -> Any:
        """Return a result that a step has used, without changes that the notebook has made to it since."""
        status = self.record.steps[name].status
        if not status.succeeded:
            hint = f"Debug {name!r} instead" if self.done else "Wait for it: run.wait()"
            raise DebugError(
                f"step {user!r} has no arguments: it needs the result of {name!r}, whose status is {status}. {hint}",
                step=user,
                run=self,
            )
        if name in self._arrived.payloads and name not in self._arrived.values:
            return self._arrived.payloads[name].value()
        try:
            return self._owner.fetch(self.id, name).result().value()
        except MpregError as exc:
            raise DebugError(
                f"an argument of step {user!r} is gone, the result of {name!r}: {exc}. Compute it again: "
                f"run.rerun(from_step={name!r})",
                step=user,
                run=self,
            ) from exc

    def _fetch(self, step: StepName) -> Payload:
        if self._owner.here:
            raise WrongThreadError(
                "fetching a result on the event loop of the cluster would deadlock. "
                f"Request it in advance: Workflow(..., returns=[{step!r}])"
            )
        return self._owner.fetch(self.id, step).result()

    def _why_no_result(self, name: StepName) -> Exception:
        step = self.record.steps[name]
        if name in self._errors:
            return self._errors[name]
        if step.status is StepStatus.SKIPPED:
            return StepSkippedError(f"step {name!r} was skipped, because {step.because!r} failed", step=name, run=self)
        if step.status is StepStatus.CANCELLED and self.status is RunStatus.CANCELLED:
            return RunCancelledError(f"step {name!r} has no result: the run was cancelled", step=name, run=self)
        if self.done and self._refused is not None:
            return self._refused
        state = "is waiting for other steps" if step.status is StepStatus.WAITING else f"is {step.status}"
        if step.status is StepStatus.FAILED:
            state = "has failed. Its exception is available when the run has ended"
        return StepNotFinishedError(f"step {name!r} {state}. Wait for it: run.wait()", step=name, run=self)

    def _skipped_by_cause(self) -> dict[StepName, list[StepName]]:
        """Return the names of skipped steps, by the failed step that caused it."""
        skipped: dict[StepName, list[StepName]] = {}
        for step in self.record.skipped:
            if step.because is not None:
                skipped.setdefault(step.because, []).append(step.name)
        return skipped

    def _place_of(self, key: int, name: StepName) -> str:
        """Return the note that says where a step has failed."""
        table = self.record.table
        where = f" on node {table.node[key]!r}" if table.node[key] is not None else ""
        if words := self.record._in_words(name):
            return f"in step {words}{where}, attempt {max(1, table.attempts[key])}"
        label = f", {text}" if (text := self.record.label(table.names[key])) else ""
        return f"in step {name!r} ({table.functions[key]}{label}){where}, attempt {max(1, table.attempts[key])}"

    def _shown_names(self, steps: Iterable[StepName]) -> list[str]:
        is_cell = self.record.cell is not None
        return [name_of(self.record, step) for step in steps if not (is_cell and step.startswith(EXCERPT))]

    def _with_notes(
        self, name: StepName, error: Exception, skipped: Mapping[StepName, list[StepName]], *, advises: bool = False
    ) -> Exception:
        notes = [self._place_of(self._plan.keys[name], name)]
        if name in skipped:
            notes.append(f"skipped because of it: {listed(self._shown_names(skipped[name]), 8)}")
        if advises and self.record.steps[name].fallback is None:
            notes += filter(None, [self.advice, note_on_reused_inputs(self.record)])
        for note in notes:
            add_note(error, note)
        if name.endswith("]"):  # The step of an item.
            self._offer_debugger(error, name)
        return error

    def _offer_debugger(self, error: Exception, name: StepName) -> None:
        """Let `mpreg_lab.debug` find the call of a step. The exception does not keep the run alive."""
        set_note(error, debug_note(partial(_call_in, weakref.ref(self), name)))


def _call_in(reference: Callable[[], Run | None], name: StepName) -> StepCall:
    run = reference()
    if run is None:
        raise DebugError(f"the run of step {name!r} is gone, with its arguments. Run it again", step=name)
    return run._call_of(name, None)


class _NextChange:
    """Waits for the next change of a run. Implements Waitable."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._changed = runtime.Event()
        self._callbacks: list[Callable[[], object]] = []
        run.on_change(self._note)

    def _note(self, _: Run) -> None:
        self._changed.set()
        callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            callback()

    @hide_internal_frames
    def wait(self) -> None:
        """Wait until the run has changed since the last call. An interrupt cancels it."""
        try:
            wait(self, self._changed, None)
        except KeyboardInterrupt:
            self.cancel()
            raise
        self._changed.clear()

    def on_end(self, callback: Callable[[], object]) -> None:
        self._callbacks.append(callback)
        if self._changed.is_set():
            callback()

    def cancel(self) -> None:
        self._run.cancel()


def note_functions(run: Run, steps: Iterable[Step]) -> None:
    """Note the versions of the functions of steps that were submitted to a run, for its reruns."""
    note_versions(run._origins.versions, steps, run._owner.function)


def origins_of(run: Run) -> Origins:
    """Return how the results of a run were computed."""
    return run._origins


def start_rerun(
    old: Run,
    from_failed: bool,
    from_step: str | None,
    from_outdated: bool,
    timeout: float | None,
    change: Callable[[Workflow], Workflow] | None = None,
    stand_in: Callable[[Step], Step] | None = None,
) -> tuple[Run, Reuse]:
    """Same as `old.rerun(wait=False)`, but leave the message about outdated results to the caller.

    Args:
        change, stand_in: See `Rerun`.
    """
    rerun = old._new_rerun(from_failed, from_step, from_outdated, timeout)
    rerun.change = change
    if stand_in is not None:
        rerun.keep_failures(stand_in)
    if old._owner.here:
        raise WrongThreadError("rerun() on the event loop of the cluster would deadlock. Use `await run.rerun_async()`")
    with program:
        run = rerun.start(old._rerun)
        run._take_over(rerun, old)
    return run, rerun.reuse


def refusal(raises: Callable[..., object], *args: object, why: str) -> partial[object]:
    """Return the function of a step whose arguments are not available. Such a step cannot be debugged or exported."""
    function = partial(raises, *args)
    vars(function)[_WHY] = why
    return function


def _why_no_arguments(step: Step) -> str:
    function = step.args[0] if step.function == SENT_FUNCTION and step.args else None
    return vars(function).get(_WHY, "") if type(function) is partial else ""


def place_on_nodes(run: Run, step: StepName) -> tuple[Run, StepName, int]:
    """Return the run in which the nodes know a step, and its name and key there."""
    whole, name = run._on_nodes, run._name_on_nodes(step)
    return whole, name, whole._plan.keys[name]


def in_coroutine(stop: StopIteration) -> RemoteError:
    """Return the exception to raise instead of a StopIteration, which a coroutine cannot raise."""
    error = RemoteError(message_of(stop), type_name=type(stop).__name__)
    error.__cause__ = stop
    return error


def _from_text(failure: Failure, step: StepName) -> Exception:
    """Return an exception for a failure that is known only as text: one of Python or this package, or a RemoteError."""
    for ours in (NodeLostError, StepTimeoutError):
        if failure.type_name == ours.__name__:
            return ours(failure.message, step=step)
    error = raised(failure.type_name, failure.message)
    if isinstance(error, RemoteError):
        error.step = step
    return error


def _goes_on(timeout: float | None) -> TimeoutError:
    return TimeoutError(f"the run has not ended after {timeout:g} s and continues. Use run.cancel() to stop it")
