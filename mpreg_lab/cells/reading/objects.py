"""What is known before a run about the objects that a cell uses: which contain each other, and which have code."""

from __future__ import annotations

import ast
import dis
import functools
import inspect
import linecache
import logging
import operator
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from itertools import combinations
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.libraries.calls import Certainty, change_by_method
from mpreg_lab.system.installed import is_installed
from mpreg_lab.values.comparing.object_parts import parts_of
from mpreg_lab.values.comparing.sharing import is_drawing, occurrences_in
from mpreg_lab.values.inspection.frontend import is_of_kernel
from mpreg_lab.values.inspection.identity_tests import is_marker
from mpreg_lab.values.inspection.moved_code import line_in_file
from mpreg_lab.values.inspection.texts import is_formula, is_users_variable, texts_in
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.blocks import is_local, parts_in

from .scopes import Definition, global_names

_EMPTY = ()
_MOST_PARTS = 100
"""Of a longer container, only the first items are described. Nodes notice the changes that this misses."""
_MOST_STORED = 20
"""Further new objects in one container are not told apart. Each line that names it would visit them all."""
_MOST_WORDS = 30
"""A longer list of strings is no command."""


class Trait(IntEnum):
    """A property of an object. It is a number, because the hash of other members is slow."""

    CONSTANT = auto()
    CONTAINER = auto()  # It is known to be a list, dict or the like, which has no views.
    INSTANCE = auto()  # A method of an object that contains it may change it, as a pipeline fits its stages.
    ITERATOR = auto()  # Each use changes it.
    LOCAL = auto()  # A copy of it is of no use, so the statements that use it run together.
    ADVANCED = auto()  # It is from `iter` or was given to `next`, so it may be a generator.
    FIGURE = auto()
    WIDGET = auto()  # Its methods need the notebook.
    TABLE = auto()  # It is known to be a table or an array, whose arithmetic changes no item in place.
    GROWS = auto()  # Reading an item may add it.
    UNFAMILIAR = auto()  # It is from a library whose methods may all change it.
    RANDOM = auto()  # It uses a global random generator.
    VIEW = auto()  # Variables of the notebook share it in a way that their copies would not.
    LOG = auto()  # It is a log handler or its stream, so any statement that logs changes it.
    LISTED_FORMULA = auto()  # It is a formula in a container of the notebook.


class Place(Enum):
    """A kind of thing outside of Python through which lines can depend on each other."""

    FILES = "a file"
    DATABASE = "a database"
    SERVICE = "a service"
    PROGRAMS = "a program"


class Handle(NamedTuple):
    """What a connection or a client is connected to.

    Attributes:
        address: Empty: unknown.
        system: See `catalog.system_of`.
        is_session: Whether it is the session of an ORM, or makes such sessions.
        is_record: Whether it is a model of an ORM that has methods such as `save`, or one of its rows.
    """

    place: Place
    address: str = ""
    system: str = ""
    is_session: bool = False
    is_record: bool = False


def place_of(origin: str) -> Place | None:
    """Return the place that a module, or something in it, is made for."""
    if catalog.of_database(origin):
        return Place.DATABASE
    return Place.SERVICE if catalog.of_service(origin) else None


def handle_of(origin: str) -> Handle | None:
    """Return what the objects of a class are connected to, given its full name or that of a function for them."""
    if catalog.of_records(origin):
        return Handle(Place.DATABASE, is_record=True)
    place = place_of(origin)
    return place and Handle(place, "", catalog.system_of(origin), bool(catalog.of_sessions(origin)))


@dataclass(eq=False)
class Code:
    """A function or class of the user.

    Attributes:
        names: The global variables of the notebook that it names.
        written: The definition of a function that does not exist yet.
        compiled: The code of a function that exists already.
        outer: The variables of the functions around it.
        module: Its global variables, unless they are those of the notebook.
        methods: The attributes of a class. None for a function.
        is_plain: Whether it is a function without decorators, which can be given other global variables.
    """

    names: frozenset[str]
    written: Definition | None = None
    compiled: CodeType | None = None
    outer: Mapping[str, Value] = field(default_factory=dict)
    module: Mapping[str, Any] | None = None
    methods: dict[str, Value] | None = None
    is_plain: bool = False

    @functools.cached_property
    def node(self) -> Definition | None:
        """The definition of a function. None for a class, or if the source code is unknown."""
        if self.compiled is None:
            return self.written
        # Not before a call needs it: a class can have hundreds of methods.
        return definition_of(self.compiled, self.compiled.co_filename)


