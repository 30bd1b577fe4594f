"""The contents of tables and columns of pandas, polars and pyarrow, independent of their blocks and chunks."""

from __future__ import annotations

import sys
from typing import Any

from .libraries import module_of

Contents = tuple[Any, ...] | None


def contents_of_table(value: Any, kind: type) -> Contents:
    """Return the arrays and plain values that determine a table or column. None for all other objects."""
    package = module_of(kind).partition(".")[0]
    contents = _BY_PACKAGE.get(package)
    return None if contents is None else contents(sys.modules[package], value, kind)


def is_container_of_library(kind: type) -> bool:
    """Whether a type can be that of an array, a table or a column."""
    return module_of(kind).partition(".")[0] in ("numpy", *_BY_PACKAGE) and hasattr(kind, "__len__")


def is_table_of_data(value: Any, kind: type) -> bool:
    """Whether an object is a table or column of a library that holds no Python objects."""
    package = module_of(kind).partition(".")[0]
    if package != "pandas":
        return package in _BY_PACKAGE
    if kind.__name__ not in ("DataFrame", "Series"):
        return False
    dtypes = [*value.dtypes, value.columns.dtype] if value.ndim > 1 else [value.dtype]
    return not value.attrs and all(dtype.name != "object" for dtype in (*dtypes, value.index.dtype))


def _of_pandas(pandas: Any, value: Any, kind: type) -> Contents:
    if kind is pandas.DataFrame:
        columns = [_values(column) for _, column in value.items()]
        return value.columns, value.index, value.attrs, value.flags.allows_duplicate_labels, *columns
    if kind is pandas.Series:
        return value.name, value.index, value.attrs, value.flags.allows_duplicate_labels, _values(value)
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


def _values(column: Any) -> Any:
    return column.to_numpy() if type(column.dtype).__module__.startswith("numpy") else column.array


def _of_pyarrow(pyarrow: Any, value: Any, kind: type) -> Contents:
    if kind in (pyarrow.Table, pyarrow.RecordBatch):
        return value.schema, value.num_rows, *value.columns
    if not issubclass(kind, (pyarrow.Array, pyarrow.ChunkedArray)):
        return None
    chunks = value.chunks if kind is pyarrow.ChunkedArray else [value]
    try:
        # A new array has no parts of the one that it was sliced from.
        chunks = [pyarrow.concat_arrays(chunks)] if len(value) else []
    except pyarrow.ArrowException:
        pass  # More than 2 GiB of strings need several chunks.
    stream, schema = pyarrow.BufferOutputStream(), pyarrow.schema([("", value.type)])
    with pyarrow.ipc.new_stream(stream, schema) as writer:
        for chunk in chunks:
            writer.write_batch(pyarrow.record_batch([chunk], schema=schema))
    return (memoryview(stream.getvalue()),)


def _of_polars(polars: Any, value: Any, kind: type) -> Contents:
    if kind is polars.DataFrame:
        return value.height, *value.get_columns()
    if kind is not polars.Series:
        return None
    dtype = value.dtype
    if dtype.is_nested():
        return (value.rechunk().__getstate__(),)
    items = value.to_physical() if dtype.is_temporal() else value
    in_place = "numpy" in sys.modules and not items.null_count() and str(items.dtype) in _NUMBERS
    return value.name, repr(dtype), items.to_numpy() if in_place else items.to_list()


_NUMBERS = {"Float32", "Float64", *(f"{sign}Int{bits}" for sign in ("", "U") for bits in (8, 16, 32, 64))}
_BY_PACKAGE = {"pandas": _of_pandas, "polars": _of_polars, "pyarrow": _of_pyarrow}
