"""Running a workflow again: which results are taken from the old run, and the start of the new one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from msgspec.structs import replace

from mpreg_lab.errors import MpregError
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import EARLIER_RESULT, Plan, W, kept_steps, with_latest_functions
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.stage_output import with_stages
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .code_versions import irreplaceable
from .reuse import Origins, Reuse


class _Run(Protocol):
    """What this module needs of a Run, whose module imports it."""

    record: RunRecord
    timeout: float | None

    @property
    def plan(self) -> Plan: ...
    def join(self) -> bool: ...
    async def join_async(self) -> bool: ...
    def cancel(self) -> None: ...


class _Owner(Protocol):
    """The same for its Owner."""

    def function(self, name: FunctionName) -> Callable[..., Any] | None: ...
    def look_up(self, plan: Plan, timeout: float | None) -> Future[Any]: ...


R = TypeVar("R", bound=_Run)


class Rerun:
    """One request to repeat a run that has ended. See `Run.rerun` for the options.

    Attributes:
        reuse: Decides which of the results that the options would keep are still current.
        continues: Whether it completes the run, and was not asked to repeat steps that are current.
        fresh: The steps that run even if they are cached.
        timeout: That of the new run.
        change: Returns a workflow with other steps of the same names. None: they all stay.
        stand_in: Returns what runs in place of a step, also of one that a growing run adds. None: the step itself.
    """

    def __init__(
        self,
        old: _Run,
        origins: Origins,
        owner: _Owner,
        from_failed: bool,
        from_step: str | None,
        from_outdated: bool,
        timeout: float | None,
    ) -> None:
        self._old = old
        self._origins = origins
        self._owner = owner
        self._runs_outdated = from_outdated
        self._reuses = from_failed or from_outdated or from_step is not None
        self.continues = self._reuses and from_step is None
        self.timeout = old.timeout if timeout is None else timeout
        self.fresh: tuple[StepName, ...] = ()
        self.change: Callable[[Any], Any] | None = None
        self.stand_in: Callable[[Step], Step] | None = None
        plan = old.plan
        record = old.record
        if from_step is not None:
            self.fresh = tuple(with_stages(record, record.members(record.known(from_step))))
            keep = kept_steps(plan, record.steps, self.fresh)
        elif self._reuses:
            keep = kept_steps(plan, record.steps, ())
        else:
            # These are results of other runs, so this workflow cannot compute them.
            keep = tuple([step.name for step in plan.workflow.steps if step.function == EARLIER_RESULT])
        self.reuse = Reuse(plan, record, origins, keep, owner.function)
        self._warnings = [
            f"the rerun uses an earlier version of `{name}`, because its steps call an object or a function that "
            "was made from that version. To use the latest one, run the code that made and submitted it again"
            for name in irreplaceable(plan.workflow.steps)
        ]
        for text in self._warnings:
            warn_caller(text)

    def keep_failures(self, stand_in: Callable[[Step], Step]) -> None:
        """Let the failed steps fail again through stand-ins, and reuse what was computed from their fallbacks."""
        self.stand_in = stand_in
        plan = self._old.plan
        record = self._old.record
        keep = kept_steps(plan, record.steps, (), keeps_fallbacks=True)
        self.reuse = Reuse(plan, record, self._origins, keep, self._owner.function)

    @property
    def earlier(self) -> dict[StepName, tuple[Any, StepName]]:
        """The results that are reused. See `Plan.earlier`."""
        return {step: (self._old, step) for step in self.reuse.keep}

    def workflow_from(self, workflow: W) -> W:
        """Return the workflow of the new run, given that of the old one."""
        return with_latest_functions(workflow if self.change is None else self.change(workflow))

    def start(self, submit: Callable[[Rerun], Future[R]]) -> R:
        """Ask the cache which results are current, and return the new run.

        Args:
            submit: Starts the new run. Each kind of run has its own way.
        """
        found = None
        with suppress(MpregError):  # The new run reports it.
            if (started := self._look_up()) is not None:
                lookups = _started(started)
                lookups.join()
                found = lookups.record
        self.reuse.decide(found, runs_outdated=self._runs_outdated)
        return _started(submit(self))

    async def start_async(self, submit: Callable[[Rerun], Future[R]]) -> R:
        """Async variant of `start`."""
        found = None
        with suppress(MpregError):
            if (started := self._look_up()) is not None:
                lookups = await started_run(started)
                await lookups.join_async()
                found = lookups.record
        self.reuse.decide(found, runs_outdated=self._runs_outdated)
        return await started_run(submit(self))

    def _look_up(self) -> Future[_Run] | None:
        """Ask the cache about the results to reuse. None: their steps do not use it."""
        if (lookups := self.reuse.lookups()) is None:
            return None
        plan, inputs = lookups
        plan = replace(plan, earlier={step: (self._old, step) for step in inputs})
        return self._owner.look_up(plan, self.timeout)

    def hand_over(self, origins: Origins, record: RunRecord) -> None:
        """Give the new run the origins of the reused results, and the time that was spent on them."""
        origins.reused = self.reuse.reused
        origins.outdated = self.reuse.outdated
        origins.mark(record)
        record.add_notices(as_notices(NoticeKind.OUTDATED, self._warnings))
        if self._reuses:
            old = self._old.record
            record.earlier_s = old.earlier_s + old.start_s + (old.duration_s or old.now_s)


def warn_of_rerun(reuse: Reuse, run: _Run, undone: str) -> None:
    """Warn if a new run reuses outdated results, or if there is a text about what it leaves undone."""
    for text in filter(None, (reuse.message("rerun(from_outdated=True)"), undone)):
        try:
            warn_caller(text)
        except Warning:  # The caller does not receive the run.
            run.cancel()
            raise


async def started_run(started: Future[R]) -> R:
    """Wait until a run has started. Cancelling the awaiting task cancels the run."""
    try:
        return await asyncio.wrap_future(started)
    except asyncio.CancelledError:
        started.add_done_callback(_cancel)
        raise


def _started(started: Future[R]) -> R:
    try:
        return started.result()
    except KeyboardInterrupt:
        started.cancel()
        started.add_done_callback(_cancel)
        raise


def _cancel(started: Future[R]) -> None:
    if not started.cancelled() and started.exception() is None:
        started.result().cancel()
