"""pyarrow. Its objects never change, and are compared without regard to their chunks."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import chain
from typing import Any

from mpreg_lab.values.comparing.hashing import InPieces
from mpreg_lab.values.copies.class_rules import Rules, package_of
from mpreg_lab.values.copies.copying import (
    share,
)

_LARGE_BYTES = 1 << 20
"""A smaller array is copied for its fingerprint, which takes less time than to avoid that."""
_LEAST_ROWS = 2000
"""Shorter chunks are joined, because each takes as long in Python as the copy of so many texts."""
_ROWS_AT_ONCE = 1 << 16
_MOST_NARROW_BYTES = (1 << 31) - 2
"""Offsets of 32 bits cannot reach further."""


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
    is_large = len(value) > 0 and value.get_total_buffer_size() >= _LARGE_BYTES
    if is_large and (of_texts := _stream_of_texts(chunks)) is not None:
        return (of_texts,)
    try:
        # A new array has no parts of the one that it was sliced from.
        chunks = [pyarrow.concat_arrays(chunks)] if len(value) else []
    except pyarrow.ArrowException:
        pass  # More than 2 GiB of strings need several chunks.
    stream = pyarrow.BufferOutputStream()
    _write(stream, value.type, chunks)
    return (memoryview(stream.getvalue()),)


def _write(sink: Any, data_type: Any, chunks: list[Any]) -> None:
    pyarrow = sys.modules["pyarrow"]
    schema = pyarrow.schema([("", data_type)])
    with pyarrow.ipc.new_stream(sink, schema) as writer:
        for chunk in chunks:
            writer.write_batch(pyarrow.record_batch([chunk], schema=schema))


def _stream_of_texts(chunks: list[Any]) -> InPieces | None:
    """Return the stream that the joined chunks would give, without a copy of their texts. Cache keys depend on it.

    The writer gets an array with the right sizes, whose memory is not touched. The chunks then take its place.
    None: these are no texts, or joining them is better.
    """
    pyarrow = sys.modules["pyarrow"]
    data_type = chunks[0].type
    is_wide = data_type in (pyarrow.large_string(), pyarrow.large_binary())
    if not is_wide and data_type not in (pyarrow.string(), pyarrow.binary()):
        return None
    if not hasattr(pyarrow, "compute"):  # pandas imports it. That takes longer than the copy.
        return None
    chunks = [chunk for chunk in chunks if len(chunk)]
    count = sum(map(len, chunks))
    if not chunks or count < _LEAST_ROWS * len(chunks):
        return None
    offset_type = pyarrow.int64() if is_wide else pyarrow.int32()
    offsets = [
        pyarrow.Array.from_buffers(offset_type, len(chunk) + 1, [None, chunk.buffers()[1]], offset=chunk.offset)
        for chunk in chunks
    ]
    spans = [(each[0].as_py(), each[-1].as_py()) for each in offsets]
    text_bytes = sum(end - start for start, end in spans)
    if not text_bytes or (not is_wide and text_bytes >= _MOST_NARROW_BYTES):
        return None
    nulls = sum(chunk.null_count for chunk in chunks)
    validity = pyarrow.concat_arrays([chunk.is_valid() for chunk in chunks]).buffers()[1] if nulls else None

    width = offset_type.bit_width // 8
    blank_offsets = pyarrow.allocate_buffer(width * (count + 1))
    blank_texts = pyarrow.allocate_buffer(text_bytes)
    # The writer reads only the first and the last offset.
    ends = memoryview(blank_offsets).cast("B")
    ends[:width] = bytes(width)
    ends[-width:] = text_bytes.to_bytes(width, sys.byteorder)
    blank = pyarrow.Array.from_buffers(data_type, count, [validity, blank_offsets, blank_texts], nulls)
    sink = _Pieces()
    _write(pyarrow.PythonFile(sink, "w"), data_type, [blank])

    texts = (chunk.buffers()[2][start:end] for chunk, (start, end) in zip(chunks, spans, strict=True) if end > start)
    real = {_extent(blank_offsets): _joined_offsets(offsets, spans), _extent(blank_texts): texts}
    runs = [real.pop(_extent(piece), (piece,)) for piece in sink.pieces]
    if real:  # This version of pyarrow copies what it writes.
        return None
    return InPieces(chain.from_iterable(runs), sum(map(len, sink.pieces)), memoryview(blank_texts).format)


def _joined_offsets(offsets: list[Any], spans: list[tuple[int, int]]) -> Iterator[Any]:
    """Yield the bytes of the offsets that the chunks would have as one array."""
    pyarrow = sys.modules["pyarrow"]
    width = offsets[0].type.bit_width // 8
    yield bytes(width)
    before = 0
    for of_chunk, (start, end) in zip(offsets, spans, strict=True):
        for first in range(1, len(of_chunk), _ROWS_AT_ONCE):
            part = of_chunk[first : first + _ROWS_AT_ONCE]
            if before != start:
                part = pyarrow.compute.add(part, pyarrow.scalar(before - start, part.type))
            yield part.buffers()[1][width * part.offset : width * (part.offset + len(part))]
        before += end - start


def _extent(piece: Any) -> tuple[int, int] | None:
    return None if type(piece) is bytes else (piece.address, piece.size)


class _Pieces:
    """A file that keeps the buffers which it receives, and does not read them."""

    closed = False

    def __init__(self) -> None:
        self.pieces: list[Any] = []

    def write(self, piece: Any) -> None:
        self.pieces.append(piece)

    def close(self) -> None:
        self.closed = True


def sources(value: Any) -> list[str]:
    """Return the paths that a dataset or a fragment reads when it is used."""
    name = type(value).__name__
    if name in ("FileSystemDataset", "ParquetDataset"):
        return list(value.files)
    return [value.path] if name == "ParquetFileFragment" else []
