"""Finds the variables that a cell may use when it runs, so that those which are pending can be fetched first.

    def report():           # Uses nothing yet.
        print(total, rows)
    rows = []               # Uses nothing.
    report()                # Uses total, but not the rows of an earlier cell.

A name too many costs a wait. A name too few gives a NameError, because a pending name is absent from the notebook.
"""

from __future__ import annotations

__lazy_modules__ = ["IPython.core.inputtransformer2"]  # A job runs cells without IPython.

import ast
import gc
import re
import warnings
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from IPython.core.inputtransformer2 import TransformerManager

from mpreg_lab.cells.reading.scopes import assigned_names, free_names, outer_names
from mpreg_lab.values.inspection import texts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of

ANY = "*"
"""Stands for all variables. The code computes their names, as in `globals()[name]`."""

_WORKFLOW = re.compile(r"\A\s*%%mpreg(_workflow)?(?!\S).*")
_AROUND_PYTHON = re.compile(r"\A(\s*%%(time|capture|prun|mpreg_parallel)\b.*)+")
_RUNS_CODE = frozenset(("eval", "exec"))
_LISTS_VARIABLES = frozenset(("globals", "locals", "vars", "dir"))
_OF_PROGRAM = ("mpreg_lab", "IPython", "ipykernel")
"""Their objects lead to all functions of the notebook, which a cell does not call by naming a run or a cluster."""
_MOST_ITEMS = 200
_MOST_OBJECTS = 20_000
"""The search for functions inside a value ends after so many objects, which take about 20 ms."""


@dataclass
class UsedNames:
    """The variables of earlier cells that a cell may use.

    Attributes:
        direct: Those that its statements read.
        indirect: Those that its functions read, or that its texts name, as a query or a magic does.
        deleted: Those that it deletes.
    """

    is_workflow: bool = False
    direct: set[str] = field(default_factory=set)
    indirect: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)


def used_by_cell(text: str, variables: Mapping[str, Any]) -> UsedNames:
    """Return the names that a cell uses, given its text with the magic. There are none if it is invalid."""
    body, count = _WORKFLOW.subn("", text)
    reader = _Reader(variables, UsedNames(is_workflow=bool(count)))
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # The cell itself shows them.
            python = TransformerManager().transform_cell(_AROUND_PYTHON.sub("", body))  # type: ignore[no-untyped-call]
            reader.read(ast.parse(python).body, set())
    except SyntaxError, ValueError, RuntimeError, MemoryError:
        pass
    return reader.found


def used_by_functions(names: Iterable[str], variables: Mapping[str, Any]) -> set[str]:
    """Return the variables that the functions in some variables read, directly or not."""
    return _Reader(variables, UsedNames()).behind(names)


class _Reader:
    """Reads statements in order. `assigned` always has the names that the cell has certainly assigned by then."""

    def __init__(self, variables: Mapping[str, Any], found: UsedNames) -> None:
        self.found = found
        self._variables = variables
        self._defined: dict[str, set[str]] = {}
        """What the functions and classes of the cell read when they are called."""
        self._of_values: dict[str, set[str]] = {}

    def read(self, statements: Sequence[ast.stmt], assigned: set[str]) -> set[str]:
        """Note what some statements use. Return the names that are certainly assigned after them."""
        assigned = assigned.copy()
        for statement in statements:
            assigned.update(self._read(statement, assigned))
        return assigned

    def _read(self, node: ast.stmt, assigned: set[str]) -> Collection[str]:
        match node:
            case ast.For() | ast.AsyncFor():
                self._use([node.iter, node.target], assigned)
                self.read(node.body, assigned.union(assigned_names(node.target)))
                self.read(node.orelse, assigned)
            case ast.If() | ast.While():
                self._use([node.test], assigned)
                in_both = self.read(node.body, assigned) & self.read(node.orelse, assigned)
                return in_both if isinstance(node, ast.If) else ()
            case ast.With() | ast.AsyncWith():
                self._use(node.items, assigned)
                targets = {name for item in node.items for name in assigned_names(item)}
                self.read(node.body, assigned | targets)  # The context can suppress an exception.
                return targets
            case ast.Try() | ast.TryStar():
                self.read([*node.body, *node.orelse], assigned)
                for handler in node.handlers:
                    self._use(filter(None, [handler.type]), assigned)
                    self.read(handler.body, assigned | {handler.name or ""})
                return self.read(node.finalbody, assigned)
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                self._use([node.args, *node.decorator_list], assigned)
                return self._define(node, assigned)
            case ast.ClassDef():
                self._use([*node.bases, *node.keywords, *node.decorator_list], assigned)
                self.read(node.body, assigned)
                return self._define(node, assigned)
            case ast.Delete():
                self._use([node], assigned)
                self.found.deleted |= set(assigned_names(node)) - assigned
            case ast.Assign() | ast.AnnAssign(value=ast.expr()):
                self._use([node], assigned)
                targets_of = node.targets if isinstance(node, ast.Assign) else [node.target]
                return {name for target in targets_of for name in assigned_names(target)}
            case ast.Import() | ast.ImportFrom():
                return set(assigned_names(node))
            case _:
                self._use([node], assigned)
        return ()

    def _define(self, node: ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef, assigned: set[str]) -> set[str]:
        late = {*outer_names(node), *_in_texts(node)}
        self._defined.setdefault(node.name, set()).update(late)
        if node.decorator_list:  # A decorator may call it.
            self.found.indirect |= self.behind([node.name]) - assigned
        return {node.name}

    def _use(self, nodes: Iterable[ast.AST], assigned: set[str]) -> None:
        for node in nodes:
            direct = {name.id for name in free_names(node)}
            for each in ast.walk(node):
                if isinstance(each, ast.AugAssign) and isinstance(each.target, ast.Name):
                    direct.add(each.target.id)
            in_texts = _in_texts(node)
            self.found.direct |= direct - assigned
            self.found.indirect |= (in_texts | self.behind(direct | in_texts)) - assigned

    def behind(self, names: Iterable[str]) -> set[str]:
        """See `used_by_functions`."""
        found: set[str] = set()
        todo = list(names)
        for name in todo:
            if name not in self._of_values:
                self._of_values[name] = _read_by_value(self._variables.get(name), self._variables)
            new = self._of_values[name].union(self._defined.get(name, ())) - found
            found |= new
            todo += new
        return found


