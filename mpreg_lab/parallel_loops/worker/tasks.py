"""Runs one of the tasks into which scikit-learn divides a search, a cross-validation or an ensemble."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

Arguments = dict[int | str, Any]
"""By their positions and keywords."""


def run_task(function: Callable[..., Any], own: Arguments, common: Arguments) -> Any:
    """Call a function with the arguments of one task, and those that all tasks have."""
    __tracebackhide__ = True
    # A task changes its own arguments, and returns what is needed of them, because joblib gives it copies too.
    args, keywords = as_call(common | copy.deepcopy(own))
    return function(*args, **keywords)


def as_call(arguments: Arguments) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the positional arguments and the keywords."""
    keywords = {key: value for key, value in arguments.items() if isinstance(key, str)}
    return tuple(arguments[position] for position in range(len(arguments) - len(keywords))), keywords
