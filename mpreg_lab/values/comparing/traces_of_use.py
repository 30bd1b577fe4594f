"""What a call leaves in an object without an effect on later calls, such as a counter, is in no fingerprint.

A used object counts as it was when it was new: see `Rules.as_unused`. The cache keys of 1.3.0 have these traces.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from mpreg_lab.values.copies.class_rules import rules_of

WITH_TRACES = frozenset(("sentence_transformers", "transformers"))
"""The libraries whose objects can have traces."""

_count = ContextVar("mpreg_counts_traces", default=False)
_left_out: set[str] = set()


def may_have_traces(kind: type) -> bool:
    """Whether `without_traces` can leave out anything of the objects of a class."""
    return rules_of(kind).as_unused is not None and not _count.get()


def without_traces(kind: type, state: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes that an object would have if it had not been used."""
    as_unused = rules_of(kind).as_unused
    if as_unused is None or _count.get():
        return state
    unused = as_unused(state)
    if unused is not state:
        _left_out.add(kind.__name__)
    return unused


def were_traces_left_out() -> bool:
    """Whether any fingerprint of this process has left out a trace."""
    return bool(_left_out)


@contextmanager
def counting_traces() -> Iterator[None]:
    """Let fingerprints include the traces, as those of 1.3.0 do."""
    token = _count.set(True)
    try:
        yield
    finally:
        _count.reset(token)
