"""Notices cheaply whether a call has changed settings that end with it: those of its context or of its thread."""

from __future__ import annotations

import decimal
import sys
from collections.abc import Callable
from contextvars import Context, copy_context
from operator import attrgetter, call

from mpreg_lab.values.copies.class_rules import adapter

from .caller_context import DECIMAL_FIELDS, PER_THREAD

_decimal_fields = attrgetter(*DECIMAL_FIELDS, "traps")


class CallSettings:
    """The settings with which each call of a batch begins. Create it in the context of the first one."""

    def __init__(self) -> None:
        variables = copy_context()
        has_decimal = any(type(value) is decimal.Context for value in variables.values())
        # The copy must stay alive: its `traps` point into its memory, without a reference to it.
        self._context = decimal.getcontext().copy() if has_decimal else None
        self._decimal = _decimal_fields(self._context) if has_decimal else None
        self._read_threads()

    def may_have_changed(self, before: Context) -> bool:
        """Whether the call that has just ended is worth a comparison of all settings.

        Args:
            before: The result of `copy_context` before the call.
        """
        try:
            of_threads = list(map(call, self._readers)) if self._readers else self._of_threads
            if len(sys.modules) != self._modules or of_threads != self._of_threads:
                self._read_threads()
                return True
            if self._decimal is not None and _decimal_fields(decimal.getcontext()) != self._decimal:
                return True  # It is changed in place.
            after = copy_context()
            return after != before and not _has_only_used_decimal(before, after)
        except Exception:  # noqa: BLE001  # A context variable can have any value, such as an array.
            return True

    def _read_threads(self) -> None:
        self._modules = len(sys.modules)
        self._readers: list[Callable[[], object]] = [
            adapter(name).settings for name in PER_THREAD if name in sys.modules
        ]
        self._of_threads = list(map(call, self._readers))


def _has_only_used_decimal(before: Context, after: Context) -> bool:
    """Whether the only difference is the context that `decimal` creates on first use."""
    changed = [value for variable, value in after.items() if before.get(variable) is not value]
    defaults = _decimal_fields(decimal.DefaultContext)
    return all(type(value) is decimal.Context and _decimal_fields(value) == defaults for value in changed)
