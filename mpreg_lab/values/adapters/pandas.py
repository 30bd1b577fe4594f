"""pandas. Tables are compared without regard to their blocks, and large columns are copied at their first change."""

from __future__ import annotations

import functools
import gc
import sys
import weakref
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import suppress
from typing import Any

from mpreg_lab.values.comparing.snapshots import LEAVES
from mpreg_lab.values.copies.class_rules import Rules, package_of
from mpreg_lab.values.copies.copying import Memo, are_constant, copy_item, copy_object, owns_parts, share
from mpreg_lab.values.copies.reducers import added_attributes, with_attributes
from mpreg_lab.values.copies.sizes import estimated_bytes

_SMALL_BYTES = 1 << 16
_BYTES_PER_USER = 1 << 12
"""Copying this much takes as long as checking one more frame that shares a column."""
_MOST_CELLS = 2000
"""The labels of a longer Series take longer to compare than to pickle."""
_SAMPLED_CELLS = 1000
_LEAST_CELL_SHARE = 0.25
"""If its objects are less of a table, copying its arrays into a pickle costs more memory than these take."""
_OF_EACH_SERIES = frozenset(("_mgr", "_attrs", "_flags", "_name", "_is_copy", "_item_cache"))
_OF_EACH_FRAME = frozenset(("_mgr", "_attrs", "_flags", "_is_copy", "_item_cache", "_cache", "_cacher"))
_OF_ANY_SERIES = _OF_EACH_FRAME | _OF_EACH_SERIES


def rules_for(kind: type) -> Rules | None:
    """Return the rules for all classes of the library."""
    if package_of(kind) != "pandas":
        return None
    pandas = sys.modules["pandas"]
    is_table = kind in (pandas.DataFrame, pandas.Series)
    is_constant = kind in (pandas.Timestamp, pandas.Timedelta, pandas.Period, type(pandas.NA), type(pandas.NaT))
    return Rules(
        reduce=_reduce_table if is_table else _reduce_text_dtype if kind is pandas.StringDtype else None,
        copy=_copy_frame if is_table else share if is_constant else None,
        contents=_contents,
        size=_size,
        is_flat=lambda _: is_table or kind in (pandas.Index, pandas.Timestamp),
        has_no_code=lambda value: is_table and _has_no_objects(value),
        is_container=hasattr(kind, "__len__"),
        attributes=lambda value: attributes_set_on(value) if is_table else {},
        is_reliable=True,
        has_mutable_cells=lambda value: is_table and _has_mutable_cells(value),
        take_apart=_TakenApart if is_table else None,
        all_cells=lambda value: _all_cells(value) if is_table else None,
    )


def attributes_set_on(table: Any) -> dict[str, Any]:
    """Return what the program has set on a DataFrame or a Series, as in `table.unit = "mm"`."""
    added = added_attributes(table, _OF_ANY_SERIES if table.ndim == 1 else _OF_EACH_FRAME)
    # patsy adds this to the tables of each formula. It cannot be pickled, and the models of statsmodels do without it.
    if added and package_of(type(added.get("design_info"))) == "patsy":
        del added["design_info"]
    return added


def _reduce_table(table: Any) -> Any:
    attributes = attributes_set_on(table)
    return with_attributes(table.__reduce_ex__(5), attributes) if attributes else NotImplemented


def _reduce_text_dtype(dtype: Any) -> Any:
    """Keep its NaN out of the pickle, which would then be made a second time: see `nans.py`. Most tables have texts."""
    if type(dtype.na_value) is not float:
        return NotImplemented
    return type(dtype), (dtype.storage, _Nan())  # The dtype replaces any NaN by that of NumPy.


class _Nan:
    def __reduce__(self) -> tuple[Any, ...]:
        return float, ("nan",)


@functools.cache
def _has_known_internals() -> bool:
    """Whether the private names exist that the fast paths for rows use. Otherwise, rows are ordinary Series."""
    try:
        row = next(_rows_of_apply(sys.modules["pandas"].DataFrame([[1.0]], index=[7])))
        index, _, name = labels_of_row(row)
        made = _series_with(row._values, index, name)
        return bool(made.name == row.name and not made._attrs and made._flags.allows_duplicate_labels)
    except AttributeError, KeyError, TypeError:
        return False


