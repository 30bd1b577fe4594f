"""Runs statements of a cell as one step, in a namespace of their own. Stored workflows name these functions."""

from __future__ import annotations

import builtins
import importlib
import io
import os
import sys
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import islice
from types import FunctionType, MethodType, MethodWrapperType
from typing import Any, NoReturn

from mpreg_lab.libraries import catalog
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS

from .attributes import attribute_of
from .wrappers import W, wrapper

AFTER = "<after>"
"""The keyword argument that stands for `Step.after` in workflows that 1.0.0 has stored. Functions do not get it."""
VALUE = "<value>"
"""The variable with the value of an expression."""
ALIASES = "<aliases>"
"""A keyword argument with variables that may share objects. Separate arguments can travel separately."""
GENERATORS = "<generators>"
"""The variable with the states of global random generators, by their modules."""
UNLESS_SEEDED = "<unless seeded>"
"""The same for statements that are expected to set a seed first. Cache keys do not get it."""
STAGES = "<stages>"
"""A keyword argument with what a stage or the rest of a loop needs besides its variables: see `mpreg_lab.stages`."""
LINKED_STAGES = "<linked stages>"
"""The keyword that replaces STAGES if the results may share objects with variables, which nodes then report."""
DRAW = "<draw>"
"""A keyword argument of a stage that tells equal calls in different places apart."""
WHOLE = "<whole>"
"""A keyword argument of a rest that describes the call of its statement without stages. Cache keys do not get it."""
PASSED_ON = "<passed on>"
"""A keyword argument of a rest whose value is an argument of another step. Cache keys do not get it."""
UNPACKS = " = …"
"""Follows the names in the text of a step of a line such as `a, b = f()`."""
STANDS_FOR = "<stands for>"
"""In the global variables that are made for one execution of a loop, the address of those of the notebook."""

REFUSAL = "which cannot be sent to another step. Use it in a function"
"""Ends the message of a step that needs a value which has stayed on its node."""

_DETACHED = "<detached>"
_LOCAL_TYPES = ("generator", "coroutine", "Match", "callable_iterator", "DirEntry", "ScandirIterator", "memoryview")
_FILES = (io.TextIOWrapper, io.BufferedReader, io.BufferedWriter, io.BufferedRandom)
_MOST_PARTS = 100


@dataclass(frozen=True)
class Missing:
    """Takes the place of a variable that statements have not assigned, or whose value cannot leave their node.

    Attributes:
        kind: The name of the class of that value. Empty: the variable has no value.
        opened: The name, mode and encoding of the value, if it is a file that was opened by name and is closed.
    """

    kind: str = ""
    opened: tuple[str | bytes, str, str | None] | None = None

    def restored(self) -> object:
        """Return an equal closed file, without touching the file itself. For other values, return this object."""
        if self.opened is None:
            return self
        name, mode, encoding = self.opened
        with open(name, mode, encoding=encoding, opener=lambda *_: os.open(os.devnull, os.O_RDWR)) as file:
            return file

    def refuse(self, what: str = "this variable") -> NoReturn:
        """Raise the error for a step that needs the value."""
        raise TypeError(f"{what} is a {self.kind}, {REFUSAL}") from None

    def __getitem__(self, _: object) -> NoReturn:  # Loops call it too.
        self.refuse()


_RUNNERS: set[object] = set()


def runs_block(function: W) -> W:
    """Mark a function that has the parameters of `run_block`, so that `body_of` finds its statements."""
    _RUNNERS.add(function)
    return wrapper(function)


@runs_block
def run_block(body: FunctionType, outputs: str | tuple[str, ...], /, **inputs: Any) -> Any:
    """Run statements, and return one variable or a dict of several.

    Args:
        body: Has the code of the statements, compiled as a module, and the modules and definitions that they use.
    """
    names: dict[str, Any] = {"__builtins__": builtins}
    inputs |= inputs.pop(ALIASES, {})
    for given, value in {**body.__globals__, **inputs}.items():
        name = sys.intern(given)  # With an unpickled name, a loop over numbers takes a tenth longer.
        if is_detached(value):
            names[name] = with_globals(value, names)
        elif type(value) is not Missing:
            names[name] = value
    set_generators(names.pop(GENERATORS, {}) | names.pop(UNLESS_SEEDED, {}))
    before = generator_states() if GENERATORS in outputs else {}
    try:
        FunctionType(body.__code__, names)()
    except NameError as error:
        if type(value := inputs.get(error.name or "")) is Missing and value.kind:
            value.refuse(repr(error.name))
        raise
    if isinstance(outputs, str):
        return _output(names, outputs)
    found = {name: _output(names, name) for name in outputs}
    if GENERATORS in outputs:
        # The state of a generator that was not used is arbitrary, so the result would differ each time.
        found[GENERATORS] = changed_generators(dict.fromkeys(GLOBAL_GENERATORS) | before)
    return found


