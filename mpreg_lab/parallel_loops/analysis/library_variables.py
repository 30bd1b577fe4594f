"""Finds what cells have assigned to libraries, as in `Image.MAX_IMAGE_PIXELS = None`. Only the history shows this."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache, reduce
from types import ModuleType
from typing import Any

from mpreg_lab.values.inspection.libraries import is_importable, is_library, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_ASSIGNMENT = re.compile(r"(?<![\w.])(\w+(?:\.\w+)*)\.(\w+) *[-+*|]?=(?!=)")
_OF_THE_KERNEL = ("sys", "os", "IPython", "ipykernel", "ipywidgets", "mpreg_lab")
"""A node has its own values for these, or gets them as settings."""


def assigned_to_libraries(namespace: Mapping[str, object]) -> tuple[tuple[Any, str, Any], ...]:
    """Return each module or class of a library that a cell assigns to, with the attribute and its present value."""
    cells = namespace.get("In")
    if type(cells) is not list:
        return ()
    found = []
    for path, name in sorted({target for cell in cells for target in _targets(str(cell))}):
        first, *attributes = path.split(".")
        owner: Any = reduce(attribute_of, attributes, namespace.get(first))
        if _is_of_library(owner) and name in vars(owner):
            found.append((owner, name, vars(owner)[name]))
    return tuple(found)


@cache  # IPython keeps all of its cells anyway.
def _targets(cell: str) -> frozenset[tuple[str, str]]:
    """Search any text, also that of a magic. A wrong match only sends a value that the node has too."""
    return frozenset(_ASSIGNMENT.findall(cell))


def _is_of_library(owner: Any) -> bool:
    if issubclass(type(owner), ModuleType):
        module = owner.__name__
    elif issubclass(type(owner), type) and is_importable(owner):
        module = module_of(owner)
    else:
        return False
    return is_library(module) and module.partition(".")[0] not in _OF_THE_KERNEL
