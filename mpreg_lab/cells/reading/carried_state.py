"""Finds state that calls advance, and on which their results depend. Each copy of it would repeat the same values.

    def new_order():              def predict(x):
        global count                  global calls
        count += 1                    calls += 1               # Only a statistic.
        return count                  if x not in memo:
                                          memo[x] = model(x)   # The same for each copy.
                                      return memo[x]

The watches of nodes only see that a variable has changed, and so cannot tell these two apart. This reader follows the
source of the user's functions along the objects that exist now, and runs none of it. Its findings refuse work, so it
reports only what it sees: code without source, and objects that a call has yet to make, have no state.
"""

from __future__ import annotations

import ast
import inspect
import itertools
import re
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any, Literal, NamedTuple

from mpreg_lab.libraries import conventions
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.values.inspection.libraries import is_library, module_of, module_with

from .scopes import Definition
from .set_flow import definition_of_function, local_names

Kind = Literal["counts", "takes", "draws", "grows"]
Place = tuple[int, str]
"""The address of an object, and a part of it: an attribute, a variable, `[key]`, or one of the following."""
_WHOLE, _SIZE, _MEMBERS, _NEXT = "<whole>", "<size>", "<members>", "<next>"
_CONTAINERS = (dict, list, set, deque)
_REPORTS = re.compile(
    r"p?print|display|log\w*|debug|info|warn(ing)?|error|exception|critical|sleep"
    r"|gauge|observe|incr?(ement)?|timing|histogram|set_postfix|set_description"
)
"""Calls that only show a value, or wait."""
_MOST_CALLS = 200
_UNKNOWN: Any = object()


class State(NamedTuple):
    """Something that a function advances.

    Attributes:
        name: Its expression in that function.
        is_of_module: Whether the function belongs to a module, which a process has only once.
        variable: The variable of the statements through which the function has got it. Empty: it has its own way.
    """

    name: str
    function: str
    kind: Kind
    is_of_module: bool
    variable: str


class _Value(NamedTuple):
    """`reads` has the places on which it depends, and `computed` those that have passed through arithmetic."""

    live: Any = _UNKNOWN
    reads: frozenset[Place] = frozenset()
    computed: frozenset[Place] = frozenset()
    variable: str = ""

    @property
    def sources(self) -> frozenset[Place]:
        """The places on which an operation with the whole value depends."""
        return self.reads | {(id(self.live), _WHOLE)} if issubclass(type(self.live), _CONTAINERS) else self.reads


def _joined(values: Iterable[_Value]) -> _Value:
    values = list(values)
    reads, computed = (each.sources for each in values), (each.computed for each in values)
    return _Value(_UNKNOWN, frozenset().union(*reads), frozenset().union(*computed))


@dataclass
class _Frame:
    """A call that is being read. `tests` has what the conditions around the current statement have read."""

    function: FunctionType | None
    names: dict[str, _Value]
    returns: Sequence[str] = ()
    result: _Value = field(default_factory=_Value)
    tests: list[frozenset[Place]] = field(default_factory=list)


