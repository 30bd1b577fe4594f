"""Converts between memory views and the buffers of pickle, without copies.

Python 3.11 crashes if its garbage collector frees a `memoryview` that still exports a buffer, as it does to a
`PickleBuffer` and to the result of its `raw()`. Any reference cycle can lead there, such as that of a traceback.
"""

from __future__ import annotations

import weakref
from pickle import PickleBuffer


def buffer_of(data: bytes | bytearray | memoryview) -> PickleBuffer:
    """Return a buffer with which a pickle refers to these bytes."""
    buffer = PickleBuffer(data)
    if type(data) is memoryview:
        weakref.finalize(buffer, id, data)  # This keeps the view from the collector while the buffer exists.
    return buffer


def view_of(buffer: PickleBuffer) -> memoryview:
    """Return the bytes of a buffer as a view that may outlive it."""
    view = buffer.raw()
    owner = view.obj
    if type(owner) is memoryview and owner.ndim == 1 and owner.format == "B":
        return owner[:]  # A slice is no export.
    return view