def rows_of(table: Any) -> Iterator[Any]:
    """Yield what `table.apply(function, axis=1)` passes to the function: the same Series, with each row in turn.

    The function can change the rows, and with them the table.
    """
    return _rows_of_apply(table) if _has_known_internals() else _public_rows(table)


def _public_rows(table: Any) -> Iterator[Any]:
    """`iterrows` would give the rows of a table with extension types another dtype than `apply` does."""
    rows: list[Any] = []
    if len(table):
        table.apply(lambda row: rows.append(row.copy()), axis=1)
    return iter(rows)


def _rows_of_apply(table: Any) -> Iterator[Any]:
    frame_apply = sys.modules["pandas.core.apply"].frame_apply
    applier = frame_apply(table, func=len, axis=1, args=(), kwargs={})
    if not table._mgr.any_extension_types:
        applier.values.flags.writeable = True  # pandas 3 protects a table of one type.
    rows: Iterator[Any] = applier.series_generator
    return rows


def cells_of_row(series: Any) -> bytes | tuple[Any, ...] | None:
    """Return a copy of the data of a small Series, for `series_of`. None: it has more than constants and a name."""
    if not _has_known_internals():
        return None
    values = series._values
    if len(values) > _MOST_CELLS or series._attrs or not series._flags.allows_duplicate_labels:
        return None
    name = series._name
    if not _OF_EACH_SERIES.issuperset(vars(series)) or not _are_scalars(name if type(name) is tuple else (name,)):
        return None
    is_array = type(values) is sys.modules["numpy"].ndarray
    if is_array and values.dtype.kind in "biufc":
        return bytes(values.tobytes())
    if (is_array and values.dtype.kind == "O") or isinstance(values.dtype, sys.modules["pandas"].StringDtype):
        cells = tuple(values.tolist())
        return cells if _are_scalars(cells) else None
    return None


def labels_of_row(series: Any) -> tuple[Any, Any, Any]:
    """Return the index, the dtype and the name of a Series, faster than its properties do."""
    manager = series._mgr
    return manager.axes[0], manager.blocks[0].values.dtype, series._name


def _are_scalars(values: tuple[Any, ...]) -> bool:
    return _scalar_types().issuperset(map(type, values))


@functools.cache
def _scalar_types() -> frozenset[type]:
    pandas = sys.modules["pandas"]
    numbers = [sys.modules["numpy"].dtype(code).type for code in "?bhilqBHILQefdFD"]
    return LEAVES.union(numbers, (pandas.Timestamp, pandas.Timedelta, type(pandas.NA), type(pandas.NaT)))


def key_of_labels(index: Any) -> Hashable | None:
    """Return what is equal for indexes of texts or integers that differ at most in their names. None for others."""
    pandas = sys.modules["pandas"]
    if type(index) is pandas.RangeIndex:
        return index.start, index.stop, index.step
    if type(index) is not pandas.Index:
        return None
    labels = tuple(index.tolist())
    return (labels, index.dtype) if {str, int}.issuperset(map(type, labels)) else None


def series_of(index: Any, dtype: Any, name: Any, cells: bytes | tuple[Any, ...]) -> Any:
    """Return the Series whose data `cells_of_row` has returned."""
    numpy = sys.modules["numpy"]
    values = numpy.frombuffer(cells, dtype).copy() if type(cells) is bytes else numpy.array(cells, object)
    if not isinstance(dtype, numpy.dtype):
        values = sys.modules["pandas"].array(values, dtype)
    return _series_with(values, index.view(), name)


def separate_rows_of(table: Any) -> Iterator[Any]:
    """Like `rows_of`, with a new Series for each row. They must not be changed."""
    if type(table) is not sys.modules["pandas"].DataFrame or table.attrs or not table.flags.allows_duplicate_labels:
        yield from (row for _, row in table.iterrows())
    elif not _has_known_internals():
        yield from _public_rows(table)
    elif len(table):
        applier = sys.modules["pandas.core.apply"].frame_apply(table, func=len, axis=1, args=(), kwargs={})
        columns = table.columns
        for row in applier.series_generator:
            yield _series_with(row._values, columns, row._name)


