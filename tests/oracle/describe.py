"""Describes values as text, with their types and dtypes. Two values are the same if their descriptions are.

This is the oracle's own comparison: it uses neither pickle, nor `==`, nor the fingerprints of mpreg_lab. Steps call it
too, so it has no state and imports no library that the value does not come from.
"""

from __future__ import annotations

import array
import collections
import datetime
import decimal
import enum
import fractions
import functools
import hashlib
import pathlib
import random
import re
import sqlite3
import sys
import threading
import types
import uuid
from collections.abc import Iterator
from typing import Any

_ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes))
_SHOWN_BY_REPR = (
    *(range, slice, decimal.Decimal, fractions.Fraction, uuid.UUID, pathlib.PurePath),
    *(datetime.date, datetime.time, datetime.timedelta, datetime.tzinfo),
)
_LONGEST_TEXT = 200
_FEW_ITEMS = 4

Parts = Iterator[tuple[str, Any]]


def describe(value: Any, *, in_notebook: bool = False) -> str:
    """Return one line for each part of a value.

    If an object has a method `probe`, its result is a part too. It shows which version of its class the object has.

    Args:
        in_notebook: Whether to state if each class of the program is the one that has its name, as `isinstance` would.

    Raises:
        TypeError: If the state of an object is not visible.
    """
    lines: list[str] = []
    seen: dict[int, tuple[str, Any]] = {}
    todo = [("", value)]
    while todo:
        path, item = todo.pop()
        kind = type(item)
        if kind is str and "\n" in item:  # such as a description that a step has returned
            lines += [f"{path} | {line}" for line in item.split("\n")]
        elif kind in _ATOMS:
            lines.append(f"{path} = {_short(ascii(item))}")
        elif id(item) in seen:
            lines.append(f"{path} is {seen[id(item)][0]}")
        else:
            is_own = _is_of_program(kind)
            if isinstance(item, list | dict | set) or (is_own and not isinstance(item, tuple | enum.Enum)):
                seen[id(item)] = path, item
            replaced = in_notebook and is_own and vars(sys.modules[kind.__module__]).get(kind.__name__) is not kind
            lines.append(f"{path}: {_name(kind)}{' (not the class that has this name)' if replaced else ''}")
            todo += reversed([(path[-_LONGEST_TEXT:] + name, part) for name, part in _parts(item)])
    return "\n".join(lines)


def _is_of_program(kind: type) -> bool:
    """The names of programs end with their seed."""
    return kind.__name__.rpartition("_")[2].isdigit()


def _name(named: Any) -> str:
    return f"{named.__module__}.{named.__name__}"


def _short(text: str) -> str:
    return text if len(text) <= _LONGEST_TEXT else f"{text[:60]}... {_digest(text.encode())}"


def _digest(data: bytes) -> str:
    return hashlib.sha1(data, usedforsecurity=False).hexdigest()[:16]


def _parts(value: Any) -> Parts:
    libraries = {base.__module__.partition(".")[0] for base in type(value).__mro__}
    for library, parts in _LIBRARIES.items():
        if library in libraries:
            yield from parts(value)
            break
    else:
        yield from _standard(value)
    if hasattr(type(value), "probe"):
        yield ".probe()", value.probe()


def _items(items: list[Any], name: str = "") -> Parts:
    kinds = set(map(type, items)) - _ATOMS
    if len(items) > _FEW_ITEMS and all(issubclass(kind, _SHOWN_BY_REPR) for kind in kinds):
        yield f"{name}[:]", ascii(items)
    else:
        yield from ((f"{name}[{index}]", item) for index, item in enumerate(items))


def _attributes(value: Any) -> Parts:
    for base in type(value).__mro__:
        for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
            if isinstance(slot, types.MemberDescriptorType):
                yield f".{name}", getattr(value, name, "<unset>")
    if type(value).__dictoffset__:
        yield from ((f".{name}", item) for name, item in sorted(vars(value).items()))


def _standard(value: Any) -> Parts:
    match value:
        case enum.Enum():
            yield from ((".name", value.name), (".value", value.value))
            yield from ((name, item) for name, item in _attributes(value) if not name.startswith("._"))
            return
        case type() | types.BuiltinFunctionType():
            yield ".__name__", _name(value)
            if isinstance(owner := getattr(value, "__self__", None), re.Pattern):
                yield ".__self__", owner
            return
        case types.FunctionType() | types.MethodType() | functools.partial():
            yield "()", value()
            return
        case _ if isinstance(value, _SHOWN_BY_REPR):
            yield " repr", repr(value)
            return
        case bytearray() | array.array():
            yield " items", f"{memoryview(value).format} {_digest(bytes(value))}"
        case re.Pattern():
            yield from ((".pattern", value.pattern), (".flags", value.flags))
        case random.Random():
            yield ".getstate()", value.getstate()
        case sqlite3.Connection():
            yield ".serialize()", _digest(value.serialize())
        case BaseException():
            yield from ((".args", value.args), (" str", str(value)))
            yield from ((f".{name}", getattr(value, name, None)) for name in ("errno", "filename", "exceptions"))
        case dict() | types.MappingProxyType():
            yield from _items(list(value.keys()), ".keys()")
            yield from _items(list(value.values()), ".values()")
            if isinstance(value, collections.defaultdict):
                yield ".default_factory", value.default_factory
        case set() | frozenset():
            yield from _items(sorted(map(ascii if _ATOMS.issuperset(map(type, value)) else describe, value)))
        case list() | tuple():
            yield from _items(list(value))
        case collections.deque():
            yield from (*_items(list(value)), (".maxlen", value.maxlen))
        case str() | int() | float():
            yield " repr", repr(value)
        case _ if not (type(value).__dictoffset__ or hasattr(value, "__slots__")):
            if type(value) is not type(threading.Lock()):
                raise TypeError(f"cannot describe a {_name(type(value))}")
    yield from _attributes(value)


