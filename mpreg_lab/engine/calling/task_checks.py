"""Runs a batch of joblib in a worker process, and observes whether it behaves as it would in its step."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from mpreg_lab.libraries.catalog import draws_before_threads
from mpreg_lab.values.inspection.libraries import module_of

from .change_check import ChangeCheck

Call = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]


class NeedsStepError(Exception):
    """The outcome of a batch cannot be used. The message says what a task has done."""


def unwrapped(function: Any) -> Any:
    """Return the function of a task, without the object in which a library passes its settings on."""
    return getattr(function, "__wrapped__", function) if draws_before_threads(module_of(type(function))) else function


def call_checked(batch: Any, functions: list[Any] | None) -> Any:
    """Call a batch. Raises NeedsStepError if it changes a copy, or tries to.

    Args:
        functions: Only the variables of these are watched. None: all that the calls reach is watched.
    """
    values: dict[str, object] = {"its function": functions}
    if functions is None:
        values["its function"] = [unwrapped(function) for function, _, _ in batch.items]
        values["its arguments"] = [(args, kwargs) for _, args, kwargs in batch.items]
    check = ChangeCheck(values, process=False)
    try:
        return batch()
    except ValueError as error:
        if "read-only" in str(error):  # joblib maps large arrays.
            raise NeedsStepError("writes to a large array") from error
        raise
    finally:
        if changes := check.changes():
            raise NeedsStepError(f"changes {changes[0].name}")
