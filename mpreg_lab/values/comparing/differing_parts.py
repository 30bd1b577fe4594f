"""Finds the first part in which two results differ, so that a message need not show the rest."""

from __future__ import annotations

import dataclasses
import io
import reprlib
from collections.abc import Iterable
from typing import Any, NamedTuple

from mpreg_lab.values.inspection.libraries import imported

from .fingerprint import fingerprint

_Pairs = Iterable[tuple[str, Any, Any]]


class DifferingPart(NamedTuple):
    """A part of two values.

    Attributes:
        path: Such as `['noise'][3]`. Empty for the values themselves.
    """

    path: str
    old: Any
    new: Any


def first_difference(old: Any, new: Any, path: str = "") -> DifferingPart | None:
    """Return the innermost part that differs first. None: there is none. Figures are equal if they look the same."""
    whole = DifferingPart(path, old, new)
    if type(old) is not type(new):
        return whole
    if (figure := _figure_of(new)) is not None:
        return None if _pixels(_figure_of(old)) == _pixels(figure) else whole
    found = fingerprint(new)
    if not found.unknown and found.digest == fingerprint(old).digest:
        return None
    members = _members(old, new)
    for step, old_part, new_part in _cells(old, new) if members is None else members:
        if (part := first_difference(old_part, new_part, path + step)) is not None:
            return part
    # A container has nothing but its members. A table also has types and labels.
    return whole if members is None else None


def _members(old: Any, new: Any) -> _Pairs | None:
    """Pair all that two containers have. None: they are no containers, or have other keys or lengths."""
    kind = type(new)
    if kind is dict and fingerprint(list(old)).digest == fingerprint(list(new)).digest:
        pairs = zip(old.items(), new.values(), strict=True)
        return ((f"[{reprlib.repr(key)}]", before, now) for (key, before), now in pairs)
    if kind in (list, tuple) and len(old) == len(new):
        return ((f"[{at}]", old[at], new[at]) for at in range(len(new)))
    if isinstance(new, tuple) and hasattr(kind, "_fields") and not hasattr(new, "__dict__"):
        return ((f".{name}", getattr(old, name), getattr(new, name)) for name in kind._fields)
    if dataclasses.is_dataclass(kind) and hasattr(new, "__dict__") and vars(old).keys() == vars(new).keys():
        names = dict.fromkeys([*[field.name for field in dataclasses.fields(kind)], *vars(new)])
        return ((f".{name}", getattr(old, name), getattr(new, name)) for name in names)
    return None


def _cells(old: Any, new: Any) -> _Pairs:
    """Pair the parts of two arrays or tables in which a difference can be."""
    numpy = imported("numpy")
    pandas = imported("pandas")
    if numpy is not None and type(new) is numpy.ndarray and new.ndim and old.shape == new.shape:
        for cell in _first_unequal(numpy, old, new):
            yield str(list(cell)), old.item(cell), new.item(cell)
    elif pandas is not None and type(new) is pandas.Series and old.index.equals(new.index):
        for (at,) in _first_unequal(numpy, old.to_numpy(), new.to_numpy()):
            yield f".iloc[{at}]", old.to_numpy().item(at), new.to_numpy().item(at)
    elif pandas is not None and type(new) is pandas.DataFrame and old.columns.equals(new.columns):
        for at, name in enumerate(new.columns):
            yield f"[{reprlib.repr(name)}]", old.iloc[:, at], new.iloc[:, at]


def _first_unequal(numpy: Any, old: Any, new: Any) -> list[tuple[int, ...]]:
    # NaN is the value that differs from itself.
    unequal = (old != new) & ((old == old) | (new == new))
    if not unequal.any():
        return []
    return [tuple(map(int, numpy.unravel_index(unequal.argmax(), unequal.shape)))]


def _figure_of(value: Any) -> Any:
    """Return the figure that a value is, or whose axes it is. None for other values."""
    figures = imported("matplotlib.figure")
    if figures is None:
        return None
    if isinstance(value, figures.Figure):
        return value
    axes: Any = imported("matplotlib.axes")
    return value.figure.figure if isinstance(value, axes.Axes) else None


def _pixels(figure: Any) -> bytes:
    # The state of a figure has the addresses of its objects, so it differs between equal ones.
    drawn = io.BytesIO()
    figure.savefig(drawn, format="png")
    return drawn.getvalue()
