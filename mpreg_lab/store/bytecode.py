"""Decide whether this Python has compiled a code object. Stores of format 1 do not name the Python that wrote them.

They were written by Python 3.11 or later, where bytecode shows its version:

- Each code object has the instruction RESUME. Its number differs between 3.12, 3.13 and 3.14.
- Instructions are followed by empty cache entries. Their counts differ between 3.11 and 3.12 for calls, attributes,
  globals, comparisons, subscripts and loops, and between 3.14 and 3.15 for RESUME.
- Code of 3.11 and 3.12 without any of these either has the same meaning in both, or misuses the stack or a variable in
  one of them.
"""

from __future__ import annotations

import dis
import enum
import inspect
import opcode
import sys
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, NamedTuple

_TELLING = {"BINARY_SUBSCR", "CALL", "COMPARE_OP", "FOR_ITER", "LOAD_ATTR", "LOAD_GLOBAL", "LOAD_METHOD", "SEND"}
"""The instructions that have different numbers of cache entries in 3.11 and 3.12."""
_RETURNS = {"RETURN_CONST", "RETURN_VALUE"}
_NO_NEXT = {*_RETURNS, "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT", "JUMP_FORWARD", "RAISE_VARARGS", "RERAISE"}
_SUSPENDS = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Origin(enum.Enum):
    """The Python that has compiled a code object."""

    THIS = enum.auto()
    OTHER = enum.auto()
    EITHER = enum.auto()
    """It may be another one, but the code runs correctly here."""


class _Instruction(NamedTuple):
    name: str
    argument: int
    end: int


def origin_of(arguments: Sequence[Any]) -> Origin:
    """Return the origin of the code object with these arguments of `types.CodeType`, without creating it."""
    if len(arguments) != 18 or (instructions := _instructions(arguments[6])) is None:
        return Origin.OTHER
    names = {instruction.name for instruction in instructions.values()}
    if "RESUME" not in names:
        return Origin.OTHER
    if sys.version_info >= (3, 13) or names & _TELLING:
        return Origin.THIS
    return Origin.EITHER if _is_consistent(instructions, arguments) else Origin.OTHER


def _instructions(code: bytes) -> dict[int, _Instruction] | None:
    """Return the instructions by their offsets. None if one of them is unknown, or has the wrong cache entries."""
    caches = opcode._inline_cache_entries  # type: ignore[attr-defined]  # Python has no public name for it.
    found: dict[int, _Instruction] = {}
    start = extension = 0
    while start + 1 < len(code):
        name, argument = opcode.opname[code[start]], extension | code[start + 1]
        end = start + 2 + 2 * (caches[code[start]] if isinstance(caches, list) else caches.get(name, 0))
        if name == "CACHE" or name not in opcode.opmap or any(code[start + 2 : end]):
            return None
        found[start] = _Instruction(name, argument, end)
        start, extension = end, argument << 8 if name == "EXTENDED_ARG" else 0
    return found if start == len(code) else None


def _is_consistent(instructions: dict[int, _Instruction], arguments: Sequence[Any]) -> bool:
    """Return whether all paths through code of 3.11 or 3.12 use the stack and the variables as this Python expects."""
    positional, _, keywords, variables, most_depth, flags = arguments[:6]
    parameters = positional + keywords + (flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)).bit_count()
    handlers = dis._parse_exception_table(SimpleNamespace(co_exceptiontable=arguments[15]))  # type: ignore[attr-defined]
    seen: dict[int, tuple[int, frozenset[int]]] = {}
    """The depth of the stack before each instruction, and the variables that may have no value."""
    todo = [(0, int(bool(flags & _SUSPENDS)), frozenset(range(parameters, variables)))]
    while todo:
        at, depth, unbound = todo.pop()
        known_depth, known_unbound = seen.get(at, (depth, frozenset()))
        if at not in instructions or depth != known_depth or not 0 <= depth <= most_depth:
            return False
        if at in seen and unbound <= known_unbound:
            continue
        seen[at] = depth, (unbound := unbound | known_unbound)
        name, argument, end = instructions[at]
        todo += [
            (each.target, each.depth + each.lasti + 1, unbound) for each in handlers if each.start <= at < each.end
        ]
        if name == "LOAD_FAST" and argument in unbound and "LOAD_FAST_CHECK" in opcode.opmap:
            return False  # In 3.12, it does not check that the variable has a value.
        if (name in _RETURNS and depth != (name == "RETURN_VALUE")) or (name == "CALL_INTRINSIC_2" and depth < 2):
            return False
        if name in ("STORE_FAST", "LOAD_FAST_CHECK", "DELETE_FAST"):
            unbound = unbound | {argument} if name == "DELETE_FAST" else unbound - {argument}
        number = opcode.opmap[name]
        used = argument if number >= opcode.HAVE_ARGUMENT else None
        if number in opcode.hasjrel:
            target = end + (-2 if "BACKWARD" in name else 2) * argument
            todo.append((target, depth + dis.stack_effect(number, used, jump=True), unbound))
        if name not in _NO_NEXT:
            todo.append((end, depth + dis.stack_effect(number, used, jump=False), unbound))
    return True
