"""What the code that makes some items can reach, and what it visibly does."""

from __future__ import annotations

import gc
import itertools
from collections import ChainMap, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from types import CellType, CodeType, FunctionType, GeneratorType, ModuleType
from typing import Any

from mpreg_lab.cells.reading import kinds
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.comparing.parts import Part, Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.closures import FUNCTIONS, leading_to, state_of
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.inspection.bytecode import instructions, mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.packing.blame import is_table
from mpreg_lab.workflow.steps.attributes import look_up

from .reach import Reach
from .writes import writes_in

REMOVES_FILES = "removes or moves files"

_REMOVE_FILES = frozenset(("unlink", "rmtree", "rmdir", "TemporaryDirectory", "NamedTemporaryFile", "chdir"))
_REMOVE_WITH_MODULE = {"os": ("remove", "rename"), "shutil": ("move",)}
"""Lists and tables have methods with these names too."""
_VIEWS: tuple[type, ...] = type({}.keys()), type({}.values()), type({}.items())
_OF_TUPLES = itertools.product, itertools.combinations, itertools.combinations_with_replacement, itertools.permutations
"""They read all of their input when they are created."""
_CONTAINERS = frozenset((list, tuple, range, str, bytes, set, frozenset, dict, deque, itertools.repeat, *_VIEWS))
_EMPTY: tuple[Iterable[Any], ...] = [], (), range(0), set(), {}, {}.values(), {}.items()
CONTAINER_ITERATORS = frozenset(type(iter(container)) for container in _EMPTY)
_FEW = 16
"""A longer tuple has data, and no iterators."""
_COORDINATING = frozenset(("asyncio", "logging", "mpreg_lab", "queue", "rich", "threading", "tqdm"))
"""The objects of these packages are meant to change while work runs."""


