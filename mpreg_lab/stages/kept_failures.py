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
from mpreg_lab.workflow.plan import function_name, map_steps
from mpreg_lab.workflow.record import StepStatus

from .running import failed_again


def can_keep(run: Run, failed: Collection[StepName]) -> bool:
    """Whether failed steps can have stand-ins. A growing run builds its steps anew, and `max_failures` stops others."""
    return all(run.template is None and _step_of(run, name).max_failures is None for name in failed)


class KeptFailures:
    """Some failed steps of a run that has ended."""

    def __init__(self, run: Run, failed: Collection[StepName]) -> None:
        table = run.record.table
        errors = run.errors
        self.steps = {name: _step_of(run, name) for name in failed}
        self._errors = {name: errors[name] for name in failed}
        self._failures = {name: table.failure[run.plan.keys[name]] for name in failed}
        self._printed = {name: table.printed.get(run.plan.keys[name], "") for name in failed}

    def stand_in(self, step: Step) -> Step:
        """Return what takes the place of a step. It has the same inputs, so the graph stays as it is."""
        if step.name not in self.steps:
            return step
        function = partial(failed_again, self._failures[step.name])
        vars(function)["__name__"] = function_name(step)
        args = step.args[1:] if step.function == SENT_FUNCTION else step.args
        return Step(step.name, SENT_FUNCTION, (function, *args), step.kwargs, after=step.after, always_run=True)

    def restore(self, run: Run) -> None:
        """Replace the stand-ins of a run that has ended. It can be called repeatedly, on any thread."""
        workflow = map_steps(run.workflow, lambda step: self.steps.get(step.name, step))
        run._plan = replace(run.plan, workflow=workflow)
        table = run.record.table
        for name, error in self._errors.items():
            key = run.plan.keys[name]
            if table.status[key] is StepStatus.FAILED:
                with run._exceptions.lock:
                    run._exceptions.add(name, error)
                if self._printed[name]:
                    table.printed[key] = self._printed[name]


def _step_of(run: Run, name: StepName) -> Step:
    """Return a step without a search, because all items of a large loop can have failed."""
    return run.workflow.steps[run.plan.keys[name]]