@dataclass(eq=False)
class Object:
    """An object, or several that cannot be told apart.

    Attributes:
        parts: The objects that it refers to.
        origin: The full name of a module, or of something in a library.
        text: Its value, if it is a string or a path.
        method: Its name, if it may be a method of its parts.
        arguments: Its items by position or keyword, if it is the `*args` or `**kwargs` of a call.
        held: What a call of an attribute may run, by the name of the attribute. Also for the objects inside it.
        outline: What is known of its text, if code puts it together: see `texts.py`.
        handles: The places to which it, or an object inside it, is connected.
        rest: The part that stands for many objects: see `stored_in`.
    """

    traits: set[Trait] = field(default_factory=set)
    parts: set[Object] = field(default_factory=set)
    code: Code | None = None
    origin: str = ""
    text: str = ""
    method: str = ""
    arguments: tuple[list[Value], dict[str, Value]] | None = None
    held: dict[str, Value] = field(default_factory=dict)
    outline: str = ""
    handles: frozenset[Handle] = frozenset()
    rest: Object | None = None

    def hold(self, name: str, value: Value) -> None:
        """Note a value of an attribute."""
        self.held[name] = self.held.get(name, NOTHING) | value


Value = frozenset[Object]
"""The objects that an expression may evaluate to."""
NOTHING: Value = frozenset()
_PARTS = operator.attrgetter("parts")


def new(*traits: Trait, parts: Iterable[Object] = (), code: Code | None = None) -> Value:
    """Return a new object. A further part stands for its unknown contents."""
    return frozenset([Object(set(traits), {Object(), *parts}, code)])


def constant(text: str = "", *, origin: str = "") -> Value:
    """Return an object that has no versions: an immutable value, or something in a library."""
    return frozenset([Object({Trait.CONSTANT}, origin=origin, text=text)])


def union(values: Iterable[Value]) -> Value:
    """Return the objects of all values."""
    return NOTHING.union(*values)


def items(value: Value) -> Value:
    """Return what a shallow copy of a value shares with it."""
    found: set[Object] = set()
    for each in value:
        if Trait.ITERATOR in each.traits:
            # An iterator refers to those that it wraps, but does not yield them.
            found.update(part for part in each.parts if Trait.ITERATOR not in part.traits)
        else:
            found.update(each.parts or [each])
    return frozenset(found)


def part(value: Value) -> Value:
    """Return what an item or attribute of a value may be. A view of an array counts as the array."""
    return items(value).union(each for each in value if each.traits.isdisjoint((Trait.ITERATOR, Trait.CONTAINER)))


def reach(value: Iterable[Object]) -> set[Object]:
    """Return some objects, and all that they contain."""
    found = set(value)
    added: Iterable[Object] = found
    while added := NOTHING.union(*map(_PARTS, added)) - found:
        found.update(added)
    return found


def stored_in(owner: Value, value: Value, known: Iterable[Object]) -> Value:
    """Return what stands for a value that becomes an item. A table with hundreds of new columns gets only a few parts.

    Args:
        known: Whatever else may refer to an object of the value is among these objects, or inside them.
    """
    holder = next(iter(owner), None)
    if holder is None or len(owner) > 1 or len(holder.parts) < _MOST_STORED:
        return value
    made = {each for each in reach(value) - reach(known) if each.parts or not each.text}
    if not made or not all(map(_has_only_parts, made)):
        return value
    if holder.rest is None:
        holder.rest = Object()
        holder.rest.parts.add(holder.rest)  # It stands for objects at any depth.
    holder.rest.parts |= NOTHING.union(*map(_PARTS, made)) - made
    return (value - made) | {holder.rest}


def _has_only_parts(each: Object) -> bool:
    has_words = any(map(str.isalnum, each.outline))  # Even `a + b` has an outline.
    is_described = each.code or each.origin or each.text or has_words or each.method or each.arguments
    # These traits only rule out changes, so an object without them is the safe side.
    has_traits = each.traits - {Trait.CONSTANT, Trait.CONTAINER, Trait.TABLE}
    return not (is_described or each.held or each.handles or has_traits)


def has(value: Iterable[Object], trait: Trait) -> bool:
    """Whether one of the objects has a trait."""
    return any(trait in each.traits for each in value)


def mark(value: Value, trait: Trait) -> None:
    """Give objects a trait that only their use has shown."""
    for each in value:
        if Trait.CONSTANT not in each.traits and each.code is None:
            each.traits.add(trait)


