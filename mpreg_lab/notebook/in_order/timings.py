"""What earlier executions have shown about statements and their calls, for as long as the kernel lives.

An entry belongs to the text and to the code of the user's functions that it reaches. It can only change where a call
runs, and never replaces a check.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.parallel_loops.runtime.planning.history import own_code

_MOST_REMEMBERED = 4096


@dataclass
class Timing:
    """What is known of a statement or a call.

    Attributes:
        took_s: Its last duration. None: it has not run.
        copy_s: What its result has cost on the way from a node.
        why_here: Why its result from a node could not be used. Empty: there is no such reason.
    """

    took_s: float | None = None
    copy_s: float = 0.0
    why_here: str = ""


_timings: dict[object, Timing] = {}


def code_of(node: ast.AST, variables: Mapping[str, Any]) -> frozenset[Any]:
    """Return the code of the user's functions that a statement or an expression reaches."""
    return own_code({name.id for name in free_names(node)}, variables)


def timing_of(node: ast.AST, code: frozenset[Any]) -> Timing:
    """Return the entry of a statement or an expression, which the caller may add to."""
    key = ast.dump(node), code
    found = _timings[key] = _timings.pop(key, Timing())
    if len(_timings) > _MOST_REMEMBERED:
        del _timings[next(iter(_timings))]
    return found


def forget_timings() -> None:
    """Let all cells begin without knowledge of earlier executions."""
    _timings.clear()
