"""Finds the lines in the notebook that the work of their own iteration has passed. The replay checks after each."""

from __future__ import annotations

import ast
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.values.inspection.libraries import is_library, module_of

from .accesses import FIGURE, Cost
from .division import DividedLoop, Line, LoopPart, lines_in


def overtaken_lines(division: DividedLoop) -> dict[ast.stmt, bool]:
    """Return their statements, each with whether it can change variables of the work in a way that no text shows."""
    lines = list(lines_in(division.lines))
    last_work = max((position for position, line in enumerate(lines) if _has_work(line)), default=0)
    above = lines[:last_work]
    for line in lines:
        if isinstance(line.node, ast.For | ast.While):  # Its last line comes before its first one too.
            inner = list(lines_in([line]))[1:]
            above += inner if any(map(_has_work, inner)) else ()
    ordered = [line for line in above if line.part is LoopPart.AFTER and not line.only_stores]
    return {line.node: _can_reach_work(line, division) for line in ordered}


def passes_guarded_line(division: DividedLoop) -> bool:
    """Whether calls of the work lie below a line in the notebook whose exception a `try` of the loop can catch."""
    lines = list(lines_in(division.lines))
    guarded = [position for position, line in enumerate(lines) if line.may_raise and line.is_guarded]
    if not guarded:
        return False
    loops = [line for line in lines if isinstance(line.node, ast.For | ast.While) and line.catches_own_errors]
    below = [*lines[guarded[0] + 1 :], *lines_in(loops)]  # The last line of a loop comes before its first one too.
    parts = [part for line in below for part in ([line.node] if line.part is LoopPart.WORK else line.hoisted)]
    return any(division.variables.reader.cost_of(part) > Cost.NONE for part in parts)


def _has_work(line: Line) -> bool:
    return bool(line.hoisted) or (line.part is LoopPart.WORK and bool(line.accesses.reads))


def _can_reach_work(line: Line, division: DividedLoop) -> bool:
    """Whether it calls code of the user, or gives a library a variable of the work."""
    if line.cost is Cost.NONE:
        return False
    variables = division.variables
    namespace = variables.context.scope.variables
    for name in line.sends & namespace.keys():
        value = namespace[name]
        is_shared = name in division.work.reads and not isinstance(value, ModuleType | int | float | str)
        if not variables.is_inside(name) and (_is_own(value) or (is_shared and FIGURE not in line.sends)):
            return True
    return False


def _is_own(value: Any) -> bool:
    if isinstance(value, ModuleType):
        return not is_library(value.__name__)
    return not is_library(module_of(value if isinstance(value, type | FunctionType) else type(value)))
