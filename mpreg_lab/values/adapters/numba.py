"""Numba. Its functions are pickled by a pickler of its own, and compiled again where they are loaded or called.

Numba reads a global variable when it compiles a signature. If the variable has been assigned since, the function
travels with the earlier values, and is compiled with them. Otherwise, its pickle is that of Numba.
"""

from __future__ import annotations

import functools
import io
import sys
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from types import FunctionType
from typing import Any

from mpreg_lab.support.private_names import uses_private
from mpreg_lab.values.copies.class_rules import Rules
from mpreg_lab.values.copies.reducers import is_generator_class, reducer_of
from mpreg_lab.values.inspection.bytecode import with_inner
from mpreg_lab.values.unpickling import loads


def rules_for(kind: type) -> Rules | None:
    """Return the rules for the functions that `njit` and `vectorize` make."""
    if {"Dispatcher", "DUFunc"}.isdisjoint(base.__name__ for base in kind.__mro__):
        return None
    return Rules(reduce=_reduce, copy=lambda function, _: function, lasting=_source)


def _source(function: Any) -> tuple[Any, ...]:
    """Return the Python function. A call can compile it for further types, which is no change of its results."""
    dispatcher = getattr(function, "_dispatcher", function)
    return (getattr(dispatcher, "py_func", None) or function.__wrapped__,)


@uses_private("numba", "its functions are pickled in its own way, which can fail on nodes", otherwise=NotImplemented)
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
        if rules_for(type(value)) is not None and (reduced := _reduce_with_frozen_globals(value)) is not None:
            return reduced
        return base.reducer_override(self, value)

    return type("Pickler", (base,), {"reducer_override": reducer_override})


def _frozen_globals(function: Any) -> list[tuple[Any, dict[str, Any]]]:
    """Return each compiled signature with the global variables that it has read."""
    dispatcher = getattr(function, "_dispatcher", function)
    names = {name for code in with_inner(dispatcher.py_func.__code__) for name in code.co_names}
    read_global = sys.modules["numba.core.ir"].Global
    found = []
    for compiled in list(dispatcher.overloads.values()):
        blocks = getattr(compiled.type_annotation, "blocks", {})  # Code from Numba's cache on disk has none.
        values = _assigned_in(blocks.values())
        frozen = {each.name: each.value for each in values if type(each) is read_global and each.name in names}
        found.append((compiled.signature, frozen))
    return found


def _assigned_in(blocks: Iterable[Any]) -> Iterator[Any]:
    """Yield the values that some blocks of Numba's intermediate code assign, also inside loops of `prange`."""
    for block in blocks:
        for statement in block.body:
            if type(statement).__name__ == "Assign":
                yield statement.value
            elif type(statement).__name__ == "Parfor":
                yield from _assigned_in([statement.init_block, *statement.loop_body.values()])


def _has_outdated_globals(function: Any) -> bool:
    source = _source(function)[0]
    return any(
        source.__globals__.get(name, source.__builtins__.get(name)) is not value
        for _, frozen in _frozen_globals(function)
        for name, value in frozen.items()
    )


@uses_private("numba", "nodes compile its functions with the present values of global variables", otherwise=None)
def _reduce_with_frozen_globals(function: Any) -> tuple[Any, ...] | None:
    if not _has_outdated_globals(function):
        return None
    if not hasattr(function, "_dispatcher"):
        _ = function._compiler.py_func, function._can_compile  # Loading needs them, and cannot do without.
    states = function._reduce_states()
    states["siglist" if "siglist" in states else "sigs"] = []  # Numba would compile these with the present values.
    is_closed = states.get("frozen", False)
    if is_closed:
        states["frozen"] = False
    rebuild, arguments = sys.modules["numba.core.serialize"].custom_reduce(function._reduce_class(), states)
    return rebuild, arguments, (_frozen_globals(function), is_closed), None, None, compile_with_frozen_globals


def compile_with_frozen_globals(function: Any, state: tuple[list[tuple[Any, dict[str, Any]]], bool]) -> None:
    """Compile the signatures of a function that has just been loaded, each with its own global variables."""
    signatures, is_closed = state
    is_ufunc = hasattr(function, "_dispatcher")
    compiler = function._dispatcher if is_ufunc else function._compiler
    source = compiler.py_func
    try:
        for signature, frozen in signatures:
            variables = source.__globals__ | frozen
            compiler.py_func = FunctionType(source.__code__, variables, None, source.__defaults__, source.__closure__)
            if is_ufunc:
                function.add(signature)
            else:
                can_compile, function._can_compile = function._can_compile, True
                function.compile(signature)
                function._can_compile = can_compile
    finally:
        compiler.py_func = source
    if is_closed:
        function.disable_compile()


def restore_function(_kind: type, data: bytes) -> Any:
    """Load a function. Loading its class has imported Numba."""
    # Otherwise, a second thread gets the function before its signatures are compiled, and its call fails.
    with getattr(sys.modules.get("numba.core.compiler_lock"), "global_compiler_lock", nullcontext()):
        return loads((data, ()))
