"""Finds what code has changed: in some values, in all that they reach, and in the process.

Work that is sent away changes copies. All entrances use this check to tell where that differs from plain Python.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import CellType, FunctionType, ModuleType
from typing import Any, Literal, NamedTuple

from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.values.comparing.fingerprint import Fingerprint, fingerprint
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.comparing.parts import Part, Parts, members_of
from mpreg_lab.values.comparing.snapshots import CONTAINERS, LONG, Snapshots
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from .check_budget import Budget

_ABSENT: Any = object()


class Change(NamedTuple):
    """Something that differs from its noted state.

    Attributes:
        name: The variable as the user knows it, such as "net", "helpers.seen" or "Model.count". For the other kinds, a
            name such as "numpy.random", "rcParams" or "figure".
        kind: "generator" stands for the global generator of a library. Other generators are values.
            A `SeedWatch` tells "seed" and "draw" apart instead.
    """

    name: str
    kind: Literal["value", "generator", "seed", "draw", "setting", "figure"]


class _Watched(NamedTuple):
    """A variable, a function that returns its current value, and its noted fingerprint and `_length`."""

    name: str
    current: Callable[[], Any]
    noted: Fingerprint
    length: int | None = None

    def has_changed(self, read: _Reading) -> bool:
        value = self.current()
        # A loop often fills a list, which then need not be read.
        return _length(value) != self.length or not _are_equal(self.noted, read(value))

    def as_noted(self, _value: Any) -> Fingerprint:
        return self.noted


class ChangeCheck:
    """Notes the state of values, and of the attributes, items, closures, classes and global variables that they reach.

    Reading an object is no change: see `values/comparing/lasting.py`. Neither is a new value that equals the old one.
    The check keeps the values alive, and raises no exceptions.

    Args:
        values: The values, by the names that the user knows.
        process: Whether to note the settings, the open figures and the global generators too. Some of them belong to a
            thread or a step, so call `changes` where the check was made.
        is_strict: See `LastingFingerprints`.
        fingerprints: Reads the values in place of that class.

    Attributes:
        incomparable: The names of the values with parts that cannot be compared, such as connections and iterators.
            Changes of their other parts are usually found.
        names: The names of variables and attributes in the code that the values reach.
        libraries: The packages that they use.
        parts: All that they reach.
        has_sets: Whether there is a set among that.
        own_functions: The user's functions among that.
        memoized: See `LastingFingerprints`, as for `cached_properties`.
    """

    def __init__(
        self,
        values: Mapping[str, object],
        *,
        process: bool = True,
        is_strict: bool = False,
        fingerprints: LastingFingerprints | None = None,
    ) -> None:
        self._fingerprints = fingerprints or LastingFingerprints(is_strict=is_strict)
        self._watched: list[_Watched] = []
        self._summarised: list[tuple[Part, Callable[[Any], object], object]] = []
        self._snapshots: Snapshots[Fingerprint] | None = None
        self._namespaces: list[tuple[Callable[[], dict[str, Any]], dict[str, Any]]] = []
        """Functions that return variables which count by identity, each with its first result."""
        read = _Reading(self._fingerprints)
        parts = Parts(read)
        incomparable = []
        for name, value in values.items():
            try:
                parts.add(name, value)
            except Exception:  # noqa: BLE001  # It runs code of the user's classes and modules.
                incomparable.append(name)
        functions = [each for each in parts.references if type(each) is FunctionType]
        own_functions = [each for each in functions if not is_library(each.__globals__.get("__name__"))]
        # The decorators of libraries keep their caches and statistics in closures.
        of_libraries = {id(cell) for each in {*functions} - {*own_functions} for cell in each.__closure__ or ()}
        for part in parts.found:
            if _is_watched(part) and id(part.owner) not in of_libraries:
                self._watched.append(_Watched(part.name, part.current, part.fingerprint, _length(part.value)))
        for function in own_functions:
            self._watch_function(function, parts, read)
        for reference in parts.references:
            if isinstance(reference, type | ModuleType):
                self._watch_namespace(partial(_attributes_of, reference, _private_names(reference)))
        incomparable += [each.name for each in self._watched if each.noted.unknown]
        self.incomparable: tuple[str, ...] = tuple(dict.fromkeys(incomparable))
        self.names = frozenset(name for function in own_functions for name in mentions(function.__code__).names)
        self.libraries = frozenset(parts.libraries)
        self.parts = parts
        self.own_functions = own_functions
        self.memoized = self._fingerprints.memoized
        self.cached_properties = self._fingerprints.cached_properties
        self.has_sets = self._fingerprints.has_sets
        self._process = ProcessMarks() if process else None

    def watch(self, variables: Iterable[Part], budget: Budget | None = None) -> ChangeCheck:
        """Note further variables, but not the code and the variables that they reach. Return this check."""
        read = _Reading(self._fingerprints)
        for part in variables:
            place = part._replace(value=None) if part.is_variable else part  # A call can free a value by replacing it.
            if budget is not None and (summary := budget.summary_for(part)) is not None:
                self._summarised.append((place, summary, summary(part.value)))
                continue
            noted = read(part.value)
            if budget is not None:
                budget.note(part, noted)
            self._watched.append(_Watched(part.name, place.current, noted, _length(part.value)))
        return self

    def was_noted(self, name: str, value: Any) -> bool:
        """Return whether a value equals the noted state of a name."""
        found = _Reading(self._fingerprints)(value)
        return any(each.name == name and each.noted.digest == found.digest for each in self._watched)

    def expect_many_checks(self) -> None:
        """Let `changes` compare long containers of plain data without reading them. Call it before any can change."""
        self._snapshots = Snapshots()
        for each in self._watched:
            if _is_long(value := each.current()):
                self._snapshots.read(value, each.as_noted)

    def changes(self) -> list[Change]:
        """Return what differs from the noted state, each name once."""
        read = _Reading(self._fingerprints, self._snapshots)
        names = [each.name for each in self._watched if each.has_changed(read)]
        names += [part.name for part, summary, noted in self._summarised if summary(part.current()) != noted]
        watched = {each.name for each in self._watched}
        for variables_of, noted in self._namespaces:
            names += [name for name in _rebound(noted, variables_of()) if name not in watched]
        found = [Change(name, "value") for name in dict.fromkeys(names)]
        if self._process is not None:
            found += [Change(name, kind) for name, kind in self._process.changes(self.names)]
        return found

    def _watch_function(self, function: FunctionType, parts: Parts, read: _Reading) -> None:
        """Watch the defaults and attributes of a function, and the variables that it can create."""
        if "dispatch" not in vars(function):  # Those of `functools.singledispatch` are a cache.
            state_of = partial(_state_of_function, function)
            self._watched.append(_Watched(function.__qualname__, state_of, read(state_of())))
        code = function.__code__
        mentioned = mentions(code)
        if mentioned.computes_names:
            self._watch_namespace(partial(_global_variables, function.__globals__, None))
        elif created := mentioned.assigned - {*code.co_freevars} - function.__globals__.keys():
            self._watch_namespace(partial(_global_variables, function.__globals__, created))
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if (id(cell), name) in parts.assigned and cell == CellType():
                self._watch_namespace(partial(_content_of, cell, name))

    def _watch_namespace(self, variables_of: Callable[[], dict[str, Any]]) -> None:
        self._namespaces.append((variables_of, variables_of()))


class _Reading:
    """Reads each object once, at one moment."""

    def __init__(self, fingerprints: LastingFingerprints, snapshots: Snapshots[Fingerprint] | None = None) -> None:
        self._fingerprints = fingerprints
        self._snapshots = snapshots
        self._known: dict[int, tuple[Any, Fingerprint]] = {}

    def __call__(self, value: Any) -> Fingerprint:
        if type(value) in (FunctionType, ModuleType):
            return fingerprint(value)
        if id(value) not in self._known:
            try:
                found = self._read(value)
            except Exception:  # noqa: BLE001  # It runs code of the value's class.
                found = Fingerprint(b"", unknown=type(value).__name__)
            self._known[id(value)] = value, found
        return self._known[id(value)][1]

    def _read(self, value: Any) -> Fingerprint:
        if self._snapshots is not None and _is_long(value):
            # A copy, so that the snapshots of a container whose items are replaced by equal ones do not pile up.
            return Snapshots(self._snapshots).read(value, self._fingerprints) or self._fingerprints(value)
        return self._fingerprints(value)


def _length(value: Any) -> int | None:
    return len(value) if type(value) in (list, dict, set) else None


def _is_long(value: Any) -> bool:
    return type(value) in CONTAINERS and len(value) >= LONG


def _is_watched(part: Part) -> bool:
    """Whether a part is a given value or a variable, other than the tables that libraries keep in a class."""
    if part.owner is None:
        return True
    if not part.is_variable or isinstance(part.value, ModuleType):
        return False
    if not isinstance(part.owner, type):
        return True
    is_unset = part.attribute.startswith("_") and part.value is None
    # A method that is replaced is found by its identity.
    return not (part.attribute.startswith("__") or is_unset or type(part.value) is FunctionType)


def _are_equal(noted: Fingerprint, found: Fingerprint) -> bool:
    if noted.digest != found.digest:
        return False
    # A digest has only the names of the user's functions, and all lambdas have the same one.
    return _code_in(noted) == _code_in(found)


def _code_in(found: Fingerprint) -> list[object]:
    return [each.__code__ for each in found.references if type(each) is FunctionType]


def _rebound(noted: Mapping[str, Any], found: Mapping[str, Any]) -> Iterator[str]:
    for name in {**noted, **found}:
        old, new = noted.get(name, _ABSENT), found.get(name, _ABSENT)
        if old is not new and not _is_table_of_library(name, old, new) and not _is_same_definition(old, new):
            yield name


def _is_table_of_library(name: str, old: Any, new: Any) -> bool:
    """Whether a member such as `__dataclass_params__` was replaced, as it is when joblib's workers return an object."""
    return name.rpartition(".")[2].startswith(("__dataclass_", "__pydantic_", "__attrs_")) and type(old) is type(new)


