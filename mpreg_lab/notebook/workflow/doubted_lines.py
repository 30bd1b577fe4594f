"""Remembers the lines whose steps were doubted, so that the next execution of their cell does not run them twice."""

from __future__ import annotations

import re
from typing import Any

from mpreg_lab.notebook.lineage.cell_names import DoubtedLines, cell_names
from mpreg_lab.notebook.output.resumption import Resumption
from mpreg_lab.parallel_loops.runtime.planning.history import own_code

from .reading import WorkflowCell


def remember_damage(cell: WorkflowCell, resumption: Resumption | None) -> None:
    """Note the doubted lines of a run that has ended."""
    if resumption is not None and (damage := resumption.damage) is not None and (lines := resumption.doubted_lines()):
        earlier = doubted_lines(cell)
        reason = f"line {damage.doubted_line} was no valid step the last time, because {damage.doubt.reason}"
        known = DoubtedLines(frozenset(lines).union(earlier.lines if earlier else ()), reason, _code_of(cell))
        cell_names(cell.options.notebook.names).doubted[cell.identity] = known


def doubted_lines(cell: WorkflowCell) -> DoubtedLines | None:
    """Return what is known of a cell with this text and the present code of its functions. None: nothing."""
    known = cell_names(cell.options.notebook.names).doubted.get(cell.identity)
    return known if known is not None and known.code == _code_of(cell) else None


def _code_of(cell: WorkflowCell) -> frozenset[Any]:
    return own_code(set(re.findall(r"\w+", cell.identity[0])), cell.options.notebook.names)
