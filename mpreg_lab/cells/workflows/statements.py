"""The statements of the notation. Each becomes assignments of the form `name = value`, which `syntax.py` reads.

A step that the text does not name gets its source code as its name, so no variable can refer to it.
"""

from __future__ import annotations

import ast
import builtins
from collections import ChainMap
from collections.abc import Collection, Mapping
from itertools import count
from typing import Any

from mpreg_lab.cells.reading.scopes import free_names, root_of
from mpreg_lab.cells.reading.trees import at, copied_tree, has_only_names, target_of
from mpreg_lab.types import StepName
from mpreg_lab.workflow.steps.blocks import UNPACKS

from .syntax import (
    ZIP,
    Assignment,
    Kind,
    PlainPython,
    Source,
    loops_over_result,
    only_selects,
    without_options,
)

_LONGEST_NAME = 60
_VALUE = "<value>"


class Statements:
    """The statements of a text.

    Args:
        variables: The variables of the notebook.
        lists_late: Whether a step must list the items of a fan-out, because that has to wait for other steps.

    Raises:
        PlainPython: If a statement is no line of the notation.

    Attributes:
        assigned: The assignment of each step and fan-out, in order.
        kinds: The kind of each of them.
        visible: The kinds of the names that their values can use.
        last: The last line, if it names the results to return.
        returned: The names in it, and the members of fan-outs such as `scores[0]`.
    """

    def __init__(self, source: Source, variables: Mapping[str, object], *, lists_late: bool = False) -> None:
        self._lists_late = lists_late
        self._source, self._variables = source, variables
        self.assigned: dict[StepName, Assignment] = {}
        self.kinds: dict[str, Kind] = {}
        self.visible: dict[str, Kind] = {}
        self.last: ast.Expr | None = None
        self.returned: list[ast.expr] = []
        self._named: Collection[str] = ()
        self._targets: Mapping[str, StepName] = {}
        self._taken: Collection[str] = self.assigned

    def read_one(
        self,
        statement: ast.stmt,
        seen: dict[str, Kind],
        targets: Mapping[str, StepName],
        taken: dict[str, Kind],
        *,
        is_last: bool,
    ) -> None:
        """Read a statement.

        Args:
            seen: The kinds of the names that mean steps in its value.
            targets: The step for each name that it assigns.
            taken: The steps of other statements.
        """
        self._named, self.visible, self._targets = set(seen), seen, targets
        self._taken = ChainMap[Any, Any](self.assigned, taken)
        self._read(statement, is_last=is_last)
        if not self.assigned.keys() >= {*targets.values()}:
            raise PlainPython
        self._find_kinds()

    def _find_kinds(self) -> None:
        hidden = set(self._targets.values())

        def note(name: str, kind: Kind) -> None:
            self.kinds[name] = kind
            if name not in hidden:
                self.visible[name] = kind

        for name in self.assigned:
            note(name, "step")
        fan_outs = {}
        for name, (statement, _, is_plain, key_variables) in self.assigned.items():
            value = statement.value
            if key_variables is not None:
                note(items_of(name), "step")
            if isinstance(value, ast.ListComp) and (key_variables is not None or not only_selects(value, self.visible)):
                fan_outs[name] = value
                note(name, "list" if is_plain or self._lists_late else "group")
        while found := [name for name, value in fan_outs.items() if loops_over_result(value, self.visible)]:
            for name in found:
                del fan_outs[name]
                note(name, "list")

    def _read(self, statement: ast.stmt, *, is_last: bool) -> None:
        match statement:
            case ast.Expr(value=value) if is_call(value):
                self._add_unnamed(statement, value)
            case ast.Expr() if is_last:
                self.last, self.returned = statement, self._read_last(statement)
            case ast.Assign(targets=[target], value=value):
                self._assign(statement, target, value)
            case _:
                raise PlainPython

    def _assign(self, statement: ast.stmt, target: ast.expr, value: ast.expr) -> None:
        if not has_only_names(target):
            raise PlainPython
        if isinstance(target, ast.Name):
            self._add(statement, target, value)
        elif pairs := _side_by_side(target, value):
            for part, item in pairs:
                self._assign(statement, part, item)
        else:
            self._unpack(statement, target, value)

    def _unpack(self, statement: ast.stmt, target: ast.expr, value: ast.expr) -> None:
        """Add a step for the value, and one for each name, in which Python unpacks it."""
        names = list({name.id: name for name in _stored(target)}.values())
        for used in free_names(value):
            is_function = any(isinstance(call, ast.Call) and call.func is used for call in ast.walk(value))
            if not is_function and used.id in {name.id for name in names}:
                raise PlainPython
        is_step = isinstance(value, ast.Name) and value.id in self._named
        whole = value if is_step else self._add_unnamed(statement, value)
        for name in names:
            loop = ast.comprehension(target, ast.List([whole], ast.Load()), [], 0)
            part = ast.Subscript(ast.ListComp(ast.Name(name.id, ast.Load()), [loop]), ast.Constant(0), ast.Load())
            self._add(statement, name, at(target, copied_tree(part)), text=self._source.segment(target) + UNPACKS)

    def _add_unnamed(self, statement: ast.stmt, value: ast.expr, *, is_plain: bool = False) -> ast.Name:
        """Add a step or fan-out that is named after its source code, and return that name."""
        text = self._source.segment(without_options(value.elt if isinstance(value, ast.ListComp) else value))
        name = free_name(f"({text})" if text.isidentifier() else text, self._taken)
        self._add(statement, at(value, ast.Name(name, ast.Store())), value, is_plain=is_plain)
        return at(value, ast.Name(name, ast.Load()))

    def _add(
        self, statement: ast.stmt, target: ast.Name, value: ast.expr, *, text: str = "", is_plain: bool = False
    ) -> None:
        name = self._targets.get(target.id, StepName(target.id))
        if name in self.assigned:
            raise PlainPython
        for node in ast.walk(value):
            if isinstance(node, ast.NamedExpr | ast.Await | ast.Yield | ast.YieldFrom) or getattr(
                node, "is_async", False
            ):
                raise PlainPython
        if isinstance(value, ast.DictComp) and self._is_fan_out(value):
            value = self._add_values(statement, value)
        self.assigned[name] = Assignment(at(statement, ast.Assign([target], value)), text, is_plain)

    # --- dicts ---

    def _is_fan_out(self, entries: ast.DictComp) -> bool:
        """Whether a dict has work for each item. `{key: round(value) for ...}` over a result is one step."""
        functions = [call.func for call in ast.walk(entries.value) if isinstance(call, ast.Call)]
        return not self._has_result(entries) or not all(map(self._is_builtin, functions))

    def _add_values(self, statement: ast.stmt, entries: ast.DictComp) -> ast.expr:
        """Add the fan-out for the values of a dict. Return an expression that pairs them with the keys."""
        value, targets = entries.value, [name for loop in entries.generators for name in _stored(loop.target)]
        variables = list(dict.fromkeys(name.id for name in targets))
        root = root_of(value.func) if isinstance(value, ast.Call) else None
        known = self._variables, self._named, variables, vars(builtins)
        is_registered = isinstance(root, ast.Name) and not any(root.id in names for names in known)
        # Without the parts that only the notation has, it must give the same value as an expression of one step.
        is_plain = self._has_result(entries) and without_options(value) is value and not is_registered
        values = self._add_unnamed(statement, at(entries, ast.ListComp(value, entries.generators)), is_plain=is_plain)
        used = frozenset(name.id for name in free_names(entries.key))
        self.assigned[StepName(values.id)] = self.assigned[StepName(values.id)]._replace(key_variables=used)

        item = target_of(variables)
        pairs = ast.Call(ast.Name(ZIP, ast.Load()), [ast.Name(items_of(values.id), ast.Load()), values], [])
        loop = ast.comprehension(ast.Tuple([item, ast.Name(_VALUE, ast.Store())], ast.Store()), pairs, [], 0)
        return at(entries, ast.DictComp(entries.key, ast.Name(_VALUE, ast.Load()), [loop]))

    def _is_builtin(self, function: ast.expr) -> bool:
        return isinstance(function, ast.Name) and function.id in vars(builtins) and function.id not in self._variables

    def _has_result(self, value: ast.expr) -> bool:
        return any(name.id in self._named for name in free_names(value))

    # --- the last line ---

    def _read_last(self, statement: ast.Expr) -> list[ast.expr]:
        self._find_kinds()
        value, kinds = statement.value, self.visible
        returned: list[ast.expr] = []
        for node in value.elts if isinstance(value, ast.Tuple | ast.List) else [value]:
            match node:
                case ast.Name(id=name) if name not in kinds:
                    raise PlainPython
                case ast.Name():
                    returned.append(node)
                case ast.Subscript(value=ast.Name(id=name)) if kinds.get(name) == "group" and not (
                    isinstance(node.slice, ast.Slice) or self._has_result(node.slice)
                ):
                    returned.append(node)
                case _ if not isinstance(node, ast.Starred) and (self._has_result(node) or is_call(node)):
                    returned.append(self._add_unnamed(statement, node))
                case _:
                    raise PlainPython
        return returned


