"""The statements of the notation. Each becomes assignments of the form `name = value`, which `syntax.py` reads.

A step that the text does not name gets its source code as its name, so no variable can refer to it.
"""

from __future__ import annotations

import ast
import builtins
import copy
from collections.abc import Collection, Iterable, Mapping
from itertools import count, islice
from types import ModuleType
from typing import TypeVar

from mpreg_lab.types import StepName
from mpreg_lab.workflow.plan import did_you_mean

from .syntax import (
    UNPACKS,
    ZIP,
    Assignment,
    Kind,
    Source,
    free_names,
    loops_over_result,
    only_selects,
    root_of,
    without_options,
)

N = TypeVar("N", bound=ast.expr | ast.stmt)

_LONGEST_NAME = 60
_VALUE = "<value>"
_ONLY_READING = ("to_", "save", "write", "dump", "export", "plot", "hist", "show", "info")
"""How the names of methods begin that are called for an effect outside of their object."""

_INSTEAD: dict[type[ast.stmt], str] = {
    ast.Import: "imports are not allowed here. Use a separate cell",
    ast.ImportFrom: "imports are not allowed here. Use a separate cell",
    ast.FunctionDef: "functions cannot be defined here. Use a separate cell",
    ast.AsyncFunctionDef: "functions cannot be defined here. Use a separate cell",
    ast.ClassDef: "classes cannot be defined here. Use a separate cell",
    ast.For: "loops are not allowed here. To call a function repeatedly, write name = [function(x) for x in xs]",
    ast.AsyncFor: "loops are not allowed here. To call a function repeatedly, write name = [function(x) for x in xs]",
    ast.AugAssign: "a step is assigned once, with =. Write name = function(...)",
    ast.AnnAssign: "steps have no annotations. Write name = function(...)",
}

_FORBIDDEN: dict[type[ast.AST], str] = {
    ast.NamedExpr: ":= is not allowed here. Assign the value in a separate cell",
    ast.Await: "await is not allowed here. Use a separate cell",
    ast.Yield: "yield is not allowed here",
    ast.YieldFrom: "yield is not allowed here",
}


