"""Let pickle find the classes and functions of the notebook by their names in the process of a node.

The same holds for a module that the node cannot import, and receives as code.

A node can have several objects of one name: earlier definitions, and a copy of a helper for each function that uses it.
Pickle requires the very object that it saves, so the name is resolved as the running functions would resolve it.
"""

from __future__ import annotations

import dis
import importlib
import sys
from collections.abc import Iterator
from functools import partial
from types import FrameType, FunctionType, ModuleType
from typing import Any
from weakref import WeakValueDictionary

_received: WeakValueDictionary[tuple[str, str], Any] = WeakValueDictionary()


def stand_in_for_main() -> None:
    """Replace the module `__main__` of this process by one that has the received definitions."""
    replaced = sys.modules.pop("__main__")
    stand_in_for("__main__")
    vars(sys.modules["__main__"])["__replaced__"] = replaced


def stand_in_for(name: str, advice: str = "Use that name in the function") -> None:
    """Add a module that has the received definitions of one that cannot be imported.

    Args:
        advice: Ends the error about any other name.
    """
    module = ModuleType(name)
    vars(module).update(__getattr__=partial(_find, name, advice), __stand_in__=True)
    sys.modules.setdefault(name, module)


def is_stand_in(module: ModuleType | None) -> bool:
    """Return whether `stand_in_for` has made a module."""
    return "__stand_in__" in getattr(module, "__dict__", ())


def note_received(definition: Any) -> None:
    """Remember a class or function that was received as code."""
    if is_stand_in(sys.modules.get(definition.__module__)):
        _received[definition.__module__, definition.__qualname__] = definition


def note_quoted(module: str, variables: dict[str, Any]) -> None:
    """Provide the variables that annotations name in texts. `get_type_hints` looks for them in the module's dict."""
    if variables and is_stand_in(sys.modules.get(module)):
        stand_in = sys.modules[module]
        vars(stand_in).setdefault("__quoted__", set()).update(variables)
        stand_in.__class__ = _WithQuoted
        vars(stand_in).update({name: value for name, value in variables.items() if value is not None})


class _WithQuoted(ModuleType):
    """A stand-in whose dict has the latest definitions of some names. Pickle still needs those that are in use."""

    def __getattribute__(self, name: str) -> Any:
        variables = super().__getattribute__("__dict__")
        if name in variables["__quoted__"]:
            return variables["__getattr__"](name)
        return super().__getattribute__(name)

    def __reduce__(self) -> tuple[Any, ...]:
        return importlib.import_module, (self.__name__,)


def _find(module: str, advice: str, name: str) -> Any:
    if not name.startswith("__"):
        for value in _in_use(module, name):
            for found in (value, type(value)):
                if _is_definition(found) and (found.__module__, found.__qualname__) == (module, name):
                    return found
        if (found := _received.get((module, name))) is not None:
            return found
    origin = "the notebook" if module == "__main__" else f"{module}, which it cannot import"
    message = f"this node has not received {name!r} of {origin}. {advice}"
    caller = sys._getframe().f_back
    is_import = caller is not None and dis.opname[caller.f_code.co_code[caller.f_lasti]] == "IMPORT_FROM"
    # `from module import name` would replace the message of an AttributeError, unless it finds a submodule.
    if is_import and not name.startswith("__") and f"{module}.{name}" not in sys.modules:
        raise ImportError(message, name=module)
    raise AttributeError(message)


def _is_definition(value: Any) -> bool:
    return type(value) is FunctionType or issubclass(type(value), type)


def _in_use(module: str, name: str) -> Iterator[Any]:
    """Yield the variables of running functions that can be the definition of this name, or an instance of it."""
    for frame in _frames_of(module, sys._getframe()):
        yield frame.f_globals.get(name)
        yield from tuple(frame.f_locals.values())
    # A pool of multiprocessing pickles its tasks on a thread of its own.
    for last in sys._current_frames().values():
        yield from (frame.f_globals.get(name) for frame in _frames_of(module, last))


def _frames_of(module: str, frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        if frame.f_globals.get("__name__") == module:
            yield frame
        frame = frame.f_back
