"""The arguments of a finished run that have moved to disk, and are loaded whenever its steps are needed."""

from __future__ import annotations

from functools import cache
from typing import Any, TypeVar

from msgspec.structs import replace

from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import map_steps

W = TypeVar("W", bound=Workflow)


class MovedArgument:
    """Takes the place of an argument, or of a value in the dict that is one. Copying or pickling it gives the value."""

    def __init__(self, payload: Payload) -> None:
        self.payload = payload

    def __reduce__(self) -> tuple[Any, ...]:
        return _loaded, (self.payload.copy(),)


def _loaded(value: object) -> object:
    return value


def with_loaded_arguments(workflow: W) -> W:
    """Return a workflow with the values of its moved arguments. Steps that had the same object get one copy."""
    load = cache(Payload.copy)

    def loaded(value: Any) -> Any:
        if type(value) is dict and MovedArgument in map(type, value.values()):
            return {name: loaded(part) for name, part in value.items()}
        return load(value.payload) if type(value) is MovedArgument else value

    def with_values(step: Step) -> Step:
        kwargs = {key: loaded(value) for key, value in step.kwargs.items()}
        return replace(step, args=tuple(map(loaded, step.args)), kwargs=kwargs)

    return map_steps(workflow, with_values)
