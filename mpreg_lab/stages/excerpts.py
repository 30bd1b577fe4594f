"""Reduces the result of a stage to what the rest of its loop reads. Stored workflows and cached results name this.

    fitted = model.fit()
    if fitted.aic < best:        ->    the rest receives namespace(aic=271.4) as `fitted`
        best = fitted.aic

A further stage makes the excerpt on the node that has the result. The last item stays whole, because its variables
outlast the loop.
"""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from mpreg_lab.cells.reading.attribute_reads import Wanted
from mpreg_lab.values.comparing.data_copies import FIELDS
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.packing.blame import is_plain
from mpreg_lab.workflow.steps.blocks import Missing

from .copies import why_no_copy

_MARK = "<excerpt>"
"""Tells an excerpt from other namespaces. It has no class of its own, because searches for links would skip that."""


def excerpt_of(result: Any, wanted: Sequence[Wanted]) -> Any:
    """Return what the rest needs of a result, which is a tuple if its stage has several variables."""
    values = result if len(wanted) > 1 else (result,)
    parts = tuple([_part_of(value, names) for value, names in zip(values, wanted, strict=True)])
    if why_no_copy([vars(part) if is_excerpt(part) else part for part in parts], ()):
        return result
    return parts if len(wanted) > 1 else parts[0]


def is_excerpt(value: object) -> bool:
    """Whether a value only stands for an object, and has some of its attributes."""
    return type(value) is SimpleNamespace and _MARK in vars(value)


def _part_of(value: Any, names: Wanted) -> Any:
    if names == ():
        return Missing()
    if names is None or not all(_runs_no_own_code(value, name) for name in names):
        return value
    try:
        attributes = {name: getattr(value, name) for name in names}
    except Exception:  # noqa: BLE001  # The rest raises it again, at its line.
        return value
    if not is_plain(attributes):  # Others, such as `table.plot`, refer to the whole object anyway.
        return value
    return SimpleNamespace(**attributes, **{_MARK: True})


def _runs_no_own_code(value: Any, name: str) -> bool:
    """Whether an attribute is data, or belongs to a library. A property of the user can differ at each reading."""
    if is_library(module_of(type(value))):
        return True
    if any("__getattribute__" in vars(base) for base in type(value).__mro__ if not is_library(module_of(base))):
        return False
    try:
        found = inspect.getattr_static(value, name)
    except AttributeError:
        return False
    return type(found) in FIELDS or not hasattr(type(found), "__get__")
