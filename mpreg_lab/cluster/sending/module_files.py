"""Detects modules of the user that this process has loaded again."""

from __future__ import annotations

import sys
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.values.inspection.libraries import own_modules

_FILES_S = 0.1
"""How often the files of modules are checked. That takes longer than a short call."""


class Version(NamedTuple):
    """A version of a module."""

    spec: Any
    """`importlib.reload` replaces it."""
    edited_s: float
    """When its file was edited."""
    parts: list[int]
    """The ids of its parts. `%autoreload` replaces them one by one."""


class ModuleFiles:
    """The versions of the modules that other processes may have imported."""

    def __init__(self) -> None:
        self._modules: dict[str, Version] = {}
        self._searched = 0, ""  # the number of modules when they were last searched, and the newest one
        self._next_s = 0.0  # when to look at their files again

    def loaded_again(self) -> dict[str, Version]:
        """Return the new versions of the modules that were edited and reloaded since `note`."""
        if self._searched != (imported := (len(sys.modules), _last_imported())):
            self._searched = imported
            self._modules |= {name: _version(each) for name, each in own_modules().items() if name not in self._modules}
        now_s = runtime.monotonic()
        found = {
            name: _version(loaded)
            for name, known in self._modules.copy().items()
            if (loaded := sys.modules.get(name)) and _is_newer(loaded, known, files=now_s > self._next_s)
        }
        if not found and now_s > self._next_s:
            self._next_s = now_s + _FILES_S
        return found

    def note(self, modules: dict[str, Version]) -> None:
        """Record that other processes have reloaded these modules."""
        self._modules |= modules


def _last_imported() -> str:
    try:
        return next(reversed(sys.modules))
    except RuntimeError:  # Another thread is importing one.
        return ""


def _version(module: ModuleType) -> Version:
    return Version(module.__spec__, _edited_s(module), _ids_in(module))


def _is_newer(module: ModuleType, known: Version, *, files: bool) -> bool:
    # The file alone is not sufficient: this process may still use the earlier version.
    return module.__spec__ is not known.spec or (
        files and _edited_s(module) != known.edited_s and _ids_in(module) != known.parts
    )


def _edited_s(module: ModuleType) -> float:
    try:
        return Path(module.__file__ or "").stat().st_mtime
    except OSError:
        return 0.0


def _ids_in(module: ModuleType) -> list[int]:
    values = [*vars(module).values()]
    for kind in [value for value in values if isinstance(value, type) and value.__module__ == module.__name__]:
        values += vars(kind).values()
    values = [value.fget if type(value) is property else value for value in values]
    values = [value.__func__ if type(value) in (staticmethod, classmethod) else value for value in values]
    return [id(value.__code__ if type(value) is FunctionType else value) for value in values]
