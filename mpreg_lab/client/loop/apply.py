"""The `apply` of pandas as a loop, whose items are values, rows, columns or groups.

pandas decides what the function receives, and builds the result. It is first given a function that records its
arguments, and then one that returns what the nodes have computed for them. Rows are not recorded: pandas creates them
on the nodes.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import pandas as pd
from pandas.api.typing import DataFrameGroupBy, SeriesGroupBy

from mpreg_lab.client.runs.failed_items import ItemNote, ResultsNote, results_note
from mpreg_lab.engine.program import program
from mpreg_lab.values.blocks import TableBlocks
from mpreg_lab.values.items import Item
from mpreg_lab.values.packing.error_pickling import notes_of
from mpreg_lab.workflow.steps.step_options import VALUES
from mpreg_lab.workflow.steps.wrappers import layers_of, wrapper

from .mapping import MapResults
from .settings import LoopSettings, hint_for
from .table_parts import parts_of_groups, parts_of_pieces, parts_of_rows, parts_of_values
from .table_results import TableResults, filled

Function = Callable[..., Any]
Method = Callable[[Function], Any]
"""A method of a pandas object, such as `apply`, with all its arguments except the function."""

_GO_ON = "to get the results for the other {kind}s: import mpreg_lab; mpreg_lab.options(on_error=None).apply(...)"


class PandasEngine:
    """Runs the function of an `apply`. It is also the `__pandas_udf__` of a cluster.

    Args:
        start: Starts the loop of a function over items, with its options.
        star: Whether the function receives the parts of each item as its arguments.
    """

    def __init__(self, start: Callable[[Function, TableBlocks], MapResults], *, star: bool = False) -> None:
        self._start = start
        self._star = star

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
        if self._star:
            function = partial(_starred, function)

        def method(function: Function) -> Any:
            return data.apply(function, *args, **kwargs)

        if not isinstance(data, pd.Series | pd.DataFrame):
            return self._groups(data, function, args, kwargs)
        if data.empty or isinstance(function, np.ufunc):  # There is no loop.
            return method(function)
        bound = _bound(function, given.get("args", ()), given.get("kwargs", {}))
        if isinstance(data, pd.Series):
            return self._values(data, method, bound, expands=True)
        is_by_row = given.get("axis") in (1, "columns")
        result_type = given.get("result_type")
        if is_by_row and result_type in (None, "reduce", "expand"):
            return self._rows(data, method, bound, raw=bool(given.get("raw")), expands=result_type == "expand")
        is_array = bool(given.get("raw")) or result_type == "broadcast"
        return self._pieces(data, method, bound, is_by_row=is_by_row, is_array=is_array)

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
        if self._star:
            func = partial(_starred, func)
        method = partial(data.map, na_action="ignore" if skip_na else None)
        return self._values(data, method, _bound(func, args, kwargs), expands=False)

    # --- what the function receives ---

    def _values(self, series: pd.Series[Any], method: Method, function: Function, *, expands: bool) -> Any:
        values = _recorded(method, lambda value: value)
        if values and isinstance(values[0], pd.Index):  # pandas tries a single call for categories that are times.
            return method(lambda value, *_, **__: function(value))
        # pandas may skip missing values, or pass each category once.
        rows = np.arange(len(series)) if len(values) == len(series) else np.flatnonzero(series.notna())
        has_rows = len(rows) == len(values) and not isinstance(series.dtype, pd.CategoricalDtype | pd.SparseDtype)
        parts = parts_of_values(values)
        if has_rows:
            results = self._loop(function, parts, series, "row", lambda position: series.index[int(rows[position])])
            if expands:
                results.hide_fallbacks()
            gone = rows[results.gaps].tolist()
        else:
            results = self._loop(function, parts, series, "value", values.__getitem__)
            results.hide_fallbacks()
            gone = np.flatnonzero(series.isin([values[position] for position in results.gaps])).tolist()
        return results.mended(_replayed(method, results.values), gone)

    def _rows(self, table: pd.DataFrame, method: Method, function: Function, *, raw: bool, expands: bool) -> Any:
        rows = table
        if raw:  # The type of the array can depend on all values, such as a missing one.
            values = table.to_numpy()
            rows = pd.DataFrame(values, table.index, dtype=values.dtype)
        results = self._loop(function, parts_of_rows(rows, raw=raw), table, "row", table.index.__getitem__)
        results.hide_fallbacks(is_array=raw)
        # A subclass can do more with the results. geopandas makes a GeoSeries of shapes.
        if raw or expands or isinstance(results.values[0], pd.Series) or type(table) is not pd.DataFrame:
            return results.mended(_replayed(method, results.values), results.gaps)
        # The common case. pandas would take each row apart again, to arrive at this.
        column = pd.Series(results.values)
        column.index = table.index
        return results.mended(column.__finalize__(table, method="apply"), results.gaps)

    def _pieces(
        self, table: pd.DataFrame, method: Method, function: Function, *, is_by_row: bool, is_array: bool
    ) -> Any:
        kind, labels = ("row", table.index) if is_by_row else ("column", table.columns)
        parts = parts_of_pieces(_recorded(method, lambda _: 0), list(labels))
        results = self._loop(partial(_on_piece, function), parts, table, kind, labels.__getitem__, width=2)
        results.hide_fallbacks(is_array=is_array)
        found = _replayed(method, results.values)
        return results.mended(found, results.gaps, axis=0 if is_by_row else found.ndim - 1)

    def _groups(self, grouped: Any, function: Function, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        # pandas 2 has `include_groups=True` as its default. Its `apply` also replaces `sum`, `min` and `max`, and
        # calls the function again without the key columns if it raises a TypeError.
        parameter = inspect.signature(DataFrameGroupBy.apply).parameters["include_groups"]
        if parameter.default:
            function = pd.core.common.is_builtin_func(function)  # type: ignore[attr-defined]
        own = {name: value for name, value in kwargs.items() if name != "include_groups"}
        called = partial(_on_group, _bound(function, args, own))
        try:
            return self._all_groups(grouped, function, called, args, kwargs)
        except TypeError:
            if not isinstance(grouped, DataFrameGroupBy) or not kwargs.get("include_groups", parameter.default):
                raise
        return self._all_groups(grouped, function, called, args, {**kwargs, "include_groups": False})

    def _all_groups(
        self, grouped: Any, function: Function, called: Function, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        def method(function: Function) -> Any:
            return grouped.apply(function, *args, **kwargs)

        groups = _recorded(method, lambda _: None)
        if not groups:
            return method(function)
        labels = [group.name for group in groups]
        for group in groups:
            vars(group).pop("name", None)  # It travels as the label, whether the groups are joined or not.
        parts = parts_of_groups(groups, labels)
        results = self._loop(called, parts, grouped.obj, "group", labels.__getitem__, width=2)
        results.hide_fallbacks()
        values = results.values
        if results.gaps and _are_joined(values, grouped):
            _replace_joined(results, groups)
            return _replayed(method, values)
        found = _replayed(method, values)
        rows = len(found) // len(values)
        return results.mended(found, [position * rows + row for position in results.gaps for row in range(rows)])

    def _loop(
        self,
        function: Function,
        parts: list[Sequence[Item]],
        data: Any,
        kind: str,
        label_at: Callable[[int], Any],
        width: int = 1,
    ) -> TableResults:
        if not parts:
            return TableResults([], [], [])
        with program:
            results = self._start(function, TableBlocks(parts, width, data))
            try:
                values = results.rest(_GO_ON.format(kind=kind))
            except (Exception, KeyboardInterrupt) as error:
                notes = [_in_words_of_pandas(note, label_at) for note in notes_of(error)]
                if (position := results.failed) is not None:
                    notes.append(
                        f"while the function was applied to the {kind} {plain_label(label_at(position))!r:.80}"
                    )
                notes += _misplaced_options(function, error)
                BaseException.__setattr__(error, "__notes__", notes)
                raise
        if float in map(type, values):
            # A NaN is a new object after its journey, but code asks `value is np.nan`.
            nan = np.nan
            values = [nan if type(value) is float and value != value else value for value in values]
        return TableResults(values, results.left_out, results.replaced)


def _in_words_of_pandas(note: str, label_at: Callable[[int], Any]) -> str:
    """Return a note of the loop as one of `apply`, whose items have labels."""
    if isinstance(note, ItemNote):
        return f"the item: {note.get()}"  # Without the label, which is a further argument of the step.
    if isinstance(note, ResultsNote):
        return results_note(partial(_with_labels, note.get, label_at))
    return note


def _with_labels(results: Callable[[], dict[int, Any]], label_at: Callable[[int], Any]) -> pd.Series[Any]:
    found = results()
    values = np.fromiter(found.values(), object, len(found))  # pandas would take lists and tables apart.
    return pd.Series(values, pd.Index([label_at(position) for position in found])).infer_objects()


def _misplaced_options(function: Function, error: BaseException) -> list[str]:
    """Return a hint if the function has refused a keyword that was meant for the loop."""
    keywords = [name for layer in layers_of(function) if type(layer) is partial for name in layer.keywords]
    for name in keywords if isinstance(error, TypeError) else ():
        if f"unexpected keyword argument {name!r}" not in str(error):
            continue
        if name in LoopSettings._fields or name in VALUES:
            return [f"apply() passes keywords to the function. For the option, write options({name}=...).apply(...)"]
        if hint := hint_for(name):
            return [f"apply() passes keywords to the function. Its own belong in options(...).apply(...). {hint}"]
    return []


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


def _are_joined(results: list[Any], grouped: Any) -> bool:
    """Whether pandas joins the rows of these results. Otherwise, each group has equally many rows in the result."""
    if not isinstance(grouped, DataFrameGroupBy):
        return isinstance(results[0], pd.Series | pd.DataFrame)
    given = [result for result in results if result is not None]
    if given and isinstance(given[0], pd.Series):
        return not all(isinstance(result, pd.Series) and result.index.equals(given[0].index) for result in given)
    return bool(given) and isinstance(given[0], pd.DataFrame)


def _replace_joined(results: TableResults, groups: list[Any]) -> None:
    """Give each bad group the rows that it would have, with the value of `on_error`. If that is None, it has none."""
    values = results.values
    gaps = set(results.gaps)
    good = {at: value for at, value in enumerate(values) if at not in gaps and value is not None}
    model = next(iter(good.values()))
    keeps_rows = all(groups[at].index.equals(value.index) for at, value in good.items())
    has_fixed_rows = all(model.index.equals(value.index) for value in good.values())
    for at in gaps:
        if results.fallback is not None and (keeps_rows or has_fixed_rows) and len(model):
            index = groups[at].index if keeps_rows else model.index
            rows = model.iloc[[0] * len(index)].set_axis(index)
            values[at] = filled(rows, range(len(rows)), results.fallback)
        elif values[at] is not None:
            values[at] = model.iloc[:0]


def plain_label(label: Any) -> Any:
    """Return a label with the numbers of Python, which read better in messages."""
    if type(label) is tuple:
        return tuple(map(plain_label, label))
    return label.item() if isinstance(label, np.number | np.bool_) else label


def _bound(function: Function, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Function:
    """Return a function of the item alone. pandas passes the item before the further arguments."""
    if args:
        return partial(_with_arguments, function, *args, **kwargs)
    return partial(function, **kwargs) if kwargs else function


# --- on the nodes ---


@wrapper
def _with_arguments(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    return function(args[-1], *args[:-1], **kwargs)


@wrapper
def _starred(function: Function, item: Any, /, *args: Any, **kwargs: Any) -> Any:
    return function(*item, *args, **kwargs)


@wrapper
def _on_piece(function: Function, piece: Any, _label: Hashable) -> Any:
    return function(piece)


@wrapper
def _on_group(function: Function, group: Any, label: Hashable) -> Any:
    object.__setattr__(group, "name", label)  # As pandas does.
    return function(group)


vars(_on_group)["takes_groups"] = True  # See `values/adapters/pandas_groups.py`.
vars(_with_arguments)["passes_item_first"] = True  # See `node/loops/sent_function.py`.
