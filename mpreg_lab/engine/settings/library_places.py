"""Finds what cells have assigned to libraries, as in `Image.MAX_IMAGE_PIXELS = None`. Only their texts show this."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping
from functools import cache
from types import ModuleType
from typing import Any

from mpreg_lab.values.inspection.libraries import imported, is_importable, is_library, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_ASSIGNMENT = re.compile(r"(?<![\w.])(\w+(?:\.\w+)*)\.(\w+) *[-+*|]?=(?!=)")
_SEVERAL_TARGETS = re.compile(r"(?m)(?:^|;) *\(?([\w.]+(?:, *[\w.]+)+)\)? *=(?!=)")
_TARGET = re.compile(r"([\w.]+)\.(\w+)")
_SETATTR = re.compile(r"""\bsetattr\( *([\w.]+), *["'](\w+)["']""")
OF_THE_KERNEL = ("sys", "os", "IPython", "ipykernel", "ipywidgets", "mpreg_lab")
"""A node has its own values for these, or gets them as settings."""
_ABSENT: Any = object()


def assigned_to_libraries(cells: Iterable[str], namespace: Mapping[str, object]) -> dict[tuple[str, str], Any]:
    """Return the present value of each attribute that the cells assign, by its module and its path from there."""
    found = {}
    for path, name in sorted({target for cell in cells for target in _targets(cell)}):
        first, *attributes = path.split(".")
        owner = namespace.get(first)
        place = _place_of(owner)
        for attribute in attributes:
            owner = attribute_of(owner, attribute)
            place = _place_of(owner) or (place and (*place, attribute))
        if not place or not is_library(place[0]) or place[0].partition(".")[0] in OF_THE_KERNEL:
            continue
        if issubclass(type(owner), type | ModuleType):
            value = vars(owner).get(name, _ABSENT)
        else:
            value = attribute_of(owner, name, _ABSENT)
        if value is not _ABSENT:
            found[place[0], ".".join((*place[1:], name))] = value
    # Contexts and helpers set this too, and it changes each result.
    precision = getattr(getattr(imported("mpmath"), "mp", None), "prec", sys.float_info.mant_dig)
    if precision != sys.float_info.mant_dig:
        found.pop(("mpmath", "mp.dps"), None)
        found["mpmath", "mp.prec"] = precision
    return found


@cache  # IPython keeps all of its cells anyway.
def _targets(cell: str) -> frozenset[tuple[str, str]]:
    """Search any text, also that of a magic. A wrong match only sends a value that the node has too."""
    unpacked = _TARGET.findall(" ".join(_SEVERAL_TARGETS.findall(cell)))
    return frozenset(_ASSIGNMENT.findall(cell) + _SETATTR.findall(cell) + unpacked)


def _place_of(value: Any) -> tuple[str, ...]:
    """Return the module and the attributes by which another process finds its own such object. Empty: it has none."""
    kind = type(value)
    if issubclass(kind, ModuleType):
        return (value.__name__,)
    if issubclass(kind, type):
        return (module_of(value), value.__qualname__) if is_importable(value) else ()
    home = module_of(kind)
    if home != "builtins" and is_library(home):
        for module in (home.partition(".")[0], home):
            for name, each in getattr(sys.modules.get(module), "__dict__", {}).copy().items():
                if each is value:
                    return module, name
    return ()
