"""The function that is sent with the items of a loop: a lambda, a partial function, a method or a callable object.

Its global variables belong to the node. What it binds is an argument, of which each call has a copy.
"""

from __future__ import annotations

from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodDescriptorType, ModuleType, WrapperDescriptorType
from typing import Any

from mpreg_lab.values.comparing.fingerprint import with_generators
from mpreg_lab.values.copies.copying import are_immutable, is_handle_class
from mpreg_lab.values.copies.originals import Originals
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.steps.wrappers import user_function

_UFUNC = "numpy", "ufunc"
_COPIED_BYTES = 4 << 20
"""Larger values are loaded for each call, which maps their arrays instead of copying them."""
_REBUILT_BYTES = 64 << 10
"""A larger model is not rebuilt for each call: `lent_values` uses its copy again if that is unchanged."""


class SentFunction:
    """Loads the function in a payload, for many calls. Raises UnserialisableResultError if that is not possible.

    Args:
        is_shared: Whether calls need no copies, because of `share_values`.

    Attributes:
        function: None: each call must get it from the payload itself.
        originals: None: calls use the function itself. Otherwise, each needs a copy.
    """

    def __init__(self, payload: Payload, *, is_shared: bool) -> None:
        is_local = payload.is_loaded
        function = payload.value() if is_local or is_shared else payload.copy()
        self.function: Any = None
        self.originals = None
        if is_shared or _has_no_state(function):
            self.function = function
            return
        if estimated_bytes(function) > _COPIED_BYTES:
            return
        inner = user_function(function)
        originals = Originals([function], inner if type(inner) is FunctionType else None)
        if originals.have_own_loading and not is_local and payload.size_bytes > _REBUILT_BYTES:
            return
        # The guards of a batch would watch the generators of the original, from which nothing draws.
        if (is_local or originals.are_separable) and not with_generators(function)[1]:
            self.function = function
            self.originals = originals


def _has_no_state(function: object) -> bool:
    """Whether a copy of a callable would be the same object. A built-in method, such as `[].append`, has its object."""
    kind = type(function)
    if kind is FunctionType:
        return True
    if type(function) is partial:
        values = (*function.args, *function.keywords.values())
        return _has_no_state(function.func) and all(map(_is_own_copy, values))
    if kind is BuiltinFunctionType:
        return isinstance(getattr(function, "__self__", None), ModuleType | type | None)
    return (
        issubclass(kind, (type, MethodDescriptorType, WrapperDescriptorType))
        or (kind.__module__, kind.__name__) == _UFUNC
    )


def _is_own_copy(value: object) -> bool:
    if type(value) in (BuiltinFunctionType, partial):
        return _has_no_state(value)
    return are_immutable((value,)) or is_handle_class(type(value))