class Statements:
    """The statements of a text.

    Args:
        variables: The variables of the notebook.

    Raises:
        NotationError: If a statement is invalid.

    Attributes:
        assigned: The assignment of each step and fan-out, in order.
        kinds: The kind of each of them.
        last: The last line, if it names the results to return.
        returned: The names in it, and the members of fan-outs such as `scores[0]`.
    """

    def __init__(self, source: Source, variables: Mapping[str, object]) -> None:
        self._source, self._variables = source, variables
        self.assigned: dict[StepName, Assignment] = {}
        statements = source.tree().body
        last = statements[-1] if statements else None
        self.last = last if isinstance(last, ast.Expr) and not _is_call(last.value) else None
        targets = [target for each in statements if isinstance(each, ast.Assign) for target in each.targets]
        self._named = {name.id for target in targets for name in _stored(target)}
        for position, statement in enumerate(statements):
            if statement is not self.last:
                self._read(statement, islice(statements, position + 1, None))
        self.returned = [] if self.last is None else self._read_last(self.last)
        self.kinds = _kinds(self.assigned)

    def _read(self, statement: ast.stmt, later: Iterable[ast.stmt]) -> None:
        match statement:
            case ast.Expr(value=value) if _is_call(value):
                self._note_change(value, later)
                self._add_unnamed(statement, value)
            case ast.Expr():
                message = "only the last line can name the results to return. Write name = function(...)"
                raise self._source.error(statement, message)
            case ast.Assign(targets=[target], value=value):
                self._assign(statement, target, value)
            case ast.Assign(targets=targets):
                raise self._source.error(targets[1], "a step has one name. Write name = function(...)")
            case _:
                message = _INSTEAD.get(type(statement), "expected a step. Write name = function(...)")
                raise self._source.error(statement, message)

    def _assign(self, statement: ast.stmt, target: ast.expr, value: ast.expr) -> None:
        for part in ast.walk(target):
            if isinstance(part, ast.Attribute | ast.Subscript):
                raise self._source.error(part, "a step needs a plain name. Write name = function(...)")
        if isinstance(target, ast.Name):
            self._add(statement, target, value)
        elif pairs := _side_by_side(target, value):
            for part, item in pairs:
                self._assign(statement, part, item)
        else:
            self._unpack(statement, target, value)

    def _unpack(self, statement: ast.stmt, target: ast.expr, value: ast.expr) -> None:
        """Add a step for the value, and one for each name, in which Python unpacks it."""
        names = [name for name in _stored(target) if name.id != "_"]
        for used in free_names(value):
            is_function = any(isinstance(call, ast.Call) and call.func is used for call in ast.walk(value))
            if not is_function and used.id in {name.id for name in names}:
                raise self._source.refers_to_itself(used)
        is_step = isinstance(value, ast.Name) and value.id in self._named
        whole = value if is_step else self._add_unnamed(statement, value)
        for name in names:
            loop = ast.comprehension(target, ast.List([whole], ast.Load()), [], 0)
            part = ast.Subscript(ast.ListComp(ast.Name(name.id, ast.Load()), [loop]), ast.Constant(0), ast.Load())
            self._add(statement, name, _at(target, copy.deepcopy(part)), text=self._source.segment(target) + UNPACKS)

    def _add_unnamed(self, statement: ast.stmt, value: ast.expr, *, is_plain: bool = False) -> ast.Name:
        """Add a step or fan-out that is named after its source code, and return that name."""
        text = self._source.segment(without_options(value.elt if isinstance(value, ast.ListComp) else value))
        name = free_name(f"({text})" if text.isidentifier() else text, self.assigned)
        self._add(statement, _at(value, ast.Name(name, ast.Store())), value, is_plain=is_plain)
        return _at(value, ast.Name(name, ast.Load()))

    def _add(
        self, statement: ast.stmt, target: ast.Name, value: ast.expr, *, text: str = "", is_plain: bool = False
    ) -> None:
        name = StepName(target.id)
        if name in self.assigned:
            line = self.assigned[name].statement.lineno
            message = f"the step {name!r} is already defined on line {line}. Rename one of them"
            raise self._source.error(target, message, step=name)
        for node in ast.walk(value):
            if isinstance(node, ast.expr) and type(node) in _FORBIDDEN:
                raise self._source.error(node, _FORBIDDEN[type(node)], step=name)
            if isinstance(node, ast.comprehension) and node.is_async:
                raise self._source.error(node.iter, _FORBIDDEN[ast.Await], step=name)
        if isinstance(value, ast.DictComp) and self._is_fan_out(value):
            value = self._add_values(statement, value)
        self.assigned[name] = Assignment(_at(statement, ast.Assign([target], value)), text, is_plain)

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
        values = self._add_unnamed(statement, _at(entries, ast.ListComp(value, entries.generators)), is_plain=is_plain)
        used = frozenset(name.id for name in free_names(entries.key))
        self.assigned[StepName(values.id)] = self.assigned[StepName(values.id)]._replace(key_variables=used)

        names: list[ast.expr] = [ast.Name(name, ast.Store()) for name in variables]
        item = names[0] if len(names) == 1 else ast.Tuple(names, ast.Store())
        pairs = ast.Call(ast.Name(ZIP, ast.Load()), [ast.Name(items_of(values.id), ast.Load()), values], [])
        loop = ast.comprehension(ast.Tuple([item, ast.Name(_VALUE, ast.Store())], ast.Store()), pairs, [], 0)
        return _at(entries, ast.DictComp(entries.key, ast.Name(_VALUE, ast.Load()), [loop]))

    def _is_builtin(self, function: ast.expr) -> bool:
        return isinstance(function, ast.Name) and function.id in vars(builtins) and function.id not in self._variables

    def _has_result(self, value: ast.expr) -> bool:
        return any(name.id in self._named for name in free_names(value))

    # --- lines without a name ---

    def _note_change(self, value: ast.expr, later: Iterable[ast.stmt]) -> None:
        """Say so if a line such as `model.fit(X)` seems to change a value for later lines."""
        match without_options(value):
            case ast.Call(func=ast.Attribute(value=owner, attr=method)) as call if not method.startswith(_ONLY_READING):
                while isinstance(owner, ast.Attribute | ast.Subscript):
                    owner = owner.value
                name = owner.id if isinstance(owner, ast.Name) else ""
                # Others are modules, or the names of registered functions, such as `pkg.save`.
                is_value = name in self._named or not isinstance(self._variables.get(name, ast), ModuleType)
                users = (each for each in later if name in {used.id for used in free_names(each)})
                if is_value and (user := next(users, None)):
                    self._source.doubts.append(
                        f"line {call.lineno}: {self._source.segment(call)} works on a copy of {name!r}, so line "
                        f"{user.lineno} does not see a change. If it"
                        " makes one, write a function that returns the changed value"
                    )

    def _read_last(self, statement: ast.Expr) -> list[ast.expr]:
        value, kinds = statement.value, _kinds(self.assigned)
        returned: list[ast.expr] = []
        for node in value.elts if isinstance(value, ast.Tuple | ast.List) else [value]:
            match node:
                case ast.Name(id=name) if name not in kinds:
                    steps = [each for each in kinds if each in self._named]
                    raise self._source.error(node, f"{name!r} is not a step. {did_you_mean(name, steps, 'Steps: ')}")
                case ast.Name():
                    returned.append(node)
                case ast.Subscript(value=ast.Name(id=name)) if kinds.get(name) == "group" and not isinstance(
                    node.slice, ast.Slice
                ):
                    returned.append(node)
                case _ if not isinstance(node, ast.Starred) and (self._has_result(node) or _is_call(node)):
                    returned.append(self._add_unnamed(statement, node))
                case _:
                    message = "expected the names of steps whose results to return, such as report, summary"
                    raise self._source.error(node, message)
        return returned


