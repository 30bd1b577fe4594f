"""The run of a workflow with fan-outs over results. Their steps are added when their number is known."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from functools import partial

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.captured import thread_limits
from mpreg_lab.client.runs.rerun import Rerun
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.shares import GrowingShares
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import RunCancelledError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.growth import NO_ITEMS, Growth, Items
from mpreg_lab.workflow.model import FanOut, GrowingWorkflow, Ref, Step, Workflow, with_references
from mpreg_lab.workflow.parameters import described_items
from mpreg_lab.workflow.plan import validate, with_earlier_results
from mpreg_lab.workflow.record import RunStatus

from .futures import CallFuture
from .open_run import OpenRun
from .submitter import Submitter

Earlier = Mapping[StepName, tuple[Run, StepName]]
"""Steps whose results are reused: the earlier run, and the name of the step there."""


class GrowingRun(OpenRun):
    """A run that adds the steps of a fan-out over a result as soon as this result is available.

    A thread of the client does this, because an entry node does not unpickle the arguments of other programs.

    Args:
        client: The client that runs the steps.
        workflow: The workflow.
        timeout: Seconds after which the run is cancelled. None: no limit.
        earlier: Steps whose results are reused, if the workflow runs again. None: it is a new run.
        context: The settings for the steps. None: those of the current thread.
        fresh: See `Plan.fresh`.
        stand_in: See `Rerun`.

    Raises:
        MpregError: If the first steps cannot start.
    """

    def __init__(
        self,
        client: Submitter,
        workflow: GrowingWorkflow,
        timeout: float | None,
        earlier: Earlier | None = None,
        context: CallerContext | None = None,
        fresh: tuple[StepName, ...] = (),
        stand_in: Callable[[Step], Step] | None = None,
    ) -> None:
        super().__init__(client, workflow.name, timeout=timeout)
        self._record.cell = workflow.cell
        if workflow.watch is not None:
            self._use_watch(workflow.watch)
        self._context = context or CallerContext()
        self._whole, inputs = with_earlier_results(workflow)
        self.template = self._whole
        self.inputs = {here: (run.id, there) for here, (run, there) in inputs.items()}
        self._earlier = {**inputs, **(earlier or {})}
        self._uncached = frozenset(fresh)
        self._stand_in = stand_in
        self._growth = Growth(self._whole)
        self._fitted_groups = len(self._whole.groups)
        self._later_shares = None
        if client.aio._processors is not None:
            self._later_shares = GrowingShares(client.aio._processors, self._whole, thread_limits(context))
            self._shares |= self._later_shares.of_single_steps()
        self._lengths: dict[StepName, CallFuture] = {}
        """The calls that describe lists. The lists themselves are not sent to this process."""
        self._changes = runtime.Event()
        self.at_end(self._changes.set)
        try:
            self._add_known_steps()
            if earlier is not None:
                self._submitter.call(self._submitter.aio.check_accepted(self), "rerun()")
            if self._refusals and earlier is not None:
                raise next(iter(self._refusals.values()))
            self.queue.flush()
        except BaseException:
            self.cancel()
            self.close()
            raise
        runtime.Thread(target=self._grow, name="mpreg-growth", daemon=True).start()

    def cancel(self) -> None:
        """Cancel all steps that have not ended, and start no others."""
        with self.queue.lock:
            self.queue.cancelled = self.queue.cancelled or not self.done
            self.close()
        super().cancel()

    @property
    def _returned(self) -> tuple[StepName, ...]:
        record = self.record
        known = {*record.table.names, *(group.name for group in record.groups)}
        return tuple([name for name in self._growth.returns if name in known])

    def _names_here(self) -> Iterable[str]:
        return filter(self._are_here, self._returned)

    def _rerun(self, rerun: Rerun) -> Future[Run]:
        workflow = rerun.workflow_from(self._loaded(self._whole))
        return start_growing(self._submitter, workflow, rerun.timeout, rerun.earlier, rerun.fresh, rerun.stand_in)

    def _restore_steps(self, steps: Mapping[StepName, Step]) -> None:
        for name, step in steps.items():
            if name in self.queue.keys:
                self.queue.steps[self.queue.keys[name]] = step

    def _refuse(self, key: int, error: Exception) -> None:
        super()._refuse(key, error)
        self.cancel()

    def _grow(self) -> None:
        try:
            while self._growth.left and self._record.can_grow:
                self._changes.wait()
                self._changes.clear()
                if self._record.can_grow:
                    self._add_known_steps()
                    self.queue.flush()
        except Exception as error:  # noqa: BLE001  # `wait` raises it
            if not self.queue.cancelled and self._record.status is RunStatus.RUNNING:
                self._refuse(len(self._record.table), error)
        finally:
            for length in self._lengths.values():
                length.cancel()
            self._lengths.clear()
            self._growth.forget_arguments()
            self._earlier.clear()  # Otherwise, each run would keep all runs before it.
            self.close()

    def _add_known_steps(self) -> None:
        """Add all steps whose inputs are in the run, until only fan-outs of unknown length remain."""
        while True:
            self._growth.expand(self._describe)
            if self._later_shares is not None:
                self._shares |= self._later_shares.of_fan_outs(self._growth.groups)
            steps = self._growth.take()
            if steps:
                self._add(steps)
            # Some steps of a fan-out can be added later than others, and an empty one has no steps.
            known, added = {group.name for group in self._record.groups}, set(self._record.table.names)
            self.queue.add_groups([g for g in self._growth.groups if g.name not in known and added.issuperset(g.steps)])
            if not steps:
                break
        self._fit_cluster()
        if self._whole.keep == "returned":
            kept = {*self._growth.needed, *self._growth.returned(self.queue.steps), *self.queue.not_kept}
            self.queue.keep_no_results([key for key, step in enumerate(self.queue.steps) if step.name not in kept])
        elif self._whole.cell is not None:
            names, kept = self._record.table.names, {*self._growth.needed, *self.queue.not_kept}
            if keys := [key for key in self._whole.cell.temporary(names) if names[key] not in kept]:
                rooms = self._whole.cell.rooms(step for group in self._growth.groups for step in group.steps)
                self.queue.keep_no_results(keys, {key: rooms[names[key]] for key in keys if names[key] in rooms})

    def _fit_cluster(self) -> None:
        """Tell the automatic cluster the lengths of the fan-outs, if there are new ones."""
        if (fit := self._submitter.fit_workflow) is not None and len(self._growth.groups) > self._fitted_groups:
            self._fitted_groups = len(self._growth.groups)
            fit(self._whole, {group.name: len(group.steps) for group in self._growth.groups})

    def _add(self, steps: list[Step]) -> None:
        if self._stand_in is not None:
            steps = list(map(self._stand_in, steps))
        here = {step.name for step in steps}

        def resolve(ref: Ref) -> Ref:
            return ref if ref.step in here else replace(ref, run=self)

        resolved = map(partial(with_references, resolve=resolve, plain={}), steps)
        plan = validate(Workflow(resolved, self._growth.returned(steps)))
        earlier = {name: self._earlier.pop(name) for name in here & self._earlier.keys()}
        fresh = tuple([step.name for step in steps if step.cache and step.name in self._uncached])
        plan = replace(plan, earlier={**plan.earlier, **earlier}, fresh=fresh)
        # A list must have a value, so that its length is known. Other reused results are computed if a step needs them.
        lists = [plan.keys[name] for name in here & self._growth.lists]
        self._submitter.add_plan(self, plan, self._context, "run()", needed=lists, keeps_names=True)

    def _describe(self, fan_out: FanOut) -> Items | None:
        """Return the length and the parameters of a list, or None if they are not known yet."""
        key = self.queue.keys.get(fan_out.items, -1)
        if key < 0:
            return None
        if not self.queue.has_ended(key):
            changes = self._changes  # The listener must not refer to `self`, as results would stay until a collection.
            self.queue.listen(key, lambda _: changes.set())
            return None
        if not self._record.table.status[key].succeeded:
            return NO_ITEMS
        if (length := self._lengths.get(fan_out.items)) is None:
            line = self._record.cell and self._record.cell.of(fan_out.items)
            arguments = Ref(fan_out.items, run=self), fan_out.variables, bool(line and line.lists_for)
            length = self._submitter.submit_call(described_items, arguments, {}, context=self._context)
            self._lengths[fan_out.items] = length
            length.on_end(self._changes.set)
        if not length.done():
            return None
        if length.cancelled():
            raise RunCancelledError("the run was cancelled", run=self)
        found: Items = length.result()
        return found


def start_growing(
    client: Submitter,
    workflow: GrowingWorkflow,
    timeout: float | None,
    earlier: Earlier | None = None,
    fresh: tuple[StepName, ...] = (),
    stand_in: Callable[[Step], Step] | None = None,
    *,
    listed: bool = True,
    context: CallerContext | None = None,
) -> Future[Run]:
    """Start a workflow in a thread, because this waits for the cluster. The caller can be on any event loop.

    Args:
        earlier, fresh, stand_in, context: See GrowingRun.
        listed: Whether to add the run to the history.
    """
    started: Future[Run] = Future()
    context = context or CallerContext()

    def start() -> None:
        try:
            run = GrowingRun(client, workflow, timeout, earlier, context, fresh, stand_in)
            if listed:
                client.aio.runs.add(run)
            started.set_result(run)
        except Exception as error:  # noqa: BLE001  # raised where the result is requested
            started.set_exception(error)

    started.set_running_or_notify_cancel()
    runtime.Thread(target=start, name="mpreg-rerun", daemon=True).start()
    return started
