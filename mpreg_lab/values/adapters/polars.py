"""polars. Copies of its tables can share their memory, and they are compared without regard to their chunks."""

from __future__ import annotations

import io
import json
import re
import sys
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.copies.class_rules import Rules, package_of
from mpreg_lab.values.copies.copying import (
    Memo,
    StepMemo,
    SubmittedMemo,
    copy_object,
)
from mpreg_lab.values.copies.reducers import added_attributes, with_attributes

_LARGE = 1 << 18
_OF_EACH_TABLE = frozenset(("_df", "_s"))
_submitted: WeakValueDictionary[object, Any] = WeakValueDictionary()
"""The copies of large tables in arguments of waiting calls, by their content."""


def rules_for(kind: type) -> Rules | None:
    """Return the rules for all classes of the library."""
    if package_of(kind) != "polars":
        return None
    is_table = kind.__name__ in ("DataFrame", "Series")
    return Rules(
        reduce=_reduce_polars if is_table else None,
        copy=_copy_polars if is_table else None,
        contents=_contents,
        size=(lambda value, _: int(value.estimated_size())) if hasattr(kind, "estimated_size") else None,
        has_no_code=lambda value: not (is_table and _attributes(value)),
        attributes=lambda value: _attributes(value) if is_table else {},
        is_container=hasattr(kind, "__len__"),
        is_reliable=True,
    )


def _attributes(table: Any) -> dict[str, Any]:
    return added_attributes(table, _OF_EACH_TABLE)


def _reduce_polars(table: Any) -> Any:
    """Pickle a clone. Polars locks what it pickles, and deadlocks with another thread that reads it meanwhile."""
    return with_attributes(table.clone().__reduce_ex__(5), _attributes(table))


def _copy_polars(value: Any, memo: Memo) -> Any:
    """Steps can share the memory, which polars never modifies. The program can, if it is that of a NumPy array."""
    if sys.modules["polars"].Object in ([value.dtype] if hasattr(value, "dtype") else value.dtypes):
        return copy_object(value, memo)
    if _attributes(value):
        return copy_object(value, memo)
    if type(memo) is StepMemo:
        return value.clone()
    if type(memo) is not SubmittedMemo or value.estimated_size() < _LARGE:
        return copy_object(value, memo)
    # The key contains the content, and all calls get the same copy of it.
    key = type(value), digest_of(value.clone().__getstate__())
    known = _submitted.get(key)
    if known is None:
        known = _submitted[key] = copy_object(value, memo)
    return known


def _contents(value: Any) -> tuple[Any, ...] | None:
    data = _data(value)
    attributes = {} if data is None else _attributes(value)
    return (data, attributes) if attributes else data


def _data(value: Any) -> tuple[Any, ...] | None:
    polars, kind = sys.modules["polars"], type(value)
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


def sources(value: Any) -> list[str] | None:
    """Return the paths that a lazy frame reads when it is used. None: they cannot be found."""
    if type(value).__name__ != "LazyFrame":
        return []
    try:
        todo = [(_plan_of(value), False)]
    except Exception:  # noqa: BLE001 - runs code of the user's functions in the plan
        return None
    found = []
    for item, is_path in todo:
        if type(item) is dict:
            todo += [(inner, is_path or key in ("Paths", "paths")) for key, inner in item.items()]
        elif type(item) is list:
            todo += [(inner, is_path) for inner in item if type(inner) is not int]
        elif is_path and type(item) is str:
            found.append(item)
    return found


def _plan_of(frame: Any) -> Any:
    """Return the plan of a lazy frame as dicts and lists. None may stand for one that reads no files."""
    plan = frame.serialize()
    if plan.startswith(b"DSL_VERSION") and b"Scan" in plan:  # A header of ASCII characters, and MessagePack.
        start = re.search(rb"[\x80-\x8f\xde]", plan)
        return msgspec.msgpack.decode(plan[start.start() if start else 0 :]) if b"Paths" in plan else None
    # Early versions have other binary formats. Some of them warn in the public method for JSON.
    text = io.BytesIO()
    frame._ldf.serialize_json(text)
    return msgspec.json.decode(text.getvalue())


def number_formats() -> dict[str, Any]:
    """Return the settings of `Config` that are no environment variables, by the methods that set them."""
    getters = getattr(sys.modules.get("polars.config"), "_POLARS_CFG_DIRECT_VARS", None)
    if getters is None:  # The public way also reads dozens of variables, which is too slow for each future.
        return dict(json.loads(sys.modules["polars"].Config.save()).get("direct", {}))
    return {name: get() for name, get in getters.items()}


def use_config(formats: dict[str, Any]) -> None:
    """Apply a result of `number_formats`. That also makes polars read its environment variables again."""
    sys.modules["polars"].Config.load(json.dumps({"direct": formats}))
