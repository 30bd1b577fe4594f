"""Reduces a value to a few cells of a table. The cells are small, and do not refer to the value.

A loop does this between its iterations, so no method of the user's classes is called, and nothing else is imported.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date
from enum import Enum
from itertools import islice
from types import BuiltinFunctionType, FunctionType
from typing import Any

Cell = str | int | float | None

MOST_COLUMNS = 50
MOST_PARTS = 12
"""A longer tuple or Series is data, and gets one cell. The keys of a dict are names, so it can have more."""
_LONGEST_TEXT = 100
_MOST_NUMBERS = 10
"""So many items of a list or an array are shown."""
_MOST_AVERAGED = 1000
_LARGEST = 1 << 63
_LONGEST_INT = 10 ** (_LONGEST_TEXT - 1)
_WITH_SHORT_TEXT = ("datetime", "decimal", "fractions", "pathlib", "uuid")
_WITH_DATES = ("datetime", "numpy", "pandas")
_last_labels: tuple[Any, list[Any]] = None, []


def cells_of(name: str, value: Any, to_cell: Callable[[Any], Cell] | None = None) -> dict[str, Cell]:
    """Return the cells of a value by their headings. A dict, a tuple, a row or a record has one for each part."""
    kind = type(value)
    if kind is float:
        return {name: value}
    if kind.__name__ == "float64" and kind.__module__ == "numpy":
        return {name: float(value)}
    try:
        return _cells_of(name, value, to_cell or cell_of)
    except Exception:  # noqa: BLE001 - a table must not end the user's loop, or keep a view from appearing
        return {name: kind.__name__}


def result_cells(value: Any) -> dict[str, Cell]:
    """Return the cells of the result of a step. A whole Decimal is an int, because its text could be a name."""
    return cells_of("result", value, _result_cell)


def _result_cell(value: Any) -> Cell:
    if type(value) is int and abs(value) < _LONGEST_INT:
        return value
    cell = cell_of(value)
    is_exact = type(value).__module__ in ("decimal", "fractions")
    return int(cell) if is_exact and type(cell) is str and cell.removeprefix("-").isdecimal() else cell


def is_summary(cell: Cell) -> bool:
    """Return whether a cell looks like a shortened text, a list of rounded numbers, or the size of a value."""
    return type(cell) is str and bool(re.search(r"…|^\[.*\d[.e]|^\w+ of \d", cell))


def is_date(value: object) -> bool:
    """Return whether a value is a date or a time stamp of Python, NumPy or pandas."""
    kind = type(value)
    package = str(kind.__module__).partition(".")[0]
    return (issubclass(kind, date) or kind.__name__ in ("datetime64", "Period")) and package in _WITH_DATES


def _cells_of(name: str, value: Any, to_cell: Callable[[Any], Cell]) -> dict[str, Cell]:
    if parts := _parts_of(name, value):
        return {heading: to_cell(part) for heading, part in parts}
    cells = {name: to_cell(value)}
    # An array cannot be sorted by its text. The scores of a cross-validation are the common case.
    if _is_array(value) and value.dtype.kind == "f" and 1 < value.size <= _MOST_AVERAGED:
        # NumPy's own mean would warn of an overflow in the user's cell.
        return {f"mean of {name}": float(sum(value.ravel().tolist())) / value.size, **cells}
    return cells


def _parts_of(name: str, value: Any) -> list[tuple[str, Any]]:
    kind = type(value)
    if issubclass(kind, tuple) and tuple.__len__(value) <= MOST_PARTS:
        headings = getattr(kind, "_fields", None) or [f"{name}[{at}]" for at in range(MOST_PARTS)]
        return list(zip(headings, tuple.__iter__(value), strict=False))
    if kind.__name__ == "Series" and kind.__module__.startswith("pandas") and len(value) <= MOST_PARTS:
        value = dict(zip(_labels_of(value.index), value.tolist(), strict=True))
    if "__dataclass_fields__" in vars(kind) and kind.__dictoffset__:
        value = object.__getattribute__(value, "__dict__")
    if type(value) is dict and len(value) <= MOST_COLUMNS and all(type(key) is str for key in value):
        return [(_cut(key), part) for key, part in value.items()]
    return []


def _labels_of(index: Any) -> list[Any]:
    """The rows of a table share their index, and reading it takes longer than all else."""
    global _last_labels
    last, labels = _last_labels
    if last is not index:
        labels = index.tolist()
        if all(type(label) is str for label in labels):  # Other objects must not be kept alive.
            _last_labels = index, labels
    return labels


def cell_of(value: Any, *, is_part: bool = False) -> Cell:
    """Return a number or a short text as it is, and a short description of anything else."""
    kind = type(value)
    if value is None or kind is float or kind is bool or (kind is int and abs(value) < _LARGEST):
        simple: Cell = value
        return simple
    if kind is str:
        return _cut(value)
    package = str(kind.__module__).partition(".")[0]
    if package == "numpy" and getattr(value, "shape", None) == ():
        return _numpy_scalar(value)
    if package in _WITH_SHORT_TEXT or kind in (complex, range) or (kind is int and abs(value) < _LONGEST_INT):
        return _text_of(value)
    if issubclass(kind, Enum):
        return str(value._name_)
    if issubclass(kind, type | FunctionType | BuiltinFunctionType):
        return str(value.__name__)
    if not is_part and (kind in (list, tuple) or (_is_array(value) and value.ndim == 1)):
        return _first_items(value)
    if kind in (list, tuple, dict, set, frozenset):
        return f"{kind.__name__} of {len(value):,}"
    if package == "pandas" and kind.__name__ in ("NAType", "NaTType"):
        return None
    if package == "pandas" and kind.__name__ in ("Timestamp", "Timedelta", "Period", "Interval"):
        return _text_of(value)
    if package in ("numpy", "pandas", "polars", "torch") and hasattr(kind, "shape"):
        shape = " \N{MULTIPLICATION SIGN} ".join(f"{length:,}" for length in value.shape)
        label = cell_of(value.name, is_part=True) if kind.__name__ == "Series" else None
        return f"{kind.__name__} of {shape or 1}" + ("" if label is None else f" ({label})")
    return _model_text(value) if package == "sklearn" else kind.__name__


def _numpy_scalar(value: Any) -> Cell:
    if type(value).__name__ == "MaskedConstant":  # Its `item` is 0.
        return None
    dtype = getattr(value, "dtype", None)  # A dtype has an empty shape too.
    is_number = dtype is not None and dtype.kind in "biuf" and dtype.char != "g"
    return cell_of(as_written(value).item() if is_number else str(value))


def as_written(numbers: Any) -> Any:
    """Return an array or a scalar of NumPy with float64 in place of a narrower float, and with the same digits.

    A conversion would turn 19.99 into 19.989999771118164, which is less than the 19.99 of a filter.
    """
    if numbers.dtype.kind != "f" or numbers.dtype.itemsize >= 8:
        return numbers
    import numpy as np

    # The text of a large whole number is rounded.
    return np.where(numbers.round() == numbers, numbers, numbers.astype(str).astype(float))


def _model_text(model: Any) -> str:
    """Return a text such as `SVC(C=10)`. The model's own repr takes a millisecond."""
    create = type(model).__init__
    if type(create) is not FunctionType:
        return type(model).__name__
    names = create.__code__.co_varnames[: create.__code__.co_argcount]
    defaults = dict(zip(reversed(names), reversed(create.__defaults__ or ()), strict=False))
    texts = []
    for name, default in (defaults | (create.__kwdefaults__ or {})).items():
        given = getattr(model, "__dict__", {}).get(name, default)
        if type(given) in (int, float, str, bool) and given is not default and given != default:
            texts.append(f"{name}={given!r}")
    return _cut(f"{type(model).__name__}({', '.join(texts)})".removesuffix("()"))


def _cut(text: str) -> str:
    return text if len(text) <= _LONGEST_TEXT else text[: _LONGEST_TEXT - 1] + "…"


def _text_of(value: object) -> str:
    try:
        return _cut(str(value))
    except ValueError:  # Python refuses to write a fraction with thousands of digits.
        return type(value).__name__


def _is_array(value: object) -> bool:
    return type(value).__name__ == "ndarray" and type(value).__module__ == "numpy"


def _first_items(items: Any) -> str:
    cells = [cell_of(item, is_part=True) for item in islice(items, _MOST_NUMBERS)]
    texts = [
        f"{cell:{'.2f' if 10 <= abs(cell) < 1e16 else '.3g'}}" if type(cell) is float else str(cell) for cell in cells
    ]
    if len(items) > _MOST_NUMBERS:
        texts.append(f"… {len(items):,} in all")
    return f"[{_cut(', '.join(texts))}]"
