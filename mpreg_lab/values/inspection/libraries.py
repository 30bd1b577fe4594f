"""Which code belongs to Python or an installed library, and which to the user."""

from __future__ import annotations

import functools
import importlib.util
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any

from mpreg_lab.system.installed import is_installed

unimportable = [b"__main__"]
"""The names of the modules that other processes cannot import."""

_PACKAGE = __name__.partition(".")[0]
_HEAP_TYPE, _IMMUTABLE_TYPE = 1 << 9, 1 << 8


def is_library(module: str | None) -> bool:
    """Return whether an imported module belongs to Python or an installed library, and not to the user's program."""
    package = (module or "").partition(".")[0]
    if package == _PACKAGE or package in sys.builtin_module_names:
        return True
    found = None if package == "__main__" else sys.modules.get(package)
    if found is None and module and package != "__main__":
        found = sys.modules.get(module)  # If the import of a package fails, the modules that it has imported stay.
    return found is not None and is_installed(getattr(found, "__spec__", None))


PLAIN_OPTIONS = (bool, int, float, str, type(None))
"""The values of options that other processes receive."""


def imported(name: str) -> Any:
    """Return a module of a library without importing it. None also while it is being imported, and lacks attributes."""
    module = sys.modules.get(name)
    return None if getattr(getattr(module, "__spec__", None), "_initializing", False) else module


def changed_options(options: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that differ from their defaults, except those that JSON cannot represent."""
    if options == defaults:
        return {}
    return {
        name: value
        for name, value in options.items()
        if isinstance(value, PLAIN_OPTIONS) and value != defaults.get(name)
    }


def module_of(definition: Any) -> str:
    """Return the name of the module of a function or class. Empty if it has none, as some classes of Cython."""
    module = getattr(definition, "__module__", None)
    return module if type(module) is str else ""


def is_always_code(module: str | None) -> bool:
    """Return whether other processes cannot import a module, and receive its functions and classes as code."""
    return module is not None and module.encode(errors="surrogatepass") in unimportable


def would_be_library(module: str) -> bool:
    """Like `is_library`, also for a module that has not been imported."""
    package = module.partition(".")[0]
    return is_library(package) if package in sys.modules else is_installed(importlib.util.find_spec(package))


def is_of_library(value: Any) -> bool:
    """Return whether a library defines a function or class under its name. Those that it creates later have state."""
    if isinstance(value, type) and (not value.__flags__ & _HEAP_TYPE or value.__flags__ & _IMMUTABLE_TYPE):
        return True
    return is_library(module_of(value)) and is_importable(value)


def is_importable(value: Any) -> bool:
    """Return whether the name of a function or class leads to it, in a module that other processes can import."""
    found: Any = None if is_always_code(module_of(value)) else sys.modules.get(module_of(value))
    for name in value.__qualname__.split(".") if found is not None else ():
        found = getattr(found, name, None)
    return found is value


def is_variable_of_module(value: Any) -> bool:
    """Like `is_importable`, for an object that has only a simple name, such as an alias of a type or a `sentinel`."""
    found: Any = None if is_always_code(module_of(value)) else sys.modules.get(module_of(value))
    for name in value.__name__.split("."):
        found = getattr(found, name, None)
    return found is value


def state_of_imports() -> tuple[int, str]:
    """Return a value that changes with each import."""
    try:
        newest = next(reversed(sys.modules))
    except RuntimeError:  # Another thread is importing one.
        newest = ""
    return len(sys.modules), newest


def own_modules() -> dict[str, ModuleType]:
    """Return the modules that the user's program has imported from its own files."""
    names = _own_names(*state_of_imports(), len(unimportable))
    return {name: module for name in names if (module := sys.modules.get(name)) is not None}


@functools.lru_cache(1)
def _own_names(*_state: object) -> list[str]:
    """Search all modules. That takes a millisecond, so it is repeated only after an import."""
    return [
        name
        for name, module in sys.modules.copy().items()
        if not is_library(name) and isinstance(module, ModuleType) and is_own_module(module)
    ]


def is_own_module(module: ModuleType) -> bool:
    """Return whether a module was imported from a file of the user, as other processes can do too."""
    name = vars(module).get("__name__", "__main__")
    has_file = bool(vars(module).get("__file__"))
    return has_file and not is_always_code(name) and sys.modules.get(name) is module and not is_library(name)


def own_variable(value: Any) -> tuple[str, str] | None:
    """Return the module of the user and the name of a variable that has this object. None: there is none."""
    found = (
        (name, key)
        for name, module in own_modules().items()
        for key, item in vars(module).copy().items()
        if item is value
    )
    return next(found, None)


def module_with(variables: dict[str, Any]) -> ModuleType | None:
    """Return the module of the user that has these global variables. None: they are the program's, or a copy."""
    module = sys.modules.get(variables.get("__name__", ""))
    return module if module is not None and vars(module) is variables and is_own_module(module) else None


def imported_version(package: str) -> str:
    """Return the version that an imported library states itself. Empty: it states none."""
    version = getattr(sys.modules.get(package), "__dict__", {}).get("__version__")
    return str(version) if isinstance(version, str) else ""
