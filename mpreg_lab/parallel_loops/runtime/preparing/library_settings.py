"""Decides which settings of libraries the work of a loop gets, and which count for its cache."""

from __future__ import annotations

import functools
import json
import linecache
import sys
from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.engine.settings import earlier_cells
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.settings.library_places import OF_THE_KERNEL, assigned_to_libraries
from mpreg_lab.engine.settings.library_values import Assigned, library_of, loop_settings
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.values.comparing.fingerprint import combined
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import CannotTravelError

_LEAD_EVERYWHERE = (*OF_THE_KERNEL, "builtins", "importlib")
_LOAD_ANYTHING = ("pickle", "_pickle", "joblib", "cloudpickle", "dill", "shelve", "importlib")
"""With these, the work can get objects of any library."""


class LibrarySettings:
    """The settings for one execution of a loop.

    Args:
        file: That of the loop. A function can make a setting above its loop.
        libraries: The packages that the work names.
        is_remote: Whether the nodes can be on other machines. These get only what the work is seen to need.
    """

    def __init__(
        self, scope: Scope, file: str, libraries: frozenset[str], *, on_threads: bool, is_remote: bool
    ) -> None:
        self._assigned: list[Assigned] = []
        self._unsent: list[str] = []
        self._scope = scope
        self._file = file
        self._libraries = libraries
        self._on_threads = on_threads
        for (module, path), value in () if on_threads else self._values().items():
            may_send = not is_remote or not libraries.isdisjoint(users_of(library_of(module)))
            if may_send and (assigned := _packed(module, path, value)) is not None:
                self._assigned.append(assigned)
            else:
                self._unsent.append(f"{module}.{path}")

    def _values(self) -> dict[tuple[str, str], Any]:
        scope = self._scope
        values = assigned_to_libraries(earlier_cells.texts_of(scope.notebook), scope.notebook)
        if scope.local_names or scope.globals is not scope.notebook:
            values |= assigned_to_libraries(["".join(linecache.getlines(self._file))], scope.variables)
        return values

    def missing_for(self, libraries: frozenset[str]) -> Reason | None:
        """Return why the work cannot use these packages on the nodes."""
        for name in self._unsent:
            if not libraries.isdisjoint(users_of(library_of(name))):
                return Reason(0, f"may need {name}, which is not sent to the nodes", Cause.SETTING)
        return None

    @contextmanager
    def sending(self, *, is_cached: bool) -> Iterator[None]:
        """Add them to the settings of the runs that are made in this context."""
        users = {}
        if is_cached and self._on_threads:  # Threads see the values themselves, but the keys need their digests.
            self._assigned = [
                Assigned(module, path, _digest(path, value), "")
                for (module, path), value in self._values().items()
                if not self._libraries.isdisjoint(users_of(library_of(module)))
            ]
        if is_cached:
            names = [*json.loads(CallerContext().settings or "{}"), *(each.module for each in self._assigned)]
            users = {library: sorted(users_of(library)) for library in map(library_of, names)}
        token = loop_settings.set({"assigned": self._assigned, "users": users} if self._assigned or users else None)
        try:
            yield
        finally:
            loop_settings.reset(token)


def _packed(module: str, path: str, value: Any) -> Assigned | None:
    try:
        pickled, _ = pack_value(value, sys.maxsize)
    except CannotTravelError:
        return None
    return Assigned(module, path, _digest(path, value), b64encode(pickled).decode())


def _digest(path: str, value: Any) -> str:
    parts = Parts().add(path, value)
    return combined(*map(parts.digest, parts.found)).hex()


def users_of(library: str) -> frozenset[str]:
    """Return a library, and the packages that have imported it, themselves or through others."""
    return _users_of(library, len(sys.modules))


@functools.lru_cache(64)
def _users_of(library: str, modules: int) -> frozenset[str]:
    importers = _importers(modules)
    found = [library]
    for package in found:
        found += importers.get(package, set()).difference(found)
    return frozenset((*found, *_LOAD_ANYTHING))


@functools.lru_cache(1)
def _importers(_modules: int) -> dict[str, set[str]]:
    """Read all modules of libraries. That takes some hundredths of a second, so it is repeated only after an import."""
    found = defaultdict(set)
    for name, module in sys.modules.copy().items():
        package = library_of(name)
        if package in _LEAD_EVERYWHERE or not issubclass(type(module), ModuleType) or not is_library(name):
            continue
        # Not `vars`, which executes a module that is loaded lazily.
        for used in set(map(_home_of, object.__getattribute__(module, "__dict__").copy().values())):
            # What Python's own modules have of a library, that library has put there.
            if package not in sys.stdlib_module_names or library_of(used) in sys.stdlib_module_names:
                found[library_of(used)].add(package)
    return found


def _home_of(value: Any) -> str:
    kind = type(value)
    if kind is ModuleType:
        return str(vars(value).get("__name__"))
    return module_of(value if issubclass(kind, type | FunctionType | BuiltinFunctionType) else kind)
