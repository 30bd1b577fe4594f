"""The items of one execution of a loop: their number, their progress bars, and what they come from.

Counting never consumes an item, and asks only classes of known packages for their length. A total is a hint for the
policy and the progress line: a loop ends when its iterator does. A bar of tqdm or rich moves when an iteration has
its turn, and not when its item is read ahead.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain, repeat
from operator import itemgetter, length_hint
from types import FunctionType, GeneratorType
from typing import Any

from mpreg_lab.cells.reading import kinds
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.libraries import catalog

_SEQUENCES = (list, tuple, range)
_RANGES = ("range", "arange", "linspace", "logspace", "geomspace")
_PURE_FUNCTIONS = ("enumerate", "zip", "len", "reversed", "list", "sorted", "product", *_RANGES)
_PURE_METHODS = ("items", "keys", "values", "iterrows", "itertuples", "unique", "tolist", "groupby")


class Sources:
    """What the header of a loop has shown of its items.

    Attributes:
        lengths: The length of each iterable. None: it has none.
        are_own: Whether the items are the rows or groups of a table, which are made for the loop.
        number: How many iterables there are, as in a `zip`.
        streams: Standard output and standard error before the first item.
    """

    def __init__(self) -> None:
        self.lengths: list[int | None] = []
        self.are_own = False
        self.number = 0
        self.streams = sys.stdout, sys.stderr
        self._has_rich_bar = False
        self._bars: list[tuple[Any, Any]] = []
        self._ticks: list[Any] = []
        self._is_open = [True]

    @property
    def total(self) -> int | None:
        """The number of items, if it is known."""
        return min((length for length in self.lengths if length is not None), default=None)

    @property
    def has_bar(self) -> bool:
        """Whether the user's code shows a progress bar of the items."""
        return self._has_rich_bar or any(not getattr(bar, "disable", False) for bar, _ in self._bars)

    def add(self, items: Any) -> Any:
        """Note an iterable, and return what the loop reads instead. A progress bar must count finished items."""
        self.number += 1
        if kinds.package_of(items) == "tqdm" and getattr(items, "iterable", None) is not None:
            bar, items = items, items.iterable
            self._bars.append((bar, items))
            bar.iterable = iter(self._is_open.__len__, 0)
            self._ticks.append(iter(bar))
            self.lengths.append(bar.total if type(bar.total) is int else None)
        elif _is_new_track(items):
            items = self._add_track(items)
        package = kinds.package_of(items)
        is_iterrows = getattr(getattr(items, "gi_code", None), "co_qualname", "") == "DataFrame.iterrows"
        self.are_own |= (package == "pandas" and type(items).__name__.endswith("GroupBy")) or is_iterrows
        if catalog.has_plain_length(package) and hasattr(type(items), "__len__"):
            self.lengths.append(_length_of(items))
        return items

    def _add_track(self, track: Any) -> Any:
        """Call `track` of rich again, with ticks in place of the items. Return the items."""
        arguments = dict(track.gi_frame.f_locals)
        function = FunctionType(track.gi_code, track.gi_frame.f_globals)
        track.close()
        items = arguments["sequence"]
        if arguments["total"] is None:
            arguments["total"] = length_hint(items) or None
        self._ticks.append(function(**arguments | {"sequence": iter(self._is_open.__len__, 0)}))
        self._has_rich_bar = not arguments.get("disable")
        self.lengths.append(arguments["total"] if type(arguments["total"]) is int else None)
        return items

    def add_table(self, table: Any, *, has_own_rows: bool) -> None:
        """Note the table whose rows are the items."""
        self.number += 1
        if kinds.is_table(table):
            self.lengths.append(len(table))
            self.are_own |= has_own_rows

    def counted(self, items: Iterable[Any]) -> Iterable[Any]:
        """Return some items, each of which moves the progress bars on."""
        return map(itemgetter(0), zip(items, *self._ticks, strict=False)) if self._ticks else items

    def count(self, number: int) -> None:
        """Begin so many further items."""
        if self._ticks:
            for _ in self.counted(repeat(None, number)):
                pass

    def close(self, *, is_complete: bool) -> None:
        """End the progress bars."""
        self._is_open.clear()
        for ticks in self._ticks:
            if is_complete:
                next(ticks, None)
            ticks.close()
        for bar, items in self._bars:
            bar.iterable = items


def _is_new_track(items: Any) -> bool:
    """Whether items come from `track` of rich, which has not begun to read them."""
    if type(items) is not GeneratorType or items.gi_code.co_name != "track" or items.gi_suspended:
        return False
    frame = items.gi_frame
    is_of_rich = frame is not None and frame.f_globals.get("__name__") == "rich.progress"
    return is_of_rich and not items.gi_code.co_freevars and {"sequence", "total"} <= {*items.gi_code.co_varnames}


def _length_of(items: Any) -> int | None:
    try:
        return len(items)
    except TypeError, OverflowError:
        return None


def iterator_of(items: Iterable[Any]) -> Iterator[Any]:
    """Return an iterator that calls `__iter__` once, and stays at its end. Some iterators begin again there."""
    if type(items) in _SEQUENCES:
        return iter(items)
    if not _has_own_iter(items) or kinds.package_of(items) == "pandas":
        return chain(items)
    iterator = iter(items)  # Now, so that its code is seen before the first item.
    return chain(map(next, repeat(iterator)) if _has_own_iter(iterator) else iterator)


def _has_own_iter(items: Any) -> bool:
    return type(getattr(type(items), "__iter__", None)) is FunctionType


def repeatable(items: ast.expr, namespace: Mapping[str, Any]) -> ast.expr | None:
    """Return an expression that gives the same items again, without a progress bar. None: there may be none."""
    match items:
        case ast.Call(function, [inner, *_]) if ast.unparse(function).endswith("tqdm"):
            return repeatable(inner, namespace)
        case ast.Call(ast.Name("enumerate" | "zip") as function, arguments, keywords):
            inner_parts = [repeatable(argument, namespace) for argument in arguments]
            parts = [part for part in inner_parts if part is not None]
            return ast.copy_location(ast.Call(function, parts, keywords), items) if parts == inner_parts else None
    for node in ast.walk(items):
        if isinstance(node, ast.Call):
            name = getattr(node.func, "attr", None) or getattr(node.func, "id", "")
            if name not in _PURE_FUNCTIONS and name not in _PURE_METHODS:
                return None
        elif isinstance(node, ast.NamedExpr | ast.Await | ast.GeneratorExp):
            return None
    values = [namespace.get(name.id) for name in free_names(items)]
    return None if any(kinds.stays_in_notebook(value, on_threads=True) for value in values) else items


def expected_length(items: ast.expr, namespace: Mapping[str, Any], unknown: Collection[str]) -> int | None:
    """Return how many items an inner loop will have. None: that cannot be seen without running code of the user."""
    pure = repeatable(items, namespace)
    while isinstance(pure, ast.Call) and getattr(pure.func, "id", "") in ("enumerate", "zip") and pure.args:
        pure = pure.args[0]
    if pure is None or any(name.id in unknown for name in free_names(pure)):
        return None
    values = {name.id: namespace[name.id] for name in free_names(pure) if name.id in namespace}
    if any(callable(value) or not catalog.has_plain_length(kinds.package_of(value)) for value in values.values()):
        return None
    try:
        found = eval(compile(ast.fix_missing_locations(ast.Expression(pure)), "<items>", "eval"), values)  # noqa: S307
    except Exception:  # noqa: BLE001  # The loop raises it when it gets there.
        return None
    return _length_of(found) if catalog.has_plain_length(kinds.package_of(found)) else None
