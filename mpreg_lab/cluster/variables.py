"""The variables and objects that functions use: whether they have changed, and copies of their current values.

They are sent to other processes together with the function.
"""

from __future__ import annotations

import functools
import inspect
import warnings
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from types import CellType, FunctionType, MappingProxyType, MemberDescriptorType, MethodType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.protocol import copying
from mpreg_lab.protocol.identity import (
    CONSTANTS,
    Digests,
    checksum,
    is_library,
    members_of,
    names_in,
    variable_uses,
    variables_of,
)

_OF_METHODS = (staticmethod, classmethod, property, functools.cached_property, MemberDescriptorType)
_MOST_ITEMS = 200
"""Global lists and dicts up to this length are compared by their items, longer ones by a checksum."""
_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_MOST_PARTS = 2000
"""The maximum number of parts of a function that are compared. Larger functions belong to libraries."""
_MODULE_NAMES = frozenset(("__name__", "__file__", "__package__", "__path__"))
_LARGE_BYTES = 1_000_000


def namesake(function: Any) -> Any:
    """Return what the name of a function refers to now in the module that defines it."""
    unwrapped = inspect.unwrap(function) if hasattr(function, "__wrapped__") else function  # Check first, for speed.
    return getattr(unwrapped, "__globals__", {}).get(function.__name__)


def place_of(function: Any) -> tuple[str, str]:
    """Return the module and the qualified name of a function."""
    return getattr(function, "__module__", None) or "", getattr(function, "__qualname__", "")


class FunctionState(NamedTuple):
    """The parts of a function and of the functions that it uses. Equal parts mean equal behaviour."""

    program: list[Any]
    modules: list[Any]
    """Parts that belong to modules."""


def state_of(function: Callable[..., Any], settings: set[Any] | None = None) -> FunctionState:
    """Return the state of a function or class.

    Args:
        settings: Collects the classes of the program whose attributes the function only reads, as in `Config.rate`. The
            function does not instantiate, modify or pass on these classes, and nothing else that it uses refers to
            them, so they are safe to copy. None: do not collect them.
    """
    state = FunctionState([], [])
    todo: list[tuple[Any, bool]] = [(function, False)]
    seen: set[int] = set()
    while todo and len(seen) < _MOST_PARTS:
        value, in_module = todo.pop()
        parts = state.modules if in_module else state.program
        kind = type(value)
        if kind in CONSTANTS:  # Equal constants, such as True, can be the same object.
            parts.append((kind, value))
            continue
        if id(value) in seen:
            continue
        seen.add(id(value))
        used: Iterable[Any] = ()
        match value:
            case FunctionType():
                in_module = value.__module__ != "__main__"
                (state.modules if in_module else state.program).append(value.__code__)
                if not is_library(value.__module__):
                    apart: Collection[str] = ()
                    if settings is not None and not in_module:
                        apart = _read_classes(value)
                        for kind in [value.__globals__[name] for name in apart]:
                            settings.add(kind)
                            todo += [(item, False) for item in _data_of(kind).values()]
                    used = list(used_by(value, apart))
                    todo += [(item, True) for item in _used_of_modules(value, used)]
                    if isinstance(registry := getattr(value, "registry", None), MappingProxyType):
                        # the variants of a function with `functools.singledispatch`
                        todo += [(variant, in_module) for variant in registry.values()]
            case MethodType():
                used = (value.__func__, value.__self__)
            case functools._lru_cache_wrapper():
                used = (value.__wrapped__,)
            case functools.partial():
                used = (value.func, *value.args, *value.keywords.values())
            case type():
                parts.append(value)
                if not is_library(value.__module__):
                    used = [*value.__bases__, *(item for _, item in members_of(value))]
            case _:
                parts.append(_data(value))
                used = [kind]
                if in_module:
                    pass  # Modules have internal state that need not be the same on the nodes.
                elif _is_table(value):
                    parts.append(_checksums.of(value))
                    if kind.__name__ == "ndarray" and value.dtype.hasobject:
                        used += _classes_of(value.flat)
                elif isinstance(value, _CONTAINERS):
                    used = list(getattr(value, "__dict__", {}).values())
                    is_plain = type(parts[-1]) is tuple
                    if not is_plain:
                        if len(value) > _MOST_ITEMS:
                            parts.append(_checksums.of(value))
                        for items in (value, value.values()) if isinstance(value, dict) else (value,):
                            used += items if len(value) <= _MOST_ITEMS else _classes_of(items)
                elif not kind.__module__.startswith("mpreg_lab."):
                    attributes = list(getattr(value, "__dict__", {}).values())
                    if is_library(kind.__module__):  # Its attributes can refer to thousands of objects.
                        parts += map(_data, attributes)
                        attributes = list(filter(_is_table, attributes))
                    used += attributes
        todo += [(item, in_module) for item in used]
    if settings:
        settings -= {kind for kind in settings if todo or id(kind) in seen}
    return state