def _is_same_definition(old: Any, new: Any) -> bool:
    """Whether a member of a class has only been unpickled again, as it is with the arguments of each further step."""
    kind = type(old)
    if kind is not type(new) or not (kind in (frozenset, tuple, str) or hasattr(kind, "__get__")):
        return False
    read = _Reading(LastingFingerprints(is_strict=True))
    first, second = read(old), read(new)
    if first.unknown or not _are_equal(first, second):
        return False
    states = [
        [_captured_by(each) for each in found.references if type(each) is FunctionType] for found in (first, second)
    ]
    return _are_equal(read(states[0]), read(states[1]))


def _captured_by(function: FunctionType) -> tuple[Any, ...]:
    return _state_of_function(function), [_content_of(cell, "") for cell in function.__closure__ or ()]


def _state_of_function(function: FunctionType) -> tuple[Any, ...] | None:
    if not (function.__defaults__ or function.__kwdefaults__ or vars(function)):
        return None
    return function.__defaults__, function.__kwdefaults__, vars(function)


def _private_names(owner: type | ModuleType) -> set[str]:
    """Return the private attributes that have a value."""
    return {name for name, value in vars(owner).copy().items() if name.startswith("_") and value is not None}


def _attributes_of(owner: type | ModuleType, private: set[str]) -> dict[str, Any]:
    """Return the public attributes of a class or module, and some private ones. Submodules appear with an import."""
    attributes = vars(owner).copy()
    label = owner.__qualname__ if isinstance(owner, type) else owner.__name__
    names = members_of(owner) if isinstance(owner, type) else attributes
    return {
        f"{label}.{name}": attributes.get(name)
        for name in names
        if (name in private or not name.startswith("_")) and not isinstance(attributes.get(name), ModuleType)
    }


def _global_variables(variables: dict[str, Any], names: Iterable[str] | None) -> dict[str, Any]:
    """Return those of some global variables that exist, named as in `Parts`. None: all public ones."""
    module = variables.get("__name__")
    prefix = "" if module == "__main__" else f"{module}."
    if names is None:
        names = [name for name in list(variables) if not name.startswith("_")]
    return {prefix + name: variables[name] for name in names if name in variables}


def _content_of(cell: CellType, name: str) -> dict[str, Any]:
    return {} if cell == CellType() else {name: cell.cell_contents}
