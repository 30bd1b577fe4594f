"""The rows of the tables of several libraries."""

from __future__ import annotations

from typing import Any


def rows_of(given: Any, most: int) -> Any:
    """Return the first rows of a table, whose own items would be its columns. Any other value is returned as it is."""
    kinds = {(each.__module__.partition(".")[0], each.__name__) for each in type(given).__mro__}
    if ("dask", "DataFrame") in kinds:
        return rows_of(given.head(most, npartitions=-1) if len(given) > most else given.compute(), most)
    if ("pandas", "DataFrame") in kinds:
        # The keys of a `groupby` are in the index. One without a name only numbers the rows.
        names = [name for name in given.index.names if name is not None and name not in given.columns]
        return given.head(most).reset_index(names).to_dict("records") if names else given.head(most).to_dict("records")
    if ("polars", "LazyFrame") in kinds:
        return given.head(most).collect().to_dicts()
    if ("polars", "DataFrame") in kinds:
        return given.head(most).to_dicts()
    if {("pyarrow", "Table"), ("pyarrow", "RecordBatch")} & kinds:
        return given.slice(0, most).to_pylist()
    if any(name == "DuckDBPyRelation" for _, name in kinds):
        return [dict(zip(given.columns, row, strict=True)) for row in given.limit(most).fetchall()]
    if hasattr(type(given), "columns") and hasattr(type(given), "to_pandas"):
        return rows_of(given.to_pandas(), most)
    if any(name == "DataFrame" for _, name in kinds):
        raise TypeError(f"the rows of a table of {type(given).__module__} are unknown. Convert it to one of pandas")
    return given