def is_table(value: Value) -> bool:
    """Whether a value is certain to be a table or an array."""
    return bool(value) and all(Trait.TABLE in each.traits for each in value)


def inherit(methods: dict[str, Value], own: Mapping[str, Value]) -> None:
    """Add the attributes of a class to those of its bases. Those that it hides stay as `super.name`."""
    for name, value in own.items():
        if name in methods:
            methods[f"super.{name}"] = methods.get(f"super.{name}", NOTHING) | methods[name]
        methods[name] = value


class Existing:
    """Describes the values of a notebook. Runs none of their code.

    Args:
        loads_members: Whether a lazy module may import what the cell takes from it, before the cell runs.
    """

    def __init__(self, namespace: Mapping[str, object], *, loads_members: bool = True) -> None:
        self._loads_members = loads_members
        self.namespace = namespace
        self._named = {id(value) for name, value in list(namespace.items()) if is_users_variable(name)}
        self._known: dict[int, tuple[object, Object]] = {}
        self._reals: dict[Object, object] = {}
        self._addresses: dict[int, set[int]] = {}
        self._kinds: dict[int, tuple[bool, bool, bool]] = {}

    def value(self, real: Any) -> Value:
        """Return the description of a value, which is the same each time."""
        if id(real) not in self._known:
            self._known[id(real)] = real, Object()
            self._reals[self._known[id(real)][1]] = real
            with suppress(Exception):  # A metaclass can raise anything. Sending the value reports that.
                self._describe(real, self._known[id(real)][1])
        return frozenset([self._known[id(real)][1]])

    def real_of(self, described: Object) -> Any:
        """Return the value that an object describes. None: it does not exist yet."""
        return self._reals.get(described)

    def described(self) -> Iterator[Object]:
        """Return the descriptions that were made so far."""
        return (each for _, each in self._known.values())

    def may_hold(self, objects: set[Object]) -> Iterator[str]:
        """Yield the variables that may contain one of the objects. Describing all others would take long."""
        if objects.isdisjoint(reach(self.described())):
            return
        for name, real in list(self.namespace.items()):
            is_empty = type(real) is FunctionType and not real.__closure__ and id(real) not in self._known
            if not is_empty and is_users_variable(name):
                yield name

    def share_memory(self, value: Iterable[Object]) -> bool:
        """Whether two of the objects are different arrays with items in common."""
        objects = set(value)
        arrays = [real for real, each in self._known.values() if each in objects and is_array(real)]
        return any(overlap(*pair) for pair in combinations(arrays, 2))

    def may_be_same(self, first: Value, second: Value) -> set[Object]:
        """Return the objects of two values if one of them, or a part of it, may be in both. Markers do not count."""
        if not first or not second:
            return set()
        reals = self._reals
        sides = [
            {each for each in side if Trait.CONSTANT not in each.traits and not is_marker(reals.get(each))}
            for side in (first, second)
        ]
        left, right = ({each for each in side if each.code is None} for side in sides)
        if left.isdisjoint(right):
            parts = [self._addresses_in([reals[each] for each in side if each in reals]) for side in (left, right)]
            if parts[0].isdisjoint(parts[1]):
                return set()
        return left | right

    def _addresses_in(self, values: list[Any]) -> set[int]:
        for value in values:
            if id(value) not in self._addresses:
                parts = [part for part, _ in occurrences_in(value) if not is_marker(part) and not callable(part)]
                self._addresses[id(value)] = {id(part) for part in parts if part is not _EMPTY}
        return set[int]().union(*(self._addresses[id(value)] for value in values))

    def member(self, origin: str) -> Any:
        """Return something in a module, given its full name. None: it is not loaded."""
        module, _, name = origin.rpartition(".")
        if self._loads_members:
            return attribute_of(sys.modules.get(module), name)
        return inspect.getattr_static(sys.modules.get(module), name, None)

    def imported(self, origin: str) -> Value:
        """Return the description of something in a module, given its full name."""
        real = self.member(origin)
        if type(real) in (FunctionType, type) and is_own(real):
            return self.value(real)
        return constant(origin=origin)

    def in_module(self, origin: str) -> Value:
        """Return the description of a variable of a module, if it is a connection or an object of the user."""
        real = self.member(origin)
        return self.value(real) if is_own(type(real)) or _handles_in(real, 0) else NOTHING

    def _describe(self, real: Any, made: Object) -> None:
        kind = type(real)
        if real is None or issubclass(kind, int | float | complex | str | bytes | range | PurePath):
            made.traits.add(Trait.CONSTANT)
            made.text = str(real) if kind is str or issubclass(kind, PurePath) else ""
            made.outline = str(real) if kind in (int, float) else ""
        elif (kind is FunctionType or issubclass(kind, type)) and is_own(real):
            made.code = self._function(real) if kind is FunctionType else self._class(real)
            inside = made.code.methods or made.code.outer
            # Functions of modules name no variable of the notebook, and calls find them by name. As parts, all methods
            # of a large class would be possible values of each attribute.
            made.parts |= {each for each in union(inside.values()) if _leads_to_notebook(each)}
            if kind is not FunctionType:
                made.handles = frozenset(each for each in _handles_of_class(real) if each.is_record)
        elif kind is FunctionType and type(wrapped := attribute_of(real, "__wrapped__")) is functools.partial:
            self._describe_data(wrapped, made)  # As `per_thread(partial(connect, path))`, which has no name.
        elif origin := self._origin(real):
            made.traits.add(Trait.CONSTANT)
            made.origin = origin
        else:
            self._describe_data(real, made)

    def _origin(self, real: Any) -> str:
        kind = type(real)
        if issubclass(kind, ModuleType):
            return str(attribute_of(real, "__name__"))
        if kind.__name__ in ("RcParams", "_Environ", "Logger") or _belongs_to_kernel(kind):
            return f"{kind.__module__}.{kind.__name__}"
        if kind is re.Pattern:
            return "re.Pattern"
        name, owner = attribute_of(real, "__name__"), attribute_of(real, "__self__")
        is_method = owner is not None and not issubclass(type(owner), ModuleType) and id(owner) in self._named
        if not callable(real) or type(name) is not str or is_method or is_own(real):
            return ""
        return f"{attribute_of(real, '__module__') or type(owner).__module__}.{name}"

    def _describe_data(self, real: Any, made: Object) -> None:
        kind = type(real)
        package = kind.__module__.partition(".")[0]
        made.parts.add(Object())
        made.handles = _handles_in(real)
        made.outline = _outline_of(real)
        # A loop over `["y ~ x", "y ~ log(x)"]` needs the variables that these formulas name.
        for formula in filter(is_formula, texts_in(real)):
            made.parts.add(Object({Trait.CONSTANT, Trait.LISTED_FORMULA}, text=formula))
        if kind is functools.partial and place_of(self._origin(real.func)):
            made.parts |= self.value(real.func)
        if is_own(kind):
            made.parts |= self.value(kind)
        if is_own(kind) or defines(kind, "fit") or defines(kind, "get_n_splits") or package == "torch":
            made.traits.add(Trait.INSTANCE)
        # The clients of MongoDB have `__next__` only to refuse it.
        has_next = defines(kind, "__next__") and attribute_of(kind, "__iter__", default=True) is not None
        if has_next or conventions.is_iterator(kind.__name__):
            made.traits.add(Trait.ITERATOR)
            if _is_log_stream(real):
                made.traits.add(Trait.LOG)
        if issubclass(kind, logging.Handler) or id(real) in self._filled_by_handlers:
            made.traits.add(Trait.LOG)
        if is_local(real) or catalog.of_widgets(f"{package}."):
            made.traits.add(Trait.LOCAL)
        if is_drawing(kind):
            made.traits |= {Trait.FIGURE, Trait.LOCAL}
            return
        if not catalog.is_familiar(package) and not is_own(kind):
            made.traits.add(Trait.UNFAMILIAR)
        if package in ("numpy", "pandas") and kind.__name__ in ("ndarray", "DataFrame", "Series"):
            made.traits.add(Trait.TABLE)
        if defines(kind, "default_factory"):
            made.traits.add(Trait.GROWS)
        shuffles = package == "sklearn" and attribute_of(real, "shuffle") is True
        if (shuffles or conventions.draws_later(kind.__name__)) and attribute_of(real, "random_state") is None:
            made.traits.add(Trait.RANDOM)
        if package == "numpy" and is_array(base := attribute_of(real, "base")):
            made.traits.add(Trait.VIEW)
            made.parts |= self.value(base)
        if (owner := attribute_of(real, "__self__")) is not None:
            made.method = str(attribute_of(real, "__name__"))
            made.parts |= self.value(owner)
        for inner, attributes in self._inside(real, 3):
            made.parts |= self.value(inner)
            for name in attributes:
                made.hold(name, self.value(inner))

    @functools.cached_property
    def _filled_by_handlers(self) -> set[int]:
        """The addresses of the containers that the user's own log handlers have or name, such as a list of records."""
        values: list[Any] = []
        for handler in _handlers():
            emit = inspect.getattr_static(type(handler), "emit", None)
            if type(emit) is FunctionType and is_own(emit):
                values += [*vars(handler).values(), *map(emit.__globals__.get, global_names(emit.__code__))]
        return {id(value) for value in values if issubclass(type(value), list | dict | set | deque)}

    def _inside(self, real: Any, depth: int, outer: tuple[str, ...] = ()) -> Iterator[tuple[Any, tuple[str, ...]]]:
        """Yield the variables, models, figures and own code in a value, with the callable attributes on their way."""
        if type(real) is functools.partial:
            parts = [(("item", position), part) for position, part in enumerate((real.func, *real.args))]
        elif issubclass(type(real), type | ModuleType):
            return
        else:
            parts = parts_of(real, most=_MOST_PARTS)
        for (how, name), inner in parts:
            kind = type(inner)
            attributes = (*outer, str(name)) if how == "attribute" and callable(inner) else outer
            is_kernel, is_described, is_of_user = self._judged(kind)
            if is_kernel or (type(inner) is dict and "__builtins__" in inner):
                continue
            if is_described or id(inner) in self._named:
                yield inner, attributes
                continue
            if is_of_user:
                yield kind, attributes
            if depth > 1:
                yield from self._inside(inner, depth - 1, attributes)

    def _judged(self, kind: type) -> tuple[bool, bool, bool]:
        """Return whether a class is of the kernel, is that of a function, model or figure, and is the user's."""
        if id(kind) not in self._kinds:
            is_described = kind in (FunctionType, MethodType) or defines(kind, "fit") or is_drawing(kind)
            self._kinds[id(kind)] = _belongs_to_kernel(kind), is_described, is_own(kind)
        return self._kinds[id(kind)]

    def _function(self, function: FunctionType) -> Code:
        code, known = function.__code__, function.__globals__
        cells = zip(code.co_freevars, function.__closure__ or (), strict=True)
        outer = {name: self.value(attribute_of(cell, "cell_contents")) for name, cell in cells}
        if known.get("__name__") != self.namespace.get("__name__"):
            return Code(frozenset(), compiled=code, outer=outer, module=known)
        return Code(global_names(code), compiled=code, outer=outer, is_plain=True)

    def _class(self, kind: type) -> Code:
        methods: dict[str, Value] = {}
        for base in filter(is_own, reversed(kind.__mro__)):
            for name, member in vars(base).copy().items():
                function = attribute_of(member, "fget") or attribute_of(member, "__func__") or member
                if type(function) is FunctionType:
                    inherit(methods, {name: self.value(function)})
        if kind.__module__ == self.namespace.get("__name__"):
            return Code(frozenset(), methods=methods)
        return Code(frozenset(), module={}, methods=methods)


