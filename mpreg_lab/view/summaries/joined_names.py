"""Names a step of joined lines in tables and charts as its box does: after the line that matters most.

The record and the exports as text have its first line, because programs depend on that name.
"""

from __future__ import annotations

from mpreg_lab.types import FunctionName
from mpreg_lab.workflow.record import RunRecord

from .cell_lines import LinesRecord
from .long_cells import whole_code


def main_lines(record: RunRecord) -> dict[str, str]:
    """Return the title of each joined step whose main line is not its first one."""
    captions = {} if record.cell is None else record.cell.lines
    joined = {name: each for name, each in captions.items() if each.title and each.below == each.place}
    return {name: whole_code(each) for name, each in joined.items() if whole_code(each) != each.title}


def with_main_lines(record: RunRecord) -> RunRecord:
    """Return a record in which the functions of joined steps are named after their main lines."""
    titles = main_lines(record)
    if not titles or type(record) is not LinesRecord:
        return record
    renamed = LinesRecord()
    vars(renamed).update(vars(record) | vars(record.copy()))
    table = renamed.table
    table.functions = [
        FunctionName(titles.get(name, function)) for name, function in zip(table.names, table.functions, strict=True)
    ]
    return renamed
