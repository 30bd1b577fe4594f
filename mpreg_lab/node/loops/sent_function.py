"""The function that is sent with the items of a loop: a lambda, a partial function, a method or a callable object.

Its global variables belong to the node. What it binds is an argument, of which each call has a copy,
unless the function provably only looks things up in it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, repeat
from types import FunctionType, MethodDescriptorType, MethodType, WrapperDescriptorType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.comparing.fingerprint import method_of_class
from mpreg_lab.values.copies.copying import CopiedBy
from mpreg_lab.values.copies.originals import IsShared, Originals, needs_no_copy
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.look_ups import innermost_parts
from mpreg_lab.values.payload import Handed, Payload
from mpreg_lab.workflow.steps.wrappers import contents_of

from .bound_values import BoundValues, SharedFunctions, has_variables

_UFUNC = "numpy", "ufunc"
_COPIED_BYTES = 4 << 20
"""Larger values are loaded for each call, which maps their arrays instead of copying them."""
_MOST_OBJECTS = 500
"""Unpickling more objects is faster than copying them, although each call then leaves the quick loop."""
_REBUILT_BYTES = 64 << 10
"""A larger model is not rebuilt for each call: `lent_values` uses its copy again if that is unchanged."""
_REBUILT_S = 0.002
"""The same for a model that seems small, but takes longer than this to rebuild."""


class SentFunction:
    """Loads the function in a payload, for many calls. Raises UnserialisableResultError if that is not possible.

    Args:
        is_shared: Whether calls need no copies, because of `share_values`.
        is_cached: Whether calls use the cache.

    Attributes:
        function: None: each call must load it from `for_call`, or else from the payload itself.
        originals: None: calls use the function itself. Otherwise, each needs a copy.
        for_keys: Replaces the payload in cache keys, which must observe the variables that the calls use.
        as_sent: The same with variables that no call has changed.
    """

    def __init__(self, payload: Payload, *, is_shared: bool, is_cached: bool = False) -> None:
        is_local = payload.is_loaded
        function = payload.value() if is_local or is_shared else payload.copy()
        self._arrived = function  # Its large values are lent for as long as it exists.
        if is_cached and not is_local:
            function = _with_methods_of_classes(function)
        for_keys = payload if is_local or not is_cached else Payload(function, payload.pack())
        if is_cached:
            for_keys.fingerprint()  # Now, because examining an object can change how it is pickled.
        self.function: Any = None
        self.originals: Originals | None = None
        self.for_keys: Payload | None = None
        self.as_sent: Payload | None = None
        self._bound: BoundValues | None = None
        belongs_to_node: IsShared = (lambda _: True) if is_local else SharedFunctions(function).has
        if is_shared or _has_no_state(function, belongs_to_node):
            self.function = function
        else:
            self._prepare_copies(function, payload, belongs_to_node, is_local=is_local)
        if self.for_call() is None:
            self._arrived = None
        elif for_keys is not payload:
            self.for_keys = for_keys
            self.as_sent = Payload.packed(*payload.pack())

    def discard(self) -> None:
        """Let each further call load the function from the payload."""
        self.function = None
        self.originals = None
        self.for_keys = self.as_sent
        self._bound = None

    def for_call(self) -> Payload | None:
        """Return what replaces the payload among the inputs of a call."""
        if self.originals is not None:
            return Payload(CopiedBy(partial(self.originals.copy_of, self.function)))
        if self.function is not None:
            return Handed(self.function)
        return None if self._bound is None else self._bound.payload

    def _prepare_copies(self, function: Any, payload: Payload, is_shared: IsShared, *, is_local: bool) -> None:
        is_large = estimated_bytes(function) > _COPIED_BYTES
        if is_large and (is_local or not has_variables(function)):
            return
        originals = None if is_large else _originals_of(function, payload, is_shared)
        if originals is not None:
            self.function = function
            self.originals = originals
        elif not is_local and (is_large or has_variables(function)):
            with suppress(Exception):  # It runs code of the values' classes. Each call then loads the whole function.
                self._bound = BoundValues(function, is_shared, payload)


def _originals_of(function: Any, payload: Payload, is_shared: IsShared) -> Originals | None:
    """Return what copies a function. None: it must be loaded for each call, or that is faster."""
    originals = Originals(
        [function], were_packed=not payload.is_loaded, is_shared=is_shared, most_objects=_MOST_OBJECTS
    )
    may_be_model = originals.have_own_loading and not payload.is_loaded and payload.size_bytes > _REBUILT_BYTES
    if may_be_model and estimated_bytes(function) > _REBUILT_BYTES:
        return None
    # Most of the payload is then global variables, or the model has its data where the estimate does not see it.
    began_s = runtime.thread_time()
    originals.try_copy()
    if may_be_model and runtime.thread_time() - began_s > _REBUILT_S:
        return None
    return originals if originals.are_prepared or payload.is_loaded else None


def _with_methods_of_classes(function: Any) -> Any:
    """If the node already had its class, a method has a second copy of the global variables, which keys do not see."""
    if type(function) is MethodType:
        return method_of_class(function)
    if type(function) is partial:
        inner, *args = map(_with_methods_of_classes, (function.func, *function.args))
        attributes = function.__reduce__()[2][3]  # `vars` would give it a dict, which counts in keys.
        function.__setstate__((inner, tuple(args), function.keywords, attributes))  # type: ignore[attr-defined]
    return function


def _has_no_state(value: object, is_shared: IsShared) -> bool:
    """Whether the calls can share a callable, or a value that a partial function binds."""
    kind = type(value)
    if type(value) is partial:
        if partial in map(type, contents_of(value)[1:]):  # The call receives it, and can change its keywords.
            return False
        return all(_has_no_state(part, is_shared) for part in (value.func, *_within_reach(value)))
    if kind in (MethodDescriptorType, WrapperDescriptorType):
        return True
    try:
        if (kind.__module__, kind.__name__) == _UFUNC or needs_no_copy(value):
            return True
    except RecursionError:
        pass
    return kind is FunctionType and is_shared(value)


def _within_reach(bound: partial[Any]) -> Iterator[Any]:
    """Yield the values of a partial function. In place of a table for look-ups, yield a tuple of its contents."""
    # The wrapper of `apply` has the user's function in the position of the item.
    is_of_apply = type(bound.func) is FunctionType and hasattr(bound.func, "passes_item_first")
    function = bound.args[0] if is_of_apply else bound.func
    if type(function) is not FunctionType:
        yield from (*bound.args, *bound.keywords.values())
        return
    code = function.__code__
    positions = chain(code.co_varnames[: code.co_argcount], repeat(""))
    keywords = code.co_varnames[code.co_posonlyargcount : code.co_argcount + code.co_kwonlyargcount]
    named = [(name if name in keywords else "", value) for name, value in bound.keywords.items()]
    for name, value in (*zip(positions, bound.args, strict=False), *named):
        parts = innermost_parts(function, name, value) if name else None
        yield value if parts is None else parts
