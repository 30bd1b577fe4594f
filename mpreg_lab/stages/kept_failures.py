"""Carries the failures of other lines into the run that continues a cell, because a step runs at most once.

That run has a stand-in for each failed step, which only raises. At its end, it gets the original steps and exceptions,
so that they can be debugged and run again.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from mpreg_lab.client.runs.run import Run
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import SENT_FUNCTION, Step
from mpreg_lab.workflow.plan import function_name
from mpreg_lab.workflow.record import StepStatus

from .running import failed_again


class KeptFailures:
    """Some failed steps of a run that has ended."""

    def __init__(self, run: Run, failed: Collection[StepName]) -> None:
        table = run.record.table
        errors = run.errors
        plan = run.plan  # A growing run builds it each time.
        steps = plan.workflow.steps
        self.steps = {name: steps[plan.keys[name]] for name in failed}
        self._tolerated = {name for name in failed if plan.keys[name] in table.fallback}
        self._stopped_by = {
            steps[key].name: cause
            for key, cause in table.because.items()
            if cause in self.steps and steps[key].max_failures is not None
        }
        """The steps that `max_failures` has kept from starting, each with the failure that was one too many."""
        self._originals = self.steps | {name: steps[plan.keys[name]] for name in self._stopped_by}
        self._errors = {name: errors[name] for name in failed}
        self._failures = {name: table.failure[plan.keys[name]] for name in failed}
        self._printed = {name: table.printed.get(plan.keys[name], "") for name in failed}

    def stand_in(self, step: Step) -> Step:
        """Return what takes the place of a step. It has the same inputs, so the graph stays as it is."""
        if step.name in self._stopped_by:
            return replace(step, after=(*step.after, self._stopped_by[step.name]))
        if step.name not in self.steps:
            return step
        function = partial(failed_again, self._failures[step.name])
        vars(function)["__name__"] = function_name(step)
        args = step.args[1:] if step.function == SENT_FUNCTION else step.args
        stand_in = Step(step.name, SENT_FUNCTION, (function, *args), step.kwargs, after=step.after, always_run=True)
        return replace(stand_in, on_error=step.on_error) if step.name in self._tolerated else stand_in

    def restore(self, run: Run) -> None:
        """Replace the stand-ins of a run that has ended. It can be called repeatedly, on any thread."""
        run._restore_steps(self._originals)
        table = run.record.table
        for key, name in enumerate(table.names):
            if name in self._errors and table.status[key] is StepStatus.FAILED:
                with run._exceptions.lock:
                    run._exceptions.add(name, self._errors[name])
                if self._printed[name]:
                    table.printed[key] = self._printed[name]
