"""Guesses from the text of earlier cells which global random generators they have seeded.

This is only a hint, for seeds that were not observed. `earlier_cells.py` has the answer.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import FunctionType

from mpreg_lab.libraries import conventions
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS, seeded_by_name
from mpreg_lab.support.parsing import parse_expression
from mpreg_lab.workflow.steps.attributes import attribute_of, look_up

from .effects import Reader
from .library_calls import Act
from .objects import Existing
from .scopes import Definition, root_of

_SEEDING = re.compile(r"[\w.]*seed(_everything|_all)?")
_CALL = re.compile(r"(?<![\w.])([\w.]+) *\((\))?")
_RUN = re.compile(r"^\s*%run (.*)", re.M)


def seeded_in(
    cells: Iterable[object], namespace: Mapping[str, object], *, are_imported: bool = False
) -> tuple[str, ...]:
    """Return the modules whose generators some cells or modules seed, themselves or in the functions that they call.

    Args:
        are_imported: Whether they are modules that have skipped their `if __name__ == "__main__"`. That block calls
            a whole program, which can take seconds to read.
    """
    found: set[str] = set()
    reader = Reader(Existing(namespace), ())
    for name, is_command in {call for cell in cells for call in _calls(str(cell), is_imported=are_imported)}:
        if is_command and _SEEDING.fullmatch(name):
            found.update(seeded_by_name(name) or GLOBAL_GENERATORS)
        elif _names_a_seed(name, namespace):
            effects = reader.read(ast.Expr(parse_expression(f"{name}()")), is_shown=False)
            if effects.called and Act.SEEDS in effects.acts:
                found.update(GLOBAL_GENERATORS)
    return tuple(sorted(found))


@cache  # With a limit, a longer history would be parsed anew each time. IPython keeps all of its cells anyway.
def _calls(cell: str, *, is_workflow: bool = False, is_imported: bool = False) -> frozenset[tuple[str, bool]]:
    """Return the functions that a cell calls, and whether each call has arguments and is there for its effect."""
    if cell.startswith("%%mpreg"):  # IPython has not transformed it. Its options, such as `| seed(1)`, seed nothing.
        return _calls(cell.partition("\n")[2], is_workflow=True)
    try:
        todo: list[ast.AST] = [ast.parse(cell, "<history>")]
    except SyntaxError, ValueError, RecursionError, MemoryError:
        # The text of a cell magic can have magics itself.
        return _apparent_calls(cell).union(*map(_calls_of_script, _RUN.findall(cell)))
    found: set[tuple[str, bool]] = set()
    for node in todo:
        match node:
            case ast.If(ast.Compare(ast.Name("__name__"), [ast.Eq()], [ast.Constant("__main__")])) if is_imported:
                todo += node.orelse
                continue
            case ast.Call(ast.Attribute(attr="run_line_magic"), [ast.Constant("run"), ast.Constant(str(text))]):
                found |= _calls_of_script(text)
            case ast.Call(
                ast.Attribute(attr="run_cell_magic" | "run_line_magic"),
                [ast.Constant(str(magic)), *_, ast.Constant(str(text))],
            ):
                found |= _calls(text, is_workflow=magic.startswith("mpreg"))
            case ast.Expr(ast.Call(function, args, keywords)) if isinstance(root_of(function), ast.Name):
                found.add((ast.unparse(function), bool(args or keywords)))
            # A step that seeds for its own result leaves the generators of the notebook alone.
            case ast.Call(function, args, keywords) if isinstance(root_of(function), ast.Name) and not is_workflow:
                name = ast.unparse(function)
                found.add((name, bool(args or keywords) and name.endswith(("random.seed", "manual_seed"))))
        if not isinstance(node, Definition):
            todo += ast.iter_child_nodes(node)
    return frozenset(found)


def _apparent_calls(text: str) -> frozenset[tuple[str, bool]]:
    """Like `_calls`, for any text. A wrong match only costs parallelism."""
    return frozenset((name, not is_empty) for name, is_empty in _CALL.findall(text))


def _calls_of_script(arguments: str) -> frozenset[tuple[str, bool]]:
    """Return the calls in the script or notebook of a `%run`. One that cannot be found may have set a seed."""
    for word in arguments.split():
        for suffix in ("", ".py"):
            path = Path(word.strip("'\"") + suffix)
            with suppress(OSError, ValueError):
                if path.suffix in (".py", ".ipy", ".ipynb"):
                    return _apparent_calls(path.read_text("latin-1"))
    return frozenset([("seed", True)])


def _names_a_seed(name: str, namespace: Mapping[str, object]) -> bool:
    """Whether a function, or one that it names, may seed. This is much quicker than reading their source code."""
    todo = [look_up(name, namespace)]
    seen = set()
    for each in todo:
        function = attribute_of(each, "__init__") if type(each) is type else attribute_of(each, "__func__") or each
        if type(function) is FunctionType and function not in seen:
            seen.add(function)
            if any(map(conventions.seeds, function.__code__.co_names)):
                return True
            todo += map(function.__globals__.get, function.__code__.co_names)
            todo.append(attribute_of(function, "__wrapped__"))
    return False
