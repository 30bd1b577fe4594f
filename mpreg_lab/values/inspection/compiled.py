"""Finds the names of compiled functions that pickle refuses, such as those of Boost.Python, pybind11 and f2py."""

from __future__ import annotations

import pickle
import sys
import weakref
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from types import BuiltinFunctionType, FunctionType, ModuleType, WrapperDescriptorType
from typing import Any

_OF_PYTHON = (FunctionType, type, staticmethod, weakref.ref)
_names: dict[int, tuple[Any, str]] = {}
"""The functions that were found, by address. A search takes milliseconds."""
_without_module: dict[int, tuple[Any, str]] = {}


def may_be_compiled_function(kind: Any) -> bool:
    """Whether compiled code runs when an object of this class is called, and pickle may not know its name."""
    if kind is BuiltinFunctionType:
        return True
    has_own_pickle = kind.__reduce__ is not object.__reduce__ or kind.__reduce_ex__ is not object.__reduce_ex__
    if has_own_pickle or issubclass(kind, _OF_PYTHON):
        return False
    call = next((vars(base)["__call__"] for base in kind.__mro__ if "__call__" in vars(base)), None)
    return type(call) is WrapperDescriptorType


def name_of_compiled(function: Any) -> str | None:
    """Return "module:name" for a function of a compiled module. None if it has none, or if pickle can handle it."""
    if (known := _names.get(id(function))) is not None:
        return known[1]
    # pybind11 binds its functions to capsules. Pickling the owner of any other method could take long.
    if type(function) is BuiltinFunctionType and type(function.__self__).__name__ != "PyCapsule":
        return None
    with suppress(Exception):  # It runs code of the function's class.
        pickle.dumps(function, 5)
        return None
    if (name := _search(function)) is not None:
        _names[id(function)] = function, name
    return name


def name_without_module(function: Any) -> str | None:
    """Return "module:name" for a compiled function that has a name, but no `__module__`. None for other functions."""
    if hasattr(function, "__module__"):
        return None
    if (known := _without_module.get(id(function))) is not None:
        return known[1]
    # A module is listed after those that it imports, so the first one has defined the function.
    holders = {
        name: str(vars(module).get("__file__"))
        for name, module in sys.modules.copy().items()
        if isinstance(module, ModuleType) and vars(module).get(function.__name__) is function
    }
    origin = next((name for name, file in holders.items() if file.endswith(tuple(EXTENSION_SUFFIXES))), None)
    if origin is None:
        return None
    # The outermost package that offers it, because private modules change between versions.
    public = min([name for name in holders if f"{origin}.".startswith(f"{name}.")], key=len)
    _without_module[id(function)] = function, f"{public}:{function.__name__}"
    return _without_module[id(function)][1]


def _search(function: Any) -> str | None:
    # Many of them have no `__module__`, or a `__name__` such as "function dgemm".
    for module_name, module in sorted(sys.modules.copy().items()):
        variables = vars(module) if type(module) is ModuleType else {}
        if not str(variables.get("__file__")).endswith(tuple(EXTENSION_SUFFIXES)):
            continue
        for name, value in variables.copy().items():
            if value is function:
                return f"{module_name}:{name}"
            if issubclass(type(value), type):
                for method in vars(value).copy():
                    if method == getattr(function, "__name__", None) and getattr(value, method, None) is function:
                        return f"{module_name}:{name}.{method}"
    return None
