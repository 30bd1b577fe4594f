"""Finds the large values of programs that are still in memory, whichever part of a node or client keeps them."""

from __future__ import annotations

import gc
import re
from collections.abc import Iterable
from types import FunctionType, ModuleType
from typing import Any

import msgspec

from mpreg_lab.node.execution.calls import NodeCalls
from mpreg_lab.node.node import Node

from .computing import LARGE_BYTES, MARK

_TAG = re.compile(re.escape(MARK).encode() + rb"(\w+(?:\.\d+)?)")
_LEAVES = {type(None), bool, int, float}
_DATA = {str, bytes, bytearray}


def leftovers(*roots: object) -> dict[str, str]:
    """Return the tag of each large value that the roots lead to, pickled or not, and the types on the way to it.

    Nodes that were killed or stopped do not count: in a process of their own, their memory would be gone.
    """
    found: dict[str, str] = {}
    owners: dict[int, object] = {id(root): None for root in roots}
    todo = [*roots]
    for owner in todo:
        for part in _parts(owner):
            kind = type(part)
            if kind in _DATA:
                if len(part) >= LARGE_BYTES:
                    for tag in _TAG.findall(part.encode() if kind is str else part):
                        found.setdefault(tag.decode(), _way(owner, owners))
            elif kind not in _LEAVES and id(part) not in owners:
                owners[id(part)] = owner
                todo.append(part)
    return found


def _parts(value: object) -> Iterable[Any]:
    if isinstance(value, (type, ModuleType)) or (type(value) is Node and value.stopped):
        return ()
    if type(value) is NodeCalls and value.executor._stopped:  # A simulated connection leads to it without its node.
        return ()
    if type(value) is FunctionType:
        return value.__closure__ or ()
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)  # The garbage collector does not know the fields of all structs.
    return gc.get_referents(value)


def _way(value: object, owners: dict[int, object]) -> str:
    names = []
    while value is not None:
        names.append(type(value).__name__)
        value = owners[id(value)]
    return " > ".join(reversed(names))
