"""OpenRun, which collects the calls and workflows that its `with` block submits."""

from __future__ import annotations

import weakref
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar, Token
from typing import Any, Self

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.runs.rerun import Rerun
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.run import note_functions
from mpreg_lab.client.runs.step_queue import SubmittedStep
from mpreg_lab.errors import RunCancelledError, RunFailedError, RunNotFinishedError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import ParameterValue
from mpreg_lab.workflow.ranges import ItemNames

from .submitter import Submitter, Submitting, collecting

_group: ContextVar[tuple[StepName, Mapping[str, ParameterValue]] | None] = ContextVar("mpreg_group", default=None)
"""The fan-out to which calls are added, and what views show as their arguments."""


def open_run_of(client: Submitting) -> OpenRun | None:
    """Return the open run whose `with` block submits a call or workflow now, if it belongs to this client."""
    run = client.submitter.open_run()
    return run if isinstance(run, OpenRun) else None


class OpenRun(RowRun):
    """A run that grows: each call or workflow that is submitted in its `with` block adds steps to it.

    At its end, the block waits for all steps, and raises the exceptions that it has not received from futures or runs.
    If the block itself raises an exception, the steps are cancelled.

    Args:
        client: The client that runs the steps.
        name: The name that views show.
        timeout: See Run.
    """

    def __init__(self, client: Submitter | Submitting, name: str, *, timeout: float | None = None) -> None:
        self._submitter = client if isinstance(client, Submitter) else client.submitter
        self._token: Token[Any] | None = None
        self._show_end: Any = lambda: None
        self._counts: Counter[StepName] = Counter()
        self._joining: dict[StepName, tuple[StepName, Mapping[str, ParameterValue]]] = {}
        """The fan-outs and arguments of calls that have a name, but no row yet."""
        super().__init__(RunOwner(self._submitter.aio), name, timeout=timeout)

    def __enter__(self) -> Self:
        self._token = collecting.set((weakref.ref(self._submitter), weakref.ref(self)))
        self._show_end = frontend().show_live(self)
        return self

    @hide_internal_frames
    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        if self._token is not None:
            collecting.reset(self._token)
            self._token = None
        if error is not None:
            self.cancel()
        self.close()
        self.join()
        self._show_end()
        if error is None and (errors := self._new_errors()):
            raise errors[0] if len(errors) == 1 else RunFailedError(f"{len(errors)} steps failed", errors, run=self)

    @contextmanager
    def collecting(self, group: StepName | None = None, arguments: Mapping[str, ParameterValue] = {}) -> Iterator[None]:
        """Add the calls and workflows that this thread submits within this context.

        Args:
            group: The fan-out to which the calls belong. See `new_group`.
            arguments: The arguments of the calls. Views show the ones that differ within the fan-out.
        """
        token = collecting.set((weakref.ref(self._submitter), weakref.ref(self)))
        group_token = _group.set(None if group is None else (group, arguments))
        try:
            yield
        finally:
            collecting.reset(token)
            _group.reset(group_token)

    def new_group(self, name: str) -> StepName:
        """Add a fan-out without steps, and return its name."""
        return self.queue.unique(name)

    def join(self, timeout: float | None = None) -> bool:
        """Same as `wait`, but raise no exception of the run. Return whether the run has ended."""
        self._check_outside()
        return super().join(timeout)

    async def join_async(self, timeout: float | None = None) -> bool:
        """Async variant of `join`. Works on any event loop."""
        self._check_outside()
        return await super().join_async(timeout)

    def name_of_call(self, function: str) -> StepName:
        if (joining := _group.get()) is None:
            return self.queue.unique(function)
        with self.queue.lock:
            name = self.queue.unique(f"{joining[0]}[{self._counts[joining[0]]}]")
            self._counts[joining[0]] += 1
            self._joining[name] = joining
            return name

    def names_of_items(self, group: StepName, count: int) -> ItemNames:
        """Return the names of the next steps of a fan-out."""
        with self.queue.lock:
            self._counts[group] += count
            return ItemNames(group, range(self._counts[group] - count, self._counts[group]))

    def add_row(self, row: SubmittedStep) -> bool:
        with self.queue.lock:
            note_functions(self, (row.step,))
            is_added = super().add_row(row)
            if (joining := self._joining.pop(row.name, None)) is not None and is_added:
                self.queue.add_members(joining[0], {row.name: joining[1]})
            return is_added

    def _new_errors(self) -> list[Exception]:
        """Return the exceptions that the block has not received from futures or runs."""
        cause = None if self.queue.cancelled and isinstance(self._refused, RunCancelledError) else self._refused
        errors = (*self._untolerated().values(), *self._refusals.values(), cause)
        return list(
            {id(error): error for error in errors if error is not None and id(error) not in self._seen}.values()
        )

    def _check_outside(self) -> None:
        """Raise an exception in the block, where waiting for the run would never end."""
        if self._token is not None and (found := collecting.get()) is not None and found[1]() is self:
            raise RunNotFinishedError("the run is still open. Do this after the end of its `with` block", run=self)

    def _new_rerun(self, from_failed: bool, from_step: str | None, from_outdated: bool, timeout: float | None) -> Rerun:
        self._check_outside()
        return super()._new_rerun(from_failed, from_step, from_outdated, timeout)
