"""The classes that threads are unpickling.

A class of the notebook arrives again with each of its instances, and gets new copies of its methods. Until all are
replaced, it is a mixture of two copies. That works like either of them, but has other parts.
"""

from __future__ import annotations

from contextlib import suppress

addresses: list[int] = []
"""Those of the classes that are arriving. One remains if its value could not be unpickled."""
latest = [object()]
"""Its item is replaced whenever a class begins to arrive."""


def begin(kind: type) -> None:
    """Note that this thread has begun to unpickle a class."""
    addresses.append(id(kind))
    latest[0] = object()


def end(kind: type) -> None:
    """Note that the class has its attributes."""
    with suppress(ValueError):
        addresses.remove(id(kind))
