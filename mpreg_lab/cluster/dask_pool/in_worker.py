"""Functions that use their Dask worker. They run on the thread of their task, as those of plain tasks do."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from types import FunctionType
from typing import Any

from mpreg_lab.node.execution.caller import INTERNAL
from mpreg_lab.step_context import current_step
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.bytecode import mentions
from mpreg_lab.values.libraries import module_of
from mpreg_lab.values.parts import Parts
from mpreg_lab.workflow.plan import SENT_FUNCTION

PREFIX = "in the worker: "
"""Precedes the name of such a function in a call."""
_NAMES = frozenset(("get_worker", "get_client", "worker_client"))

ways: dict[tuple[RunId, StepName], tuple[Callable[[Any], Any], bool]] = {}
"""For each such step, what passes a call to its task and returns the outcome, and whether these must be bytes."""


def uses_worker(parts: Parts, libraries: set[str]) -> bool:
    """Return whether a function with these parts and libraries asks Dask for its worker or a client."""
    functions = [each for each in parts.references if type(each) is FunctionType]
    values = [part.value for part in parts.found if type(part.value) is FunctionType]
    names = {each.__name__ for each in (*functions, *values) if module_of(each).startswith("distributed.")}
    names.update(*[mentions(each.__code__).names for each in functions])
    return not libraries.isdisjoint(("dask", "distributed")) and not names.isdisjoint(_NAMES)


def call_in_worker(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function on the thread of the current step's task."""
    if function is INTERNAL[SENT_FUNCTION]:  # The worker cannot import it.
        function, args = args[0], args[1:]
    step, given = current_step(), partial(function, *args, **kwargs)
    call = given
    if inspect.iscoroutinefunction(function):
        call = partial(lambda: asyncio.run(given()))
    way, as_bytes = ways[step.run, step.step]
    if as_bytes:
        # Only such functions need Dask in a child.
        from distributed.protocol.serialize import deserialize_bytes, serialize_bytes

        has_raised, outcome = deserialize_bytes(way(serialize_bytes(call, on_error="raise")))
    else:
        has_raised, outcome = way(partial(_with_variables, [*copy_context().items()], call))
    if has_raised:
        raise outcome
    return outcome


def _with_variables(variables: list[Any], call: Callable[[], Any]) -> Any:
    """Make a call with the context variables of its step, in addition to those of the task."""
    context = copy_context()
    for variable, value in variables:
        context.run(variable.set, value)
    return context.run(call)
