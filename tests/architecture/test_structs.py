"""Structs without garbage collection must not contain objects of users, which can be part of reference cycles."""

from __future__ import annotations

import importlib
import pkgutil
from typing import Any, get_args, get_type_hints

import msgspec

import mpreg_lab
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step

PARTS = ("node", "protocol", "workflow")


def structs() -> set[type[msgspec.Struct]]:
    found = set()
    for part in PARTS:
        package = importlib.import_module(f"{mpreg_lab.__name__}.{part}")
        for module in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
            values = vars(importlib.import_module(module.name)).values()
            found |= {value for value in values if isinstance(value, type) and issubclass(value, msgspec.Struct)}
    return found


def holds_objects(hint: Any) -> bool:
    return hint in (Any, object, Payload, Step) or any(map(holds_objects, get_args(hint)))


def test_structs_without_garbage_collection_hold_plain_data_only():
    wrong = [
        f"{struct.__name__}.{name}"
        for struct in structs()
        if not struct.__struct_config__.gc
        for name, hint in get_type_hints(struct).items()
        if holds_objects(hint)
    ]

    assert sorted(wrong) == []
