"""The variables, functions and class attributes of the user's modules, as processes compare and exchange them.

Each node process imports these modules itself. The program may have changed them since it imported them, and their
files may have been edited. So it sends the digests of what a function can reach, and then the values that differ.
"""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Callable, Collection
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.values.comparing.connections import database_states
from mpreg_lab.values.comparing.fingerprint import Fingerprint, combined, fingerprint
from mpreg_lab.values.comparing.parts import CODE, NAMES, Parts, definition_of, members_of
from mpreg_lab.values.inspection.lazy_imports import resolved
from mpreg_lab.values.inspection.libraries import is_importable, is_own_module, module_of, module_with
from mpreg_lab.values.unpickling import Packed

from .cleared_caches import watch_clearing
from .code_pickling import code_pickler
from .pickling import pack_by_value


class Place(NamedTuple):
    """A variable of a module, or an attribute of one of its classes.

    Attributes:
        kind: The qualified name of the class. Empty: it is a variable of the module.
        attribute: Its name. CODE: the bases and annotations of the class. NAMES: the names of its attributes.
    """

    module: str
    kind: str
    attribute: str

    def __str__(self) -> str:
        return ".".join(name for name in self if name and name not in (CODE, NAMES))

    def owner(self) -> Any:
        """Return the module or class. Raises any exception that the import raises, or AttributeError."""
        module = sys.modules.get(self.module)
        if module is None or getattr(module.__spec__, "_initializing", False):
            module = importlib.import_module(self.module)
        return functools.reduce(getattr, self.kind.split("."), module) if self.kind else module

    def value(self) -> Any:
        """Return its value in this process. Raises the exceptions of `owner`, or KeyError."""
        owner = self.owner()
        if self.attribute in (CODE, NAMES):
            return definition_of(owner) if self.attribute == CODE else members_of(owner)
        return resolved(vars(owner), self.attribute)


class Content(NamedTuple):
    """The digest of the value at a place, which is the same in each process, and its parts that cannot be compared."""

    digest: str
    addresses: tuple[int, ...]
    classes: tuple[int, ...] = ()
    """The addresses of the classes that are sent with it."""
    unknown: str = ""
    has_database: bool = False


def places_in(parts: Parts) -> list[Place]:
    """Return the places in modules of the user that some parts use after they were sent to another process.

    A function that is sent as code, such as a lambda of a module, has copies of its variables instead.
    """
    found: list[Place] = []
    by_name = []
    for value in parts.references:
        named = getattr(value, "__qualname__", None) is not None and _is_own(module_of(value))
        if named and (type(value) is not FunctionType or "<locals>" not in value.__qualname__):
            kind, _, name = value.__qualname__.rpartition(".")
            # A function with `functools.cache` is not itself at its place.
            if is_importable(value) or (not kind and _is_cached(vars(sys.modules[module_of(value)]).get(name))):
                found += _defining(Place(module_of(value), kind, name))
                by_name.append(value)
    for part in parts.reached_from(by_name):
        owner = part.owner
        if type(owner) is dict and module_with(owner) is not None:
            found.append(Place(owner["__name__"], "", part.attribute))
        elif isinstance(owner, type) and _is_own(module_of(owner)) and is_importable(owner):
            found.append(Place(module_of(owner), owner.__qualname__, part.attribute))
            if part.attribute == CODE:
                found.append(found[-1]._replace(attribute=NAMES))
    return list(dict.fromkeys(found))


def content_at(place: Place, read: Callable[[Any], Fingerprint] = fingerprint) -> Content:
    """Return the content of a place, with the code of its functions. Raises the exceptions of `Place.value`."""
    value = place.value()
    if _is_cached(function := value.__func__ if type(value) in (staticmethod, classmethod) else value):
        watch_clearing(function)
    parts = Parts(read, in_modules=False)
    if place.kind and place.attribute != CODE:
        parts.add_member(place.owner(), place.attribute, value).follow()
    else:
        parts.add("value", value)
    addresses = tuple([address for part in parts.found for address in part.fingerprint.addresses])
    classes = tuple([id(each) for each in parts.references if isinstance(each, type) and not is_importable(each)])
    unknown = next((part.fingerprint.unknown for part in parts.found if part.fingerprint.unknown), "")
    databases = database_states(parts)
    digest = combined(*map(parts.digest, parts.found), *databases).hex()
    return Content(digest, addresses, classes, unknown, bool(databases))


def pack_variables(places: Collection[Place], differing: Collection[Place]) -> Packed:
    """Pickle a list of the values at some places. Their functions will use the modules of the process that loads it.

    Args:
        differing: The places where that process has other values. It must not look up functions there.

    Raises:
        CannotTravelError: If a part of them cannot be pickled.
    """
    names = {(each.module, f"{each.kind}.{each.attribute}".removeprefix(".")) for each in differing}

    class VariablePickler(code_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            is_function = type(obj) is FunctionType
            if (is_function or _is_cached(obj)) and (obj.__module__, obj.__qualname__) in names:
                if is_function:
                    return self._dynamic_function_reduce(obj)
                return _with_cache, (obj.__wrapped__, obj.cache_parameters())
            return super().reducer_override(obj)

        def _dynamic_function_reduce(self, func: FunctionType) -> Any:
            make, args, state, *rest = super()._dynamic_function_reduce(func)
            module = module_with(func.__globals__)
            if module is not None:
                state[1]["__globals__"].clear()
                args = args[0], _Variables(module), *args[2:]
            return make, args, state, *rest

    return pack_by_value([place.value() for place in places], VariablePickler)


def _defining(place: Place) -> list[Place]:
    """Return the place of a definition. Nothing for an inherited method, or a name that `__getattr__` provides."""
    return [place] if place.attribute in vars(place.owner()) and type(place.value()) is not MethodType else []


def _is_own(module: str) -> bool:
    found = sys.modules.get(module)
    return found is not None and is_own_module(found)


def _is_cached(value: Any) -> bool:
    return type(value) is functools._lru_cache_wrapper


def _with_cache(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


class _Variables:
    """Is loaded as the dict of the global variables of a module."""

    def __init__(self, module: ModuleType) -> None:
        self._module = module

    def __reduce__(self) -> tuple[Any, ...]:
        return vars, (self._module,)
