"""Describes a result by an empty value of its type, so that a later cell can be read without fetching the result."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from mpreg_lab.errors import MpregError
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.payload import Payload

_OF_DATA = frozenset(("builtins", "datetime", "numpy", "pandas", "pyarrow"))


def empty_copy(result: Payload) -> Any:
    """Return None unless the result is plain data. The methods of other objects decide how a cell is read."""
    with suppress(MpregError):
        value = result.value()
        kind = type(value)
        name = module_of(kind).partition(".")[0], kind.__name__
        if name == ("numpy", "ndarray") and value.ndim and not value.dtype.hasobject:
            return value[:0].copy()
        if name in (("pandas", "DataFrame"), ("pandas", "Series"), ("polars", "DataFrame"), ("polars", "Series")):
            return kind()
        if kind in (list, dict, set, bytes, bytearray, str):
            found = result.fingerprint()
            return None if found.references or found.unknown or not found.libraries <= _OF_DATA else kind()
    return None


def empty_copy_of(value: object) -> Any:
    """Same as `empty_copy`, as the function of a step."""
    return empty_copy(Payload(value))
