"""Tells from its instructions whether a function can tell an object of the user from its copy."""

from __future__ import annotations

import builtins
import functools
from enum import Enum
from types import CodeType, FunctionType, ModuleType
from typing import Any

from .bytecode import ATTRIBUTE, instructions, with_inner
from .libraries import is_library

IDENTITY_FUNCTIONS = frozenset(("id", "is_", "is_not"))


def compares_identities(function: FunctionType) -> bool:
    """Whether it uses `id`, or `is` with something else than a constant, a class or a marker. In doubt, it does."""
    return any(not names or not _names_marker(names, function.__globals__) for names in _operands(function.__code__))


def is_marker(value: Any) -> bool:
    """Whether a value is the same object wherever a node receives it."""
    return type(value) is object or issubclass(type(value), type | Enum | ModuleType)


@functools.lru_cache(4096)
def _operands(code: CodeType) -> frozenset[tuple[str, ...]]:
    """Return the right operands of `is` as global variables with their attributes. Empty: it is something else."""
    found: set[tuple[str, ...]] = set()
    for inner in with_inner(code):
        steps = instructions(inner)
        for position, step in enumerate(steps):
            is_function = step.opname == "LOAD_GLOBAL" or (step.opname in ATTRIBUTE and step.argval != "id")
            if is_function and step.argval in IDENTITY_FUNCTIONS:
                found.add(())
            if step.opname != "IS_OP":
                continue
            first = position - 1
            while steps[first].opname in ATTRIBUTE:
                first -= 1
            names = tuple([each.argval for each in steps[first:position]])
            if "JUMP" in steps[first - 1].opname:  # It is only the last branch of the operand.
                found.add(())
            elif steps[first].opname == "LOAD_GLOBAL":
                found.add(names)
            elif steps[first].opname != "LOAD_CONST" and names[-1] != "__class__":
                found.add(())
    return frozenset(found)


def _names_marker(names: tuple[str, ...], variables: dict[str, Any]) -> bool:
    value = variables.get(names[0], vars(builtins).get(names[0]))
    for name in names[1:]:
        if isinstance(value, ModuleType) and is_library(value.__name__):
            return True
        value = vars(value).get(name) if isinstance(value, type | ModuleType) else None
    return is_marker(value) or value is NotImplemented or value is Ellipsis
