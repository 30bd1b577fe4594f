"""Tells the user while a loop runs if much of its time goes into copies of one value for each call."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.values.copies.closures import values_of
from mpreg_lab.values.copies.originals import needs_no_copy
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.text import whole
from mpreg_lab.workflow.steps.wrappers import layers_of, name_of

_SHARE = 0.25
_METHODS = (BuiltinFunctionType, MethodType)


class CopyCosts:
    """The time that one node has spent on the copies for one run."""

    def __init__(self) -> None:
        self._first_s: float | None = None
        self._elapsed_s = 0.0
        self._processor_s = 0.0
        self._longest_s = 0.0
        self._is_told = False

    def add(self, began_s: float, ended_s: float, processor_s: float) -> bool:
        """Count the copies for one call. Return True once, when they have become worth a notice."""
        if self._first_s is None:  # The first call imports, and loads what the others use.
            self._first_s = ended_s
            return False
        self._elapsed_s += ended_s - began_s
        self._processor_s += processor_s
        # The longest does not count, because it may have been a run of the garbage collector.
        self._longest_s = max(self._longest_s, processor_s)
        if self._is_told or self._processor_s - self._longest_s < WORTH_ADVICE_S:
            return False
        self._is_told = self._elapsed_s > _SHARE * (ended_s - self._first_s)
        return self._is_told


@lru_cache(256)
def costs_of(_node: NodeName, _run: RunId) -> CopyCosts:
    """Return the same object for the calls of a run on a node."""
    return CopyCosts()


def notice_of_copies(function: Any, arguments: Sequence[Any]) -> Notice:
    """Return the notice that names the largest of the values that a function binds, and of these arguments."""
    values = [*_bound_by(function), *[("in its arguments", value) for value in arguments]]
    # With a method such as `words.get`, its object is copied.
    values = [(name, value.__self__ if type(value) in _METHODS else value) for name, value in values]
    copied = [(name, value) for name, value in values if not needs_no_copy(value)]
    what = "its arguments"
    if copied:
        name, value = max(copied, key=lambda named: _size_of(named[1]))
        what = f"the {type(value).__name__} {name}"
    text = (
        f"each call of {name_of(function)}() gets its own copy of {what}, which takes more "
        "than a quarter of the time of this loop. If the calls do not change it, use the option share_values=True: "
        "parallel_map(..., share_values=True), or options(share_values=True).apply(...)"
    )
    return Notice(NoticeKind.COSTLY_COPIES, (whole(name_of(function)),), whole(text), category="RuntimeWarning")


def _size_of(value: Any) -> int:
    return estimated_bytes(values_of(value) if type(value) is FunctionType else value)


def _bound_by(function: Any) -> Iterator[tuple[str, Any]]:
    *layers, inner = layers_of(function)
    names: Sequence[str] = ()
    if type(inner) is FunctionType:
        names = inner.__code__.co_varnames[: inner.__code__.co_argcount]
    else:
        yield "'self'", inner
    for layer in reversed(layers):
        if type(layer) is MethodType:
            yield "'self'", layer.__self__
            names = names[1:]
        elif isinstance(layer, partial):
            yield from [(repr(name), value) for name, value in layer.keywords.items()]
            # In the wrapper of `apply`, the function has the position of the item.
            for position, value in enumerate(layer.args):
                if value is not inner and not any(value is each for each in layers):
                    yield repr(names[position]) if position < len(names) else "in its arguments", value