def _series_with(values: Any, index: Any, name: Any) -> Any:
    """The constructor would take five times as long, because it examines the values."""
    manager = sys.modules["pandas.core.internals.managers"].SingleBlockManager.from_array(values, index)
    series = sys.modules["pandas"].Series._from_mgr(manager, manager.axes)
    object.__setattr__(series, "_name", name)
    return series


def _blocks_or_columns(table: Any) -> Any:
    """Return the parts of a table. Each has `values` and a `dtype`."""
    try:
        return table._mgr.blocks
    except AttributeError:
        return [table] if table.ndim == 1 else [column for _, column in table.items()]


def _has_no_objects(table: Any) -> bool:
    if not LEAVES.issuperset(map(type, attributes_set_on(table).values())):
        return False
    # The dtypes of the blocks, because `table.dtypes` takes ten times as long.
    dtypes = [each.dtype for each in (*_blocks_or_columns(table), *table.axes)]
    return not table.attrs and all(dtype.kind != "O" or dtype.name != "object" for dtype in dtypes)


def _size(value: Any, of_items: Callable[[Collection[Any]], int]) -> int:
    """Estimate the size. `sys.getsizeof` would visit each string."""
    if isinstance(value, (sys.modules["pandas"].DataFrame, sys.modules["pandas"].Series)):
        return of_items([*(block.values for block in _blocks_or_columns(value)), *value.axes])
    if not hasattr(type(value), "nbytes"):
        return of_items(gc.get_referents(value))
    inner = getattr(value, "_ndarray", None)
    return int(value.nbytes) if inner is None else of_items([inner])


def _contents(value: Any) -> tuple[Any, ...] | None:
    pandas, kind = sys.modules["pandas"], type(value)
    if kind in (pandas.DataFrame, pandas.Series):
        labels, data = (value.name, [_values(value)]) if kind is pandas.Series else (value.columns, _columns_of(value))
        contents = labels, value.index, value.attrs, value.flags.allows_duplicate_labels, *data
        attributes = attributes_set_on(value)
        return (*contents, attributes) if attributes else contents  # Other tables keep the keys of earlier releases.
    if not issubclass(kind, pandas.api.extensions.ExtensionArray):
        return None
    arrays, dtype = pandas.arrays, value.dtype
    if kind is pandas.Categorical:
        return value.categories, value.ordered, value.codes
    if kind in (arrays.DatetimeArray, arrays.TimedeltaArray, arrays.PeriodArray):
        return str(dtype), getattr(dtype, "tz", None), vars(value).get("_freq"), value.asi8
    if kind in (arrays.IntegerArray, arrays.FloatingArray, arrays.BooleanArray):
        return str(dtype), value.isna(), value.to_numpy(dtype.numpy_dtype, na_value=0)
    if issubclass(kind, arrays.ArrowExtensionArray):
        return str(dtype), repr(dtype.na_value), value.__arrow_array__()
    if issubclass(kind, arrays.StringArray):
        return repr(dtype.na_value), value.to_numpy(object, na_value=None)
    return None


def _columns_of(table: Any) -> list[Any]:
    """Return the values of each column. Making a Series takes longer than to read a thousand numbers."""
    ndarray = sys.modules["numpy"].ndarray
    columns: dict[int, Any] = {}
    with suppress(AttributeError):  # The blocks of pandas are not public, and may change.
        for block in table._mgr.blocks:
            if type(block.values) is ndarray:
                columns.update(zip(block.mgr_locs.as_array.tolist(), block.values, strict=True))
    return [columns[at] if at in columns else _values(table.iloc[:, at]) for at in range(table.shape[1])]


def _values(column: Any) -> Any:
    return column.to_numpy() if type(column.dtype).__module__.startswith("numpy") else column.array


