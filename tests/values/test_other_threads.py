"""Other threads import libraries and fill shared containers at any moment."""

from __future__ import annotations

import gc
import sys
from dataclasses import dataclass
from itertools import count
from types import ModuleType, SimpleNamespace

import pytest

from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.payload import Payload


def test_modules_can_be_imported_while_the_own_ones_are_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers, thresholds, before = count(), gc.get_threshold(), own_modules()

    def import_one(*_: object) -> None:  # A collection is where another thread can take over.
        if (number := next(numbers)) < 200:
            monkeypatch.setitem(sys.modules, f"late_{number}", ModuleType("late"))

    import_one()
    held = [(number, number) for number in range(5000)]  # Python has no spare pairs left.
    gc.callbacks.append(import_one)
    gc.set_threshold(50)
    try:
        found = own_modules()
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(import_one)
        held.clear()
    assert found == before


def test_values_are_handled_while_numpy_is_half_imported(monkeypatch: pytest.MonkeyPatch) -> None:
    @dataclass
    class Order:
        items: list[int]

    half = ModuleType("numpy")
    vars(half).update(get_printoptions=dict, __spec__=SimpleNamespace(_initializing=True, origin="built-in"))
    monkeypatch.setitem(sys.modules, "numpy", half)
    order = Order([1, 2])
    args, _ = Payload(((order,), {})).arguments(None, False)
    assert args == (order,)
    assert args[0].items is not order.items
    assert fingerprint(args[0]).digest == fingerprint(order).digest
    assert "numpy" not in CallerContext().settings


def test_a_weak_set_can_grow_while_it_is_read() -> None:
    first, second = ModuleType("first"), ModuleType("second")
    modules = WeakSet([first])
    for _ in modules:
        modules.add(second)
    assert {*modules} == {first, second}