def _classes_of(items: Iterable[Any]) -> Iterable[type]:
    return dict.fromkeys(map(type, islice(items, _MOST_PARTS)))


def used_by(function: FunctionType, apart: Collection[str] = ()) -> Iterator[Any]:
    """Yield the objects that a function refers to, except global variables with these names."""
    yield from function.__defaults__ or ()
    yield from (function.__kwdefaults__ or {}).values()
    for name, value in variables_of(function):
        if name not in apart:
            yield value


def _used_of_modules(function: FunctionType, used: Iterable[Any]) -> Iterator[Any]:
    """Yield the attributes of user modules that a function uses. In `helpers.scale(x)`, only `helpers` is a global."""
    modules = [value for value in used if _is_own(value)]
    for module in modules:
        for name in names_in(function.__code__):
            value = vars(module).get(name)
            if _is_own(value) and value not in modules:
                modules.append(value)
            yield value


def _is_own(value: Any) -> bool:
    return isinstance(value, ModuleType) and not is_library(value.__name__)


def _data(value: Any) -> Any:
    """Return the value that represents a global variable: small plain data by value, other objects by identity."""
    plain = _plain(value, [_MOST_ITEMS])
    return _Itself(value) if plain is None else plain


def _is_table(value: Any) -> bool:
    """Whether a value is a numpy array, a DataFrame or a Series."""
    kind = type(value)
    return kind.__name__ in ("ndarray", "DataFrame", "Series") and kind.__module__.startswith(("numpy", "pandas"))


_checksums = Digests(checksum, holds=True)


def _plain(value: Any, left: list[int]) -> Any:
    """Convert nested lists and dicts to tuples. None if they are too large or contain other objects."""
    kind = type(value)
    left[0] -= 1
    if left[0] < 0:
        return None
    if kind in CONSTANTS:
        return kind, value
    if not isinstance(value, _CONTAINERS) or len(value) > left[0]:
        return None
    items: Iterable[Any] = [part for pair in value.items() for part in pair] if isinstance(value, dict) else value
    found = tuple([_plain(item, left) for item in items])
    return None if None in found else (kind, found)


class _Itself:
    """Only equal to another instance with the same object and length, whatever the object defines as equality."""

    __slots__ = ("_length", "_object")

    def __init__(self, value: Any) -> None:
        try:
            self._object = weakref.ref(value)  # Do not keep large data alive. All references to an object are the same.
        except TypeError:
            self._object = value
        self._length = len(value) if isinstance(value, (list, dict)) else 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Itself) and other._object is self._object and other._length == self._length

    __hash__ = None  # type: ignore[assignment]  # it is only compared


def _read_classes(function: FunctionType) -> list[str]:
    """Return the names of the global classes that have no methods and whose attributes a function only reads."""
    known, code = function.__globals__, function.__code__
    if "." in code.co_qualname.rpartition("<locals>.")[2]:
        return []  # A method may use copies and originals, because its class is not copied.
    return [name for name in variable_uses(code).read if type(known.get(name)) is type and _has_no_methods(known[name])]


def _has_no_methods(kind: type) -> bool:
    return all(
        owner.__module__ == "__main__"
        and not any(isinstance(value, _OF_METHODS) for value in vars(owner).values())
        and not any(place_of(item)[1].startswith(f"{owner.__qualname__}.") for item in _data_of(owner).values())
        for owner in kind.__mro__[:-1]
    )


