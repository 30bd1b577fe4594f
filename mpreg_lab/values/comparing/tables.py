"""The contents of tables, tensors and other objects that are not compared by their pickle."""

from __future__ import annotations

from typing import Any

from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.reducers import dropped_attributes, may_have_dropped


def contents_of_table(value: Any, kind: type) -> tuple[Any, ...] | None:
    """Return the arrays and other values that determine an object. None: these are the parts of its pickle."""
    if (contents := rules_of(kind).contents) is not None:
        return contents(value)
    if not may_have_dropped(kind) or isinstance(reduced := value.__reduce_ex__(5), str):
        return None
    make, args, state, items, pairs = (*reduced, None, None, None)[:5]
    dropped = dropped_attributes(value, reduced)
    return (make, args, state, items and list(items), pairs and list(pairs), dropped) if dropped else None


def is_container_of_library(kind: type) -> bool:
    """Whether a type can be that of an array, a table, or another object with `contents_of_table`."""
    return rules_of(kind).is_container or may_have_dropped(kind)


def is_table_of_data(value: Any, kind: type) -> bool:
    """Whether an object is a table or column of a library that holds no Python objects."""
    return rules_of(kind).has_no_code(value)