def free_name(text: str, taken: Collection[str]) -> StepName:
    """Return the name for a step that the text does not name: its source code, shortened and made unique."""
    short = text if len(text) <= _LONGEST_NAME else text[: _LONGEST_NAME - 1] + "…"
    return StepName(next(name for n in count(1) if (name := short if n == 1 else f"{short} ({n})") not in taken))


def items_of(fan_out: str) -> StepName:
    """Return the name by which a dict refers to the values of the loop variables of its fan-out."""
    return StepName(f"<items of {fan_out}>")


def _side_by_side(target: ast.expr, value: ast.expr) -> list[tuple[ast.expr, ast.expr]]:
    """Return the names and the values of a line such as `a, b = f(), g()`. Empty for other lines."""
    if not isinstance(target, ast.Tuple | ast.List) or not isinstance(value, ast.Tuple | ast.List):
        return []
    is_fixed = not any(isinstance(part, ast.Starred) for part in (*target.elts, *value.elts))
    return list(zip(target.elts, value.elts, strict=True)) if is_fixed and len(target.elts) == len(value.elts) else []


def is_call(value: ast.expr) -> bool:
    """Whether an expression begins with a call or a fan-out."""
    while isinstance(value, ast.BinOp):
        value = value.left
    return isinstance(value, ast.Call | ast.ListComp | ast.DictComp)


def _stored(target: ast.expr) -> list[ast.Name]:
    return [node for node in ast.walk(target) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]