def _handles_in(real: object, depth: int = 2) -> frozenset[Handle]:
    kind = type(real)
    if handles := _handles_of_class(kind):
        return handles
    if not depth or not (kind in (dict, SimpleNamespace) or is_own(kind)):
        return frozenset()
    # One of each class is enough, and a large dict has few.
    parts = {id(type(inner)): inner for inner in parts_in(real)}
    return frozenset(handle for inner in parts.values() for handle in _handles_in(inner, depth - 1))


def _handles_of_class(kind: type) -> frozenset[Handle]:
    """Return the handle of a library's client, or of a subclass. A declarative model of SQLAlchemy is none."""
    for base in kind.__mro__:
        handle = handle_of(f"{attribute_of(base, '__module__')}.{attribute_of(base, '__name__')}")
        if handle and (base is kind or handle.system or handle.is_record or handle.place is Place.SERVICE):
            return frozenset([handle])
    return frozenset()


def _outline_of(real: Any) -> str:
    """Return the text of a command that is a list, or of a statement of SQLAlchemy."""
    kind = type(real)
    if kind is list:
        is_command = len(real) <= _MOST_WORDS and all(issubclass(type(each), str | PurePath) for each in real)
        return " ".join(map(str, real)) if is_command else ""
    if not str(kind.__module__).startswith("sqlalchemy.sql."):
        return ""
    return "select" if kind.__name__.endswith("Select") else str(attribute_of(real, "text", ""))