def free_name(text: str, taken: Collection[str]) -> StepName:
    """Return the name for a step that the text does not name: its source code, shortened and made unique."""
    short = text if len(text) <= _LONGEST_NAME else text[: _LONGEST_NAME - 1] + "…"
    return StepName(next(name for n in count(1) if (name := short if n == 1 else f"{short} ({n})") not in taken))


def items_of(fan_out: str) -> StepName:
    """Return the name by which a dict refers to the values of the loop variables of its fan-out."""
    return StepName(f"<items of {fan_out}>")


def _kinds(assigned: Mapping[StepName, Assignment]) -> dict[str, Kind]:
    """Return the kind of each step and fan-out."""
    kinds: dict[str, Kind] = dict.fromkeys(assigned, "step")
    fan_outs = {}
    for name, (statement, _, is_plain, key_variables) in assigned.items():
        value = statement.value
        if key_variables is not None:
            kinds[items_of(name)] = "step"
        if isinstance(value, ast.ListComp) and (key_variables is not None or not only_selects(value, assigned)):
            fan_outs[name], kinds[name] = value, "list" if is_plain else "group"
    changed = True
    while changed:
        found = [name for name, value in fan_outs.items() if kinds[name] == "group" and loops_over_result(value, kinds)]
        kinds.update(dict.fromkeys(found, "list"))
        changed = bool(found)
    return kinds


def _side_by_side(target: ast.expr, value: ast.expr) -> list[tuple[ast.expr, ast.expr]]:
    """Return the names and the values of a line such as `a, b = f(), g()`. Empty for other lines."""
    if not isinstance(target, ast.Tuple | ast.List) or not isinstance(value, ast.Tuple | ast.List):
        return []
    is_fixed = not any(isinstance(part, ast.Starred) for part in (*target.elts, *value.elts))
    return list(zip(target.elts, value.elts, strict=True)) if is_fixed and len(target.elts) == len(value.elts) else []


def _is_call(value: ast.expr) -> bool:
    while isinstance(value, ast.BinOp):
        value = value.left
    return isinstance(value, ast.Call | ast.ListComp | ast.DictComp)


def _stored(target: ast.expr) -> list[ast.Name]:
    return [node for node in ast.walk(target) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]


def _at(place: ast.expr | ast.stmt, node: N) -> N:
    """Give a new node, and its new parts, the position of another one."""
    return ast.fix_missing_locations(ast.copy_location(node, place))
