"""The `lazy import` of Python 3.15. Its variable has a placeholder until code uses it.

A function that is sent or compared counts as such a use, because nodes and cache keys need what it stands for.
"""

from __future__ import annotations

import sys
import types
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

LAZY_IMPORT: Any = getattr(types, "LazyImportType", None)
"""The class of the placeholders. None in earlier versions."""


def resolved(variables: dict[str, Any], name: str, paths: Iterable[tuple[str, ...]] = ()) -> Any:
    """Return a global variable as code would read it. If its import fails, return the placeholder.

    Args:
        paths: The attributes that the code reads. After `lazy import xml.dom`, only `xml.dom` imports the submodule.
    """
    value = variables[name]
    if LAZY_IMPORT is None:
        return value
    with suppress(Exception):  # The function gets this error if it reaches the name.
        if type(value) is LAZY_IMPORT:
            value = variables[name] = value.resolve()
    if type(value) is types.ModuleType:
        for path in paths:
            _import_submodules(value, path)
    return value


def _import_submodules(module: Any, path: tuple[str, ...]) -> None:
    for attribute in path:
        if attribute not in vars(module) and _is_pending(f"{module.__name__}.{attribute}."):
            with suppress(Exception):  # as in `resolved`
                getattr(module, attribute)
        module = vars(module).get(attribute)
        if type(module) is not types.ModuleType:
            return


def _is_pending(prefix: str) -> bool:
    return any(f"{name}.".startswith(prefix) for name in tuple(vars(sys)["lazy_modules"]))