def _handlers() -> list[Any]:
    return [reference() for reference in list(vars(logging).get("_handlerList", ()))]


def _is_log_stream(real: object) -> bool:
    return any(attribute_of(handler, "stream") is real for handler in _handlers())


def _belongs_to_kernel(kind: type) -> bool:
    """Whether the objects of a class exist once, as the shell, `exit` and a cluster do, and are no data of the user."""
    return is_of_kernel(kind) or str(kind.__module__).startswith(("mpreg_lab.", "IPython.core.autocall", "ipykernel."))


def _leads_to_notebook(definition: Object) -> bool:
    """Whether an object is a function or class of the notebook, or contains one."""
    return definition.code is not None and (definition.code.module is None or bool(definition.parts))


def is_array(value: object) -> bool:
    """Whether a value is a plain array of NumPy."""
    return type(value).__name__ == "ndarray"


def overlap(first: object, second: object) -> bool:
    """Whether two arrays may have items in common."""
    return bool(sys.modules["numpy"].may_share_memory(first, second))


def changes_with(changed: Any, other: Any) -> bool:
    """Whether a table or a sparse matrix was made from an array without a copy, so that a change shows in both."""
    kinds = [type(value).__module__.partition(".")[0] for value in (changed, other)]
    # pandas copies what its own objects share before it writes, and gives out arrays that are read-only.
    if kinds not in (["numpy", "pandas"], ["pandas", "numpy"], ["numpy", "scipy"], ["scipy", "numpy"]):
        return False
    array, holder = (changed, other) if is_array(changed) else (other, changed)
    if not is_array(array) or not array.flags.writeable:
        return False
    if type(holder).__name__ in ("Series", "DataFrame"):
        arrays = [block.values for block in holder._mgr.blocks]
    else:
        arrays = list(getattr(holder, "__dict__", {}).values())
    return any(is_array(each) and overlap(array, each) for each in arrays)


