"""Reads the state of the module `warnings`. Free-threaded Python keeps that of `catch_warnings` in the context."""

from __future__ import annotations

import warnings
from typing import Any, cast


def current_filters() -> list[Any]:
    """Return the list of filters that holds for this thread or task. It is not a copy."""
    return cast("list[Any]", vars(warnings)["_get_filters"]())


def current_log() -> object:
    """Return the list of an open `catch_warnings(record=True)`. Without one, the result is no list."""
    if (log := vars(warnings)["_get_context"]().log) is not None:
        return log
    return getattr(getattr(warnings, "_showwarnmsg_impl", None), "__self__", None)
