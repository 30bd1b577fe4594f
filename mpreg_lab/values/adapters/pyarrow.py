"""pyarrow. Its objects never change, and are compared without regard to their chunks."""

from __future__ import annotations

import sys
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules, package_of
from mpreg_lab.values.copies.copying import (
    share,
)


def rules_for(kind: type) -> Rules | None:
    """Return the rules for all classes of the library."""
    if package_of(kind) != "pyarrow":
        return None
    return Rules(
        reduce=_reduce_array if issubclass(kind, sys.modules["pyarrow"].Array) else None,
        copy=share,
        contents=_contents,
        size=(lambda value, _: int(value.nbytes)) if hasattr(kind, "nbytes") else None,
        has_no_code=lambda _: True,
        is_container=hasattr(kind, "__len__"),
        is_reliable=True,
    )


def _reduce_array(array: Any) -> Any:
    """The pickle of a slice has the whole buffers of its parent. Those of tables and batches consist of arrays."""
    pyarrow = sys.modules["pyarrow"]
    try:
        if array.get_total_buffer_size() > 2 * array.nbytes:
            return pyarrow.concat_arrays([array]).__reduce_ex__(5)
    except pyarrow.ArrowException:
        pass  # It cannot measure or join arrays of this type.
    return NotImplemented


def _contents(value: Any) -> tuple[Any, ...] | None:
    pyarrow, kind = sys.modules["pyarrow"], type(value)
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


def sources(value: Any) -> list[str]:
    """Return the paths that a dataset or a fragment reads when it is used."""
    name = type(value).__name__
    if name in ("FileSystemDataset", "ParquetDataset"):
        return list(value.files)
    return [value.path] if name == "ParquetFileFragment" else []