class CarriedState:
    """Reads the calls of one piece of work. One of them may advance what another uses."""

    def __init__(self) -> None:
        self._advanced: dict[Place, State] = {}
        self._harmless: set[Place] = set()
        """Scratch values, pools, buffers, and counts of the calls in progress."""
        self._signs: dict[Place, type[ast.operator]] = {}
        self._used: set[Place] = set()
        self._decides: set[Place] = set()
        self._stored: dict[Place, frozenset[Place]] = {}
        self._touched: set[Place] = set()
        self._frames: list[_Frame] = []
        self._calls = 0
        self._is_choosing = False

    def read_call(self, function: Any) -> set[Place]:
        """Read a call whose result is used. Return the places in it."""
        self._touched, self._frames, self._calls = set(), [_Frame(None, {})], 0
        with suppress(RecursionError):
            result = self._enter(_Value(function), [], {})
            self._used |= (result or _Value()).sources
        return self._touched

    def read_statement(self, statement: ast.stmt, variables: Mapping[str, object]) -> set[Place]:
        """Read a statement that gets some variables. All that it assigns is used. Return the places in it."""
        given = {name: _Value(value, variable=name) for name, value in variables.items()}
        self._touched, self._frames, self._calls = set(), [frame := _Frame(None, dict(given))], 0
        with suppress(RecursionError):
            self._value(statement)
        self._used |= _joined(value for name, value in frame.names.items() if value is not given.get(name)).reads
        return self._touched

    def found(self) -> dict[Place, State]:
        """Return the state that is advanced and used."""
        return {
            place: state
            for place, state in self._advanced.items()
            if place not in self._harmless
            and (
                not self._used.isdisjoint((place, (place[0], _WHOLE)))
                or (place in self._decides and state.kind != "draws")  # Each copy fails as often.
            )
        }

    # --- statements and expressions ---

    def _value(self, node: ast.AST | None) -> _Value:
        match node:
            case None | ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef() | ast.Lambda():
                return _Value()
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()) | ast.Subscript(ctx=ast.Load()):
                return self._located(node)[1]
            case ast.Call():
                return self._call(node)
            case ast.Await():
                return self._value(node.value)
            case ast.BinOp():
                both = _joined([self._value(node.left), self._value(node.right)])
                # Each copy takes its turns alike with `n % 10 == 0` and `servers[n % 3]`.
                is_periodic = self._is_choosing and isinstance(node.op, ast.Mod)
                return _Value() if is_periodic else both._replace(computed=both.reads)
            case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[container]):
                return _joined([self._value(node.left), self._part(self._value(container), _MEMBERS)])
            case ast.IfExp():
                test = _Value(reads=self._choice(node.test).reads)
                return _joined([test, self._value(node.body), self._value(node.orelse)])
            case ast.ListComp() | ast.SetComp() | ast.GeneratorExp() | ast.DictComp():
                return _joined(map(self._value, reversed(list(ast.iter_child_nodes(node)))))
            case ast.stmt() | ast.comprehension() | ast.withitem() | ast.NamedExpr() | ast.Yield():
                return self._statement(node)
        return _joined(map(self._value, ast.iter_child_nodes(node)))

    def _statement(self, node: ast.AST) -> _Value:
        frame = self._frames[-1]
        match node:
            case ast.Assign():
                value = self._value(node.value)
                for target in node.targets:
                    self._assign(target, value)
            case ast.AnnAssign() | ast.NamedExpr():
                self._assign(node.target, value := self._value(node.value))
                return value
            case ast.AugAssign():
                self._augment(node)
            case ast.For() | ast.AsyncFor() | ast.comprehension():
                self._assign(node.target, _joined([self._value(node.iter)]))
                _joined(self._value(each) for each in ast.iter_child_nodes(node) if each is not node.iter)
            case ast.withitem():
                self._assign(node.optional_vars, _joined([self._value(node.context_expr)]))
            case ast.If() | ast.While():
                frame.tests.append(self._choice(node.test).sources)
                _joined(map(self._value, [*node.body, *node.orelse]))
                frame.tests.pop()
            case ast.Return() | ast.Yield():
                value = self._value(node.value)
                is_first = frame.result.live is _UNKNOWN and not frame.result.reads
                frame.result = value if is_first else _joined([frame.result, value])
                # An early exit with nothing, or with what the long way returns, only saves time.
                if node.value and (text := ast.unparse(node.value)) != "None" and frame.returns.count(text) < 2:
                    self._decides.update(*frame.tests)
            case ast.Raise():
                self._decides.update(*frame.tests)
            case ast.Expr(value=ast.Call() as call) | ast.Expr(value=ast.Await(value=ast.Call() as call)):
                self._call(call, is_unused=True)
            case _:
                _joined(map(self._value, ast.iter_child_nodes(node)))
        return _Value()

    def _choice(self, node: ast.expr) -> _Value:
        """Return the value of a condition or an index."""
        before, self._is_choosing = self._is_choosing, True
        value = self._value(node)
        self._is_choosing = before
        return value

    # --- places ---

    def _located(self, node: ast.expr) -> tuple[Place | None, _Value]:
        """Return the place of a variable, an attribute or an item, and its value. None: no call finds it there."""
        frame = self._frames[-1]
        if isinstance(node, ast.Name):
            if node.id in frame.names or (function := frame.function) is None:
                return None, frame.names.get(node.id, _Value())
            cell = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)).get(node.id)
            if cell is None:
                owner, part, live = _Value(function.__globals__), node.id, function.__globals__.get(node.id, _UNKNOWN)
            else:
                owner, part, live = _Value(cell), "", _UNKNOWN if cell == CellType() else cell.cell_contents
        elif isinstance(node, ast.Attribute):
            owner, part = self._value(node.value), node.attr
            if issubclass(type(owner.live), ModuleType) and not is_library(vars(owner.live).get("__name__")):
                owner = owner._replace(live=vars(owner.live))
                live = owner.live.get(part, _UNKNOWN)
            else:
                live = _attribute(owner.live, part)
        elif isinstance(node, ast.Subscript):
            owner = self._value(node.value)
            owner = owner._replace(reads=owner.reads | self._choice(node.slice).reads)
            part, live = f"[{ast.unparse(node.slice)}]", _item(owner.live, node.slice)
        else:
            return None, self._value(node)
        return (None if owner.live is _UNKNOWN else (id(owner.live), part)), self._part(owner, part)._replace(live=live)

    def _part(self, owner: _Value, part: str) -> _Value:
        if owner.live is _UNKNOWN:
            return owner
        self._touched.add(place := (id(owner.live), part))
        return _Value(_UNKNOWN, owner.reads | {place} | self._stored.get(place, set()), variable=owner.variable)

    def _assign(self, target: ast.expr | None, value: _Value) -> None:
        frame = self._frames[-1]
        if isinstance(target, ast.Tuple | ast.List | ast.Starred):
            for each in getattr(target, "elts", None) or [getattr(target, "value", None)]:
                self._assign(each, _joined([value]))
        elif target is not None:
            place, old = self._located(target)
            if place is not None:
                self._store(place, target, old, value)
            elif isinstance(target, ast.Name):
                frame.names[target.id] = value._replace(reads=value.reads | old.reads) if frame.tests else value
            else:
                self._add_to_local(target, value)

    def _add_to_local(self, node: ast.expr, value: _Value) -> None:
        while isinstance(node, ast.Attribute | ast.Subscript):
            node = node.value
        names = self._frames[-1].names
        if isinstance(node, ast.Name) and (old := names.get(node.id)) is not None:
            names[node.id] = old._replace(reads=old.reads | value.sources)

    def _store(self, place: Place, target: ast.expr, old: _Value, value: _Value) -> None:
        if place in value.computed:
            self._advance(place, target, "counts", old)
        elif place not in self._advanced and place not in value.reads and not self._frames[-1].tests:
            self._harmless.add(place)  # Each call begins anew.
        if isinstance(target, ast.Subscript):
            self._harmless.add((place[0], _NEXT))
            if (size := (place[0], _SIZE)) in value.reads | old.reads:  # As in `ids[name] = len(ids)`.
                self._advance(size, target.value, "counts", old)
                self._stored[place] = frozenset([size])
                return
        self._stored[place] = self._stored.get(place, frozenset()) | value.reads

    def _augment(self, node: ast.AugAssign) -> None:
        (place, old), added = self._located(node.target), self._value(node.value)
        if issubclass(type(old.live), _CONTAINERS):
            self._grow(old, node.target)
        elif place is None:
            both = _joined([old, added])
            self._assign(node.target, both._replace(computed=both.reads))
        else:
            self._advance(place, node.target, "counts", old)
            if {self._signs.setdefault(place, type(node.op)), type(node.op)} == {ast.Add, ast.Sub}:
                self._harmless.add(place)

    def _advance(self, place: Place, node: ast.expr, kind: Kind, value: _Value) -> None:
        function = self._frames[-1].function
        is_of_module = function is not None and module_with(function.__globals__) is not None
        name = "" if function is None else function.__name__
        self._touched.add(place)
        self._advanced.setdefault(place, State(ast.unparse(node), name, kind, is_of_module, value.variable))

    def _grow(self, container: _Value, node: ast.expr) -> None:
        address = id(container.live)
        self._harmless.add((address, _NEXT))  # A pool gets its items back.
        is_lazy = any((address, part) in test for test in self._frames[-1].tests for part in (_WHOLE, _SIZE))
        if not is_lazy and not isinstance(container.live, dict):  # A dict that only gets items is a memo.
            for part in (_SIZE, _MEMBERS):
                self._advance((address, part), node, "grows", container)

    # --- calls ---

    def _call(self, node: ast.Call, *, is_unused: bool = False) -> _Value:
        function, owner = node.func, _Value()
        if isinstance(function, ast.Attribute):
            owner, name = self._value(function.value), function.attr
            callee = owner._replace(live=_attribute(owner.live, name))
        else:
            callee, name = self._value(function), getattr(function, "id", "")
        arguments = [self._value(each) for each in node.args]
        named = {each.arg or "": self._value(each.value) for each in node.keywords}
        if (result := self._enter(callee, arguments, named)) is not None:
            if is_unused and len(self._frames) == 1:
                self._used |= result.reads  # It is the result of a step.
            return result
        given = _joined([*arguments, *named.values()])
        if isinstance(function, ast.Name) and arguments and name == "len":
            return self._part(arguments[0], _SIZE)
        if isinstance(function, ast.Name) and arguments and name == "next":
            # Each copy of a cycle takes its turns alike.
            if issubclass(kind := type(arguments[0].live), Iterator) and kind is not itertools.cycle:
                return self._take(arguments[0], node.args[0], "takes")
        elif isinstance(function, ast.Attribute):
            if is_generator_class(type(owner.live)):
                return self._take(owner, function.value, "draws")
            if issubclass(type(owner.live), _CONTAINERS):
                return self._of_container(owner, function, node.args, given)
            if conventions.stores_arguments(name):
                self._add_to_local(function, given)
                is_unused &= name != "append"  # Other names are also those of databases and queues.
        if is_unused and (not _REPORTS.fullmatch(name) or _prints_to_file(node)):
            self._used |= given.reads  # It goes to a file or a service.
        return _joined([given, callee])

    def _take(self, source: _Value, node: ast.expr, kind: Kind) -> _Value:
        self._advance((id(source.live), _NEXT), node, kind, source)
        return self._part(source, _NEXT)

    def _of_container(self, owner: _Value, method: ast.Attribute, args: Sequence[ast.expr], given: _Value) -> _Value:
        name = method.attr
        adds, takes = conventions.stores_arguments(name), name.startswith("pop")
        if name == "get" and args:
            return self._located(ast.Subscript(method.value, args[0], ast.Load()))[1]._replace(live=_UNKNOWN)
        if takes and not (isinstance(owner.live, dict) and args):
            return self._take(owner, method.value, "takes")
        if name == "setdefault" and (size := (id(owner.live), _SIZE)) in given.reads:
            self._advance(size, method.value, "counts", owner)
        elif adds:
            self._grow(owner, method.value)
        elif name == "clear":
            self._harmless |= {(id(owner.live), _SIZE), (id(owner.live), _MEMBERS)}
        return given if adds or takes else _joined([owner, given])

    def _enter(self, callee: _Value, arguments: list[_Value], named: dict[str, _Value]) -> _Value | None:
        """Read a call of the user's code, and return its result. None: it is other code."""
        function, is_new = callee.live, False
        while type(function) is not FunctionType:
            if type(function) is MethodType:
                arguments = [callee._replace(live=function.__self__), *arguments]
                function = function.__func__
            elif type(function) is partial:
                arguments = [*map(_Value, function.args), *arguments]
                function = function.func
            elif issubclass(type(function), type):
                function, arguments, is_new = _attribute(function, "__init__"), [_Value(), *arguments], True
            elif type(method := _attribute(function, "__call__")) is MethodType:
                function = method
            else:
                return None
        if is_library(function.__globals__.get("__name__")):
            return None
        self._calls += 1
        if self._calls > _MOST_CALLS or any(frame.function is function for frame in self._frames):
            return _joined([*arguments, *named.values()])
        if (definition := definition_of_function(function)) is None:
            return None
        frame = _frame_of(function, definition, arguments, named)
        self._frames.append(frame)
        is_choosing, self._is_choosing = self._is_choosing, False
        if isinstance(definition, ast.Lambda):
            frame.result = self._value(definition.body)
        else:
            _joined(map(self._value, definition.body))
        self._is_choosing = is_choosing
        self._frames.pop()
        return (
            _joined([frame.names[name] for name in function.__code__.co_varnames[:1] if name in frame.names])
            if is_new
            else frame.result
        )