def _in_texts(node: ast.AST) -> set[str]:
    """Return the variables that some code reaches by their names as texts."""
    found: set[str] = set()
    parts = list(ast.walk(node))
    strings = [each.value for each in parts if isinstance(each, ast.Constant) and isinstance(each.value, str)]
    words = [word for text in strings for word in texts.words_in(text)]
    for each in parts:
        match each:
            case ast.Call(ast.Attribute(ast.Call(ast.Name("get_ipython"))), [ast.Constant("mpreg"), *_]):
                return found  # These commands take runs and clusters.
            case ast.Call(ast.Attribute(ast.Call(ast.Name("get_ipython"))), [ast.Constant("run"), ast.Constant(line)]):
                found.update(words, [ANY] if "-i" in str(line).split() else ())
            case ast.Call(ast.Name("get_ipython")) | ast.Call(ast.Attribute(attr="eval" | "query" | "sql")):
                found.update(words)
            case ast.Call(ast.Name(name), [ast.Constant(), *_]) if name in _RUNS_CODE:
                found.update(words)
            case ast.Call(ast.Name(name), args) if name in _RUNS_CODE or (name in _LISTS_VARIABLES and not args):
                # `"total" in globals()` names its variable.
                is_named = name in _LISTS_VARIABLES and any(_has_constant_key(other, each) for other in parts)
                found.update(words, () if is_named else [ANY])
    return found.union(*map(texts.names_in, strings))


def _has_constant_key(node: ast.AST, listing: ast.Call) -> bool:
    match node:
        case ast.Subscript(owner, ast.Constant()) | ast.Compare(ast.Constant(), _, [owner]):
            return owner is listing
        case ast.Call(ast.Attribute(owner), [ast.Constant(), *_]):
            return owner is listing
    return False


def _read_by_value(value: object, variables: Mapping[str, Any]) -> set[str]:
    """Return the variables that the functions of the notebook in a value read. No code of the value runs."""
    found: set[str] = set()
    parts, seen = [value], {id(value), id(variables)}
    for part in islice(parts, _MOST_OBJECTS):
        if type(part) is FunctionType and part.__globals__ is variables:
            names = mentions(part.__code__)
            found.update(names.variables, names.in_texts, [ANY] if names.computes_names else ())
        for inner in _parts_of(part):
            if id(inner) not in seen and gc.is_tracked(inner):
                seen.add(id(inner))
                parts.append(inner)
    return found


def _parts_of(value: Any) -> Iterable[object]:
    kind = type(value)
    if kind in (list, tuple, set, frozenset):
        return tuple(islice(value, _MOST_ITEMS))
    if kind is dict:
        return tuple(islice(value.values(), _MOST_ITEMS))
    if kind is FunctionType:
        return value.__closure__, value.__defaults__, value.__kwdefaults__, vars(value)
    if issubclass(kind, type):
        is_own = not is_library(module_of(value))
        return chain(vars(value).copy().values(), value.__bases__) if is_own else ()
    if issubclass(kind, ModuleType | CodeType | FrameType):
        return ()
    if module_of(kind).partition(".")[0] in _OF_PROGRAM and not callable(value):
        return ()
    return gc.get_referents(value)[:_MOST_ITEMS]
