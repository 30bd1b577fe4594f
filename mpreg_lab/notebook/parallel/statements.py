"""Reads the boxes and arrows of a cell that the notebook runs in order from its text.

A wrong guess costs an arrow and never a result, so no statement is refused or joined.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from types import ModuleType
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.objects import Existing, new, reach
from mpreg_lab.cells.reading.scopes import assigned_names, free_names
from mpreg_lab.cells.reading.trees import Comprehension
from mpreg_lab.cells.workflows.brief_code import is_brief
from mpreg_lab.parallel_loops.analysis.rewriting import METHODS
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.summaries.statements import Statement
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.steps.masking import Mask

_LONGEST = 200
_Import = ast.Import | ast.ImportFrom
_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef
_CodeOf = Callable[[ast.stmt | ast.expr], str]


class _Names(NamedTuple):
    """The variables of a statement.

    Attributes:
        writes: The variables that it may change, followed by those that it may assign.
        replaces: The variables whose earlier writers need no arrow to later lines.
    """

    reads: set[str]
    writes: tuple[str, ...]
    replaces: set[str]
    changes: frozenset[str] = frozenset()


def with_first_line(text: str, first: str) -> str:
    """Fill the empty line that stands for the magic of a cell. The file of a job has none."""
    return first + text if text.startswith("\n") else text


def read_statements(nodes: Sequence[ast.stmt], source: str, namespace: Mapping[str, object]) -> list[Statement]:
    """Describe the statements of a cell that is about to run.

    Args:
        source: The cell after IPython has translated its magics, with a statement in place of its first line.
    """
    code_of = _code_reader(nodes, source)
    names = _names_of([_timed_code(node) for node in nodes], namespace)
    code = _without_data(namespace)
    last_writers = {name: position for position, own in enumerate(names) for name in own.writes}
    writers: dict[str, set[int]] = {}
    counts = Counter[str]()
    statements = []
    for position, (node, own) in enumerate(zip(nodes, names, strict=True)):
        needs = {writer for name in own.reads for writer in writers.get(name, ())}
        for name in own.replaces:
            writers.pop(name, None)
        # Arrows from `import numpy as np` would reach most boxes.
        for name in () if isinstance(node, _Import) else own.writes:
            writers.setdefault(name, set()).add(position)
        is_variable = isinstance(node, ast.Assign) and last_writers.get(code_of(node.targets[0])) == position
        caption = _caption(node, code_of, is_variable=is_variable)
        caption = replace(caption, is_brief=is_brief([node], code))
        name = caption.label
        counts[name] += 1
        if caption.title and (counts[name] > 1 or name.isidentifier() or name.endswith("]")):
            name = f"{name} ({counts[name]})"  # It must not look like the step of a variable or of an item.
        writes = () if isinstance(node, _Import | _Definition) else own.writes
        reads = frozenset(own.reads)
        needed = tuple(sorted(needs))
        statements.append(Statement(StepName(name), caption, needed, writes, _is_loop(node), reads, own.changes))
    return statements


def inputs_of(statements: Sequence[Statement]) -> set[str]:
    """Return the variables that a cell only reads. One that it also writes may come from its own last execution."""
    written = {name for statement in statements for name in statement.writes}
    return {name for statement in statements for name in statement.reads} - written


def _without_data(namespace: Mapping[str, object]) -> dict[str, object]:
    """Return the modules and callables. Looking into other values takes time, and can load a lazy one."""
    return {name: value for name, value in dict(namespace).items() if callable(value) or type(value) is ModuleType}


# --- arrows ---


def _names_of(nodes: Sequence[ast.stmt], namespace: Mapping[str, object]) -> list[_Names]:
    variables = dict(namespace)
    code = _without_data(variables)
    existing = Existing(code | {"__name__": variables.get("__name__")}, loads_members=False)
    reader = Reader(existing, (), may_be_cached=False)
    reader.variables = {name: new() for name in variables.keys() - code.keys()}
    try:
        return [_read(reader, node, is_last=node is nodes[-1]) for node in nodes]
    finally:
        vars(existing).clear()  # A cycle would keep old models alive until the next garbage collection.


def _read(reader: Reader, node: ast.stmt, *, is_last: bool) -> _Names:
    if any(isinstance(part, ast.alias) and part.name == "*" for part in ast.walk(node)):
        return _names_in_text(node)  # The reader would import the module before its turn.
    try:
        effects = reader.read(node, is_shown=is_last, assigns_globals=True)
    except Exception:  # noqa: BLE001  # The reader knows only the code that a workflow accepts.
        return _names_in_text(node)
    reads = _with_names_of_functions(reader, effects.reads)
    changed = [name for name in reads if not effects.changes.isdisjoint(reach(reader.variable(name)))]
    changed.sort(key=lambda name: effects.changes.isdisjoint(reader.variable(name)))
    values = set(map(reader.variable, changed))
    aliases = [name for name, value in reader.variables.items() if value in values] if values else []
    writes = tuple(dict.fromkeys([*changed, *effects.assigns, *aliases]))
    replaces = effects.certain.union(aliases, set(reads).intersection(writes))
    return _Names(set(reads), writes, replaces, frozenset((*changed, *aliases)))


def _with_names_of_functions(reader: Reader, names: Iterable[str]) -> list[str]:
    """Add the global variables that the functions and classes among some variables use."""
    found = list(names)
    for name in found:
        used = {each for part in reach(reader.variable(name)) if part.code is not None for each in part.code.names}
        found += sorted(used.difference(found))
    return found


def _names_in_text(node: ast.stmt) -> _Names:
    assigned = filter(str.isidentifier, assigned_names(node))
    return _Names({name.id for name in free_names(node)}, tuple(dict.fromkeys(assigned)), set())


def _timed_code(node: ast.stmt) -> ast.stmt:
    """Return the statement behind `%time`, or else the node itself."""
    match getattr(node, "value", None):
        case ast.Call(ast.Attribute(_, "run_line_magic"), [ast.Constant("time"), ast.Constant(str(code))]):
            with suppress(SyntaxError, ValueError):
                (timed,) = ast.parse(code.strip()).body
                if isinstance(node, ast.Assign) and isinstance(timed, ast.Expr):
                    return ast.copy_location(ast.Assign(node.targets, timed.value), node)
                return timed
    return node


def _is_loop(node: ast.stmt) -> bool:
    value = getattr(node, "value", None)
    if isinstance(value, ast.Call):
        return getattr(value.func, "attr", "") in METHODS
    return isinstance(node, ast.For | ast.AsyncFor | ast.While) or isinstance(value, Comprehension)


# --- texts ---


def _code_reader(nodes: Sequence[ast.stmt], source: str) -> _CodeOf:
    """Return a function for the code of a node, as the user has typed it."""
    lines = source.encode(errors="replace").splitlines()
    is_source = False  # Another extension can change a cell after its text was noted.
    with suppress(SyntaxError, ValueError):
        is_source = list(map(_extent, ast.parse(source).body[1:])) == list(map(_extent, nodes))

    def code_of(node: ast.stmt | ast.expr) -> str:
        match node:
            case ast.Expr(value):
                return code_of(value)
            case ast.Call(ast.Attribute(ast.Call(ast.Name("get_ipython")), method), arguments):
                sign = {"run_line_magic": "%", "system": "!", "getoutput": "!"}.get(method)
                words = [str(each.value) for each in arguments if isinstance(each, ast.Constant)]
                if sign and len(words) == len(arguments):
                    return sign + " ".join(words).strip()
        if not is_source:
            return ast.unparse(node)
        own = lines[node.lineno - 1 : node.end_lineno]
        own[-1] = own[-1][: node.end_col_offset]
        own[0] = own[0][node.col_offset :]
        return b"\n".join(own).decode(errors="replace")

    return code_of


def _extent(node: ast.stmt) -> tuple[int | None, ...]:
    return node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


def _caption(node: ast.stmt, code_of: _CodeOf, *, is_variable: bool) -> CellLine:
    place = f"line {node.lineno}"
    if isinstance(node, ast.Assign):
        label = _short(" = ".join(map(code_of, node.targets)))
        title = _short(f"{label} = {code_of(node.value)}")  # The name of the variable shows what is a secret.
        below = title.removeprefix(f"{label} = ")
        return CellLine(place, label, below, "" if is_variable and label.isidentifier() else title)
    if (hasattr(node, "body") or isinstance(node, ast.Match)) and node.end_lineno != node.lineno:
        place = f"lines {node.lineno}\N{EN DASH}{node.end_lineno}"
        label = _short(code_of(node).partition("\n")[0].partition("  #")[0])
        return CellLine(place, label, place, f"{label} …")
    label = _short(code_of(node))
    return CellLine(place, label, title=label)


def _short(code: str) -> str:
    return line(Mask()(" ".join(code.split())), _LONGEST)