class ItemSource:
    """An iterator that runs code for each item. Make it before the item is read whose effects matter.

    Attributes:
        own_code: The user's code that it can run, with its global variables.
        of_globals: The addresses of the objects in those variables.
        names: The names in that code, and in the user's functions and classes that it leads to.
        removes_files: Whether its own code names a way to do that.
    """

    def __init__(self, items: Iterator[Any], reach: Reach) -> None:
        self._items = items
        self._reach = reach
        self.own_code = _own_code(reach)
        of_code = [
            known[name] for code, known in self.own_code.items() for name in mentions(code).variables if name in known
        ]
        self.of_globals = Reach(of_code).addresses
        self._addresses = reach.addresses | self.of_globals
        self._only_reads = _only_reads(reach)
        self._codes = [*self.own_code, *(function.__code__ for function in _own_functions_in(of_code))]
        self.names = frozenset(name for code in self._codes for name in mentions(code).names)
        self.removes_files = any(_removes_files(mentions(code).names) for code in self.own_code)

    @property
    def may_write(self) -> bool:
        """Whether its code names a way to change files."""
        return _removes_files(self.names) or any(map(catalog.hints_at_write, self.names))

    @property
    def may_use_files(self) -> bool:
        """Whether its files are worth watching at a cost for each item."""
        return self.may_write or any(conventions.opens_file(name) or catalog.writes_file(name) for name in self.names)

    @property
    def is_expression(self) -> bool:
        """Whether it consists of generator expressions that call no function of the user."""
        reach = self._reach
        codes = [*self._codes, *(each.gi_code for each in reach.generators)]
        return not reach.functions and all(code.co_name == "<genexpr>" for code in codes)

    def shared(self, variables: Mapping[str, Any], addresses_of: Callable[[str], set[int]]) -> dict[str, Any]:
        """Return those of the work's variables that it can reach, and so may change."""
        return {
            name: value
            for name, value in variables.items()
            if not (self._only_reads and catalog.is_left_alone(kinds.package_of(value)))
            and not self._addresses.isdisjoint(addresses_of(name))
        }

    def visibly_changed(self, shared: Iterable[str], addresses_of: Callable[[str], set[int]]) -> str:
        """Return one of some variables into which its code writes. Empty: none."""
        return next((name for name in shared if not self._written.isdisjoint(addresses_of(name))), "")

    def assigns(self, variable: Part) -> bool:
        """Whether its code assigns a global or free variable."""
        for code, known in self.own_code.items():
            is_same_scope = variable.owner is known or type(variable.owner) is CellType
            if is_same_scope and variable.attribute in mentions(code).assigned:
                return True
        return False

    def can_reach(self, value: Any) -> bool:
        """Whether its code can reach an object itself."""
        return id(value) in self._addresses

    @cached_property
    def _written(self) -> set[int]:
        addresses: set[int] = set()
        for code, scope in self._scopes():
            for write in writes_in(code):
                target = look_up(write.target, scope)
                is_callee = write.callee and isinstance(look_up(write.callee, scope), ModuleType)
                if (write.callee and not is_callee) or isinstance(target, ModuleType) or _coordinates(target):
                    continue
                addresses |= Reach([target], is_deep=write.is_deep).addresses
        return addresses

    def _scopes(self) -> Iterator[tuple[CodeType, Mapping[str, Any]]]:
        """Yield its own code, with the variables whose values are known."""
        local: dict[CodeType, Mapping[str, Any]] = {}
        for function in self._reach.functions:
            names = function.__code__.co_freevars
            local[function.__code__] = {names[position]: value for position, value in state_of(function)[0].items()}
        for each in iterators_under([self._items]):
            if type(each) is GeneratorType and each.gi_frame is not None:
                local[each.gi_code] = dict(each.gi_frame.f_locals)
            elif type(method := type(each).__next__) is FunctionType:
                local[method.__code__] = dict.fromkeys(method.__code__.co_varnames[:1], each)
        for code, known in self.own_code.items():
            yield code, ChainMap(local.get(code, {}), dict.fromkeys(code.co_varnames), known)  # type: ignore[arg-type]

    def keeps(self, item: Any) -> bool:
        """Whether it would see a change of its last item, as `os.walk` sees that of its list of folders."""
        for each in iterators_under([self._items]):
            is_code = type(each) is GeneratorType or type(type(each).__next__) is FunctionType
            if is_code and getattr(each, "__name__", "") != "<genexpr>" and any(part is item for part in _held(each)):
                return True
        return False

    def can_change(self, function: Any) -> bool:
        """Whether a function uses a variable of the iterator, which the next item may change."""
        return bool(leading_to(live_addresses([self._items]).__contains__, [function]))


class WorkVariables:
    """The global and free variables that some functions can reach, and what these functions are bound to."""

    def __init__(self, functions: Iterable[Any]) -> None:
        self.values: dict[str, Any] = {}
        parts = Parts(only_code)
        for position, function in enumerate(functions):
            parts.add("", function)
            if type(function) not in FUNCTIONS and not isinstance(function, type):
                self.values[f"the function {position + 1}" if position else "the function"] = function
        # The variables that hold objects can lead to further code.
        self.parts = [part for part in parts.found if part.is_variable]
        self.values |= {part.name: part.value for part in self.parts if _is_data(part.value)}
        self._addresses: dict[str, set[int]] = {}

    def addresses_of(self, name: str) -> set[int]:
        """Return those of the objects in a variable."""
        if name not in self._addresses:
            self._addresses[name] = Reach([self.values[name]]).addresses
        return self._addresses[name]


def holds_its_items(items: Iterable[Any]) -> bool:
    """Whether all items of an iterable exist already, so that reading one changes no other."""
    if type(items) is zip or type(items) is enumerate:
        sources: Any = items.__reduce__()[1]  # Those of `enumerate` end with its count.
        return all(type(each) is int or type(each) in CONTAINER_ITERATORS or holds_its_items(each) for each in sources)
    # The class that defines the iteration decides, because a subclass of list can yield anything.
    owner = next((kind for kind in type(items).__mro__ if "__iter__" in vars(kind)), None)
    if owner is None:
        return False
    return owner in _CONTAINERS or owner in _OF_TUPLES or (is_table(items) and is_library(module_of(owner)))