def _frame_of(
    function: FunctionType, definition: Definition, arguments: list[_Value], named: dict[str, _Value]
) -> _Frame:
    code, nodes = function.__code__, list(ast.walk(definition))
    names = dict.fromkeys(local_names(nodes) - set(code.co_freevars), _Value())
    parameters = code.co_varnames[: code.co_argcount]
    defaults = dict(zip(parameters[::-1], (function.__defaults__ or ())[::-1], strict=False))
    # Calls share a default such as `count=[0]`.
    names |= {name: _Value(value) for name, value in (defaults | (function.__kwdefaults__ or {})).items()}
    names |= dict(zip(parameters, arguments, strict=False)) | {
        name: named[name] for name in named.keys() & names.keys()
    }
    for rest in filter(None, (definition.args.vararg, definition.args.kwarg)):
        names[rest.arg] = _joined([*arguments[len(parameters) :], *named.values()])
    returns = [ast.unparse(each.value) for each in nodes if isinstance(each, ast.Return) and each.value]
    return _Frame(function, names, returns)


def _attribute(owner: Any, name: str) -> Any:
    """Return an attribute without running code. Objects of libraries are not entered."""
    kind = owner if issubclass(type(owner), type) else type(owner)
    is_own = type(owner) is FunctionType or kind.__name__ == "SimpleNamespace" or not is_library(module_of(kind))
    if issubclass(kind, ModuleType):
        is_own = not is_library(vars(owner).get("__name__"))
    if owner is _UNKNOWN or not is_own:
        return _UNKNOWN
    found = inspect.getattr_static(owner, name, _UNKNOWN)
    is_of_class = found is inspect.getattr_static(kind, name, None)
    if is_of_class and type(found) in (FunctionType, classmethod, staticmethod, MemberDescriptorType):
        with suppress(AttributeError):  # An empty slot.
            return found.__get__(None if owner is kind else owner, kind)
    return found


def _item(owner: Any, key: ast.expr) -> Any:
    if isinstance(key, ast.Constant) and issubclass(type(owner), dict):
        return dict.get(owner, key.value, _UNKNOWN)
    return _UNKNOWN


def _prints_to_file(call: ast.Call) -> bool:
    return any(
        each.arg == "file" and not ast.unparse(each.value).endswith(("stderr", "stdout")) for each in call.keywords
    )
