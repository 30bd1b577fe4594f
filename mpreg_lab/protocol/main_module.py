"""Let pickle find the classes and functions of the notebook by their names in the process of a node.

A node can have several objects of one name: earlier definitions, and a copy of a helper for each function that uses it.
Pickle requires the very object that it saves, so the name is resolved as the running functions would resolve it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import FrameType, FunctionType, ModuleType
from typing import Any
from weakref import WeakValueDictionary

_received: WeakValueDictionary[str, Any] = WeakValueDictionary()


def stand_in_for_main() -> None:
    """Replace the module `__main__` of this process by one that has the received definitions."""
    module = ModuleType("__main__")
    vars(module).update(__getattr__=_find, __replaced__=sys.modules["__main__"])
    sys.modules["__main__"] = module


def note_received(definition: Any) -> None:
    """Remember a class or function that was received as code."""
    if definition.__module__ == "__main__":
        _received[definition.__qualname__] = definition


def _find(name: str) -> Any:
    if not name.startswith("__"):
        for value in _in_use(name):
            for found in (value, type(value)):
                if _is_definition(found) and (found.__module__, found.__qualname__) == ("__main__", name):
                    return found
        if (found := _received.get(name)) is not None:
            return found
    raise AttributeError(f"this node has not received {name!r} of the notebook. Use that name in the function")


def _is_definition(value: Any) -> bool:
    return type(value) is FunctionType or issubclass(type(value), type)


def _in_use(name: str) -> Iterator[Any]:
    """Yield the variables of running functions that can be the definition of this name, or an instance of it."""
    for frame in _of_notebook(sys._getframe()):
        yield frame.f_globals.get(name)
        yield from tuple(frame.f_locals.values())
    # A pool of multiprocessing pickles its tasks on a thread of its own.
    for last in sys._current_frames().values():
        yield from (frame.f_globals.get(name) for frame in _of_notebook(last))


def _of_notebook(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        if frame.f_globals.get("__name__") == "__main__":
            yield frame
        frame = frame.f_back