def has_iterator(item: Any) -> bool:
    """Whether an item has an iterator. That may only be valid until the next item, as a group of `groupby` is."""
    if isinstance(item, tuple | list):
        return not IMMUTABLE.issuperset(map(type, item)) and any(map(_is_or_has_iterator, item))
    if type(item) is dict:
        return any(map(_is_iterator, item.values()))
    return _is_iterator(item)


def _is_or_has_iterator(value: Any) -> bool:
    return has_iterator(value) if isinstance(value, tuple) else _is_iterator(value)


def _is_iterator(value: Any) -> bool:
    return hasattr(type(value), "__next__") and not hasattr(type(value), "getvalue")


def iterators_under(roots: Iterable[Any]) -> list[Any]:
    """Return some iterators, and those from which they read at the moment."""
    found = list(roots)
    seen = set(map(id, found))
    for each in found:
        parts = _held(each)
        # `zip` and `chain` have their iterators in a tuple, and a generator can have one in a cell.
        links = [part for part in parts if type(part) is CellType or (type(part) is tuple and len(part) <= _FEW)]
        for part in (*parts, *gc.get_referents(*links)):
            if hasattr(type(part), "__next__") and id(part) not in seen:
                seen.add(id(part))
                found.append(part)
    return found


def _held(iterator: Any) -> list[Any]:
    return [*gc.get_referents(iterator), *getattr(iterator, "__dict__", {}).copy().values()]


def live_addresses(roots: Iterable[Any]) -> set[int]:
    """Return the addresses of the iterators under some, and of those of their variables that they can change."""
    addresses = set()
    for each in iterators_under(roots):
        if type(type(each).__next__) is FunctionType:
            addresses.add(id(each))
        elif type(each) is GeneratorType and each.gi_frame is not None:
            steps = instructions(each.gi_code)
            names = {step.argval for step in steps if step.opname == "STORE_DEREF"}
            names |= {write.target.partition(".")[0] for write in writes_in(each.gi_code)}
            variables = each.gi_frame.f_locals
            values = {id(variables[name]) for name in names if name in variables}
            # Python does not tell the name of a cell, so its content stands for that.
            cells = [part for part in gc.get_referents(each) if type(part) is CellType]
            addresses.update(id(cell) for cell in cells if values.issuperset(map(id, gc.get_referents(cell))))
            addresses.update(id(variables[name]) for name in names if name in variables and _is_data(variables[name]))
    return addresses


def _is_data(value: Any) -> bool:
    return type(value) not in IMMUTABLE and type(value) not in FUNCTIONS and not _coordinates(value)


def _coordinates(value: Any) -> bool:
    return kinds.package_of(value) in _COORDINATING


def _removes_files(names: frozenset[str]) -> bool:
    pairs = _REMOVE_WITH_MODULE.items()
    return bool(names & _REMOVE_FILES) or any(module in names and not names.isdisjoint(each) for module, each in pairs)


def _only_reads(reach: Reach) -> bool:
    namespaces = [generator.gi_frame.f_globals for generator in reach.generators if generator.gi_frame is not None]
    namespaces += [function.__globals__ for function in reach.functions]
    return bool(namespaces) and all(catalog.iterates_only(str(known.get("__name__"))) for known in namespaces)


def _is_own(value: object) -> bool:
    return type(value) is FunctionType and not is_library(value.__globals__.get("__name__"))


def _own_functions_in(values: list[Any]) -> list[FunctionType]:
    parts = Parts(only_code).follow(*(each for value in values for each in only_code(value).references))
    return list(filter(_is_own, parts.references))


def _own_code(reach: Reach) -> dict[CodeType, Mapping[str, Any]]:
    frames = [generator.gi_frame for generator in reach.generators]
    todo = [(frame.f_code, frame.f_globals) for frame in frames if frame is not None]
    todo += [(function.__code__, function.__globals__) for function in reach.functions]
    found: dict[CodeType, Mapping[str, Any]] = {}
    for code, known in todo:
        if code not in found and not is_library(known.get("__name__")):
            found[code] = known
            called = [known[name] for name in mentions(code).variables if _is_own(known.get(name))]
            todo += [(function.__code__, function.__globals__) for function in called]
    return found
