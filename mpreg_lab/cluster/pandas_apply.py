"""The `apply` of pandas on a cluster.

pandas decides what the function receives, and builds the result. It is first given a function that records its
arguments, and then one that returns what the nodes have computed for them. Rows are sent in blocks instead, which
pandas takes apart on the nodes.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from pandas.api.typing import DataFrameGroupBy, SeriesGroupBy

from mpreg_lab.values.error_pickling import add_note, notes_of
from mpreg_lab.workflow.wrappers import wrapper

_FEWEST_BLOCKS, _BLOCKS_PER_SLOT = 32, 8
"""Enough for uneven rows and for showing progress. The sizes do not depend on times, so that the cache finds blocks."""
_PLACE = "while the function was applied to"

Function = Callable[..., Any]
Method = Callable[[Function], Any]
"""A method of a pandas object, such as `apply`, with all its arguments except the function."""


class PandasEngine:
    """Runs the function of an `apply`. It is also the `__pandas_udf__` of a cluster."""

    def __init__(self, cluster: Executor, slots: Callable[[], int]) -> None:
        self._cluster, self._slots = cluster, slots

    def like_pandas(self, data: Any, function: Function, /, *args: Any, **kwargs: Any) -> Any:
        """Return `data.apply(function, *args, **kwargs)`."""
        if not isinstance(data, pd.Series | pd.DataFrame | SeriesGroupBy | DataFrameGroupBy):
            raise TypeError(
                f"apply() needs a Series, a DataFrame or a groupby of pandas, not {type(data).__name__}. "
                "For other items, use parallel_map(function, items)"
            )
        if not callable(function):
            raise TypeError(f"apply() needs one function, not {function!r:.40}. For this, use the apply() of pandas")
        given = inspect.signature(data.apply).bind(function, *args, **kwargs).arguments
        if given.get("engine") is not None:
            raise TypeError("apply() has no engine=, because the cluster is the engine. Leave it out")
        call = _Call(function, tuple(given.get("args", ())), given.get("kwargs", {}))

        def method(function: Function) -> Any:
            return data.apply(function, *args, **kwargs)

        if not isinstance(data, pd.Series | pd.DataFrame):
            return self._groups(method, call)
        if data.empty or isinstance(function, np.ufunc):  # There is no loop.
            return method(function)
        if isinstance(data, pd.Series):
            return self._values(data, method, call)
        is_by_row, result_type = given.get("axis") in (1, "columns"), given.get("result_type")
        if is_by_row and result_type in (None, "reduce", "expand"):
            return self._rows(data, method, call, raw=bool(given.get("raw")), expands=result_type == "expand")
        pieces = _recorded(method, lambda _: 0)
        kind, labels = ("row", data.index) if is_by_row else ("column", data.columns)
        return self._pieces(method, call, kind, labels, pieces)

    # --- the interface of pandas ---

    def apply(
        self, data: Any, func: Function, args: Sequence[Any], kwargs: Mapping[str, Any], decorator: object, axis: Any
    ) -> Any:
        """Implement `DataFrame.apply`. With `raw=True`, the data and the result are arrays."""
        if isinstance(data, np.ndarray):
            table = pd.DataFrame(data, dtype=data.dtype)
            return self.like_pandas(table, func, axis=axis, raw=True, args=args, **kwargs).to_numpy()
        return self.like_pandas(data, func, axis=axis, args=args, **kwargs)

    def map(
        self,
        data: Any,
        func: Function,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        decorator: object,
        skip_na: bool,
    ) -> Any:
        """Implement `Series.map`."""
        method = partial(data.map, na_action="ignore" if skip_na else None)
        return self._values(data, method, _Call(func, tuple(args), kwargs))

    # --- what the function receives ---

    def _values(self, series: pd.Series[Any], method: Method, call: _Call) -> Any:
        values = _recorded(method, lambda value: value)
        if values and isinstance(values[0], pd.Index):  # pandas tries a single call for categories that are times.
            return method(lambda value, *_, **__: call.bound()(value))
        # pandas may skip missing values, or pass each category once.
        labels = series.index if len(values) == len(series) else series.index[series.notna()]
        has_rows = len(labels) == len(values) and not isinstance(series.dtype, pd.CategoricalDtype | pd.SparseDtype)
        kind, names = ("row", labels) if has_rows else ("value", values)
        blocks = [(_Sent.of(values[part]), kind, names[part]) for part in self._parts(len(values))]
        results = self._map(_on_values, call, blocks, lambda block: _span(kind, block[2]))
        return _replayed(method, [value for block in results for value in block.restored()])

    def _rows(self, table: pd.DataFrame, method: Method, call: _Call, *, raw: bool, expands: bool) -> Any:
        rows = table
        if raw:  # The type of the array can depend on all values, such as a missing one.
            values = table.to_numpy()
            rows = pd.DataFrame(values, table.index, dtype=values.dtype)
        blocks = [(_Sent.of(rows.iloc[part]), raw) for part in self._parts(len(table))]
        found = self._map(_on_rows, call, blocks, lambda block: _span("row", block[0].data.index))
        results = [result for block in found for result in block]
        if raw or expands or isinstance(results[0], pd.Series):
            return _replayed(method, results)
        # The common case. pandas would take each row apart again, to arrive at this.
        column = table._constructor_sliced(results)  # type: ignore[operator]  # documented for subclasses
        column.index = table.index
        return column.__finalize__(table, method="apply")

    def _groups(self, method: Method, call: _Call) -> Any:
        groups = _recorded(method, lambda _: None)
        if not groups:
            return method(call.function)
        return self._pieces(method, call, "group", [group.name for group in groups], groups)

    def _pieces(self, method: Method, call: _Call, kind: str, labels: Iterable[Hashable], pieces: list[Any]) -> Any:
        items = [(_Sent.of(piece), kind, label) for piece, label in zip(pieces, labels, strict=True)]
        return _replayed(method, self._map(_on_piece, call, items, lambda item: _span(kind, item[2:])))

    def _parts(self, length: int) -> Iterator[slice]:
        count = max(1, min(length, max(_FEWEST_BLOCKS, _BLOCKS_PER_SLOT * self._slots())))
        return (slice(*ends) for ends in pairwise(length * i // count for i in range(count + 1)) if length)

    def _map(
        self, on_node: Function, call: _Call, items: Sequence[tuple[Any, ...]], describe: Callable[[Any], str]
    ) -> list[Any]:
        function = partial(on_node, *call)
        results: list[Any] = []
        try:
            results += self._cluster.map(function, *zip(*items, strict=True)) if items else ()
        except Exception as error:
            notes = [note for note in notes_of(error) if "return_exceptions" not in note]  # advice for `map`
            if not any(note.startswith(_PLACE) for note in notes):
                notes.append(describe(items[len(results)]))
            BaseException.__setattr__(error, "__notes__", notes)
            raise
        return results


class _Call(NamedTuple):
    function: Function
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]

    def bound(self) -> Callable[[Any], Any]:
        function, args, kwargs = self
        return (lambda value: function(value, *args, **kwargs)) if args or kwargs else function


class _Sent(NamedTuple):
    """Data, and the places that hold the object `np.nan`. Pickle creates other objects, but code asks `is np.nan`."""

    data: Any
    nans: dict[int, list[int]]
    """The rows, by column."""

    @classmethod
    def of(cls, data: Any) -> _Sent:
        columns: dict[int, Any] = {}
        if isinstance(data, pd.DataFrame):
            columns = {i: data.iloc[:, i].to_numpy() for i, dtype in enumerate(data.dtypes) if dtype == np.object_}
        elif isinstance(data, list) or data.dtype == np.object_:
            columns = {0: data}
        nan = np.nan
        nans = {i: [row for row, value in enumerate(values) if value is nan] for i, values in columns.items()}
        return cls(data, {i: rows for i, rows in nans.items() if rows})

    def restored(self) -> Any:
        data = self.data.copy() if self.nans else self.data
        for column, rows in self.nans.items():
            if isinstance(data, pd.DataFrame):
                data.iloc[rows, column] = np.nan
            elif isinstance(data, pd.Series):
                data.iloc[rows] = np.nan
            else:
                for row in rows:
                    data[row] = np.nan
        return data


def _recorded(method: Method, stand_in: Function) -> list[Any]:
    """Return what pandas passes to the function. `stand_in` gives it a result that it accepts."""
    values: list[Any] = []

    def record(value: Any, /, *_: Any, **__: Any) -> Any:
        values.append(value)
        return stand_in(value)

    method(record)
    return values


def _replayed(method: Method, results: Iterable[Any]) -> Any:
    """Return what pandas makes of these results of the function."""
    take = iter(results).__next__
    return method(lambda *_, **__: take())


def _span(kind: str, labels: Sequence[Any] | pd.Index[Any]) -> str:
    first, last = (f"{_plain(labels[i])!r:.80}" for i in (0, -1))
    return f"{_PLACE} the {kind} {first}" if len(labels) == 1 else f"{_PLACE} the {kind}s from {first} to {last}"


def _plain(label: Any) -> Any:
    if type(label) is tuple:
        return tuple(map(_plain, label))
    return label.item() if isinstance(label, np.number | np.bool_) else label


# --- on the nodes ---


@wrapper
def _on_values(function: Function, args: Any, kwargs: Any, values: _Sent, kind: str, labels: Sequence[Any]) -> _Sent:
    call, results = _Call(function, args, kwargs).bound(), []
    try:
        for value in values.restored():
            results.append(call(value))  # the length tells which has failed
    except Exception as error:
        add_note(error, _span(kind, [labels[len(results)]]))
        raise
    return _Sent.of(results)


@wrapper
def _on_rows(function: Function, args: Any, kwargs: Any, block: _Sent, raw: bool) -> list[Any]:
    call, results = _Call(function, args, kwargs).bound(), []

    def collect(row: Any) -> int:
        result = call(row)
        # pandas uses one Series for all rows.
        results.append(result.copy(deep=False) if isinstance(result, pd.Series) else result)
        return 0

    try:
        block.restored().apply(collect, axis=1, raw=raw)
    except Exception as error:
        add_note(error, _span("row", [block.data.index[len(results)]]))
        raise
    return results


@wrapper
def _on_piece(function: Function, args: Any, kwargs: Any, sent: _Sent, kind: str, label: Hashable) -> Any:
    piece = sent.restored()
    if kind == "group":
        object.__setattr__(piece, "name", label)  # as pandas does. Pickle leaves it out.
    return function(piece, *args, **kwargs)
