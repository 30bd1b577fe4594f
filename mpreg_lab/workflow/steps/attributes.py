"""Reads attributes of the values and callables of users."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Mapping
from functools import reduce
from typing import Any


def attribute_of(value: Any, name: str, default: Any = None) -> Any:
    """Like `getattr`, but without calling `__getattr__`.

    That method can raise any exception, return something for every name, modify its object, or call a server.
    """
    kind: Any = type(value)
    try:
        return kind.__getattribute__(value, name)
    except Exception:  # noqa: BLE001  # a user's property
        return default


def look_up(name: str, namespace: Mapping[str, object]) -> Any:
    """Return the value of a name such as `np.linalg.det`, by `attribute_of`. None: it has none."""
    first, *attributes = name.split(".")
    return reduce(attribute_of, attributes, namespace.get(first))


def signature_of(function: Any) -> inspect.Signature:
    """Like `inspect.signature`, which probes a callable for attributes. Raises ValueError if it has no signature."""
    try:
        # An annotation can name what is only imported for type checkers.
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    except Exception as error:  # a user's `__getattr__`
        raise ValueError("the callable has no signature") from error
