"""Proves that a function only looks up constants in an argument, so that a copy of it would make no difference.

Each use of the parameter must be one that is known here, such as `table[key]`, `table.get(key)` or `key in table`.
Anything else, such as passing it on, counts as a possible change. A missed case therefore only costs time.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import chain
from types import CodeType, FunctionType
from typing import Any

from .bytecode import ATTRIBUTE, IS_KNOWN, Instruction, instructions, with_inner

_SEE_ALL_VARIABLES = frozenset(("locals", "vars", "eval", "exec", "query", "f_locals", "breakpoint"))
_READING_METHODS = ("get", "items", "keys", "values", "index", "count")
_READING_FUNCTIONS = ("len", "min", "max", "sum", "sorted")
_LOADS = ("LOAD_CONST", "LOAD_FAST", "LOAD_GLOBAL", "LOAD_DEREF")
_OPERANDS = {**dict.fromkeys(_LOADS, 0), **dict.fromkeys(ATTRIBUTE, 1), "BINARY_OP": 2, "BINARY_SUBSCR": 2}
_SUBSCRIPT = instructions(compile("a[b]", "", "eval"))[-2]
"""From Python 3.14 on, it is a BINARY_OP."""
_DEEPEST = 3


def innermost_parts(function: FunctionType, parameter: str, value: Any) -> tuple[Any, ...] | None:
    """Return all that a function can get out of an argument. None: it may change the containers themselves.

    The argument is a list, a set or a dict, which can be inside further dicts.
    """
    if not IS_KNOWN or type(value) not in (dict, list, set):
        return None
    readers = tuple(name for name in _READING_FUNCTIONS if name not in function.__globals__)
    parts: list[Any] = []
    level = [value]
    for depth in range(1, _DEEPEST + 1):
        kinds = set(map(type, level))
        if not kinds <= {dict, list, set}:
            break
        if not _only_looks_up(function.__code__, parameter, depth, readers):
            return None
        parts += chain.from_iterable(level)
        level = [*chain.from_iterable(each.values() for each in level if type(each) is dict)]
        if not level or kinds != {dict}:
            break
    return *parts, *level


@lru_cache(256)
def _only_looks_up(code: CodeType, name: str, depth: int, readers: tuple[str, ...]) -> bool:
    """Whether code leaves a variable unchanged that has this many levels of containers."""
    for inner in with_inner(code):
        if not _SEE_ALL_VARIABLES.isdisjoint(inner.co_names):
            return False
        # From Python 3.13 on, LOAD_FAST also loads a cell for an inner function, whose code is read in its turn.
        load = Instruction("LOAD_DEREF" if name in inner.co_cellvars + inner.co_freevars else "LOAD_FAST", name)
        found = instructions(inner)
        for position in [position for position, each in enumerate(found) if each == load]:
            if not (_is_given_to(readers, found, position) or _is_look_up(code, found[position + 1 :], depth, readers)):
                return False
    return True


def _is_given_to(readers: tuple[str, ...], found: list[Instruction], position: int) -> bool:
    """Whether a loaded value is the only argument of one of these functions, and no jump can select another one."""
    callee = found[position - 1]
    is_called = callee.opname == "LOAD_GLOBAL" and callee.argval in readers and found[position + 1] == ("CALL", 1)
    return is_called and not any("JUMP" in each.opname for each in found[max(0, position - 3) : position])


def _is_look_up(code: CodeType, following: list[Instruction], depth: int, readers: tuple[str, ...]) -> bool:
    """Follow a loaded container to the instruction that takes it from the stack, and likewise its inner containers."""
    above = 0
    left = depth
    is_method = False
    for each in following:
        operands = _operands_of(each)
        if operands is not None and operands <= above:
            above += 1 - operands
        elif operands == above + 1 and (each.opname == "CALL" if is_method else each == _SUBSCRIPT):
            above = 0
            left -= 1
            is_method = False
            if not left:
                return True
        elif above or is_method:
            return False
        elif each.opname in ATTRIBUTE and each.argval in (_READING_METHODS if left == 1 else ("get",)):
            is_method = True
        elif each.opname == "STORE_FAST" and left < depth:
            return _only_looks_up(code, each.argval, left, readers)
        else:
            return each.opname in ("CONTAINS_OP", "GET_ITER")
    return False


def _operands_of(instruction: Instruction) -> int | None:
    """Return how many values an instruction replaces with its result. None: it is not known here."""
    if instruction.opname == "CALL":
        return int(instruction.argval) + 1
    if instruction.opname in ("BUILD_TUPLE", "BUILD_LIST"):
        return int(instruction.argval)
    if instruction.opname == "BUILD_MAP":
        return 2 * int(instruction.argval)
    return _OPERANDS.get(instruction.opname)