def _numpy(value: Any) -> Parts:
    np = sys.modules["numpy"]
    if isinstance(value, np.random.Generator):
        yield ".state", value.bit_generator.state
    elif isinstance(value, np.dtype):
        yield " repr", repr(value)
    elif isinstance(value, np.ma.MaskedArray):
        yield from ((".data", value.data), (".mask", np.ma.getmaskarray(value)), (".fill_value", value.fill_value))
    else:
        yield from ((".dtype", repr(value.dtype)), (".shape", str(value.shape)))
        if value.dtype.names:  # The bytes between fields are arbitrary.
            yield from ((f"[{name!r}]", np.asarray(value[name])) for name in value.dtype.names)
        elif value.dtype.kind in "OT":
            yield from _items(value.ravel().tolist())
        else:
            yield " items", f"{value.ravel()[:6].tolist()} {_digest(value.tobytes())}"
        yield from _attributes(value)


def _pandas(value: Any) -> Parts:
    pd = sys.modules["pandas"]
    if isinstance(value, pd.DataFrame | pd.Series):
        yield from ((".index", value.index), (".attrs", repr(value.attrs)), (".flags", repr(value.flags)))
        yield from ((f".{name}", getattr(value, name, None)) for name in value._metadata)
        if isinstance(value, pd.DataFrame):
            yield ".columns", value.columns
            yield from ((f"[{name!r}]", column.array) for name, column in value.items())
        else:
            yield ".array", value.array
    elif isinstance(value, pd.MultiIndex):
        yield from ((f".level({level})", value.get_level_values(level)) for level in range(value.nlevels))
    elif isinstance(value, pd.Index):
        yield from ((".name", value.name), (".freq", repr(getattr(value, "freq", None))), (".array", value.array))
    elif isinstance(value, pd.api.extensions.ExtensionArray):
        yield ".dtype", f"{value.dtype!r} {getattr(value.dtype, 'storage', '')}"
        yield from _pandas_items(pd, value)
    else:
        yield " repr", f"{value!r} {getattr(value, 'unit', '')}"


def _pandas_items(pd: Any, value: Any) -> Parts:
    if isinstance(value, pd.Categorical):
        yield from ((".categories", value.categories), (".codes", value.codes))
    elif isinstance(value, pd.arrays.IntervalArray):
        yield from ((".left", value.left), (".right", value.right))
    elif isinstance(value, pd.arrays.ArrowExtensionArray):
        yield " items", value.__arrow_array__()
    elif hasattr(value, "asi8"):
        yield ".asi8", value.asi8
    elif isinstance(value.dtype, pd.StringDtype):
        yield " items", value.to_numpy(object, na_value=None)
    elif isinstance(value, pd.arrays.NumpyExtensionArray | pd.arrays.SparseArray):
        yield " items", sys.modules["numpy"].asarray(value)
    else:
        yield from ((".isna()", value.isna()), (" items", value.to_numpy(value.dtype.numpy_dtype, na_value=0)))


def _pyarrow(value: Any) -> Parts:
    yield " type", repr(value.schema if hasattr(value, "schema") else value.type)
    yield " items", ascii(value.to_pylist())


def _polars(value: Any) -> Parts:
    pl = sys.modules["polars"]
    if isinstance(value, pl.LazyFrame):
        yield ".collect()", value.collect()
    elif isinstance(value, pl.Expr):
        yield " selected", pl.DataFrame({"a": [1, 2]}).select(value)
    elif isinstance(value, pl.DataFrame):
        yield from ((f"[{column.name!r}]", column) for column in value.get_columns())
    else:
        yield from ((".name", value.name), (".dtype", repr(value.dtype)), (" items", ascii(value.to_list())))


def _scipy(value: Any) -> Parts:
    yield ".toarray()", value.toarray()


def _sklearn(value: Any) -> Parts:
    if type(value).__name__ == "Tree":
        names = ("children_left", "children_right", "feature", "threshold", "value")
        yield from ((f".{name}", getattr(value, name)) for name in names)
    elif type(value).__name__ == "Bunch":  # Its `__setstate__` discards private attributes on purpose.
        yield " items", dict(value)
    else:
        yield from _standard(value)


def _torch(value: Any) -> Parts:
    if isinstance(value, sys.modules["torch"].Tensor):
        yield " kind", f"{value.dtype} {tuple(value.shape)} {value.requires_grad}"
        yield from ((" items", value.detach().double().numpy()), (".grad", value.grad))
    else:
        yield from ((f".{name}", parameter) for name, parameter in value.named_parameters())


_LIBRARIES = {
    "numpy": _numpy,
    "pandas": _pandas,
    "pyarrow": _pyarrow,
    "polars": _polars,
    "scipy": _scipy,
    "sklearn": _sklearn,
    "torch": _torch,
}
