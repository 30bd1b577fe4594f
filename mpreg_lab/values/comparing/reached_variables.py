"""Names the variables of modules and classes that some code reaches, so that a result can refer to their objects.

A name such as "shop.prices:Table.rates" has the module, and the way from there. It is the same in each process.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.values.inspection.libraries import module_of

from .parts import Parts
from .snapshots import LEAVES


def variables_in(parts: Parts) -> dict[str, Any]:
    """Return the variables and class attributes that hold data. A name that stands for two objects is left out."""
    found: dict[str, Any] = {}
    ambiguous = set()
    for part in parts.found:
        kind = type(part.value)
        is_code = issubclass(kind, type | FunctionType | ModuleType | Enum) or hasattr(kind, "__get__")
        if kind in LEAVES or is_code or not part.is_variable or part.attribute.startswith("__"):
            continue
        if type(part.owner) is dict:
            name = f"{part.owner.get('__name__')}:{part.attribute}"
        elif isinstance(part.owner, type):
            name = f"{module_of(part.owner)}:{part.owner.__qualname__}.{part.attribute}"
        else:
            continue
        if found.setdefault(name, part.value) is not part.value:
            ambiguous.add(name)
    return {name: value for name, value in found.items() if name not in ambiguous}


def is_variable_name(name: object) -> bool:
    """Whether a slot or a key is one of these names."""
    return type(name) is str and ":" in name and not name.startswith("<")


def is_of_module(name: str) -> bool:
    """Whether each process has its own variable of this name, from a module that it has imported."""
    return not name.startswith("__main__:")


def shown_name(name: str) -> str:
    """Return a name as the user would write it."""
    return name.removeprefix("__main__:").replace(":", ".")


def value_named(name: str, notebook: Mapping[str, Any]) -> Any:
    """Return the value of a variable in this process. None: there is no such variable."""
    module, _, way = name.partition(":")
    first, *attributes = way.split(".")
    variables = getattr(sys.modules.get(module), "__dict__", {}) if is_of_module(name) else notebook
    value = variables.get(first)
    for attribute in attributes:
        value = vars(value).get(attribute) if isinstance(value, type) else None
    return value
