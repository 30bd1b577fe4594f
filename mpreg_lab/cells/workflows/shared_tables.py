"""Warns of the fan-outs and stages whose items read and write one table of a database."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping

from mpreg_lab.cells.reading.objects import Place

from .flow import Flow, Statement


class SharedTable(str):
    """Such a warning, in a list of doubts. A cell that runs one step at a time needs none."""

    __slots__ = ()


def table_warnings(flow: Flow, namespace: Mapping[str, object]) -> Iterator[SharedTable]:
    """Yield a warning for each such loop."""
    suspects = [each for each in flow.steps if _has_parallel_items(each) and _writes(each)]
    if not suspects:
        return
    from mpreg_lab.cells.reading.tables import TableReader  # Few cells need it.

    reader = TableReader(namespace)
    for statement in sorted((*flow.here, *flow.steps), key=lambda each: each.position):
        if (table := reader.shared_table(statement.node)) and statement in suspects:
            yield SharedTable(
                f"line {(statement.written.loop or statement.node).lineno}: the items of the loop run in parallel, "
                f"but read and write the table {table!r} of a database. The result may differ from that of plain "
                "Python. If they use the same rows, run the loop in a plain cell, or add | limit(1)"
            )


def _writes(statement: Statement) -> bool:
    return any(each.place is Place.DATABASE and each.writes for each in statement.effects.accesses)


def _has_parallel_items(statement: Statement) -> bool:
    written = statement.written
    if written.inner_options:
        return True
    is_limited = any(ast.unparse(operand) == "limit(1)" for _, operand in written.options)
    return written.is_fan_out and not (statement.is_block or statement.joined or is_limited)
