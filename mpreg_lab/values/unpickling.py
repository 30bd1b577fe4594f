"""Load packed values. This is the only module that unpickles data."""

from __future__ import annotations

import io
import pickle
from collections.abc import Callable, Sequence
from typing import Any

from .mappings import writable

Packed = tuple[bytes | memoryview, tuple[bytes | memoryview, ...]]
"""A pickled value: its head and its buffers. A named tuple would take longer to create than most pickles."""


load_plain = pickle.loads
"""Unpickles a small value of a batch, which has no buffers and was not stored."""


def loads(packed: Packed, copy: Callable[[Any], Any] = writable) -> Any:
    """Unpickle a value. Its buffers are not modified, and can be used again.

    Args:
        copy: Returns the buffers that the value gets. If nothing else uses them, they need no copies.
    """
    head, buffers = packed
    # Arrays become views of the buffers, which are shared with other users of the value.
    try:
        return pickle.loads(head, buffers=buffers and copy(buffers))  # noqa: S301 - the sender has the token
    except ModuleNotFoundError as error:
        if error.name not in _MOVED:
            raise
    return _EarlierUnpickler(io.BytesIO(head), buffers=buffers and copy(buffers)).load()


def load_with(data: bytes, objects: Sequence[Any]) -> Any:
    """Unpickle a value whose persistent ids are the positions of these objects, or names such as "module:Class"."""
    from pkgutil import resolve_name  # Only steps in the workers of Dask need it.

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, place: int | str) -> Any:
            return resolve_name(place) if isinstance(place, str) else objects[place]

    return Unpickler(io.BytesIO(data)).load()


_SAME_NAME = (
    *("blame", "code_pickling", "copying", "differences", "error_pickling", "fingerprint"),
    *("module_state", "moved_values", "payload", "reducers", "skeletons"),
)
_MOVED = {
    **{f"mpreg_lab.protocol.{name}": f"mpreg_lab.values.{name}" for name in _SAME_NAME},
    "mpreg_lab.node.call_keys": "mpreg_lab.node.cache.call_keys",
    "mpreg_lab.protocol.resources": "mpreg_lab.values.handles",
    "mpreg_lab.protocol.cached_results": "mpreg_lab.node.cache.cached_results",
}
"""The modules that the pickles of earlier releases can name, and their current names."""
_MOVED_FUNCTIONS = {
    "array_as": "mpreg_lab.values.adapters.numpy",
    "mapped_array": "mpreg_lab.values.adapters.numpy",
    "restore_figure": "mpreg_lab.values.adapters.matplotlib",
}
"""The functions that have left these modules, and their current modules."""


class _EarlierUnpickler(pickle.Unpickler):
    """Loads pickles that name modules which have moved. It is slower, so only these pickles use it."""

    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(_MOVED_FUNCTIONS.get(name, _MOVED[module]) if module in _MOVED else module, name)
