"""Estimates what sending and checking some values would cost, in a small part of that time.

The estimate only decides where a loop runs. It never decides whether a result is right.
"""

from __future__ import annotations

import gc
import math
import sys
from collections.abc import Iterable, Mapping
from itertools import compress, repeat
from operator import is_
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.parallel_loops.worker.rows import RowReader
from mpreg_lab.values.comparing.snapshots import CONTAINERS, LEAVES, addresses_of
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .reach import is_of_process

_LEAF_S = 0.1e-6
_CONTAINER_S = 0.8e-6
_OBJECT_S = 8e-6
_BYTE_S = 0.3e-9
"""The time of one pass over a number or text, a list or dict, any other object, and a byte of an array."""


class Weight:
    """The cost of some variables, and of those that the user's functions in them read.

    Args:
        limit_s: The search ends when `pass_s` exceeds this.

    Attributes:
        pass_s: The time of one pass over them, such as a fingerprint or a pickle.
        array_bytes: The size of their arrays, which nodes on this machine share.
        object_bytes: The size of the rest, of which each node has a copy.
        heaviest: The variable that costs the most.
    """

    def __init__(self, variables: Mapping[str, Any], limit_s: float = math.inf) -> None:
        self.pass_s = 0.0
        self.array_bytes = 0
        self.object_bytes = 0
        self.heaviest = ""
        self._limit_s = limit_s
        self._seen: set[int] = set()
        self._variables = list(variables.items())
        most_s = 0.0
        while self._variables and self.is_complete:
            name, value = self._variables.pop()
            before_s = self.pass_s
            level = [value]
            while level and self.is_complete:
                level = self._parts_of(level)
            if self.pass_s - before_s > most_s:
                most_s = self.pass_s - before_s
                self.heaviest = name
        self._seen.clear()
        self._variables.clear()

    @property
    def is_complete(self) -> bool:
        """Whether the search has stayed within its limit."""
        return self.pass_s <= self._limit_s

    def _parts_of(self, values: list[Any]) -> list[Any]:
        """Count some objects, type by type because that is much faster, and return their parts."""
        kinds = list(map(type, values))
        parts: list[Any] = []
        for kind in set(kinds):
            group = tuple(compress(values, map(is_, kinds, repeat(kind))))
            if kind in LEAVES:
                size_bytes = estimated_bytes(group)
                self.object_bytes += size_bytes
                self.pass_s += size_bytes * _BYTE_S
                continue
            by_address = dict(zip(addresses_of(group), group, strict=True))
            new = list(map(by_address.__getitem__, by_address.keys() - self._seen))
            self._seen.update(by_address)
            if new:
                parts += self._of_containers(new) if kind in CONTAINERS else self._of_objects(new, kind)
        return parts

    def _of_containers(self, containers: list[Any]) -> list[Any]:
        self.pass_s += len(containers) * _CONTAINER_S + sum(map(len, containers)) * _LEAF_S
        if not self.is_complete:
            return []
        self.object_bytes += sum(map(sys.getsizeof, containers))
        return gc.get_referents(*containers)

    def _of_objects(self, values: list[Any], kind: type) -> list[Any]:
        if is_of_process(kind) or issubclass(kind, ModuleType) or hasattr(kind, "__next__"):
            return []
        if issubclass(kind, type):
            return [
                member for each in values if not is_library(module_of(each)) for member in vars(each).copy().values()
            ]
        if kind is FunctionType:
            return [part for function in values for part in self._of_function(function)]
        self.pass_s += len(values) * _OBJECT_S
        self.object_bytes += len(values) * kind.__basicsize__
        if not self.is_complete:
            return []
        is_array = rules_of(kind).size is not None or hasattr(kind, "__dlpack__")
        if is_array and not module_of(kind).startswith("pandas"):  # The arrays of a table can hold objects.
            return [cell for array in values for cell in self._of_array(array)]
        parts = gc.get_referents(*values)
        self.pass_s += len(parts) * _LEAF_S
        return parts

    def _of_function(self, function: FunctionType) -> list[Any]:
        known = function.__globals__
        if not is_library(known.get("__name__")):
            self._variables += [(name, known[name]) for name in mentions(function.__code__).variables if name in known]
            return [function.__closure__, function.__defaults__, function.__kwdefaults__]
        return [vars(function).get("__wrapped__")]

    def _of_array(self, array: Any) -> list[Any]:
        numpy = sys.modules.get("numpy")
        if numpy is not None and type(array) is numpy.memmap and array.mode in ("r", "r+", "w+"):
            return []  # Nodes open the file themselves.
        if numpy is not None and type(array) is numpy.ndarray and array.dtype.kind == "O":
            self.pass_s += array.size * _LEAF_S
            return list(array.flat) if self.is_complete else []
        size_bytes = estimated_bytes(array)
        self.array_bytes += size_bytes
        self.pass_s += size_bytes * _BYTE_S
        return []


def item_pass_s(items: Iterable[Any], limit_s: float = math.inf) -> float:
    """Return the time of one pass over the inputs of an iteration. A row of a table is sent as its cells."""
    rows = RowReader()
    values = [value for item in items for value in (item if type(item) is tuple else (item,))]
    as_rows = list(map(rows.read, values))
    sent = [value if row is None else row.cells for value, row in zip(values, as_rows, strict=True)]
    return Weight({"": sent}, limit_s).pass_s + _OBJECT_S * sum(row is not None for row in as_rows)
