"""`%%mpreg_parallel --cache --dry-run`: asks the cache which iterations of a loop would run."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from types import FunctionType
from typing import Any, cast

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.client.cache.outdated import Cluster
from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression, compile_statement, compile_unpacking
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.rewriting import ADD, NAMED, WrittenLoop
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.planning.planner import Planner
from mpreg_lab.parallel_loops.runtime.preparing.nodes import LoopNodes
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
from mpreg_lab.parallel_loops.runtime.reading.items import Sources, repeatable
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration, Prefetcher
from mpreg_lab.parallel_loops.runtime.reporting.logbook import name_of_run
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.parallel_loops.worker.work import Batch
from mpreg_lab.view.formats.style import counted, line, listed
from mpreg_lab.view.summaries.iterations import in_words_of_loop
from mpreg_lab.workflow.cache_options import lookups_of
from mpreg_lab.workflow.model import SENT_FUNCTION, Step, Workflow

_MOST_ITERATIONS = 10_000
_MOST_REASONS = 8
_NOT_KNOWN = "Which iterations are cached is not known without running the cell"
_WITHOUT_EFFECT = ("range", "list", "dict", "set", "tuple")


class _UnknownError(Exception):
    """Says why only running the cell would show the iterations."""


def predict(
    loop: WrittenLoop, above: Sequence[ast.stmt], filename: str, globals_: dict[str, Any], options: CellOptions
) -> list[str]:
    """Return the lines that say which iterations would run, and why.

    Args:
        above: The statements of the cell that begin before the loop.
    """
    origin = Origin(filename, loop.node.lineno)
    has_earlier_loop = any(isinstance(node, ast.For | ast.comprehension) for each in above for node in ast.walk(each))
    if options.seed is not None and has_earlier_loop:
        return [f"{_NOT_KNOWN}, because the seed of this loop depends on the earlier loops."]
    try:
        with _with_constants(above, origin, globals_) as unknown:
            return _predict(loop, origin, globals_, options, unknown)
    except _UnknownError as error:
        return [f"{_NOT_KNOWN}, because {error}."]
    except Exception as error:  # noqa: BLE001  # The items may need variables that only the cell would assign.
        return [f"{_NOT_KNOWN}: {line(repr(error), 200)}"]


@contextmanager
def _with_constants(above: Sequence[ast.stmt], origin: Origin, globals_: dict[str, Any]) -> Iterator[set[str]]:
    """Assign the constants and functions above a loop for a while. Yield the variables that other lines may change.

    A copy of the variables would not do, because the functions of earlier cells read the real ones.
    """
    names = {name for statement in above if _is_constant(statement) for name in bound_by(statement)}
    before = {name: globals_[name] for name in names if name in globals_}
    unknown: set[str] = set()
    try:
        for statement in above:
            if _is_constant(statement):
                exec(compile_statement(statement, origin), globals_)  # noqa: S102
                unknown -= bound_by(statement)
            elif isinstance(statement, ast.Import | ast.ImportFrom):
                unknown |= bound_by(statement) - globals_.keys()
            else:
                owners = [node.value for node in ast.walk(statement) if isinstance(node, ast.Attribute | ast.Subscript)]
                unknown |= bound_by(statement) | {owner.id for owner in owners if isinstance(owner, ast.Name)}
        yield unknown
    finally:
        for name in names:
            globals_.pop(name, None)
        globals_.update(before)


def _is_constant(statement: ast.stmt) -> bool:
    """Whether a statement only assigns names, and runs no code of the user or of a library."""
    if isinstance(statement, ast.FunctionDef):
        header = [statement.args, *filter(None, [statement.returns])]
        has_call = any(isinstance(node, ast.Call) for part in header for node in ast.walk(part))
        return not statement.decorator_list and not has_call
    if not isinstance(statement, ast.Assign) or any(isinstance(node, ast.Attribute) for node in ast.walk(statement)):
        return False
    return all(name.id in _WITHOUT_EFFECT for name in free_names(statement))


def _predict(
    loop: WrittenLoop, origin: Origin, globals_: dict[str, Any], options: CellOptions, unknown: set[str]
) -> list[str]:
    if loop.kind == "method":
        raise _UnknownError("pandas makes the items")
    node = loop.node
    expression = repeatable(node.iter, globals_)
    if expression is None:
        raise _UnknownError("the items come from a call or an iterator")
    sources = Sources()
    items = sources.add(eval(compile_expression(expression, origin), globals_))  # noqa: S307
    scope = (
        Scope.of_cell(globals_)
        if loop.kind == "for"
        else Scope.of_cell(globals_).for_comprehension({ADD: [], NAMED: {}})
    )
    planner = Planner(node, options, origin, sources, lambda: scope, LoopNodes(options, globals_))
    if not planner.begins_in_parallel() or planner.prepared is None:
        return ["The loop would begin in the notebook, without the cache."]
    prepared = planner.prepared
    if prepared.division.before:
        raise _UnknownError(f"the work needs the values of line {prepared.division.before[0].node.lineno}")
    assumed = sorted(unknown & {*prepared.division.work.reads, *(name.id for name in free_names(node.iter))})
    assumed = [name for name in assumed if not prepared.division.variables.is_inside(name)]
    if missing := [name for name in assumed if name not in globals_]:
        raise _UnknownError(f"it assigns {missing[0]!r}")
    with prepared.library_settings.sending(is_cached=True):  # They decide which settings count in the keys.
        lines = _look_up(prepared, _iterations(prepared, items), options)
    if assumed:
        lines.append(f"This assumes that the lines above do not change {listed(map(repr, assumed), 6)}.")
    return lines


def _iterations(prepared: Prepared, items: Any) -> list[Iteration]:
    unpack = FunctionType(compile_unpacking(prepared.levels, prepared.origin), prepared.context.scope.globals)
    variables = list(islice(unpack(items, {}), _MOST_ITERATIONS + 1))
    if len(variables) > _MOST_ITERATIONS:
        raise _UnknownError(f"the loop has more than {_MOST_ITERATIONS:,} iterations")
    reader = Prefetcher(prepared, enumerate(variables), source=None, is_predicted=False, expected=len(variables))
    reader.read_ahead(len(variables))
    if len(reader.unsent) < len(variables):
        raise _UnknownError("some of the items cannot be read ahead")
    return list(reader.unsent)


def _look_up(prepared: Prepared, iterations: Sequence[Iteration], options: CellOptions) -> list[str]:
    submitter, function, _ = options.executor(prepared.context.scope.globals, 1)._place(prepared.function, 1)
    name = name_of_run(prepared.levels[0])
    function = submitter.offered(function)
    steps = []
    for position, iteration in enumerate(iterations):
        batch = Batch([iteration.sent or {}], True)
        called, arguments = (function, (batch,)) if isinstance(function, str) else (SENT_FUNCTION, (function, batch))
        steps.append(Step(f"{name}[{position}]", called, arguments, cache=True, seed=options.seed))
    record = cast("Cluster", submitter).look_up(lookups_of(Workflow(steps, name=name)))
    by_reason: defaultdict[str, list[Iteration]] = defaultdict(list)
    for iteration, step in zip(iterations, record.steps.values(), strict=True):
        if not step.status.succeeded:
            by_reason["not in the cache" if step.cache is None else in_words_of_loop(step.cache).why].append(iteration)
    count = sum(map(len, by_reason.values()))
    lines = [f"{count:,} of {counted(len(steps), 'iteration')} would run, and the cache has {len(steps) - count:,}."]
    for reason, members in islice(by_reason.items(), _MOST_REASONS):
        first = "; ".join(line(repr(Batch([each.variables], False)), 40) for each in members[:3])
        more = f" and {len(members) - 3:,} more" if len(members) > 3 else ""
        lines.append(f"  {first}{more}: {reason}")
    return lines
