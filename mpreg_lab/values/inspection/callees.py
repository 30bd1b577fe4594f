"""Finds out which of some functions a piece of work may call: directly, through helpers, or as values that it holds.

Unlike `Parts`, it follows only the methods that the code names, and reads no data. It runs no code of the user.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Collection, Hashable, Iterable, Mapping
from itertools import islice
from types import BuiltinMethodType, CellType, FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab.types import ATOMS
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.blocks import body_of
from mpreg_lab.workflow.steps.wrappers import contents_of

from .bytecode import mentions, only_submitted
from .libraries import is_library, module_of

_DEEPEST = 6
"""How far the search goes into data. A function in a pipeline of scikit-learn is at level 4."""
_FEW_ITEMS = 20
"""Of a longer container, only the first item and the callables count. The others are taken for data like the first."""
_MOST_ITEMS = 10_000
_LAZY = frozenset((map, filter, zip, enumerate))
"""Such an iterator calls its function where it is read."""
_CALL_NOTHING = ("builtins", "abc", "typing")
"""The base classes of these modules call no methods but the special ones."""


def identity(function: Any) -> Hashable:
    """Return what a callable has in common with other references to it. It holds while the callable exists.

    Python makes a method anew for each use, and cells make copies of functions with other global variables.
    """
    kind = type(function)
    if kind is FunctionType:  # The functions of a factory have the same code.
        return id(function.__code__), id(function.__defaults__), *map(id, function.__closure__ or ())
    if kind is MethodType or kind is BuiltinMethodType:
        return id(function.__self__), attribute_of(function, "__name__")
    return id(function)


class Wanted:
    """The functions to look for, by name. The first name of a function stands for it."""

    def __init__(self, functions: Mapping[str, Any]) -> None:
        self.functions = functions
        self.names: dict[Hashable, str] = {}
        self.methods: dict[int, dict[str, Any]] = {}
        """The methods among them, by the address of their object."""
        for name, function in functions.items():
            self.names.setdefault(identity(function), name)
            if type(function) in (MethodType, BuiltinMethodType):
                self.methods.setdefault(id(function.__self__), {})[attribute_of(function, "__name__")] = function


class Callees:
    """One search.

    Args:
        names: Attributes that the work names, besides those in the code of its functions.
        classes: Classes whose objects the work may receive from elsewhere.

    Attributes:
        found: The names of the wanted functions that the work reaches.
        submitted: The names of those that it passes to `submit` or `map` of a cluster, and does not call there.
        classes: The classes of the user that it reaches.
    """

    def __init__(
        self, wanted: Wanted, values: Iterable[Any], names: Iterable[str] = (), classes: Iterable[type] = ()
    ) -> None:
        self.found: set[str] = set()
        self.submitted: set[str] = set()
        self.classes: list[type] = []
        self._wanted = wanted
        self._names = set(names)
        self._has_functions = False
        self._seen: dict[int, Any] = {}
        # Their entries count as soon as some code names them.
        self._namespaces: list[Mapping[str, Any]] = [vars(owner) for kind in classes for owner in _own_bases(kind)]
        self._todo = [(value, 0) for value in values]
        while self._todo:
            while self._todo:
                self._visit(*self._todo.pop())
            for namespace in self._namespaces:
                self._add([namespace.get(name) for name in self._names if name in namespace], 0)

    @property
    def has_code(self) -> bool:
        """Whether the values are more than data, so that they can change what another search finds."""
        return bool(self.found or self._namespaces or self._has_functions)

    def _add(self, values: Iterable[Any], depth: int) -> None:
        self._todo += [(value, depth) for value in values if type(value) not in ATOMS and id(value) not in self._seen]

    def _visit(self, value: Any, depth: int) -> None:
        if id(value) in self._seen:
            return
        self._seen[id(value)] = value
        if callable(value) and (name := self._wanted.names.get(identity(value))) is not None:
            self.found.add(name)
        if (methods := self._wanted.methods.get(id(value))) is not None:
            self._namespaces.append(methods)
        kind = type(value)
        if kind is FunctionType:
            self._function(value)
        elif issubclass(kind, ModuleType):
            self._module(value)
        elif issubclass(kind, type):
            self._class(value)
        elif kind is staticmethod or kind is classmethod:
            self._add([value.__func__], 0)
        elif kind is property:
            self._add([value.fget, value.fset], 0)
        elif callable(value) and (contents := contents_of(value)):
            self._add(contents, depth)
            if (body := body_of(value)) is not None:  # The functions of a cell get their global variables from it.
                self._namespaces.append(body.__globals__)
        elif (type(kind) is type and kind in _LAZY) or module_of(kind) == "itertools":
            self._add(gc.get_referents(value), depth + 1)
        elif depth < _DEEPEST:
            self._object(value, depth + 1)

    def _function(self, function: FunctionType) -> None:
        self._add([function.__defaults__, function.__kwdefaults__, vars(function).get("__wrapped__")], 0)
        code, variables = function.__code__, function.__globals__
        cells = zip(code.co_freevars, function.__closure__ or (), strict=True)
        enclosed = {name: cell.cell_contents for name, cell in cells if cell != CellType()}
        if is_library(variables.get("__name__")):  # It may be the wrapper of a decorator.
            self._add(enclosed.values(), 0)
            return
        self._has_functions = True
        named = mentions(code)
        self._names.update(named.names, named.texts)  # A text can be an argument of `getattr`.
        outer = {name: variables.get(name) for name in named.variables} | enclosed
        if any(map(_is_cluster, outer.values())):  # What the function submits there is a step with a place of its own.
            submitted = only_submitted(code)
            steps = {name for name, pools in submitted.items() if all(_is_cluster(outer.get(each)) for each in pools)}
            self.submitted.update(filter(None, [self._wanted.names.get(identity(outer.get(name))) for name in steps]))
            outer = {name: value for name, value in outer.items() if name not in steps}
        self._add([*outer.values(), *map(variables.get, named.in_texts)], 0)
        self._add([sys.modules.get(module) for _, module, _ in named.imports], 0)

    def _module(self, module: ModuleType) -> None:
        variables = ModuleType.__getattribute__(module, "__dict__")
        if not is_library(variables.get("__name__")):
            self._namespaces.append(variables)
            return
        # The user can also register a function of a library, such as `np.linalg.eig`.
        package = str(variables.get("__name__")).partition(".")[0]
        if any(module_of(each).partition(".")[0].lstrip("_") == package for each in self._wanted.functions.values()):
            self._namespaces.append(variables)

    def _class(self, kind: type) -> None:
        owners = _own_bases(kind)
        if not owners:
            return
        self.classes.append(kind)
        is_framework = _has_library_base(kind)
        for members in map(vars, owners):
            self._namespaces.append(members)
            self._add([value for name, value in members.copy().items() if is_framework or name.startswith("__")], 0)

    def _object(self, value: Any, depth: int) -> None:
        kind = type(value)
        if kind is dict or kind is list or kind is tuple:
            self._add(_items_of(value.values() if kind is dict else value), depth)
            return
        if issubclass(kind, dict):
            self._add(_items_of(dict.values(value)), depth)
        elif issubclass(kind, tuple):
            self._add(_items_of(tuple.__getitem__(value, slice(None))), depth)
        self._add([kind], 0)
        attributes = attribute_of(value, "__dict__")
        if type(attributes) is not dict:
            return
        if module_of(kind).startswith("mpreg_lab."):  # A cluster or a run leads to all functions.
            self._add([attributes.get("__wrapped__")], 0)
        elif _has_library_base(kind) or not _own_bases(kind):
            self._add(list(attributes.values()), depth)
        else:
            self._namespaces.append(attributes)


def _is_cluster(value: Any) -> bool:
    """Whether a value is a cluster or a client, with or without options."""
    kind = type(value)
    return module_of(kind).startswith("mpreg_lab.") and any(base.__name__ == "Executor" for base in kind.__mro__)


def _items_of(items: Collection[Any]) -> list[Any]:
    if len(items) <= _FEW_ITEMS:
        return list(items)
    return [*islice(items, 1), *filter(callable, islice(items, _MOST_ITEMS))]


def _own_bases(kind: type) -> list[type]:
    return [owner for owner in kind.__mro__ if not is_library(module_of(owner))]


def _has_library_base(kind: type) -> bool:
    """Whether a library can call any method of a class, as PyTorch calls `forward`."""
    return any(is_library(module) and module not in _CALL_NOTHING for module in map(module_of, kind.__mro__))
