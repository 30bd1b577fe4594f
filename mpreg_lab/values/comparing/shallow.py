"""Reads of a value only which code it leads to, for searches that must not take as long as the data is large."""

from __future__ import annotations

import functools
from types import FunctionType, MethodType
from typing import Any

from mpreg_lab.values.inspection.libraries import is_of_library

from .fingerprint import Fingerprint


def only_code(value: Any) -> Fingerprint:
    """A reader for `Parts` that leads to functions, to classes, and to the classes of objects. It reads no data."""
    kind = type(value)
    if kind is functools.partial:
        return only_code(value.func)
    if kind in (MethodType, staticmethod, classmethod):
        return only_code(value.__func__)
    if kind is functools._lru_cache_wrapper:
        return only_code(value.__wrapped__)
    code = value if kind is FunctionType or issubclass(kind, type) else kind
    return Fingerprint(b"", () if is_of_library(code) else (code,))
