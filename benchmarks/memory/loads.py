"""The loads. Each is written once, for any engine, and returns a number that depends on all of its data."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from benchmarks.memory import steps
from benchmarks.memory.engines import Engine, Form, Function


class Size(NamedTuple):
    """The amount of work.

    Attributes:
        array: The numbers in an array or a partition.
        table: The numbers in the table that many steps read.
        divisor: Divides the numbers of steps, and the times that steps sleep.
    """

    array: int = 25_000_000 // 8
    table: int = 400_000_000 // 8
    divisor: int = 1

    def count(self, full: int) -> int:
        return max(2, full // self.divisor)


_REDUCE_CELL = """
arrays = [make_array(seed, length) for seed in range(count)]
means = [mean(array) for array in arrays]
result = total(*means)
"""
_PAIRS_CELL = """
left = [make_array(seed, length) for seed in range(count)]
right = [make_array(count + seed, length) for seed in range(count)]
products = [multiply(a, b) for a, b in zip(left, right)]
means = [mean(product) for product in products]
result = total(*means)
"""


def _total(on: Engine, handles: list[Any]) -> float:
    return float(on.result(on.call(steps.total, *handles)))


def _reduce(on: Engine, size: Size, arrays: int = 120) -> float:
    count = size.count(arrays)

    def calls() -> float:
        return _total(on, [on.call(steps.mean, on.call(steps.make_array, i, size.array)) for i in range(count)])

    return on.cell(_REDUCE_CELL, {"count": count, "length": size.array}, calls)


def _reduce_with_map(on: Engine, size: Size) -> float:
    count = size.count(120)
    return steps.total(*on.map(steps.mean_of_new_array, range(count), [size.array] * count))


def _repeat(on: Engine, size: Size) -> float:
    return sum(_reduce(on, size, arrays=20) for _ in range(size.count(15)))


def _tree(on: Engine, size: Size) -> float:
    def branch(seeds: range) -> Any:
        if len(seeds) == 1:
            return on.call(steps.make_array, seeds[0], size.array)
        half = len(seeds) // 2
        return on.call(steps.add, branch(seeds[:half]), branch(seeds[half:]))

    return float(on.result(on.call(steps.mean, branch(range(size.count(48))))))


def _pairs(on: Engine, size: Size) -> float:
    count = size.count(40)

    def pair(seed: int) -> Any:
        arrays = [on.call(steps.make_array, each, size.array) for each in (seed, count + seed)]
        return on.call(steps.mean, on.call(steps.multiply, *arrays))

    return on.cell(_PAIRS_CELL, {"count": count, "length": size.array}, lambda: _total(on, [*map(pair, range(count))]))


def _shuffle(on: Engine, size: Size) -> float:
    count = size.count(20)

    def pieces(seed: int) -> list[Any]:
        return on.items(on.call(steps.split_by_key, on.call(steps.make_partition, seed, size.array), count), count)

    # No variable keeps the handles of the pieces, which would keep their results.
    return _total(on, [on.call(steps.merge_by_key, *column) for column in zip(*map(pieces, range(count)), strict=True)])


def _shared_result(make: Function, on: Engine, size: Size) -> float:
    count, table = size.count(200), on.call(make, size.table)
    return _total(on, [on.call(steps.sum_of_part, table, position, count) for position in range(count)])


def _shared_argument(on: Engine, size: Size) -> float:
    count, table = size.count(200), on.share(steps.make_table(size.table))
    return steps.total(*on.map(steps.sum_of_part, [table] * count, range(count), [count] * count))


def _uneven(on: Engine, size: Size) -> float:
    """Short steps of 3 s in all, then a chain of 3 s. Two workers need 3 s only if the chain starts first."""
    short = [on.call(steps.increment_slowly, i, 0.1 / size.divisor) for i in range(size.count(30))]
    chain = 0
    for _ in range(size.count(10)):
        chain = on.call(steps.increment_slowly, chain, 0.3 / size.divisor)
    return _total(on, [*short, chain])


def _items(on: Engine, size: Size) -> float:
    return float(sum(on.map_in_chunks(steps.increment, (i for i in range(size.count(300_000))), 1000)))


def _futures(count: int, on: Engine, size: Size) -> float:
    return float(sum(on.results([on.call(steps.increment, i) for i in range(size.count(count))])))


class Load(NamedTuple):
    """A load in one form.

    Attributes:
        ideal_mb: The data that two workers need at once, if the steps run in the best order.
        modules: What all processes import before the measurement.
    """

    title: str
    form: Form
    run: Callable[[Engine, Size], float]
    ideal_mb: int = 0
    modules: tuple[str, ...] = ()


_NUMPY, _PANDAS = ("numpy.random",), ("numpy.random", "pandas")
_shared_array, _shared_frame = partial(_shared_result, steps.make_table), partial(_shared_result, steps.make_frame)
LOADS = {
    "reduce/cell": Load("120 arrays, each reduced", "workflow", _reduce, 50, _NUMPY),
    "reduce/futures": Load("120 arrays, each reduced", "futures", _reduce, 50, _NUMPY),
    "reduce/map": Load("120 arrays, each reduced", "futures", _reduce_with_map, 50, _NUMPY),
    "reduce/dask.compute": Load("120 arrays, each reduced", "dask.compute", _reduce, 50, _NUMPY),
    "tree/workflow": Load("48 arrays, added in a tree", "workflow", _tree, 250, _NUMPY),
    "tree/futures": Load("48 arrays, added in a tree", "futures", _tree, 250, _NUMPY),
    "pairs/cell": Load("40 pairs of arrays", "workflow", _pairs, 150, _NUMPY),
    "pairs/futures": Load("40 pairs of arrays", "futures", _pairs, 150, _NUMPY),
    "shuffle/workflow": Load("shuffle of 20 DataFrames", "workflow", _shuffle, 600, _PANDAS),
    "shuffle/futures": Load("shuffle of 20 DataFrames", "futures", _shuffle, 600, _PANDAS),
    "shared-array/workflow": Load("200 steps read an array", "workflow", _shared_array, 400, _NUMPY),
    "shared-array/futures": Load("200 steps read an array", "futures", _shared_array, 400, _NUMPY),
    "shared-frame/workflow": Load("200 steps read a DataFrame", "workflow", _shared_frame, 400, _PANDAS),
    "shared-argument/map": Load("200 calls share an argument", "futures", _shared_argument, 400, _NUMPY),
    "repeat/cell": Load("20 arrays, run 15 times", "workflow", _repeat, 50, _NUMPY),
    "uneven/workflow": Load("uneven steps", "workflow", _uneven),
    "items/map": Load("300,000 items in chunks", "futures", _items),
    "many-20k/futures": Load("20,000 calls", "futures", partial(_futures, 20_000)),
}
"""The part of a name after the slash says how the load is written."""
ON_THE_PAGE = (
    *("reduce/cell", "reduce/futures", "reduce/map", "tree/workflow", "pairs/cell", "shuffle/workflow"),
    *("shared-array/workflow", "shared-argument/map", "uneven/workflow"),
)
"""The loads that are measured unless others are named."""
