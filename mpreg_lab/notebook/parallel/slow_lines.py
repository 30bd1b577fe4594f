"""Says where the time of a cell went that has gained nothing, and what would help.

All of it is advice from samples and names. Nothing here decides how code runs.
"""

from __future__ import annotations

import ast
import dis
import inspect
import sys
from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from types import CodeType
from typing import Any

from mpreg_lab.view.formats.tracebacks import library_of
from mpreg_lab.view.summaries.gain import seconds

from .sampling import Call, Stack

_NOTABLE_SHARE = 0.05
"""Samples that cover less of the cell's time say nothing about it."""
_DOMINANT_SHARE = 0.75
"""A loop with this share of the cell's time is the cause."""
_WAITING = 0.1
_PARALLEL = 1.5
"""The numbers of busy processors below which a cell has waited, and above which it was parallel."""
_POOL_MODULES = ("multiprocessing.", "concurrent.futures.", "dask.", "distributed.")
_CALLERS = ("map", "filter", "sorted", "min", "max")
"""They call a function for each item, and have no frame of their own."""
_START = "Run %mpreg start {processors} --processes, and pass"
_PARAMETERS = {
    "workers": "Pass workers=-1 to {name}() to use all processors",
    "pool": _START + " pool=cluster to {name}()",
    "n_jobs": "Pass n_jobs=-1 to {name}() to use all processors",
}
_WITH_MAP = _START + " workers=cluster.map to {name}()"
_IN_COPIES = "If it calls your functions in other processes, what they store in variables is lost"


@dataclass(frozen=True)
class SlowCell:
    """What is known of a cell that has ended.

    Attributes:
        statements: As the user has written them.
        busy: The mean number of processors that the notebook's process has used.
        refused: Why the loops of some functions were left as they are, such as "is a generator".
        stayed_s: The time of the loops that could have used nodes but did not, by their lines.
        rewritten: The functions whose loops could have used nodes.
    """

    statements: Sequence[ast.stmt]
    variables: Mapping[str, Any]
    samples: Mapping[Stack, float]
    took_s: float
    busy: float
    processors: int
    refused: Mapping[CodeType, str]
    stayed_s: Mapping[int, float]
    rewritten: Container[CodeType] = ()


def explain(cell: SlowCell) -> str:
    """Return the advice. Empty: the time went into a parallel call of this package, which speaks for itself."""
    for line, loop_s in cell.stayed_s.items():
        if loop_s >= _DOMINANT_SHARE * cell.took_s and cell.busy < _PARALLEL:
            return (
                f"line {line}: the loop took {seconds(loop_s)} of {seconds(cell.took_s)} in the notebook. Nodes were "
                "not ready in time, or too few iterations were left by then. Add "
                "--always to run every iteration on the nodes."
            )
    times_s = {statement: sum(_samples_of(cell, statement).values()) for statement in cell.statements}
    if sum(times_s.values()) < _NOTABLE_SHARE * cell.took_s:
        return _without_samples(cell)
    slowest = max(times_s, key=times_s.__getitem__)
    samples = _samples_of(cell, slowest)
    stack = _heaviest(samples)
    if any(call.module.startswith("mpreg_lab.client.") for call in stack):
        return ""
    line_s = sum(time_s for each, time_s in samples.items() if each[0].line == stack[0].line)
    calls = [call for call in stack[1:] if not call.module.startswith("mpreg_lab.")]
    return f"line {stack[0].line} took {seconds(line_s)} of {seconds(cell.took_s)}{_cause(cell, slowest, calls)}."


def _without_samples(cell: SlowCell) -> str:
    text = f"The cell took {seconds(cell.took_s)}, and has no slow loop that could run in parallel."
    for statement in cell.statements:
        if any(isinstance(node, ast.Await) for node in ast.walk(statement)):
            return f"{text} It awaits in line {statement.lineno}: asyncio.gather awaits several calls at once."
    return text


def _samples_of(cell: SlowCell, statement: ast.stmt) -> dict[Stack, float]:
    lines = range(statement.lineno, (statement.end_lineno or statement.lineno) + 1)
    return {stack: time_s for stack, time_s in cell.samples.items() if stack[0].line in lines}


def _heaviest(samples: Mapping[Stack, float]) -> Stack:
    """Return the stack that follows the call with the most time at each depth."""
    found: Stack = ()
    while True:
        deeper: defaultdict[Stack, float] = defaultdict(float)
        for stack, time_s in samples.items():
            if stack[: len(found)] == found:
                deeper[stack[: len(found) + 1]] += time_s
        following = max(deeper, key=deeper.__getitem__)
        if following == found:
            return found
        found = following


