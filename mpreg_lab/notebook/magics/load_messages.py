"""What `%%mpreg_load` says about its cell, where a request differs from running the cell again and again."""

from __future__ import annotations

import ast
import re
from collections.abc import Collection, Iterator, Mapping
from numbers import Number

from mpreg_lab.notebook.workflow.building import BuiltWorkflow
from mpreg_lab.support.global_generators import seeded_by_name
from mpreg_lab.view.formats.style import line, listed

_GENERATORS = {("random", "Random"), ("numpy", "Generator"), ("numpy", "RandomState"), ("torch", "Generator")}
_GENERATORS |= {("faker", "Faker")}
_TAKES_ONE = ("pop", "popleft", "popitem")
_REMEDY = "To give each request another value, use --each"
_ASSIGN = re.compile(r",? or remove --no-assign\b[^.\n]*|\. Remove --no-assign\b[^.\n]*")


def without_assign(text: str) -> str:
    """Remove the advice of workflow cells about an option that a load test does not have."""
    return _ASSIGN.sub("", text)


def about_values(built: BuiltWorkflow, varied: Collection[str]) -> Iterator[str]:
    """Yield a message for each call, draw and counter that gives all requests the same value.

    Args:
        varied: The variables of `--each`.
    """
    read = built.read
    nested = list(read.draft.nested())
    if calls := [line(call.text, 40) for call in nested]:
        is_same = not varied  # Otherwise, they run again for each value.
        yield (
            f"{listed(calls, 3)} ran in the notebook, before the load{', so all requests get the same value' * is_same}"
            ". To include such a call in each request, give it a line of its own"
        )
    try:
        statements = ast.parse(read.cell.text).body
    except SyntaxError:
        return
    here = {(part.lineno, part.id) for call in nested for part in ast.walk(call.node) if isinstance(part, ast.Name)}
    outer = {name: read.cell.variables.get(name) for name in read.mentioned.read if name not in varied}
    told: set[str] = set()
    for statement in statements:
        for name in sorted(_advanced(statement, outer) - told):
            if (statement.lineno, name) not in here:
                told.add(name)
                yield (
                    f"line {statement.lineno}: each request starts with a copy of {name!r} as it is now, so all get "
                    f"the same value. {_REMEDY}"
                )
        for call in (part for part in ast.walk(statement) if isinstance(part, ast.Call)):
            is_fixed = bool(call.args) and not _names(call) & set(varied)
            name = ast.unparse(call.func)
            if is_fixed and (seeded_by_name(name) or name.endswith(("default_rng", "Random"))):
                yield f"line {statement.lineno}: each request repeats this seed, and draws the same values. {_REMEDY}"


def _advanced(statement: ast.stmt, outer: Mapping[str, object]) -> set[str]:
    """Return the variables of the notebook from whose copies a statement takes a next value."""
    found = {name for name in _names(statement) & outer.keys() if _has_position(outer[name])}
    for part in ast.walk(statement):
        match part:
            case ast.Call(func=ast.Attribute(value=ast.Name(id=name), attr=method)) if method in _TAKES_ONE:
                found.add(name)
            case ast.AugAssign(target=ast.Name(id=name)) if isinstance(outer.get(name), Number):
                found.add(name)
            case ast.Assign(targets=[ast.Name(id=name)], value=value) if isinstance(outer.get(name), Number):
                found.update({name} & _names(value))
    return found & outer.keys()


def _has_position(value: object) -> bool:
    kinds = {(kind.__module__.partition(".")[0], kind.__name__) for kind in type(value).__mro__}
    return isinstance(value, Iterator) or (bool(kinds & _GENERATORS) and ("random", "SystemRandom") not in kinds)


def _names(node: ast.AST) -> set[str]:
    return {part.id for part in ast.walk(node) if isinstance(part, ast.Name)}
