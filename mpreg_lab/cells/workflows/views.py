"""Lines such as `part = array[:2]`. A step returns a copy, so the notebook takes the part again from the result."""

from __future__ import annotations

import ast
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from numbers import Number
from types import CodeType, ModuleType
from typing import Any

from mpreg_lab.cells.reading.objects import is_array, overlap

from .damage import Apart
from .flow import Flow, Statement
from .rewriting import only_looks_up

_PLAIN = (list, tuple, dict, str, Number, slice, ModuleType, type(None))


@dataclass
class View:
    """An assignment whose variables may be parts of others when the cell has ended.

    Attributes:
        names: Those of its variables that no later line assigns again.
        wholes: The variables that they may be parts of.
        code: The statement. None if running it again would do work, or give something else.
        reads: The variables that it needs.
        changed: Those of all these variables that later lines may change in place.
        constants: The values of the variables that are no results.
    """

    line: int
    names: Collection[str]
    wholes: Collection[str]
    code: CodeType | None
    reads: Collection[str]
    changed: Collection[str]
    constants: dict[str, Any] = field(default_factory=dict)

    def restore(self, values: dict[str, Any]) -> None:
        """Replace the copies among the final values of a cell."""
        parts = self._parts(self.constants | values)
        for name in filter(values.__contains__, self.names):
            copy = values[name]
            if name in parts and self._is_same(parts[name], copy):
                values.update({alias: parts[name] for alias, value in values.items() if value is copy})

    def doubts(self, values: dict[str, Any]) -> list[Apart]:
        """Return each array that has stayed a copy. No node sees the views within one result."""
        known = self.constants | values
        messages = []
        for name in self.names:
            if is_array(copy := values.get(name)):
                wholes = [each for each in self.wholes if _is_apart(copy, known.get(each))]
                messages += [Apart(self.line, copied_view(f"line {self.line}", name, whole)) for whole in wholes[:1]]
        return messages

    def _parts(self, known: Mapping[str, Any]) -> dict[str, Any]:
        """Run the statement again, and return its variables. Empty if that could run code of other classes."""
        given = {name: known[name] for name in self.reads if name in known}
        if self.code is None or not all(is_array(each) or isinstance(each, _PLAIN) for each in given.values()):
            return {}
        # Only an array keeps its parts when it is changed. Other values that share parts come from one step.
        if all(is_array(known.get(name)) for name in self.changed):
            with suppress(Exception):  # A result can be missing, and the notation has lookups that Python refuses.
                exec(self.code, given)  # noqa: S102  # a statement that the caller wrote
                return given
        return {}

    def _is_same(self, part: Any, copy: Any) -> bool:
        if type(part) is not type(copy):
            return False
        if not is_array(copy):
            return copy is not None and not isinstance(copy, str | Number)
        return bool(part.shape == copy.shape and (not self.changed or part.tobytes() == copy.tobytes()))


def copied_view(place: str, name: str, whole: str) -> str:
    """Return the message for a variable that does not share its memory with another one."""
    return f"{place}: {name!r} may be a view of {whole!r} in Python, but is a copy here"


def _is_apart(part: Any, whole: Any) -> bool:
    """Whether an array could be a view of a value, and is none."""
    if not is_array(whole) or part.dtype != whole.dtype or not 0 < part.size <= whole.size or overlap(part, whole):
        return False
    if part.dtype.hasobject:
        return True
    return all(item != item or (whole == item).any() for item in (part.flat[0], part.flat[-1]))  # NaN equals nothing.


def views_of(flow: Flow) -> list[View]:
    """Return the views among the statements of a cell, in order."""
    views = []
    rebound: set[str] = set()
    changed: set[str] = set()
    joined = {other for each in flow.steps if each.joined for other in (each, *each.joined)}
    for each in reversed(flow.steps):
        effects, node = each.effects, each.node
        names = [name for name in effects.assigns if name not in rebound and name.isidentifier()]
        rebound |= effects.assigns.keys() - _augmented(node)
        wholes = [name for name in each.wholes if name not in rebound]
        if isinstance(node, ast.Assign) and names and wholes:
            code = None
            if only_looks_up(node) and rebound.isdisjoint(effects.reads) and not _has_options(each):
                code = compile(ast.fix_missing_locations(ast.Module([node], [])), "<view>", "exec", dont_inherit=True)
            is_slice = isinstance(getattr(node.value, "slice", None), ast.Slice)
            if only_looks_up(node) or effects.called or is_slice:
                touched = changed & {*effects.reads, *names} | {*(names if each in joined else ())}
                views.append(View(node.lineno, names, wholes, code, list(effects.reads), touched))
        elif wholes and (parts := list(filter(_looked_up(node).__contains__, names))):
            views.append(View(node.lineno, parts, wholes, None, list(effects.reads), set()))
        changed.update(each.outputs)
    return views[::-1]


def _looked_up(statement: ast.stmt) -> set[str]:
    """Return the variables of lines such as `row = grid[i]` inside a compound statement."""
    lines = [each for each in ast.walk(statement) if isinstance(each, ast.Assign) and only_looks_up(each)]
    return {ast.unparse(each.targets[0]) for each in lines if isinstance(each.value, ast.Subscript)}


def _augmented(statement: ast.stmt) -> set[str]:
    """Return the variables in lines such as `a += 1`, which change an array in place."""
    return {ast.unparse(each.target) for each in ast.walk(statement) if isinstance(each, ast.AugAssign)}


def _has_options(statement: Statement) -> bool:
    """Whether a lookup may find something else than in Python, as in a fan-out that leaves out failed items."""
    makers = [version.maker for version in statement.inputs.values() if version]
    return any(each.written.options for each in (statement, *(each for each in makers if each.written.is_fan_out)))
