"""Gives the libraries of a node what the notebook has assigned to them, for as long as the work of a loop runs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from mpreg_lab import runtime

_ABSENT: Any = object()


@dataclass
class _Replaced:
    original: Any
    users: int = 0


_lock = runtime.Lock()
_replaced: dict[tuple[Any, str], _Replaced] = {}
"""A node can run several tasks at once. The last one restores the attribute."""


@contextmanager
def with_assigned(assigned: Sequence[tuple[Any, str, Any]]) -> Iterator[None]:
    """Set attributes of modules and classes in this context."""
    with ExitStack() as stack:
        for owner, name, value in assigned:
            with _lock:
                original = vars(owner).get(name, _ABSENT)
                setattr(owner, name, value)
                _replaced.setdefault((owner, name), _Replaced(original)).users += 1
            stack.callback(_release, owner, name)
        yield


def _release(owner: Any, name: str) -> None:
    with _lock:
        replaced = _replaced[owner, name]
        replaced.users -= 1
        if replaced.users:
            return
        del _replaced[owner, name]
        if replaced.original is _ABSENT:
            delattr(owner, name)
        else:
            setattr(owner, name, replaced.original)
