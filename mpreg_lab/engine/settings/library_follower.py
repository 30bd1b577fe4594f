"""Gives the libraries of a node what the notebook has assigned to them, for as long as the work of a loop runs."""

from __future__ import annotations

import sys
from base64 import b64decode
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial, reduce
from types import ModuleType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.unpickling import load_with

from .library_values import Assigned, current_assignments

_ABSENT: Any = object()


@dataclass
class _Replaced:
    original: Any
    users: int = 0


_lock = runtime.RLock()
_replaced: dict[tuple[int, str], _Replaced] = {}
"""A node can run several batches at once. The last one restores the attribute."""


@contextmanager
def with_assigned() -> Iterator[None]:
    """Set the attributes in this context. A module gets them when it is imported, and is not imported for them."""
    with ExitStack() as stack:
        for assigned in current_assignments():
            on_import = Patches({assigned.module: partial(_assign, assigned, stack)})
            stack.callback(on_import.release, stack)
            on_import.hold(stack)
        yield


def in_earlier_plan(assigned: list[Assigned]) -> tuple[tuple[Any, str, Any], ...] | None:
    """Return `Plan.of_libraries` as release 0.6.0 had it. None: that needs a library which is not imported here."""
    try:
        return tuple(_loaded(each, sys.modules[each.module]) for each in assigned)
    except Exception:  # noqa: BLE001  # Unpickling can raise anything. The iteration is then computed.
        return None


def _loaded(assigned: Assigned, module: Any) -> tuple[Any, str, Any]:
    """Return the owner of the attribute, its name and its value."""
    *path, name = assigned.path.split(".")
    return reduce(getattr, path, module), name, load_with(b64decode(assigned.pickled), ())


def _assign(assigned: Assigned, stack: ExitStack, module: Any) -> Iterable[Patch]:
    owner, name, value = _loaded(assigned, module)
    with _lock:
        if isinstance(owner, type | ModuleType):
            original = vars(owner).get(name, _ABSENT)
        else:
            original = getattr(owner, name, _ABSENT)
        setattr(owner, name, value)
        _replaced.setdefault((id(owner), name), _Replaced(original)).users += 1
    stack.callback(_release, owner, name)
    return ()


def _release(owner: Any, name: str) -> None:
    with _lock:
        replaced = _replaced[id(owner), name]
        replaced.users -= 1
        if replaced.users:
            return
        del _replaced[id(owner), name]
        if replaced.original is _ABSENT:
            delattr(owner, name)
        else:
            setattr(owner, name, replaced.original)