def _copy_frame(value: Any, memo: Memo) -> Any:
    try:
        made = _copy_blocks(value, memo)
    except AttributeError, TypeError:  # The blocks of pandas are not public, and may change.
        made = None
    return copy_object(value, memo) if made is None else made


def copies_on_write() -> bool:
    """Whether a table copies the data that it shares with another one before it changes that data."""
    pandas = sys.modules["pandas"]
    return int(pandas.__version__.partition(".")[0]) >= 3 or pandas.options.mode.copy_on_write is True


def blocks_of(table: Any) -> list[Any]:
    """Return the arrays that hold the data of a DataFrame or a Series. Those of dates are NumPy's too."""
    return [getattr(block.values, "_ndarray", block.values) for block in _blocks_or_columns(table)]


def _copy_blocks(value: Any, memo: Memo) -> Any:
    """Copy a DataFrame or Series. Return None if its labels or attributes contain objects that must be copied too."""
    attributes = attributes_set_on(value)
    if not are_constant((*value.attrs.values(), *attributes.values())):
        return None
    if not all(_has_constant_labels(a) for a in value.axes):
        return None
    is_lazy = copies_on_write()
    blocks = []
    for block in value._mgr.blocks:
        # `block.values` is not kept in a variable, which would count as another user of the array.
        if is_lazy and _can_wait(block):
            blocks.append(block.copy(deep=False))
        elif _copies_itself(block.values):
            blocks.append(block.copy(deep=True))
        else:
            blocks.append(block.make_block_same_class(copy_item(memo, block.values)))
    made = value.copy(deep=False)
    made._mgr.blocks = tuple(blocks)
    vars(made).update(attributes)
    if not is_lazy:  # Then `frame.columns.values` is writable.
        made._mgr.axes = [axis.copy(deep=True) for axis in value._mgr.axes]
    return made


def _has_mutable_cells(table: Any) -> bool:
    """Whether a table is better kept as a pickle. A sample suffices to tell which way is faster."""
    arrays = _arrays_of_objects(table)
    stride = len(table) // _SAMPLED_CELLS + 1
    if all(are_constant(array[..., ::stride].flat) for array in arrays):
        return False
    if any(isinstance(cell, set | frozenset) for array in arrays for cell in array[..., ::stride].flat):
        return False  # The pickle would be made in vain: see `pickle_table`.
    return sum(map(estimated_bytes, arrays)) >= _LEAST_CELL_SHARE * estimated_bytes(table)


def _all_cells(table: Any) -> list[Any] | None:
    pandas = sys.modules["pandas"]
    if type(table) not in (pandas.DataFrame, pandas.Series) or table.attrs or attributes_set_on(table):
        return None
    names = [name for axis in table.axes for name in axis.names] + ([table.name] if table.ndim == 1 else [])
    if not are_constant(names) or not all(map(_has_constant_labels, table.axes)):
        return None
    numpy = sys.modules["numpy"]
    cells: list[Any] = []
    for block in _blocks_or_columns(table):
        values = block.values
        dtype = values.dtype
        is_array = type(values) is numpy.ndarray
        if not is_array and type(values).__module__.partition(".")[0] != "pandas":
            return None
        if dtype.kind not in "OV" or getattr(dtype, "storage", "").startswith("pyarrow"):
            continue
        if is_array or _is_text(dtype):
            cells += numpy.asarray(values).ravel().tolist()
        elif dtype.name != "category" or not _has_constant_labels(dtype.categories):
            return None
    return cells


def _arrays_of_objects(table: Any) -> list[Any]:
    ndarray = sys.modules["numpy"].ndarray
    arrays = [block.values for block in _blocks_or_columns(table)]
    return [array for array in arrays if type(array) is ndarray and array.dtype.kind == "O"]


