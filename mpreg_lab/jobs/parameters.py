"""`--set NAME=VALUE` for a notebook: replaces values in the text of its cells, as the user would.

So variables that are computed from a parameter follow, also in its own cell, and the cache sees the same code as in a
notebook that was edited by hand. papermill adds a cell below the parameters, which is too late for the former.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from typing import NamedTuple

from mpreg_lab.engine.settings.assignments import AssignmentError, value_of
from mpreg_lab.workflow.plan import did_you_mean

from .errors import InvalidJobError

TAG = "parameters"

_PYTHON_MAGICS = ("%%mpreg", "%%mpreg_workflow", "%%mpreg_parallel", "%%mpreg_functions", "%%time", "%%capture")
"""The cell magics whose body is Python, and assigns the variables of the notebook."""
_MAGIC_LINE = re.compile(rb"(\s*)(?:([\w, ]+=)\s*[%!]|[%!?]|[\w.]+\?+\s*$)")
_SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda, ast.comprehension)
_ARITHMETIC = (ast.Constant, ast.BinOp, ast.UnaryOp, ast.operator, ast.unaryop)
_OF_TEXT = ("Path", "PurePath", "PurePosixPath", "Decimal", "Fraction", "Timestamp", "Timedelta", "datetime64")
"""The classes of values that are written as a call with one string."""
_OF_ISO: dict[str, date | time] = {"date": date.min, "datetime": datetime.fromisoformat("2026-01-31"), "time": time()}
_AT_RUN_TIME = f"__import__('importlib').import_module({__name__!r}).converted"


class Cell(NamedTuple):
    """A code cell. `is_tagged`: it has the tag `parameters`."""

    source: str
    is_tagged: bool


class _Binding(NamedTuple):
    """A place where a cell assigns a variable.

    Attributes:
        value: None: no expression belongs to this variable alone, as in `a = b = 1` or `a += 1`.
    """

    cell: int
    value: ast.expr | None


def with_parameters(cells: Sequence[Cell], settings: Mapping[str, str]) -> list[str]:
    """Return the texts of the cells with the new values.

    Raises:
        InvalidJobError: If a name is no parameter, or a text is no value of its type.
    """
    bindings: dict[str, list[_Binding]] = {}
    for number, cell in enumerate(cells if settings else ()):
        for name, value in _assignments(_parsed(cell.source)):
            bindings.setdefault(name, []).append(_Binding(number, value))
    places = {name: _places(name, found, cells) for name, found in bindings.items()}
    edits: list[tuple[int, ast.expr, str]] = []
    for name, text in settings.items():
        if not places.get(name):
            raise InvalidJobError(f"--set {name}: {_why_not(name, bindings, places)}")
        try:
            edits += [(cell, value, _code_for(name, text, value)) for cell, value in places[name]]
        except AssignmentError as error:
            raise InvalidJobError(str(error)) from error
    sources = [cell.source for cell in cells]
    for number, value, code in sorted(edits, key=lambda edit: (edit[1].lineno, edit[1].col_offset), reverse=True):
        sources[number] = _replaced(sources[number], value, code)
    return sources


def converted(name: str, text: str, default: object) -> object:
    """Return a text as a value of the type of a default. Cells call this if only the kernel knows that type.

    Raises:
        AssignmentError: If the text is no such value.
    """
    value = value_of(name, text, default)
    if type(default) is float and isinstance(value, int):
        with suppress(OverflowError):
            return float(value)
    if type(default) is int and isinstance(value, float):
        if not value.is_integer():
            raise AssignmentError(f"--set {name}: expected a value of type int, such as {default}, not {text!r:.60}")
        return int(value)
    return value


# --- which assignments are parameters ---


def _places(name: str, bindings: Sequence[_Binding], cells: Sequence[Cell]) -> list[tuple[int, ast.expr]]:
    """Return the values that `--set` replaces, with their cells. Empty: the variable is no parameter."""
    values = [(cell, value) for cell, value in bindings if value is not None]
    if tagged := [(cell, value) for cell, value in values if cells[cell].is_tagged]:
        return tagged
    is_constant = len(values) == len(bindings) == 1 and (name.isupper() or _is_written_out(values[0][1]))
    return values if is_constant else []


def _why_not(name: str, bindings: Mapping[str, Sequence[_Binding]], places: Mapping[str, Sequence[object]]) -> str:
    if name not in bindings:
        known = [other for other, found in places.items() if found]
        hint = f". {did_you_mean(name, known, 'It has: ')}" if known else ""
        return f"the notebook has no such parameter or constant{hint}"
    cells = ", ".join(str(cell + 1) for cell in dict.fromkeys(each.cell for each in bindings[name]))
    how = "assigned more than once" if len(bindings[name]) > 1 else "computed"
    return (
        f"it is not a constant, because it is {how} (cell {cells}). "
        f"Write {name} = VALUE on a line of its own, in a cell with the tag {TAG!r}"
    )


def _assignments(node: ast.AST) -> Iterator[tuple[str, ast.expr | None]]:
    """Yield each assignment of a global variable, with its value."""
    match node:
        case ast.Assign([target], value) | ast.AnnAssign(target, _, ast.expr() as value):
            yield from _paired(target, value)
        case ast.AnnAssign():
            pass
        case ast.Name(name, ast.Store()):
            yield name, None
        case _ if isinstance(node, _SCOPES):
            yield from ((name, None) for each in ast.walk(node) if isinstance(each, ast.Global) for name in each.names)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _assignments(child)


def _paired(target: ast.expr, value: ast.expr) -> Iterator[tuple[str, ast.expr | None]]:
    match target, value:
        case ast.Name(name), _:
            yield name, value
        case (ast.Tuple(names) | ast.List(names), ast.Tuple(values) | ast.List(values)) if len(names) == len(
            values
        ) and not any(isinstance(each, ast.Starred) for each in (*names, *values)):
            for pair in zip(names, values, strict=True):
                yield from _paired(*pair)
        case _:
            yield from _assignments(target)


# --- values ---


def _is_written_out(value: ast.expr) -> bool:
    with suppress(ValueError):
        _literal(value)
        return True
    return _class_of(value) in (*_OF_TEXT, *_OF_ISO)


def _literal(value: ast.expr) -> object:
    """Return the value of a literal, or of arithmetic on literals such as `60 * 60`. Raises ValueError for others."""
    try:
        if all(isinstance(node, _ARITHMETIC) for node in ast.walk(value)):
            return eval(compile(ast.Expression(value), "<parameter>", "eval"), {})  # noqa: S307  # it has no names
        return ast.literal_eval(value)
    except (ArithmeticError, TypeError, SyntaxError) as error:
        raise ValueError(error) from error


def _class_of(value: ast.expr) -> str:
    """Return the name in a call such as `Path("data")` or `dt.date(2026, 1, 31)`. Empty for other expressions."""
    match value:
        case ast.Call(ast.Name(name) | ast.Attribute(_, name), [_, *_] as arguments, []):
            return name if all(isinstance(each, ast.Constant) for each in arguments) else ""
    return ""


def _code_for(name: str, text: str, value: ast.expr) -> str:
    """Return the code that takes the place of a value. Raises AssignmentError."""
    try:
        default = _literal(value)
    except ValueError:
        pass
    else:
        return ast.unparse(ast.Constant(converted(name, text, default)))  # type: ignore[arg-type]  # It writes lists too.
    if isinstance(value, ast.Call) and (kind := _class_of(value)) in _OF_ISO:
        converted(name, text, _OF_ISO[kind])
        return f"{ast.unparse(value.func)}.fromisoformat({text!r})"
    if isinstance(value, ast.Call) and _class_of(value) in _OF_TEXT:
        return f"{ast.unparse(value.func)}({text!r})"
    return f"{_AT_RUN_TIME}({name!r}, {text!r}, ({ast.unparse(value)}))"


# --- the text of a cell ---


def _parsed(source: str) -> ast.AST:
    """Return the tree of a cell, with the positions that the cell has. It is empty if the cell is not Python.

    IPython's own translation of magics moves lines and columns.
    """
    lines = source.encode(errors="surrogatepass").splitlines()
    for number, text in enumerate(lines):
        if text.lstrip().startswith(b"%%"):
            if text.split()[0].decode(errors="replace") not in _PYTHON_MAGICS:
                return ast.Pass()
            lines[number] = b""
        elif text.strip():
            break
    # IPython accepts a cell whose lines are all indented.
    first = next((text for text in lines if text.strip() and not text.lstrip().startswith(b"#")), b"")
    head = b"if True:\n" if first[:1].isspace() else b"\n"
    while True:
        try:
            return ast.increment_lineno(ast.parse((head + b"\n".join(lines)).decode()), -1)
        except SyntaxError as error:
            row = (error.lineno or 0) - 2
            if not 0 <= row < len(lines) or not (magic := _MAGIC_LINE.match(lines[row])):
                return ast.Pass()
            is_continued = lines[row].endswith(b"\\")
            lines[row] = magic[1] + (magic[2] or b"") + b"magic()"
            while is_continued and (row := row + 1) < len(lines):
                is_continued, lines[row] = lines[row].endswith(b"\\"), b""
        except ValueError, RecursionError, MemoryError:
            return ast.Pass()


def _replaced(source: str, value: ast.expr, code: str) -> str:
    assert value.end_lineno is not None
    lines = source.encode().splitlines(keepends=True)  # The columns of a tree count bytes.
    before = [*lines[: value.lineno - 1], lines[value.lineno - 1][: value.col_offset]]
    after = [lines[value.end_lineno - 1][value.end_col_offset :], *lines[value.end_lineno :]]
    return b"".join(before).decode() + code + b"".join(after).decode()