def _output(names: Mapping[str, Any], name: str) -> Any:
    value = names.get(name, None if name == VALUE else Missing())
    if type(value) in _FILES and value.closed:
        path, mode = attribute_of(value, "name"), attribute_of(value, "mode")
        if isinstance(path, str | bytes) and isinstance(mode, str):
            return Missing("closed file", (path, mode, attribute_of(value, "encoding")))
    return Missing(type(value).__name__) if is_local(value) else value


def stayed_in(result: object) -> Missing | None:
    """Return the placeholder for a value that has stayed on its node, if a result or one of its items is one."""
    items = result.values() if type(result) is dict else result if type(result) is list else [result]
    return next((each for each in items if type(each) is Missing and each.kind and each.opened is None), None)


def variable(name: str, is_needed: bool, *versions: Any) -> Any:
    """Return the first version of a variable that has a value."""
    value = next((each for each in versions if type(each) is not Missing or each.kind), Missing())
    if type(value) is Missing and is_needed:
        if value.kind:
            value.refuse(repr(name))
        raise NameError(f"name {name!r} is not defined")
    return value


def body_of(function: object) -> FunctionType | None:
    """Return the `body` of a function that runs statements. None for other functions."""
    if type(function) is not partial or type(function.func) is not FunctionType:
        return None
    return function.args[0] if function.func in _RUNNERS else None


def without_waits(kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments of a step that are meant for its function."""
    return {name: value for name, value in kwargs.items() if name != AFTER}


# --- functions that name variables of the cell ---


def with_globals(function: FunctionType, names: dict[str, Any]) -> FunctionType:
    """Return a copy of a function with other global variables."""
    made = FunctionType(function.__code__, names, function.__name__, function.__defaults__, function.__closure__)
    made.__kwdefaults__ = function.__kwdefaults__
    vars(made).update(vars(function))
    vars(made).pop(_DETACHED, None)
    return made


def detached(function: FunctionType) -> FunctionType:
    """Return a function without its global variables. `run_block` gives it those of the statements."""
    made = with_globals(function, {"__name__": "__main__", "__builtins__": builtins})
    vars(made)[_DETACHED] = True
    return made


def is_detached(value: object) -> bool:
    """Whether a value is the result of `detached`."""
    return type(value) is FunctionType and _DETACHED in vars(value)


# --- what belongs to a process ---


def is_open_file(value: Any) -> bool:
    """Whether a value is an open file of the operating system."""
    return type(value) in _FILES and attribute_of(value, "closed") is False


def is_local(value: Any, depth: int = 3) -> bool:
    """Whether a value is known to be of no use in another process, such as a generator or an open file."""
    kind = type(value)
    if kind is list or kind is dict or kind is tuple:
        return depth > 0 and any(is_local(part, depth - 1) for part in parts_in(value))
    package = str(kind.__module__).partition(".")[0]
    if catalog.has_local_objects(package) or kind.__module__ == "PIL.ImageDraw":
        return True
    if package in ("builtins", "re", "posix", "nt") and kind.__name__ in _LOCAL_TYPES:
        return True
    if issubclass(kind, io.IOBase):
        return not issubclass(kind, io.StringIO | io.BytesIO) or value.closed
    if kind in (MethodType, MethodWrapperType):
        return depth > 0 and is_local(value.__self__, depth - 1)
    if kind in (enumerate, zip, map, filter):
        return is_local(value.__reduce__()[1], depth)
    methods = "__getstate__", "__reduce__", "__reduce_ex__"
    if not depth or any(getattr(kind, name) is not getattr(object, name) for name in methods):
        return False
    return any(is_local(part, depth - 1) for part in parts_in(value))


def parts_in(value: Any) -> list[Any]:
    """Return the first items of a container, or attributes of an object, except numbers and strings."""
    kind = type(value)
    if issubclass(kind, dict):
        parts = dict.values(value)
    elif kind in (list, tuple, set):
        parts = value
    elif issubclass(kind, type | type(sys)) or type(attributes := attribute_of(value, "__dict__")) is not dict:
        return []
    else:
        parts = attributes.values()
    return [part for part in list(islice(parts, _MOST_PARTS)) if type(part) not in (int, float, str, bool, type(None))]


def generator_states(modules: Collection[str] = tuple(GLOBAL_GENERATORS)) -> dict[str, Any]:
    """Return the states of the global random generators of those modules that are imported."""
    getters = {name: getattr(sys.modules.get(name), GLOBAL_GENERATORS[name].getter, None) for name in modules}
    return {name: getter() for name, getter in getters.items() if getter is not None}


def changed_generators(earlier: Mapping[str, Any]) -> dict[str, Any]:
    """Return the present states of the generators that no longer have these."""
    return {name: state for name, state in generator_states(earlier).items() if _plain(state) != _plain(earlier[name])}


def set_generators(states: Mapping[str, Any]) -> None:
    """Restore the result of `generator_states`."""
    for name, state in states.items():
        GLOBAL_GENERATORS[name].restore(importlib.import_module(name), state)


def _plain(state: Any) -> Any:
    if type(state) is tuple:
        return list(map(_plain, state))
    return state.tolist() if hasattr(state, "tolist") else state