class _TakenApart:
    """A copy of a table without its objects, and these objects themselves.

    Tables share arrays and cells in many ways. Once the original is gone, reference counts show all of them.
    """

    def __init__(self, table: Any) -> None:
        self._table = None
        self._cells: list[tuple[Any, list[Any]]] = []
        memo: Memo = {}
        with suppress(AttributeError, TypeError):  # The blocks of pandas are not public, and may change.
            for array in _arrays_of_objects(table):
                if id(array) not in memo and not are_constant(array.flat):
                    empty = memo[id(array)] = sys.modules["numpy"].empty_like(array)
                    self._cells.append((empty, array.ravel().tolist()))
            self._table = _copy_blocks(table, memo)

    def put_together(self) -> Any:
        """Return the table with its original objects. None: something else may refer to one of them."""
        if self._table is None or not all(owns_parts(cells) for _, cells in self._cells):
            return None
        for empty, cells in self._cells:
            empty[...] = sys.modules["numpy"].fromiter(cells, object, len(cells)).reshape(empty.shape)
        return self._table


def _has_constant_labels(index: Any) -> bool:
    if hasattr(index, "levels"):
        return all(_has_constant_labels(level) for level in index.levels)
    if index.dtype.kind != "O" or _is_text(index.dtype):
        return True
    return are_constant(getattr(index.dtype, "categories", index))


def _is_text(dtype: Any) -> bool:
    return bool(dtype.type is str)


def _copies_itself(values: Any) -> bool:
    """Whether the `copy` method of an extension array is sufficient. Large arrays may have an earlier copy."""
    dtype = values.dtype
    if not type(values).__module__.startswith("pandas"):
        return False
    if _is_text(dtype):
        return True
    if dtype.name == "category":
        return values.codes.nbytes < _SMALL_BYTES and _has_constant_labels(dtype.categories)
    return dtype.kind != "O" and not hasattr(dtype, "pyarrow_dtype") and values.nbytes < _SMALL_BYTES


def _can_wait(block: Any) -> bool:
    """Whether pandas sees all changes of a block, so that it can copy the block at the first one.

    It does not for nullable and categorical columns, whose `values` are writable, or for an array of the program.
    """
    values = block.values
    array: Any = getattr(values, "_ndarray", None) if values.dtype.kind in "mM" else values
    if type(array) is not sys.modules["numpy"].ndarray or array.nbytes < _SMALL_BYTES:
        return False
    if array.dtype.hasobject and not are_constant(array.ravel("K")):
        return False
    size_bytes = array.nbytes
    del values, array
    block.refs.has_reference()  # It forgets the blocks that no longer exist.
    users = tuple(block.refs.referenced_blocks)
    return len(users) * _BYTES_PER_USER <= size_bytes and _are_sole_users([reference() for reference in users])


def _are_sole_users(blocks: list[Any]) -> bool:
    """Whether only these blocks and indexes refer to their arrays, and to the arrays of which those are views."""
    arrays, known = _arrays_of(blocks)
    is_array = sys.modules["numpy"].ndarray.__instancecheck__
    return all(
        sys.getrefcount(arrays[key]) == known[key] + _IN_DICT
        and not weakref.getweakrefcount(arrays[key])
        and (is_array(arrays[key]) or hasattr(arrays[key], "_ndarray"))
        for key in arrays
    )


def _arrays_of(blocks: list[Any]) -> tuple[dict[int, Any], Counter[int]]:
    arrays: dict[int, Any] = {}
    known = Counter[int]()
    for block in blocks:
        array = block._data if hasattr(block, "_data") else getattr(block, "values", None)
        while array is not None:
            known[id(array)] += 1
            if id(array) in arrays:
                break
            arrays[id(array)] = array
            array = array._ndarray if hasattr(array, "_ndarray") else getattr(array, "base", None)
    return arrays, known


def _references_in_dict() -> int:
    arrays = {0: object()}
    return sys.getrefcount(arrays[0])


_IN_DICT = _references_in_dict()


def columns_of_objects(table: Any) -> list[Any]:
    """Return the arrays of Python objects in a DataFrame or a Series."""
    is_series = table.ndim == 1
    kinds = [table.dtype] if is_series else list(table.dtypes)
    positions = [position for position, kind in enumerate(kinds) if kind == object]  # noqa: E721  # It is a dtype.
    return [(table if is_series else table.iloc[:, position]).to_numpy() for position in positions]
