"""Copy DataFrames and Series without pickling them. Large columns are only copied when pandas modifies them."""

from __future__ import annotations

import sys
import weakref
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

_SMALL_BYTES = 1 << 16
_BYTES_PER_USER = 1 << 12
"""Copying this much takes as long as checking one more frame that shares a column."""


def copy_frame(value: Any, copy: Callable[[Any], Any], are_constant: Callable[[Iterable[Any]], bool]) -> Any:
    """Copy a DataFrame or Series. Return None if its labels or `attrs` contain objects that must be copied too.

    Args:
        copy: Copies any value.
        are_constant: Returns whether none of some values needs a copy.
    """
    if not (are_constant(value.attrs.values()) and all(_has_constant_labels(a, are_constant) for a in value.axes)):
        return None
    pandas = sys.modules["pandas"]
    is_lazy = int(pandas.__version__.partition(".")[0]) >= 3 or pandas.options.mode.copy_on_write is True
    blocks = []
    for block in value._mgr.blocks:
        # `block.values` is not kept in a variable, which would count as another user of the array.
        if is_lazy and _can_wait(block, are_constant):
            blocks.append(block.copy(deep=False))
        elif _copies_itself(block.values, are_constant):
            blocks.append(block.copy(deep=True))
        else:
            blocks.append(block.make_block_same_class(copy(block.values)))
    made = value.copy(deep=False)
    made._mgr.blocks = tuple(blocks)
    if not is_lazy:  # Then `frame.columns.values` is writable.
        made._mgr.axes = [axis.copy(deep=True) for axis in value._mgr.axes]
    return made


def _has_constant_labels(index: Any, are_constant: Callable[[Iterable[Any]], bool]) -> bool:
    if hasattr(index, "levels"):
        return all(_has_constant_labels(level, are_constant) for level in index.levels)
    if index.dtype.kind != "O" or _is_text(index.dtype):
        return True
    return are_constant(getattr(index.dtype, "categories", index))


def _is_text(dtype: Any) -> bool:
    return bool(dtype.type is str)


def _copies_itself(values: Any, are_constant: Callable[[Iterable[Any]], bool]) -> bool:
    """Whether the `copy` method of an extension array is sufficient. Large arrays may have an earlier copy."""
    dtype = values.dtype
    if not type(values).__module__.startswith("pandas"):
        return False
    if _is_text(dtype):
        return True
    if dtype.name == "category":
        return values.codes.nbytes < _SMALL_BYTES and _has_constant_labels(dtype.categories, are_constant)
    return dtype.kind != "O" and not hasattr(dtype, "pyarrow_dtype") and values.nbytes < _SMALL_BYTES


def _can_wait(block: Any, are_constant: Callable[[Iterable[Any]], bool]) -> bool:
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
    users = [reference() for reference in tuple(block.refs.referenced_blocks)]
    return len(users) * _BYTES_PER_USER <= size_bytes and _are_sole_users(users)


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