def _cause(cell: SlowCell, statement: ast.stmt, calls: Sequence[Call]) -> str:
    """Return the rest of the sentence about the slowest line, and the remedy."""
    if calls and "importlib" in calls[0].module:
        return " for imports, which cannot run in parallel. Later cells do not repeat these imports"
    place = next((f" in {_name(call)}()" for call in calls if _is_public(call)), "")
    if cell.busy >= _PARALLEL or any(map(_waits_for_pool, calls)):
        return f"{place}, which is parallel already. More processes would not help"
    if remedy := _parameter_to_pass(cell, calls):
        return f"{place}, whose loop is inside a library. {remedy}. {_IN_COPIES}"
    for call in calls:
        if not _is_own(call):
            break
        if _is_in_loop(call):
            if call.code in cell.rewritten:
                return (
                    f": the loop in {_name(call)}() has run in order, because nodes were not expected to save time. "
                    "Vectorize the loop with NumPy or pandas, or add --always to try the nodes"
                )
            why = cell.refused.get(call.code)
            because = f"the function {why}" if why else "the magic cannot rewrite that function"
            return (
                f": the loop in {_name(call)}() has run in order, because {because}. If the iterations are "
                "independent, move the loop into the cell, or use mpreg_lab.parallel_map in the function"
            )
    if caller := _caller_of_own_function(statement, calls):
        return (
            f": {caller}() calls its function in order. If the calls are independent, write a for loop or a "
            "comprehension, or use apply of a table or its groups"
        )
    if cell.busy < _WAITING:
        return (
            f"{place}, and mostly waited. The line has no loop that the magic can run in parallel. To wait for "
            "several things at once, loop over them. Add --threads if the objects that the iterations share are "
            "thread-safe"
        )
    return (
        f"{place}, and has no loop that the magic can run in parallel. If the work can be split, loop over its parts. "
        "To compute the result only once, use %%mpreg_workflow --cache --assign"
    )


def _is_own(call: Call) -> bool:
    return library_of(call.code.co_filename) is None


def _is_public(call: Call) -> bool:
    """Whether the user may know its name. The wrappers of decorators are local functions."""
    name = call.code.co_qualname
    return "<" not in name and (_is_own(call) or not name.startswith("_"))


def _name(call: Call) -> str:
    return call.code.co_qualname.partition(".<locals>.<")[0]


def _waits_for_pool(call: Call) -> bool:
    return call.module.startswith(_POOL_MODULES) or call.code.co_qualname == "Parallel._retrieve"


def _is_in_loop(call: Call) -> bool:
    """Whether a backward jump of the function passes its current line."""
    offsets = [start for start, _, line in call.code.co_lines() if line == call.line]
    jumps = [each for each in dis.get_instructions(call.code) if "JUMP_BACKWARD" in each.opname]
    return any(jump.argval <= offset <= jump.offset for jump in jumps for offset in offsets)


def _parameter_to_pass(cell: SlowCell, calls: Sequence[Call]) -> str:
    """Return how to make the outermost call of a library parallel, by a parameter of it or of its class."""
    call = next((each for each in calls if _is_public(each) and not _is_own(each)), None)
    if call is None:
        return ""
    name = call.code.co_qualname.partition(".")[0]
    try:
        parameters = inspect.signature(vars(sys.modules[call.module])[name]).parameters
    except (KeyError, TypeError, ValueError):
        return ""
    for parameter, remedy in _PARAMETERS.items():
        if parameter in parameters:
            # With a number, SciPy starts processes that may not be able to load a function of the notebook.
            takes_map = parameter == "workers" and any(map(_is_own, calls[calls.index(call) :]))
            return (_WITH_MAP if takes_map else remedy).format(name=name, processors=max(2, cell.processors))
    return ""


def _caller_of_own_function(statement: ast.stmt, calls: Sequence[Call]) -> str:
    """Return the function of a library or of Python that has called one of the user. Empty: there is none."""
    if any(not _is_own(outer) and _is_own(inner) for outer, inner in pairwise(calls)):
        return next((_name(call) for call in calls if _is_public(call) and not _is_own(call)), "")
    for node in ast.walk(statement) if calls else ():
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in _CALLERS:
            given = [*node.args, *(keyword.value for keyword in node.keywords)]
            if any(isinstance(each, ast.Lambda) or ast.unparse(each) == calls[0].code.co_name for each in given):
                return node.func.id
    return ""
