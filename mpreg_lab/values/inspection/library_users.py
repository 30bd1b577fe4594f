"""Which packages use a library, so that its settings can change their results. Only imported modules are read."""

from __future__ import annotations

import functools
import sys
from collections import defaultdict
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from .libraries import is_library, module_of

OF_THE_KERNEL = ("sys", "os", "IPython", "ipykernel", "ipywidgets", "mpreg_lab")
"""A node has its own values for these, or gets them as settings."""
LEAD_EVERYWHERE = (*OF_THE_KERNEL, "builtins", "importlib")
LOAD_ANYTHING = ("pickle", "_pickle", "joblib", "cloudpickle", "dill", "shelve", "importlib")
"""With these, the work can get objects of any library."""


def library_of(name: str) -> str:
    """Return the package to which a module or a setting belongs. Its name is the first word."""
    return name.replace(" ", ".").partition(".")[0]


def users_of(library: str) -> frozenset[str]:
    """Return a library, and the packages that have imported it, themselves or through others."""
    return _users_of(library, len(sys.modules))


@functools.lru_cache(64)
def _users_of(library: str, modules: int) -> frozenset[str]:
    importers = _importers(modules)
    found = [library]
    for package in found:
        found += importers.get(package, set()).difference(found)
    return frozenset((*found, *LOAD_ANYTHING))


@functools.lru_cache(1)
def _importers(_modules: int) -> dict[str, set[str]]:
    """Read all modules of libraries. That takes some hundredths of a second, so it is repeated only after an import."""
    found = defaultdict(set)
    for name, module in sys.modules.copy().items():
        package = library_of(name)
        if package in LEAD_EVERYWHERE or not issubclass(type(module), ModuleType) or not is_library(name):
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