def has_array_formatter() -> bool:
    """Whether the print options of NumPy have a formatter."""
    read = attribute_of(sys.modules.get("numpy"), "get_printoptions")
    return read is not None and bool(read()["formatter"])


def defines(kind: type, name: str) -> bool:
    """Like `hasattr` for a class, but without asking its metaclass."""
    return any(name in vars(base) for base in kind.__mro__)


def is_own(definition: Any) -> bool:
    """Whether a function or class is the user's, and not one of Python or a library."""
    module = str(attribute_of(definition, "__module__") or ("" if type(definition) is FunctionType else "builtins"))
    package = module.partition(".")[0]
    if package == "mpreg_lab" or package in sys.stdlib_module_names or catalog.is_known(package):
        return False
    found = sys.modules.get(package) or sys.modules.get(module)  # The import of the package can have failed.
    return module == "__main__" or not is_installed(attribute_of(found, "__spec__"))


@functools.lru_cache(1024)
def definition_of(code: CodeType, _file: str) -> Definition | None:
    """Return the syntax tree of a function, or None. Equal code can come from different files."""
    linecache.checkcache(code.co_filename)
    is_reloaded = code.co_qualname.startswith("__autoreload_class__.")  # Its line may have a method of another class.
    found = None if is_reloaded else _definition_at(code, code.co_firstlineno)
    if found is None and (line := line_in_file(code)) is not None:
        return _definition_at(code, line)
    return found


def _definition_at(code: CodeType, line: int) -> Definition | None:
    try:
        lines = linecache.getlines(code.co_filename)[line - 1 :]
        # `getsource` resolves the paths of all modules, which takes 0.2 s with large libraries. Archives need it.
        text = "".join(inspect.getblock(lines)) if lines else inspect.getsource(code)
        tree = ast.parse(f"if 1:\n{text}" if text[0].isspace() else text, "<function>")
    except Exception:  # noqa: BLE001  # The file is missing or was edited, or a lambda is a part of a longer statement.
        return None
    found = [node for node in ast.walk(tree) if isinstance(node, Definition)]
    found = [node for node in found if getattr(node, "name", "<lambda>") == code.co_name]
    return found[0] if len(found) == 1 else None


def may_change(code: CodeType) -> bool:
    """Whether some code has an instruction or names a method that changes an object."""
    stores = "STORE_SUBSCR", "STORE_SLICE", "STORE_ATTR", "DELETE_SUBSCR"
    if any(each.opname in stores for each in dis.get_instructions(code)) or "'inplace'" in repr(code.co_consts):
        return True
    return any(change_by_method(name).certainty >= Certainty.UNLIKELY for name in code.co_names)
