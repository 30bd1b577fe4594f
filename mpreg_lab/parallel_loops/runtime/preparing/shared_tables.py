"""Finds a table of a database that the iterations of a loop read and write, and not all in their order."""

from __future__ import annotations

import ast
from types import FunctionType

from mpreg_lab.cells.sql_writers import may_write_tables
from mpreg_lab.parallel_loops.analysis.division import DividedLoop, LoopPart, lines_in


def shared_table(statement: ast.For, division: DividedLoop, work: FunctionType) -> str:
    """Return the name of the table. Empty: none is known."""
    variables = division.variables.context.scope.variables
    # The work may only read, and overtake the lines in the notebook that write.
    in_order = [variables[name] for name in division.ordered.reads if name in variables]
    names = [each.attr for each in ast.walk(statement) if isinstance(each, ast.Attribute)]
    if not may_write_tables(work, *in_order, names=names):
        return ""
    from mpreg_lab.cells.reading.tables import TableReader  # Few loops need it.

    lines = [line for line in lines_in(division.lines) if line.part is LoopPart.AFTER and not line.blocks]
    hoisted = {_place(call) for line in lines for each in line.hoisted for call in ast.walk(each)}
    ordered = {_place(call) for line in lines for call in ast.walk(line.original)} - hoisted
    return TableReader(variables).shared_table(statement, lambda call: _place(call) not in ordered)


def _place(node: ast.AST) -> str:
    """Identify a call. The lines of a division can have copies of the nodes."""
    return f"{getattr(node, 'lineno', 0)} {ast.unparse(node.func)}" if isinstance(node, ast.Call) else ""
