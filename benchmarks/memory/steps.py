"""The functions that the loads call. They import libraries when they need them, so that other loads stay small."""

from __future__ import annotations

import math
import os
import time
from importlib import import_module
from typing import Any


def make_array(seed: int, length: int) -> Any:
    return import_module("numpy.random").default_rng(seed).random(length)


def mean(array: Any) -> float:
    return float(array.mean())


def mean_of_new_array(seed: int, length: int) -> float:
    return mean(make_array(seed, length))


def add(a: Any, b: Any) -> Any:
    return a + b


def multiply(a: Any, b: Any) -> Any:
    return a * b


def total(*numbers: float) -> float:
    return math.fsum(numbers)


def make_partition(seed: int, length: int) -> Any:
    """Return a DataFrame with `length` numbers: a column of keys and three of values."""
    chance, rows = import_module("numpy.random").default_rng(seed), length // 4
    columns = {"key": chance.integers(0, 10_000, rows), **{name: chance.random(rows) for name in "xyz"}}
    return import_module("pandas").DataFrame(columns)


def split_by_key(frame: Any, count: int) -> list[Any]:
    return [part.reset_index(drop=True) for _, part in frame.groupby(frame["key"] % count)]


def merge_by_key(*parts: Any) -> float:
    return float(import_module("pandas").concat(parts).groupby("key").mean().to_numpy().sum())


def make_table(length: int) -> Any:
    return make_array(0, length).reshape(-1, 4)


def make_frame(length: int) -> Any:
    return import_module("pandas").DataFrame(make_table(length), columns=list("wxyz"), copy=False)


def sum_of_part(table: Any, position: int, count: int) -> float:
    rows = len(table) // count
    return float(import_module("numpy").asarray(table[position * rows : (position + 1) * rows]).sum())


def increment(number: int) -> int:
    return number + 1


def increment_slowly(number: int, seconds: float) -> int:
    time.sleep(seconds)
    return number + 1


def warm_up(modules: tuple[str, ...], _: int) -> int:
    """Import modules, and return the id of the process. It takes long enough for all workers to get a call."""
    for module in modules:
        import_module(module)
    time.sleep(0.1)
    return os.getpid()
