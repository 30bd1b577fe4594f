"""Numba. Its functions are pickled by a pickler of its own, and compiled again where they are loaded or called."""

from __future__ import annotations

import functools
import io
import sys
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules
from mpreg_lab.values.copies.reducers import is_generator_class, reducer_of
from mpreg_lab.values.unpickling import loads


def rules_for(kind: type) -> Rules | None:
    """Return the rules for the functions that `njit` and `vectorize` make."""
    if {"Dispatcher", "DUFunc"}.isdisjoint(base.__name__ for base in kind.__mro__):
        return None
    return Rules(reduce=_reduce, copy=lambda function, _: function, lasting=_source)


def _source(function: Any) -> tuple[Any, ...]:
    """Return the Python function. A call can compile it for further types, which is no change of its results."""
    return (getattr(function, "_dispatcher", function).py_func,)


def _reduce(function: Any) -> tuple[Any, ...]:
    data = io.BytesIO()
    _pickler()(data, protocol=4).dump(function)
    return restore_function, (type(function), data.getvalue())


@functools.cache
def _pickler() -> Any:
    base: Any = sys.modules["numba.core.serialize"].NumbaPickler

    def reducer_override(self: Any, value: Any) -> Any:
        # `rand` is a method of a global generator. Numba cannot compile a call of that method of a copy.
        if is_generator_class(type(value)) and (reducer := reducer_of(type(value))) is not None:
            return reducer(value)
        return base.reducer_override(self, value)

    return type("Pickler", (base,), {"reducer_override": reducer_override})


def restore_function(_kind: type, data: bytes) -> Any:
    """Load a function. Loading its class has imported Numba."""
    # Otherwise, a second thread gets the function before its signatures are compiled, and its call fails.
    with sys.modules["numba.core.compiler_lock"].global_compiler_lock:
        return loads((data, ()))
