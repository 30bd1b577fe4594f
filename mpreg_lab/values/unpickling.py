"""Load packed values. This is the only module that unpickles data."""

from __future__ import annotations

import io
import pickle
import sys
from collections.abc import Callable, Sequence
from typing import Any

from mpreg_lab.support.frames import without_collections

from .earlier_names import MOVED, current_name
from .mappings import writable

Packed = tuple[bytes | memoryview, tuple[bytes | memoryview, ...]]
"""A pickled value: its head and its buffers. A named tuple would take longer to create than most pickles."""
PYTHON = "{}.{}".format(*sys.version_info) + f" {sys.implementation.name}".removesuffix(" cpython")
"""The name of this Python, such as "3.12". Pythons of the same name have the same bytecode."""
_MANY_OBJECTS_BYTES = 100_000
"""Loading a longer pickle can start many garbage collections, which find nothing and take most of the time."""


load_plain = pickle.loads
"""Unpickles a small value of a batch, which has no buffers and was not stored."""


def loads(packed: Packed, copy: Callable[[Any], Any] = writable) -> Any:
    """Unpickle a value. Its buffers are not modified, and can be used again.

    Args:
        copy: Returns the buffers that the value gets. If nothing else uses them, they need no copies.
    """
    if len(packed[0]) < _MANY_OBJECTS_BYTES:
        return _loads(packed, copy)
    with without_collections():
        return _loads(packed, copy)


def _loads(packed: Packed, copy: Callable[[Any], Any]) -> Any:
    head, buffers = packed
    # Arrays become views of the buffers, which are shared with other users of the value.
    try:
        return pickle.loads(head, buffers=buffers and copy(buffers))  # noqa: S301 - the sender has the token
    except ModuleNotFoundError as error:
        if error.name not in MOVED:
            raise
    return _EarlierUnpickler(io.BytesIO(head), buffers=buffers and copy(buffers)).load()


def load_with(data: bytes, objects: Sequence[Any], buffers: Sequence[Any] = ()) -> Any:
    """Unpickle a value whose persistent ids are the positions of these objects, or names such as "module:Class"."""
    from pkgutil import resolve_name  # Most values are loaded without it.

    class Unpickler(_EarlierUnpickler):
        def persistent_load(self, place: int | str) -> Any:
            return resolve_name(place) if isinstance(place, str) else objects[place]

    return Unpickler(io.BytesIO(data), buffers=buffers).load()


class _EarlierUnpickler(pickle.Unpickler):
    """Loads pickles that name modules which have moved. It is slower than `pickle.loads`."""

    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(*current_name(module, name))