def _data_of(kind: type) -> dict[str, Any]:
    """Return the attributes of a class and its base classes, except those that Python defines."""
    owners = reversed(kind.__mro__[:-1])
    return {name: value for owner in owners for name, value in vars(owner).items() if not name.startswith("__")}


# --- copies -------------------------------------------------------------------------------------------------------


def with_current_variables(function: Callable[..., Any], *, copies_large: bool = True) -> Callable[..., Any]:
    """Return a copy of a function that keeps the current values of its outer variables, and of those that it uses.

    The program may modify these values in place, so they are copied too. Functions that other processes can import are
    not copied.

    Args:
        copies_large: Whether large tables and models are copied.
    """
    memo = copying.SubmittedMemo()
    settings: set[Any] = set()
    state_of(function, settings)
    functions: dict[int, FunctionType] = {}
    variables: dict[int, dict[str, Any]] = {}
    cells: dict[int, CellType] = {}

    def copy(value: Any) -> Any:
        if type(value) is functools.partial:
            keywords = {name: copy(item) for name, item in value.keywords.items()}
            copied = functools.partial(copy(value.func), *map(copy, value.args), **keywords)
            vars(copied).update(vars(value))
            return copied
        if type(value) is not FunctionType:
            return copying.copied(value, memo) if copies_large or not _is_large(value) else value
        if value.__module__ != "__main__" and namesake(value) is value:
            return value
        if id(value) in functions:
            return functions[id(value)]
        known, closure = value.__globals__, value.__closure__ or ()
        current = variables.setdefault(id(known), {name: known[name] for name in _MODULE_NAMES & known.keys()})
        new_closure = tuple([cells.setdefault(id(cell), CellType()) for cell in closure])
        new = functions[id(value)] = FunctionType(
            value.__code__, current, value.__name__, value.__defaults__, new_closure
        )
        functools.update_wrapper(new, value)
        new.__dict__.clear()
        new.__dict__.update({name: copy(item) for name, item in value.__dict__.items()})
        new.__kwdefaults__ = value.__kwdefaults__
        for cell, new_cell in zip(closure, new_closure, strict=True):
            if cell != CellType() and new_cell == CellType():  # An empty cell has no contents.
                new_cell.cell_contents = copy(cell.cell_contents)
        for name in [name for name in names_in(value.__code__) if name in known.keys() - current]:
            item = known[name]
            current[name] = copy_settings(item) if isinstance(item, type) and item in settings else copy(item)
        _warn_of_variables(value)
        return new

    @functools.cache
    def copy_settings(kind: Any) -> type:
        names = {name: getattr(kind, name) for name in ("__module__", "__qualname__", "__doc__")}
        copied = type(kind.__name__, (), names)
        with suppress(NameError):  # Python 3.14 evaluates them only now.
            copied.__annotations__ = dict(kind.__annotations__)
        for name, item in _data_of(kind).items():
            setattr(copied, name, copy(item))
        return copied

    result: Callable[..., Any] = copy(function)
    return result


def _warn_of_variables(function: FunctionType) -> None:
    """Warn about global variables that make the results of a function differ if each node has a copy of them."""
    known, uses = function.__globals__, variable_uses(function.__code__)
    for name in sorted(uses.global_names & known.keys()):
        kind, text = type(known[name]), ""
        if kind is runtime.Random or (
            kind.__module__.startswith("numpy.random") and kind.__name__ in ("Generator", "RandomState")
        ):
            text = (
                f"uses the random generator {name!r} of the program. Each node has a copy of it, so steps can receive "
                "the same numbers. Create the generator in the function, from a seed that is an argument: "
                "np.random.default_rng(seed)"
            )
        # Dicts, and variables that are None at first, are often caches.
        elif name in uses.changed and (kind in (int, float, list, set, deque) or _is_table(known[name])):
            text = (
                f"changes the global variable {name!r}. Each node has a copy of it: later calls on this node see the "
                "changes, but other nodes and the notebook do not. Return the new values instead"
            )
        if text:
            warnings.warn(f"{function.__name__}() {text}", stacklevel=1)


def _is_large(value: Any) -> bool:
    size_bytes = 8 * value.size if _is_table(value) else checksum(value)[1]
    return int(size_bytes) > _LARGE_BYTES
