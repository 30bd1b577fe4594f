"""The functions and classes that the stored runs of `apply` of 0.3.0 name. Their steps are blocks of rows.

New runs do not use them: see `client/loop/apply.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple

import pandas as pd

from mpreg_lab.client.loop.apply import plain_label
from mpreg_lab.client.loop.table_parts import places_of_nans, put_nans
from mpreg_lab.values.packing.error_pickling import add_note
from mpreg_lab.workflow.steps.wrappers import wrapper

_PLACE = "while the function was applied to"

Function = Callable[..., Any]


class _Call(NamedTuple):
    function: Function
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]

    def bound(self) -> Callable[[Any], Any]:
        function, args, kwargs = self
        return (lambda value: function(value, *args, **kwargs)) if args or kwargs else function


class _Sent(NamedTuple):
    """Data, and the places that hold the object `np.nan`. Pickle creates other objects, but code asks `is np.nan`."""

    data: Any
    nans: dict[int, list[int]]
    """The rows, by column."""

    @classmethod
    def of(cls, data: Any) -> _Sent:
        return cls(data, places_of_nans(data))

    def restored(self) -> Any:
        data = self.data.copy() if self.nans else self.data
        put_nans(data, self.nans)
        return data


def _span(kind: str, labels: Sequence[Any] | pd.Index[Any]) -> str:
    first, last = (f"{plain_label(labels[i])!r:.80}" for i in (0, -1))
    return f"{_PLACE} the {kind} {first}" if len(labels) == 1 else f"{_PLACE} the {kind}s from {first} to {last}"


# --- on the nodes ---


@wrapper
def _on_values(function: Function, args: Any, kwargs: Any, values: _Sent, kind: str, labels: Sequence[Any]) -> _Sent:
    call, results = _Call(function, args, kwargs).bound(), []
    try:
        for value in values.restored():
            results.append(call(value))  # the length tells which has failed
    except Exception as error:
        add_note(error, _span(kind, [labels[len(results)]]))
        raise
    return _Sent.of(results)


@wrapper
def _on_rows(function: Function, args: Any, kwargs: Any, block: _Sent, raw: bool) -> list[Any]:
    call, results = _Call(function, args, kwargs).bound(), []

    def collect(row: Any) -> int:
        result = call(row)
        # pandas uses one Series for all rows.
        results.append(result.copy(deep=False) if isinstance(result, pd.Series) else result)
        return 0

    try:
        block.restored().apply(collect, axis=1, raw=raw)
    except Exception as error:
        add_note(error, _span("row", [block.data.index[len(results)]]))
        raise
    return results


@wrapper
def _on_piece(function: Function, args: Any, kwargs: Any, sent: _Sent, kind: str, label: Hashable) -> Any:
    piece = sent.restored()
    if kind == "group":
        object.__setattr__(piece, "name", label)  # as pandas does. Pickle leaves it out.
    return function(piece, *args, **kwargs)
