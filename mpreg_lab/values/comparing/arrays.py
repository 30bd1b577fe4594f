"""The digests of NumPy arrays whose content is their bytes. Cache keys contain them, so they must stay as they are."""

from __future__ import annotations

import functools
import operator
import struct
from collections.abc import Sequence
from itertools import chain
from typing import Any

from .hashing import combined, digest_of, new_hash
from .snapshots import addresses_of

_CHUNK_BYTES = 1 << 22
_COPIED_BYTES = 1 << 15
"""Copying a smaller array takes less time than making a view of its bytes."""
_JOINED_BYTES = 1 << 10
"""For a larger array, a digest of its own adds little time, and needs no memory for a copy."""
_MOST_NAMES = 1024
_DTYPE, _SHAPE, _NBYTES = map(operator.attrgetter, ("dtype", "shape", "nbytes"))

_names: dict[tuple[Any, ...], str] = {}


def name_of_dtype(dtype: Any) -> str:
    """Return the `repr` of a dtype. NumPy computes it in Python, which takes longer than to read a small array."""
    key = _key_of(dtype)
    if key is None:
        return repr(dtype)
    name = _names.get(key)
    if name is None:
        if len(_names) >= _MOST_NAMES:
            _names.clear()
        name = _names[key] = repr(dtype)
    return name


def _key_of(dtype: Any) -> tuple[Any, ...] | None:
    """Return all that the `repr` of a dtype shows. Equal dtypes can differ in that. None: it is an unusual one."""
    if dtype.names is None:
        is_usual = dtype.kind in "biufcmMSUO" and dtype.isbuiltin != 2 and dtype.type.__module__ == "numpy"
        return (type(dtype), dtype.str, dtype.byteorder) if is_usual else None
    fields = [(_key_of(field), *place) for field, *place in map(dtype.fields.__getitem__, dtype.names)]
    if any(key is None or len(place) > 1 for key, *place in fields):  # The second one is a title.
        return None
    return dtype.type, dtype.names, dtype.itemsize, dtype.isalignedstruct, *fields


def is_bytes(dtype: Any) -> bool:
    """Whether the bytes of an array with this dtype are its content. Those between fields are arbitrary."""
    return not dtype.names and not dtype.hasobject and dtype.kind in "biufcmMSUV"


@functools.lru_cache(4096)
def description(name: str, shape: tuple[int, ...], metadata: bytes) -> bytes:
    """Return the digest of the name of a dtype, a shape, and the digest of the dtype's metadata."""
    return combined(name, str(shape), metadata)


def digest_of_bytes(numpy: Any, array: Any) -> bytes:
    """Return the digest of the items of an array, row by row."""
    if array.nbytes <= _COPIED_BYTES:
        return digest_of(array.tobytes())
    found = new_hash()
    rows = len(array) if array.ndim else 1
    step = rows if array.flags.c_contiguous else max(1, _CHUNK_BYTES * rows // array.nbytes)
    for start in range(0, rows, step):
        chunk = numpy.ascontiguousarray(array[start : start + step] if array.ndim else array)
        found.update(chunk.reshape(-1).view("u1"))
    return bytes(found.digest())


def digests_of_many(numpy: Any, arrays: Sequence[Any], of_class: bytes, of_none: bytes) -> list[bytes] | None:
    """Return the digest of each array, without a call in Python for each. None: some have objects, fields or metadata.

    Args:
        of_class: The digest of `numpy.ndarray`.
        of_none: The digest of None.
    """
    dtypes = tuple(map(_DTYPE, arrays))
    addresses = addresses_of(dtypes)
    distinct = dict(zip(addresses, dtypes, strict=True))
    if not all(is_bytes(dtype) and not dtype.metadata for dtype in distinct.values()):
        return None
    names = {address: name_of_dtype(dtype) for address, dtype in distinct.items()}

    @functools.cache
    def start_of(name: str, shape: tuple[int, ...]) -> bytes:
        return _start(description(name, shape, of_none))

    starts = map(start_of, map(names.__getitem__, addresses), map(_SHAPE, arrays))
    if max(map(_NBYTES, arrays), default=0) <= _COPIED_BYTES:
        data = map(digest_of, map(numpy.ndarray.tobytes, arrays))
    else:
        data = map(functools.partial(digest_of_bytes, numpy), arrays)
    contents = map(digest_of, map(operator.add, starts, data))
    return list(map(digest_of, map(_start(of_class).__add__, contents)))


def digest_of_small(numpy: Any, arrays: Sequence[Any]) -> tuple[bytes, int] | None:
    """Return one digest for many small arrays, and their size. It is not for cache keys. None: they are not such."""
    dtypes = tuple(map(_DTYPE, arrays))
    addresses = addresses_of(dtypes)
    distinct = dict(zip(addresses, dtypes, strict=True))
    if not all(is_bytes(dtype) and not dtype.metadata for dtype in distinct.values()):
        return None
    if max(map(_NBYTES, arrays)) > _JOINED_BYTES:
        return None
    names = {address: name_of_dtype(dtype).encode() for address, dtype in distinct.items()}
    shapes = list(map(_SHAPE, arrays))
    lengths = struct.pack(f"{sum(map(len, shapes))}q", *chain.from_iterable(shapes))
    data = b"".join(map(numpy.ndarray.tobytes, arrays))
    parts = b"".join(map(names.__getitem__, addresses)), bytes(map(len, shapes)), lengths, data
    return combined("small arrays", *map(digest_of, parts)), len(data)


def _start(first: bytes) -> bytes:
    """Return what `combined(first, second)` reads before the second digest."""
    return b"%d:%b%d:" % (len(first), first, len(first))
