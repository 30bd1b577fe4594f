"""Keeps the user's modules in a node process equal to those of the notebook. See `values/packing/module_state.py`."""

from __future__ import annotations

import copy
import functools
import importlib
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.settings.unfinished_imports import needs_withheld
from mpreg_lab.errors import ClusterError
from mpreg_lab.values.comparing.fingerprint import LARGE, fingerprint, is_plain, only_references
from mpreg_lab.values.comparing.indirect_parts import reads_environment
from mpreg_lab.values.comparing.parts import CODE, NAMES, parts_of
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.packing.code_pickling import always_as_code, received_caches
from mpreg_lab.values.packing.main_module import is_stand_in, stand_in_for
from mpreg_lab.values.packing.module_state import Place, content_at, places_in
from mpreg_lab.values.stand_in import as_buffers
from mpreg_lab.values.unpickling import Packed, loads


class Differences(msgspec.Struct, frozen=True, omit_defaults=True):
    """How the modules of a node differ from those of the notebook.

    Attributes:
        places: Where the node has another value, or none.
        unset: Those of them where it began with None or an empty container that the module fills on first use.
        missing: The modules that it cannot import.
    """

    places: tuple[Place, ...] = ()
    unset: tuple[Place, ...] = ()
    missing: tuple[str, ...] = ()


class _Setting(NamedTuple):
    """A variable that the functions of its module do not change."""

    variables: dict[str, Any]
    name: str
    value: Any
    items: Any
    """A copy of the value, if it is small plain data that these functions do not use at all."""


class ModuleCopies:
    """The user's modules in this process. Thread-safe."""

    def __init__(self) -> None:
        self._digests: dict[Place, str] = {}
        """The digests before any step has run. What a module keeps for itself, such as a cache, is no difference."""
        self._live: dict[Place, str] = {}
        """The digests that this process computed then. A copy can have another one than its original."""
        self._library_settings = ""
        self._unset: set[Place] = set()
        self._settings: dict[Place, _Setting] = {}
        self._loaded_s: dict[str, float] = {}
        self._started_s = runtime.time()
        self._lock = runtime.RLock()

    def compare(self, digests: Iterable[tuple[Place, str]], *, again: bool = False) -> Differences:
        """Compare places with those of the notebook. Their modules are imported.

        Args:
            again: Whether what steps have done to them counts as a difference too.
        """
        places, missing = [], []
        with self._lock:
            for place, digest in digests:
                if place.module in missing or not _imports(place.module):
                    missing.append(place.module)
                    continue
                with suppress(AttributeError, KeyError):
                    if place not in self._digests:
                        self._note(place, content_at(place).digest)
                        if _is_filled_later(place):
                            self._unset.add(place)
                    elif again and self._live[place] != content_at(place).digest:
                        places.append(place)
                        continue
                if self._digests.get(place) != digest:
                    places.append(place)
            unset = [place for place in places if place in self._unset]
        return Differences(tuple(places), tuple(unset), tuple(dict.fromkeys(missing)))

    def assign(self, digests: Mapping[Place, str], packed: Packed) -> None:
        """Give places the values that they have in the notebook. If that fails, `compare` finds them again."""
        with self._lock:
            try:
                values = loads(packed, _writable)
                assigned = [place for place, value in zip(digests, values, strict=True) if _assign_at(place, value)]
            except Exception:  # noqa: BLE001 - loading runs code of the user; the notebook warns of the difference
                # The earlier value can have the same digest, such as an instance of a class that was defined again.
                for place in digests:
                    self._digests[place] = self._live[place] = ""
                return
            for place in assigned:
                self._note(place, digests[place])
                self._live[place] = content_at(place).digest
            for function in self._cached_functions():
                with suppress(AttributeError, KeyError):
                    if {*assigned} & {*places_in(parts_of(function, only_references))}:
                        function.cache_clear()

    def delete(self, places: Iterable[Place]) -> None:
        """Delete variables and attributes that the notebook has deleted."""
        with self._lock:
            for place in places:
                self._digests.pop(place, None)
                self._settings.pop(place, None)
                with suppress(AttributeError, ImportError):
                    delattr(place.owner(), place.attribute)

    def has_changes(self) -> bool:
        """Whether `restore` has something to undo."""
        if not self._settings:  # Each item of a loop asks.
            return False
        for variables, name, value, items in tuple(self._settings.values()):
            if variables.get(name, variables) is not value:
                return True
            try:
                if items is not None and value != items:
                    return True
            except TypeError, ValueError:  # A step has added a value that cannot be compared, such as an array.
                return True
        return False

    def restore(self) -> None:
        """Undo what steps have done to the settings in modules. A module's own functions may keep state in it."""
        for variables, name, value, items in tuple(self._settings.values()):
            if variables.get(name, variables) is not value:
                variables[name] = value
            if items is not None and not (is_plain(value) and value == items):
                value.clear()
                (value.extend if type(value) is list else value.update)(copy.deepcopy(items))

    def reload(self) -> None:
        """Reload the modules whose files have changed, and those that use them.

        Raises:
            ClusterError: If one cannot be loaded.
        """
        failed = []
        with self._lock:
            self.restore()
            own = own_modules()
            for name in self._changed(own):
                self._loaded_s[name] = runtime.time()
                # Also those of other modules, which can hold instances of its earlier classes.
                self._digests, self._settings = {}, {}
                try:
                    importlib.reload(own[name])
                except (Exception, SystemExit) as exc:  # noqa: BLE001 - runs code of the user
                    failed.append(f"{name} ({type(exc).__name__}: {exc})")
        if failed:
            raise ClusterError(
                f"the new version of {', '.join(failed)} cannot be loaded, so functions may use the earlier one"
            )

    def _note(self, place: Place, digest: str) -> None:
        self._digests[place] = self._live[place] = digest
        self._settings.pop(place, None)
        value, variables = place.value(), vars(sys.modules[place.module])
        if place.kind or value is None or callable(value) or isinstance(value, ModuleType):
            return
        used = [mentions(function.__code__) for function in _functions_in(variables)]
        if not any(place.attribute in names.assigned for names in used):
            is_data = type(value) in (dict, list) and is_plain(value) and fingerprint(value).effort < LARGE
            is_unused = is_data and value and not any(place.attribute in names.variables for names in used)
            items = copy.deepcopy(value) if is_unused else None
            self._settings[place] = _Setting(variables, place.attribute, value, items)

    def use_settings(self, settings: str, *, has_changed: bool = False) -> None:
        """Empty the functions with `functools.cache` if steps have other settings of libraries than the last one."""
        if has_changed or settings != self._library_settings:
            self._library_settings = settings
            for function in (*self._cached_functions(), *received_caches):
                function.cache_clear()

    def forget_environment(self) -> None:
        """Empty the functions with `functools.cache` that read the environment, because the notebook has changed it.

        A node cannot see `cache_clear()`. The other functions keep their values, which can be models that load slowly.
        """
        for function in (*self._cached_functions(), *received_caches):
            if reads_environment(parts_of(function, only_references)):
                function.cache_clear()

    def _cached_functions(self) -> list[Any]:
        """Return the functions with `functools.cache` in the modules that steps use."""
        found = []
        for place in tuple(self._digests):
            with suppress(AttributeError, KeyError):
                value = place.value()
                value = value.__func__ if type(value) in (staticmethod, classmethod) else value
                if type(value) is functools._lru_cache_wrapper:
                    found.append(value)
        return found

    def _changed(self, modules: Mapping[str, ModuleType]) -> list[str]:
        """Return the modules whose files have changed, each followed by those that have imported objects from it."""
        changed: list[str] = []
        visited: set[str] = set()

        def visit(name: str) -> None:
            if name in visited:
                return
            visited.add(name)
            values = [*vars(modules[name]).values()]
            kinds = [value if isinstance(value, type | FunctionType) else type(value) for value in values]
            used = {kind.__module__ for kind in kinds} & modules.keys()
            for each in used:
                visit(each)
            file = Path(modules[name].__file__ or "")
            if used & {*changed} or (
                file.exists() and file.stat().st_mtime > self._loaded_s.get(name, self._started_s)
            ):
                changed.append(name)

        for name in modules:
            visit(name)
        return changed


