"""A search in the arguments of a call that is brief enough for each call."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import islice
from types import MethodType
from typing import Any

from mpreg_lab.values.copies.copying import IMMUTABLE

_MOST_PARTS = 30
_MOST_OBJECTS = 100


def objects_near(values: Iterable[Any]) -> list[Any]:
    """Return the mutable ones of some values, and of their first items and attributes, each once."""
    found = {id(value): value for value in values if type(value) not in IMMUTABLE}
    todo = list(found.values())
    for value in islice(todo, _MOST_OBJECTS):
        for part in islice(_parts_of(value), _MOST_PARTS):
            if type(part) not in IMMUTABLE and id(part) not in found:
                found[id(part)] = part
                todo.append(part)
    return todo


def _parts_of(value: Any) -> Iterable[Any]:
    kind = type(value)
    if kind is list:
        return list(value[:_MOST_PARTS])
    if issubclass(kind, tuple):
        return tuple.__iter__(value)
    if kind is MethodType:
        return (value.__self__,)
    if kind is partial:
        return value.func, *value.args, *value.keywords.values()
    if kind is not dict:
        try:
            value = object.__getattribute__(value, "__dict__")
        except AttributeError:
            return ()
    return list(islice(dict.values(value), _MOST_PARTS)) if isinstance(value, dict) else ()
