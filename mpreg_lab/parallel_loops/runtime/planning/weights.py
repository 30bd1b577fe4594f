"""Estimates what sending and checking some values would cost, in a small part of that time.

The estimate only decides where a loop runs. It never decides whether a result is right.
"""

from __future__ import annotations

import gc
import math
import sys
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.parallel_loops.worker.rows import RowReader
from mpreg_lab.values import shared_memory
from mpreg_lab.values.comparing.object_parts import is_of_process
from mpreg_lab.values.comparing.snapshots import CONTAINERS, LEAVES
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of

_LEAF_S = 0.15e-6
_CONTAINER_S = 1.2e-6
_OBJECT_S = 12e-6
_LIBRARY_OBJECT_S = 50e-6
_BYTE_S = 0.4e-9
"""The time of one pass over a number or text, a list or dict, an object, a library's object, and a byte of data."""
_SAMPLE = 16
"""So many items stand for those of a larger container."""
_MANY_VISITS = 2000
"""After so many objects, two items stand for the others."""
_OWN_REFERENCES = 2
"""Those that the search itself has to the object that it visits."""


class Weight:
    """The cost of some variables, and of those that the user's functions in them read.

    Args:
        limit_s: The search ends when `pass_s` exceeds this.

    Attributes:
        pass_s: The time of one pass over them, such as a fingerprint or a pickle.
        shared_bytes: The size of the arrays and weights that the nodes on this machine map.
        object_bytes: The size of the rest, of which each node has a copy.
        copied_bytes: The size of the other arrays, of which each node has a copy too.
        heaviest: The variable that costs the most.
    """

    def __init__(self, variables: Mapping[str, Any], limit_s: float = math.inf) -> None:
        self.pass_s = 0.0
        self.shared_bytes = 0
        self.copied_bytes = 0
        self.object_bytes = 0
        self.heaviest = ""
        self._limit_s = limit_s
        self._seen: set[int] = set()
        self._variables = list(variables.items())
        self._todo: list[tuple[Any, float]] = []
        """Objects, each with the number of similar ones for which it stands."""
        most_s = 0.0
        while self._variables and self.is_complete:
            name, value = self._variables.pop()
            before_s = self.pass_s
            self._search(value)
            if self.pass_s - before_s > most_s:
                most_s = self.pass_s - before_s
                self.heaviest = name
        self._seen.clear()
        self._variables.clear()
        self._todo.clear()

    @property
    def is_complete(self) -> bool:
        """Whether the search has stayed within its limit."""
        return self.pass_s <= self._limit_s

    def _search(self, root: Any) -> None:
        self._todo.append((root, 1.0))
        while self._todo and self.is_complete:
            value, count = self._todo.pop()
            if id(value) not in self._seen:
                self._seen.add(id(value))
                # An object that many others refer to, such as the graph of a vertex, stands only for itself.
                referrers = max(1, sys.getrefcount(value) - _OWN_REFERENCES)
                self._visit(value, max(1.0, count / referrers))

    def _visit(self, value: Any, count: float) -> None:
        kind = type(value)
        if kind in LEAVES:
            self.object_bytes += int(count * sys.getsizeof(value))
            self.pass_s += count * sys.getsizeof(value) * _BYTE_S
        elif kind in CONTAINERS:
            self.object_bytes += int(count * sys.getsizeof(value))
            self.pass_s += count * _CONTAINER_S
            self._add(value, count)
            if kind is dict:
                self._add(value.values(), count)
        elif kind is FunctionType:
            self._add(self._parts_of_function(value), count)
        elif issubclass(kind, type):
            if not is_library(module_of(value)):
                self._add(vars(value).copy().values(), 1)
        elif not (is_of_process(kind) or issubclass(kind, ModuleType) or hasattr(kind, "__next__")):
            self._visit_object(value, count)

    def _add(self, parts: Any, count: float) -> None:
        length = len(parts)
        self.pass_s += count * length * _LEAF_S
        most = _SAMPLE if len(self._seen) < _MANY_VISITS else 2
        if length <= 4 * most:  # The items of a small container often differ in kind.
            sample = list(parts)
        elif isinstance(parts, Sequence):
            sample = list(parts[:: length // most])
        else:
            sample = list(islice(parts, most))
        self._todo += [(part, count * length / len(sample)) for part in sample]

    def _visit_object(self, value: Any, count: float) -> None:
        kind = type(value)
        rules = rules_of(kind)
        is_model = rules.modifications is not None and not rules.is_container  # Its size is that of its parts.
        is_array = (rules.size is not None and not is_model) or hasattr(kind, "__dlpack__")
        is_intricate = is_array or (kind.__dictoffset__ != 0 and is_library(module_of(kind)))
        self.pass_s += count * (_LIBRARY_OBJECT_S if is_intricate else _OBJECT_S)
        self.object_bytes += int(count * kind.__basicsize__)
        numpy = sys.modules.get("numpy")
        if not is_array or module_of(kind).startswith("pandas"):  # The arrays of a table can hold objects.
            self._add(gc.get_referents(value), count)
        elif numpy is not None and kind is numpy.ndarray and value.dtype.kind == "O":
            self._add(value.flat, count)
        elif numpy is None or kind is not numpy.memmap or value.mode not in ("r", "r+", "w+"):  # Nodes open its file.
            size_bytes = int(count * estimated_bytes(value))
            if shared_memory.available() and rules.is_mapped(value):
                self.shared_bytes += size_bytes
            else:
                self.copied_bytes += size_bytes
            self.pass_s += size_bytes * _BYTE_S

    def _parts_of_function(self, function: FunctionType) -> list[Any]:
        known = function.__globals__
        if is_library(known.get("__name__")):
            return [vars(function).get("__wrapped__")]
        self._variables += [(name, known[name]) for name in mentions(function.__code__).variables if name in known]
        return [function.__closure__, function.__defaults__, function.__kwdefaults__]


def item_pass_s(items: Iterable[Any], limit_s: float = math.inf) -> float:
    """Return the time of one pass over the inputs of an iteration. A row of a table is sent as its cells."""
    rows = RowReader()
    values = [value for item in items for value in (item if type(item) is tuple else (item,))]
    as_rows = list(map(rows.read, values))
    sent = [value if row is None else row.cells for value, row in zip(values, as_rows, strict=True)]
    return Weight({"": sent}, limit_s).pass_s + _OBJECT_S * sum(row is not None for row in as_rows)
