"""Which names the cells of a notebook take from each other, judged by their texts alone.

    df = load(path)             # The first cell reads load and path, and leaves the value df.
    df.dropna(inplace=True)     # The second reads df, and leaves a change of it.
    part = df.sample(5)         # The third reads df and the seed.

`effects.Reader` looks at the objects of a cell that is about to run. These cells may have run long ago, and their
objects may be gone. A mistake here costs a mark in `%mpreg graph`, and never a result. So a change counts only if the
text shows it, according to the judge in `libraries.calls`.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from mpreg_lab.libraries import conventions
from mpreg_lab.libraries.calls import (
    CallShape,
    Certainty,
    arguments_of,
    change_of_owner,
    changed_arguments,
    draw_of,
    draws_later,
    is_command,
    shape_of,
    shows,
)

from .scopes import IN_QUERY, assigned_names, outer_names
from .trees import Comprehension, all_names

SEED = "the seed"
"""Stands for the global random generators among the names."""

Kind = Literal["import", "code", "value", "change", "item"]
"""How a name gets its value. A change is made in place, and an item is the variable of a loop."""


class Write(NamedTuple):
    """The last assignment or change of a name in a cell.

    Attributes:
        formula: A hash of the code, if equal code and sources give an equal value. Otherwise None.
        sources: The names of other cells that the formula uses.
        calls: The last names of the functions that the statement calls.
        is_optional: Whether it is below an `if`.
    """

    kind: Kind
    formula: int | None = None
    sources: frozenset[str] = frozenset()
    calls: frozenset[str] = frozenset()
    is_optional: bool = False


@dataclass
class PassedNames:
    """The names that a cell reads before it assigns them, also in functions, and those that it leaves.

    Attributes:
        late: The global variables that its functions read.
        keys: The texts with which it indexes each name, as in `run["rows"]`.
        needs: For each name that it leaves, the names in the statements that write it.
        streams: The names whose values advance when it uses them: iterators, and random generators with a seed.
        overridden: The names that it assigns below an `if` without `else`, outside of loops.
        deleted: The variables that it deletes in the end.
    """

    reads: set[str] = field(default_factory=set)
    late: set[str] = field(default_factory=set)
    writes: dict[str, Write] = field(default_factory=dict)
    keys: dict[str, set[str]] = field(default_factory=dict)
    needs: dict[str, set[str]] = field(default_factory=dict)
    streams: set[str] = field(default_factory=set)
    overridden: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)

    def unrelated_to(self, name: str) -> set[str]:
        """Return the names that the cell only reads for its other results."""
        needed = [name]
        for each in needed:
            needed += self.needs.get(each, set()).difference(needed)
        return self.reads.difference(needed) if name in self.needs else set()


@dataclass
class _Facts:
    """What is known about the value of a name.

    Attributes:
        late: The global variables that its code reads when it is called.
        changes: The global variables that a call assigns or changes.
        changed_arguments: The positions and names of the parameters that a call changes.
        holds: The variables whose objects it is or contains, as after `both = [train, test]`.
    """

    is_import: bool = False
    is_class: bool = False
    is_stream: bool = False
    late: set[str] = field(default_factory=set)
    changes: set[str] = field(default_factory=set)
    changed_arguments: set[int | str] = field(default_factory=set)
    holds: set[str] = field(default_factory=set)


_NO_FACTS = _Facts()


class NotebookReader:
    """Reads cells in the order in which they have run, and remembers their functions and aliases."""

    def __init__(self) -> None:
        self._facts: dict[str, _Facts] = {}
        self._found = PassedNames()
        self._is_optional = False
        self._used: set[str] = set()
        """The names that the current statement reaches."""

    def read(self, tree: ast.Module, *, assigns: bool = True) -> PassedNames:
        """Return the names of the next cell.

        Args:
            assigns: Whether they become variables of the notebook.
        """
        before = self._facts.copy()
        self._found = PassedNames()
        self._is_optional = False
        for statement in tree.body:
            if statement is tree.body[-1] and isinstance(statement, ast.Expr):
                self._visit(statement.value)  # It may be there only for its value.
                self._shown_call(statement.value)
            else:
                self._statement(statement)
        if not assigns:
            self._facts |= before
        return self._found

    def _of(self, name: str) -> _Facts:
        return self._facts.get(name, _NO_FACTS)

    def _statement(self, node: ast.stmt) -> None:
        """Read a statement at the top of a cell. Only these have formulas."""
        writes = self._found.writes
        before = writes.copy()
        self._used = set()
        self._visit(node)
        parts = list(_evaluated(node))
        calls = frozenset(_last_name(each.func) for each in parts if isinstance(each, ast.Call))
        used = {each.id for each in parts if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)}
        own = [before[name] for name in sorted(used & before.keys())]
        formula = None
        if _is_repeatable(node, calls) and all(each.formula is not None for each in own):
            formula = hash((ast.dump(node), *[each.formula for each in own]))
        sources = frozenset(used - before.keys()).union(*[each.sources for each in own])
        for name, write in writes.items():
            if write is not before.get(name) and write.kind != "import":
                writes[name] = write._replace(formula=formula, sources=sources, calls=calls)
                self._found.needs.setdefault(name, set()).update(self._used)
                if write.is_optional and isinstance(node, ast.If) and not node.orelse:
                    self._found.overridden.add(name)

    def _visit(self, node: ast.AST) -> None:
        match node:
            case ast.Name(ctx=ast.Load()):
                self._use(node.id)
            case ast.Name(ctx=ast.Store()):
                self._bind(node.id, "value")
            case ast.Name():
                self._found.deleted.add(node.id)
            case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                self._visit_all(ast.iter_child_nodes(node))
                self._change(_owner(node))
            case ast.Subscript(ast.Name(name), ast.Constant(str(key))):
                self._use(name)
                self._found.keys.setdefault(name, set()).add(key)
            case ast.Call():
                self._call(node)
            case ast.Expr(ast.Call() as call):
                self._call(call, is_unused=True)
            case ast.Lambda():
                self._use_all(outer_names(node))
            case _ if isinstance(node, Comprehension):
                self._comprehension(node)
            case _:
                self._visit_binding(node)

    def _visit_binding(self, node: ast.AST) -> None:
        match node:
            case ast.Assign():
                self._assign(node.targets, node.value, "value")
            case ast.AnnAssign() | ast.NamedExpr():
                if node.value is not None:
                    self._assign([node.target], node.value, "value")
            case ast.AugAssign(ast.Name(name)):
                self._visit(node.value)
                self._use(name)
                self._found.writes[name] = Write("change")
            case ast.For() | ast.AsyncFor():
                self._assign([node.target], node.iter, "item")
                self._visit_all([*node.body, *node.orelse])
            case ast.If():
                was_optional = self._is_optional
                self._is_optional = True
                self._visit_all(ast.iter_child_nodes(node))
                self._is_optional = was_optional
            case ast.Import() | ast.ImportFrom():
                self._import(node)
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                self._define(node)
            case _:
                self._visit_all(ast.iter_child_nodes(node))

    def _visit_all(self, nodes: Iterable[ast.AST]) -> None:
        for node in nodes:
            self._visit(node)

    def _use_all(self, names: Iterable[str]) -> None:
        for name in names:
            self._use(name)

    def _use(self, name: str) -> None:
        reached = self._reached(name, "late")
        self._found.late.update(reached[1:])
        for each in {held for start in reached for held in self._reached(start, "holds")}:
            self._used.add(each)
            if each not in self._found.writes:
                self._found.reads.add(each)
                if each == SEED or self._of(each).is_stream:
                    self._found.streams.add(each)

    def _reached(self, name: str, link: Literal["late", "holds"]) -> list[str]:
        """Return a name, followed by those that it leads to."""
        found = [name]
        for each in found:
            found += getattr(self._of(each), link).difference(found)
        return found

    def _bind(self, name: str, kind: Kind, facts: _Facts = _NO_FACTS) -> None:
        self._found.deleted.discard(name)
        earlier = self._found.writes.pop(name, None)
        is_optional = self._is_optional and (earlier is None or earlier.is_optional)
        self._found.writes[name] = Write(kind, is_optional=is_optional)
        is_known = name in self._facts
        self._facts[name] = facts
        for other in self._facts.values() if is_known else ():
            other.holds.discard(name)

    def _change(self, name: str) -> None:
        for each in self._reached(name, "holds") if name else ():
            self._use(each)
            earlier = self._found.writes.get(each)
            is_new = earlier is not None and earlier.kind in ("value", "item")
            self._found.writes[each] = Write(earlier.kind if earlier and is_new else "change")

    def _assign(self, targets: list[ast.expr], value: ast.expr, kind: Kind) -> None:
        if not isinstance(value, ast.Lambda):
            self._visit(value)
        late = set[str]()
        parts = list(ast.walk(value))
        # The result of a call rarely keeps the functions that have computed it.
        keeps_code = not isinstance(value, ast.Call) or conventions.keeps_arguments(_last_name(value.func))
        called = {each.func for each in parts if isinstance(each, ast.Call)}
        for each in parts if keeps_code else ():
            if isinstance(each, ast.Lambda):
                late |= outer_names(each)
            elif isinstance(each, ast.Name) and (each not in called or self._of(each.id).is_class):
                late |= self._of(each.id).late
        holds = {name for name in _held(value) if not self._of(name).is_import}
        for target in targets:
            is_stream = kind == "value" and isinstance(target, ast.Name) and _is_stream(value)
            self._visit(target)
            for name in assigned_names(target):
                self._bind(name, kind, _Facts(is_stream=is_stream, late=late, holds=holds.copy()))

    def _comprehension(self, node: Comprehension) -> None:
        self._use_all(outer_names(node))
        local = all_names(*[each.target for each in ast.walk(node) if isinstance(each, ast.comprehension)])
        for each in ast.walk(node):
            if isinstance(each, ast.Call):
                shape = _shape_of(each, is_unused=False)
                self._note_draw(shape)
                for name in self._changed_by(each, shape) - local:
                    self._change(name)

    def _import(self, node: ast.Import | ast.ImportFrom) -> None:
        for alias in node.names:
            (name,) = assigned_names(alias)
            origin = getattr(node, "module", ""), alias.name if alias.asname else name
            self._facts[name] = _Facts(is_import=True)
            self._found.writes[name] = Write("import", hash(origin))

    def _define(self, node: ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) -> None:
        names = [each for each in _evaluated(node) if isinstance(each, ast.Name)]
        self._use_all(each.id for each in names if isinstance(each.ctx, ast.Load))
        facts = _Facts(is_class=isinstance(node, ast.ClassDef), late=set(outer_names(node)))
        body = NotebookReader()
        body._facts = {name: each for name, each in self._facts.items() if name in facts.late and not each.holds}
        body._visit_all(node.body)
        writes = body._found.writes
        facts.late |= body._found.reads & {SEED}
        facts.changes = writes.keys() & (facts.late | {SEED})
        facts.late -= {name for name in facts.changes - body._found.reads if not writes[name].is_optional}
        if not isinstance(node, ast.ClassDef):
            for position, parameter in enumerate([*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]):
                if parameter.arg in writes and writes[parameter.arg].kind == "change":
                    facts.changed_arguments |= {position, parameter.arg}
        self._bind(node.name, "code", facts)

    def _call(self, node: ast.Call, *, is_unused: bool = False) -> None:
        self._visit_all(ast.iter_child_nodes(node))
        name = _last_name(node.func)
        for each in ast.walk(node) if name in ("query", "eval") else ():
            if isinstance(each, ast.Constant) and isinstance(each.value, str):
                self._use_all(IN_QUERY.findall(each.value))
        shape = _shape_of(node, is_unused=is_unused)
        changed = self._changed_by(node, shape)
        if draw_of(shape).seeds >= Certainty.POSSIBLE or SEED in changed:
            self._bind(SEED, "value")
        self._note_draw(shape)
        for variable in changed - {SEED}:
            if variable in self._of(name).changes - self._of(name).late:
                self._bind(variable, "value")
            else:
                self._change(variable)

    def _shown_call(self, node: ast.expr) -> None:
        """Note the change of a last line such as `rows.sort()`."""
        if isinstance(node, ast.Call) and is_command(_last_name(node.func)) >= Certainty.POSSIBLE:
            self._call(node, is_unused=True)

    def _note_draw(self, shape: CallShape) -> None:
        if draw_of(shape).certainty >= Certainty.POSSIBLE or draws_later(shape):
            self._use(SEED)

    def _changed_by(self, node: ast.Call, shape: CallShape) -> set[str]:
        """Return the variables that a call visibly changes."""
        arguments = arguments_of(node)
        facts = self._of(shape.name) if isinstance(node.func, ast.Name) else _NO_FACTS
        places = {*changed_arguments(shape, Certainty.LIKELY), *facts.changed_arguments}
        changed = facts.changes | {_owner(arguments[place]) for place in places if place in arguments}
        # A call that stands alone and shows nothing is there for a change, be it that of a file or a client.
        threshold = Certainty.POSSIBLE if shape.is_unused and not shows(shape.name) else Certainty.CERTAIN
        if change_of_owner(shape).certainty >= threshold:
            changed.add(_owner(node.func))
        return {each for each in changed if not self._of(each).is_import}


def _shape_of(node: ast.Call, *, is_unused: bool) -> CallShape:
    """Any attribute may be a method. That of something called `random` is taken for a function of such a module."""
    name = _last_name(node.func)
    owner = node.func.value if isinstance(node.func, ast.Attribute) else None
    origin = f"random.{name}" if owner and _last_name(owner) == "random" else ""
    return shape_of(node, name, origin, is_method=owner is not None, is_unused=is_unused)


def _last_name(node: ast.expr) -> str:
    return str(getattr(node, "attr", None) or getattr(node, "id", ""))


def _is_stream(node: ast.expr) -> bool:
    """A random generator without a seed gives other numbers in each run from the top, so its state does not matter."""
    if isinstance(node, ast.Call) and (node.args or node.keywords):
        name = _last_name(node.func)
        is_method = isinstance(node.func, ast.Attribute)
        if is_method and hasattr(builtins, name):  # `df.map(f)` is a table.
            return False
        return bool(conventions.is_iterator(name) or conventions.combines_lazily(name))
    return isinstance(node, ast.GeneratorExp)


def _owner(node: ast.expr) -> str:
    """Return the variable in code such as `df.loc[rows]` or `groups.get(key)`. Empty: it begins with something else."""
    while True:
        match node:
            case ast.Attribute(owner) | ast.Subscript(owner):
                node = owner
            case ast.Call(ast.Attribute(owner, method)) if conventions.takes_part(method):
                node = owner
            case _:
                return node.id if isinstance(node, ast.Name) else ""


def _held(node: ast.AST) -> Iterator[str]:
    """Yield the variables whose objects the value of an expression is or contains."""
    parts: list[ast.expr] = []
    match node:
        case ast.Name():
            yield node.id
        case ast.List() | ast.Tuple():
            parts = node.elts
        case ast.Dict():
            parts = node.values
        case ast.Call() if conventions.passes_items(_last_name(node.func)):
            parts = [node.func.value] if isinstance(node.func, ast.Attribute) else node.args
    for part in parts:
        yield from _held(part)


def _evaluated(statement: ast.stmt) -> Iterator[ast.AST]:
    """Yield the parts of a statement, without the bodies of its functions."""
    todo: list[ast.AST] = [statement]
    for node in todo:
        yield node
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            todo += [node.args, *getattr(node, "decorator_list", ())]
        else:
            todo += ast.iter_child_nodes(node)


def _is_repeatable(node: ast.stmt, calls: Iterable[str]) -> bool:
    """Whether a statement has equal effects if the names that it uses are equal."""
    if isinstance(node, ast.Assign | ast.AnnAssign | ast.Expr):
        return all(conventions.makes_constant(name) or conventions.seeds(name) for name in calls)
    return isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
