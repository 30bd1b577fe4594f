"""The functions of libraries that a function of the user names, such as `numpy.random.seed` for `np.random.seed`."""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from itertools import takewhile
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.support.replacements import original_of
from mpreg_lab.values.inspection.bytecode import ATTRIBUTE, instructions, with_inner
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .parts import Parts

Reference = tuple[str, ...]
"""A variable, and the attributes that follow it."""


class Use(NamedTuple):
    """One mention of a name.

    Attributes:
        name: The module and the attributes that follow it.
        is_bare: Whether it is called without arguments, or with only None.
    """

    name: str
    is_bare: bool = False


def library_names(parts: Parts) -> set[Use]:
    """Return what the parts of a call name in libraries. A name can occur in code that does not run."""
    return passed_names(parts) | {use for function in own_functions(parts) for _, use in named_by(function)}


def passed_names(parts: Parts) -> set[Use]:
    """Return those of them that no code names, such as the function of the call itself."""
    found = {Use(_name_of(part.value)) for part in parts.found if not part.is_variable or isinstance(part.owner, type)}
    return {use for use in found if use.name}


def own_functions(parts: Parts) -> list[FunctionType]:
    """Return the functions of the user among the parts of a call."""
    functions = [each for each in parts.references if type(each) is FunctionType]
    return [each for each in functions if not is_library(each.__globals__.get("__name__"))]


def named_by(function: FunctionType) -> Iterator[tuple[Reference, Use]]:
    """Yield what a function names in libraries, each with the words of its code."""
    code = function.__code__
    cells = zip(code.co_freevars, function.__closure__ or (), strict=True)
    local = {name: cell.cell_contents for name, cell in cells if cell != CellType()} | (function.__kwdefaults__ or {})
    local.update(
        zip(reversed(code.co_varnames[: code.co_argcount]), reversed(function.__defaults__ or ()), strict=False)
    )
    imports, uses = _uses_in(code)
    for is_global, variable, written, is_bare in uses:
        path = written
        value = (function.__globals__ if is_global else local).get(variable)
        while path and type(value) is ModuleType and not is_library(value.__name__):
            value, path = vars(value).get(path[0]), path[1:]
        if root := _name_of(value) or imports.get(variable):
            yield (variable, *written), Use(".".join((root, *path)), is_bare)


@functools.lru_cache(4096)
def _uses_in(code: CodeType) -> tuple[dict[str, str], set[tuple[bool, str, tuple[str, ...], bool]]]:
    """Return what imports in some code assign to variables, and the variables that it reads, with their attributes."""
    imports, uses = {}, set()
    for inner in with_inner(code):
        found = instructions(inner)
        module, imported, is_from = "", "", False
        for place, instruction in enumerate(found):
            operation, value = instruction.opname, instruction.argval
            if operation == "IMPORT_NAME":
                module, imported, is_from = value, value.partition(".")[0], bool(found[place - 1].argval)
            elif operation == "IMPORT_FROM":
                imported = f"{module}.{value}" if is_from else module
            elif imported and operation.startswith("STORE"):
                imports[value], imported = imported, ""
            if operation in ("LOAD_GLOBAL", "LOAD_FAST", "LOAD_DEREF"):
                after = found[place + 1 : place + 12]
                path = tuple([each.argval for each in takewhile(lambda each: each.opname in ATTRIBUTE, after)])
                rest = after[len(path) :]
                given = len([*takewhile(lambda each: each.opname == "LOAD_CONST" and each.argval is None, rest)])
                is_bare = any(each.opname == "CALL" and each.argval == given for each in rest[given : given + 1])
                uses.add((operation == "LOAD_GLOBAL", value, path, is_bare))
    return imports, uses


def _name_of(value: Any) -> str:
    """Return the full name of a module, class or function of a library. Empty for other values."""
    value = original_of(value)
    kind = type(value)
    if issubclass(kind, ModuleType):
        return value.__name__ if is_library(value.__name__) else ""
    if kind in (MethodType, BuiltinFunctionType) and not isinstance(value.__self__, (ModuleType, type(None))):
        owner, name = value.__self__, getattr(value, "__name__", "")
        if isinstance(owner, type):
            return f"{root}.{name}" if (root := _name_of(owner)) else ""
        module = module_of(type(owner))  # `random.seed` is a method of a hidden object.
        offered = getattr(sys.modules.get(module), "__dict__", {}).get(name)
        is_offered = original_of(offered) == value
        return f"{module}.{name}" if is_library(module) and is_offered else ""
    is_named = issubclass(kind, (type, FunctionType, BuiltinFunctionType)) or kind.__name__.startswith(
        "cython_function"
    )
    return f"{module_of(value)}.{value.__name__}" if is_named and is_library(module_of(value)) else ""
