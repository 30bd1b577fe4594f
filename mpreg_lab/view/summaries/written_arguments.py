"""The arguments of a call in a cell that runs in order. Its record has no values, so they come from the code."""

from __future__ import annotations

import ast
import sys
from itertools import takewhile

from mpreg_lab.view.formats.style import line
from mpreg_lab.view.formats.values import MOST_ARGUMENTS, Argument, Piece, parameter_names
from mpreg_lab.workflow.loop_log import Cells
from mpreg_lab.workflow.steps.masking import Mask

from .statements import ObservedRecord

_LIMIT = 120


def written_arguments(record: ObservedRecord, row: int) -> tuple[Argument, ...]:
    """Return the arguments of a line, a call or an iteration. Empty unless it is the call of a function.

    A variable of the loop has its value, and one that a line of the cell has assigned leads to that line.
    """
    call = _call_in(record.table.functions[row])
    if call is None:
        return ()
    variables = getattr(sys.modules.get("__main__"), "__dict__", {})
    function = variables.get(call.func.id) if isinstance(call.func, ast.Name) else None
    # The parameters of those after `*values` are unknown.
    known = len([*takewhile(lambda each: not isinstance(each, ast.Starred), call.args)])
    names = [*parameter_names(function, known), *map(str, range(known + 1, len(call.args) + 1))]
    given = [*zip(names, call.args, strict=True), *((each.arg or "**", each.value) for each in call.keywords)]
    lines: dict[str, int] = {record.table.names[need]: need for need in record.table.needs[row]}
    items = _loop_variables(record, record.table.names[row])
    found, mask = [], Mask()
    for name, value in given[:MOST_ARGUMENTS]:
        code = repr(mask(value.value, name)) if isinstance(value, ast.Constant) else ast.unparse(value)
        if code in items:
            piece = Piece(line(str(mask(mask(items[code], code), name)), _LIMIT))
        else:
            piece = Piece(line(code, _LIMIT), lines.get(code))
        found.append(Argument(line(name, 40), (piece,)))
    return tuple(found)


def _call_in(code: str) -> ast.Call | None:
    try:
        (statement,) = ast.parse(code).body
    except SyntaxError, ValueError:  # Long code is cut.
        return None
    value = statement.value if isinstance(statement, ast.Expr | ast.Assign | ast.AnnAssign) else None
    while isinstance(value, ast.BinOp) and isinstance(value.op, ast.MatMult):  # Options follow the call.
        value = value.left
    return value if isinstance(value, ast.Call) else None


def _loop_variables(record: ObservedRecord, step: str) -> Cells:
    """Return the loop's variables in an iteration. Empty for other steps."""
    loop, _, number = step.removesuffix("]").rpartition("[")
    logged = record.loops[loop].logged if loop in record.loops else ()
    iteration = next((each for at, each in logged if str(at) == number), None)
    return {} if iteration is None else iteration.variables
