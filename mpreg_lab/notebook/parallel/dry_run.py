"""`%%mpreg_parallel --dry-run`: the part of each line of the loops of a cell, without running any of it."""

from __future__ import annotations

import ast
import random
import sys
from collections.abc import Iterator, Sequence
from types import CodeType, FunctionType
from typing import Any

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.earlier_cells import seeded_generators
from mpreg_lab.libraries import conventions
from mpreg_lab.parallel_loops.analysis.accesses import AccessReader
from mpreg_lab.parallel_loops.analysis.division import divide
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.rewriting import ADD, NAMED, WrittenLoop, function_in, rewrite
from mpreg_lab.parallel_loops.analysis.variables import LoopContext
from mpreg_lab.parallel_loops.reasons import Reason
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.preparing.nodes import LoopNodes
from mpreg_lab.parallel_loops.runtime.preparing.preparation import why_in_order
from mpreg_lab.parallel_loops.runtime.reporting import messages
from mpreg_lab.parallel_loops.runtime.reporting.logbook import logged_lines
from mpreg_lab.parallel_loops.scope import Scope

_LEGEND = "before and after: in order, in the notebook.\nwork: in parallel, if the loop is slow and passes its checks."
_WIDEST = 50


def describe(source: str, filename: str, globals_: dict[str, Any], options: CellOptions) -> str:
    """Return the report on a cell, whose magics IPython has translated. Its text must be in `linecache`."""
    statements = ast.parse(source, filename).body
    if not (loops := loops_in(statements)):
        return "The cell has no loop outside of functions. Loops in functions are examined only when the cell runs."
    report = []
    for loop in loops:
        above = [statement for statement in statements if statement.lineno < loop.node.lineno]
        lines = _report_below(above, loop, filename, globals_, options)
        if _is_parallel(loop, lines) and LoopNodes(options, globals_).use_cache:
            from .cached_loops import predict  # It imports the client.

            lines += predict(loop, above, filename, globals_, options)
        report += [*lines, ""]
    return "\n".join([*report, _LEGEND])


def loops_in(statements: Sequence[ast.stmt]) -> list[WrittenLoop]:
    """Return the loops of some statements, in the order of their lines."""
    loops: list[WrittenLoop] = []

    def register(loop: WrittenLoop) -> int:
        loops.append(loop)
        return 0

    rewrite(ast.Module(copied_tree(list(statements)), []), register)
    return sorted(loops, key=lambda loop: loop.node.lineno)


def would_be_parallel(above: Sequence[ast.stmt], loop: WrittenLoop, filename: str, globals_: dict[str, Any]) -> bool:
    """Whether a loop below some statements is expected to have work for the nodes."""
    return _is_parallel(loop, _report_below(above, loop, filename, globals_, CellOptions()))


def _report_below(
    above: Sequence[ast.stmt], loop: WrittenLoop, filename: str, globals_: dict[str, Any], options: CellOptions
) -> list[str]:
    namespace = dict(globals_)
    for statement in above:
        _pretend(statement, namespace, filename)
    return list(_report(loop, namespace, globals_, options, filename))


def _is_parallel(loop: WrittenLoop, report: list[str]) -> bool:
    return report[0].startswith(f"{loop.title}: parallel")


def _pretend(statement: ast.stmt, namespace: dict[str, Any], filename: str) -> None:
    """Give the variables of a statement values of the kind that it would assign, as far as its text shows that."""
    match statement:
        case ast.FunctionDef(name):
            module = compile(ast.Module([statement], []), filename, "exec")
            code = next(each for each in module.co_consts if isinstance(each, CodeType) and each.co_name == name)
            namespace[name] = FunctionType(code, namespace)
        case ast.Import(names):
            for alias in names:
                module_name = alias.name if alias.asname else alias.name.partition(".")[0]
                namespace[alias.asname or module_name] = sys.modules.get(module_name) or type(sys)(module_name)
        case ast.ImportFrom(module_name, names) if module_name in sys.modules:
            known = vars(sys.modules[module_name])
            namespace |= {alias.asname or alias.name: known[alias.name] for alias in names if alias.name in known}
        case ast.Assign([ast.Name(name)], ast.List() | ast.Dict() as value):
            namespace[name] = [] if isinstance(value, ast.List) else {}
        case ast.Assign([ast.Name(name)], ast.Constant(value)):
            namespace[name] = value
        case ast.Assign([ast.Name(name)], ast.Call(function)):
            called = ast.unparse(function).rpartition(".")[2]
            if called in ("default_rng", "RandomState", "Random", "Generator"):
                namespace[name] = random.Random()
            elif conventions.is_local(called) or conventions.is_iterator(called):
                namespace[name] = iter(())
            elif name not in namespace and _is_of_sklearn(function, namespace):
                kind = eval(ast.unparse(function), namespace)  # noqa: S307  # It is a dotted name.
                namespace[name] = object.__new__(kind)


def _is_of_sklearn(function: ast.expr, namespace: dict[str, Any]) -> bool:
    first, *attributes = ast.unparse(function).split(".")
    value = namespace.get(first)
    for attribute in attributes:
        value = getattr(value, "__dict__", {}).get(attribute)
    return isinstance(value, type) and value.__module__.startswith("sklearn.")


def _report(
    loop: WrittenLoop, namespace: dict[str, Any], globals_: dict[str, Any], options: CellOptions, filename: str
) -> Iterator[str]:
    # The functions of earlier cells have the real variables, and those of this cell the pretended ones.
    for name, value in list(namespace.items()):
        if type(value) is FunctionType and value.__globals__ is globals_:
            namespace[name] = FunctionType(value.__code__, namespace, name, value.__defaults__, value.__closure__)
    seeded = () if options.seed is not None else seeded_generators(globals_)
    node = loop.node
    if loop.obstacle is not None:
        yield _in_order(loop, loop.obstacle, options)
        return
    if loop.kind == "method":
        accesses = AccessReader(namespace, namespace, []).of(function_in(node) or node)
        shared = sorted((accesses.changes | accesses.rebinds) & {*accesses.reads, *(n.id for n in free_names(node))})
        reason = Reason(0, f"changes {shared[0]!r}", variable=shared[0]) if shared else None
        yield _in_order(loop, reason, options) if reason else f"{loop.title}: parallel, if this is a call of pandas"
        return
    scope = (
        Scope.of_cell(namespace)
        if loop.kind == "for"
        else Scope.of_cell(namespace).for_comprehension({ADD: [], NAMED: {}})
    )
    has_own_items = ast.unparse(node.iter).endswith(".iterrows()") or ".groupby(" in ast.unparse(node.iter)
    context = LoopContext(scope, seeded, {}, options.runs_here(globals_), has_own_items)
    division = divide(node.body, bound_by(node.target), context)
    reason = why_in_order(division)
    yield f"{loop.title}: parallel" if reason is None else _in_order(loop, reason, options)
    rows = logged_lines(node, division, filename) if loop.kind == "for" else []
    rows = [row for row in rows if row.parts or row.number > node.lineno]
    width = min(_WIDEST, max((len(row.code) for row in rows), default=0))
    for row in rows:
        yield f"{row.number:>4}  {row.parts:<19} {row.code:<{width}}  {row.why and '# ' + row.why}".rstrip()


def _in_order(loop: WrittenLoop, reason: Reason, options: CellOptions) -> str:
    subject = "it" if reason.line in (0, loop.node.lineno) else f"line {reason.line}"
    remedy = messages.remedy_for(reason, options.flags)
    return f"{loop.title}: in order, because {subject} {reason.text}. {remedy}".rstrip()