modules = ModuleCopies()


class Assignment(NamedTuple):
    """Calls `modules.assign` in the process that loads it."""

    digests: dict[Place, str]
    packed: Packed

    def __reduce__(self) -> tuple[Any, ...]:
        head, *buffers = as_buffers(self.packed)
        return _assign, (self.digests, (head, tuple(buffers)))


def _assign(digests: dict[Place, str], packed: Packed) -> None:
    modules.assign(digests, packed)


def _writable(buffers: Iterable[bytes | memoryview]) -> list[Any]:
    """Loading the assignment has copied or mapped its buffers for this process, so most need no further copy."""
    return [bytearray(buffer) if memoryview(buffer).readonly else buffer for buffer in buffers]


def _assign_at(place: Place, value: Any) -> bool:
    """Assign a value, and return whether that has the effect that it has in the notebook."""
    name = place.attribute
    # Libraries such as pydantic and enum have built the class from attributes like these.
    is_built_in = place.kind and name[0] == name[-1] == "_" and not callable(value) and name != "__dataclass_fields__"
    if name == CODE or is_built_in or (isinstance(value, type) and not _is_alias(place, value)):
        return False
    try:
        if name == NAMES:  # The other attributes are places of their own.
            for extra in set(place.value()).difference(value):
                delattr(place.owner(), extra)
        else:
            setattr(place.owner(), name, value)
    except AttributeError, TypeError:
        return False
    return True


def _is_filled_later(place: Place) -> bool:
    """Whether a place has None or an empty container, and a function of its module can give it a value."""
    value = place.value()
    if value is not None and (type(value) not in (dict, list, set) or value):
        return False
    used = [mentions(function.__code__) for function in _functions_in(vars(sys.modules[place.module]))]
    return any(
        place.attribute in (names.assigned if value is None and not place.kind else names.names) for names in used
    )


def _is_alias(place: Place, value: Any) -> bool:
    """Whether a class is assigned to another name than its own, under which it was found in this process."""
    return isinstance(value, type) and (value.__module__, value.__name__) != (place.module, place.attribute)


def _imports(module: str) -> bool:
    try:
        found = importlib.import_module(module)
    except Exception, SystemExit:  # noqa: BLE001 - runs code of the user; the module is then sent as code
        stand_in_for(module)
        always_as_code(module)  # Other nodes may not have received what its name leads to here.
        return False
    if needs_withheld(found):
        always_as_code(module)
        return False
    return not is_stand_in(found)


def _functions_in(variables: dict[str, Any]) -> list[FunctionType]:
    """Return the functions and methods that a module defines."""
    values = [*variables.values()]
    own = [kind for kind in values if isinstance(kind, type) and kind.__module__ == variables["__name__"]]
    values += [member for kind in own for member in vars(kind).copy().values()]
    values += [value.fget for value in values if type(value) is property]
    values += [value.__func__ for value in values if type(value) in (staticmethod, classmethod)]
    for value in values:
        if callable(value) and not isinstance(value, type) and "__wrapped__" in getattr(value, "__dict__", ()):
            values.append(value.__wrapped__)
    return [value for value in values if type(value) is FunctionType and value.__globals__ is variables]
