"""Check whether a value can be pickled, and name the part of it that cannot."""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from types import FunctionType, MappingProxyType, MethodType
from typing import Any

from mpreg_lab.errors import MpregError
from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.parts import variables_of
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.reducers import CarefulPickler
from mpreg_lab.values.inspection.frontend import WITHOUT_SHELL, is_shell
from mpreg_lab.values.inspection.libraries import is_importable, is_library, module_of, unimportable
from mpreg_lab.workflow.steps.attributes import signature_of
from mpreg_lab.workflow.steps.wrappers import contents_of

from .code_pickling import code_pickler

_SHELL = "the shell of IPython"


class CannotTravelError(TypeError):
    """A value cannot be pickled. The caller knows whether it is an argument or a result, and raises a specific error.

    Attributes:
        culprit: The part that cannot be pickled, such as "a lock (_thread.lock)".
        path: The location of that part, such as "args[0]['x']".
    """

    culprit: str
    path: str

    def __init__(self, culprit: str, path: str, reason: str = "") -> None:
        super().__init__(f"{culprit} at {path} cannot be sent to another process{reason and ': '}{reason}")
        self.culprit, self.path = culprit, path

    @property
    def remedy(self) -> str:
        """What to do about a lock, a connection or a client that the function of a loop has."""
        if self.culprit == _SHELL:
            return WITHOUT_SHELL
        if "asyncio.locks." in self.culprit:
            return "It belongs to one event loop. To limit the calls, remove it, and give the loop limit=N"
        if "._loop" in self.path:  # The node of `threads=True` has another loop too.
            return "It belongs to one event loop. Create such objects inside the function or with per_node"
        return "Create such objects inside the function or with per_node, or give the loop threads=True"


def check_serialisable(value: Any, name: str = "value") -> None:
    """Check quickly whether a value can be pickled. Large plain data is sampled, arrays and DataFrames are not checked.

    Args:
        value: Any value.
        name: The name of the value in the path of the error.

    Raises:
        CannotTravelError: If a part of it cannot be pickled. The message names the part and its location.
    """
    if not is_serialisable(value):
        raise blame(value, name)


def is_serialisable(value: Any) -> bool:
    """Like `check_serialisable`, with one attempt. Finding the part that fails takes an attempt for each part."""
    if isinstance(value, BaseException):
        return True
    # Together, because their class may have to be pickled too.
    return not (items := list(_not_plain(value))) or why_not(items) is None


def is_plain(value: Any) -> bool:
    """Whether a value consists of plain data, arrays and DataFrames. Large plain data is sampled."""
    return next(_not_plain(value), None) is None


LEAVES = frozenset((type(None), bool, int, float, complex, str, bytes, bytearray))
_CONTAINERS = frozenset((list, tuple, set, frozenset))
_SAMPLE = 1000
"""The number of items to check in plain data. This takes 50 µs."""


def _not_plain(value: Any) -> Iterator[Any]:
    """Yield everything in the value, at any depth, that is not plain data, an array or a DataFrame."""
    left = _SAMPLE
    todo = [iter((value,))]
    while todo:
        for item in todo[-1]:
            if not left:
                return
            left -= 1
            kind = type(item)
            if kind in LEAVES:
                continue
            if kind in _CONTAINERS:
                todo.append(iter(item))
                break
            if kind is dict:
                todo += (iter(item), iter(item.values()))
                break
            if not is_table(item):
                yield item
        else:
            todo.pop()


def is_table(value: Any) -> bool:
    """Whether a value is an array or a table that consists of a few buffers."""
    return rules_of(type(value)).is_flat(value)


class _Sink:
    """A file object that discards the written data, but records whether it names a module that is sent as code."""

    __slots__ = ("names_main",)

    def __init__(self) -> None:
        self.names_main = False

    def write(self, chunk: Any) -> int:
        self.names_main = self.names_main or any(map(bytes(chunk[:65536]).__contains__, unimportable))
        return len(chunk)


def why_not(value: Any) -> Exception | None:
    """Pickle a value, discard the output, and return the exception if it fails."""
    if type(value) in LEAVES:
        return None
    sink = _Sink()
    try:
        CarefulPickler(sink, 5, buffer_callback=_drop).dump(value)
    except Exception:  # noqa: BLE001 - as in pack_value
        sink.names_main = True
    if not sink.names_main:
        return None
    try:
        code_pickler()(sink, 5, buffer_callback=_drop).dump(value)
    except Exception as exc:  # noqa: BLE001 - pickling runs code of the value's class
        return exc
    return None


def _drop(buffer: pickle.PickleBuffer) -> None:
    """Discard a buffer, so that arrays are not copied during the check."""


def blame(value: Any, path: str) -> CannotTravelError:
    """Return the error for a value that cannot be pickled. It names the nearest part that fails by itself."""
    is_deep = _is_too_deep(why_not(value))
    value, steps = _deep_part(value) if is_deep else _culprit(value)
    if len(steps) > 2 * _ENDS_OF_PATH + 1:
        steps = (*steps[:_ENDS_OF_PATH], " ... ", *steps[-_ENDS_OF_PATH:])
    path += "".join(steps)
    if is_deep:
        return CannotTravelError(f"{_noun(value)} that is nested too deeply for pickle{_as_base(value)}", path)
    if is_shell(type(value)):
        return CannotTravelError(_SHELL, path.removesuffix("'s object"))
    error = why_not(value)
    # "cannot pickle 'generator' object" adds no information to "a generator".
    tells = error is not None and type(value).__name__ not in str(error)
    return CannotTravelError(_noun(value), path, f"{error!s:.200}" if tells else "")


_ENDS_OF_PATH = 3
_MOST_LEVELS = 20
_MOST_VISITS, _MOST_BRANCHES = 200, 4


def _culprit(value: Any) -> tuple[Any, tuple[str, ...]]:
    """Return a part that fails although its own parts do not, and the way to it. Parts can refer to each other."""
    todo: deque[tuple[Any, tuple[str, ...]]] = deque([(value, ())])
    seen, found = {id(value): value}, todo[0]
    in_circle = None
    for _ in range(_MOST_VISITS):
        if not todo:
            break
        part, steps = found = todo.popleft()
        if is_shell(type(part)):
            return found
        children = () if _refuses(part) or _is_named_as_whole(type(part)) else _children(part)
        failing = ((step, child) for step, child in children if id(child) in seen or why_not(child) is not None)
        if not (branches := list(islice(failing, _MOST_BRANCHES))):
            return found
        if steps and steps[-1].startswith("'s class"):  # Its objects fail whatever they contain.
            todo.clear()
        new = [(step, seen.setdefault(id(child), child)) for step, child in branches if id(child) not in seen]
        in_circle = in_circle or (None if new else found)
        todo += [(child, (*steps, step)) for step, child in new]
    return in_circle or found


def _is_named_as_whole(kind: type) -> bool:
    """The parts of an engine mean nothing to the user, and each attempt to pickle one takes a tenth of a second."""
    module = module_of(kind)
    return module == "asyncio.locks" or bool(catalog.of_database(f"{module}.{kind.__name__}"))


def _is_too_deep(error: BaseException | None) -> bool:
    # cloudpickle raises an exception of its own instead.
    return error is not None and any(isinstance(each, RecursionError) for each in (error, error.__cause__))


def _deep_part(value: Any) -> tuple[Any, tuple[str, ...]]:
    """Return the outermost object that is too deep, and the way to it. Its inner parts mean nothing to the user."""
    part = value
    steps: tuple[str, ...] = ()
    while type(part) in (*_CONTAINERS, dict) or isinstance(part, FunctionType | MethodType | partial):
        deep = next((each for each in _children(part) if _is_too_deep(why_not(each[1]))), None)
        if deep is None or len(steps) == _MOST_LEVELS:  # The containers themselves are too deep.
            return value, ()
        steps += (deep[0],)
        part = deep[1]
    return part, steps


def _as_base(value: Any) -> str:
    """Return a remedy for an object that looks like a plain value, but refers to more."""
    for base in (str, bytes, int, float):
        if isinstance(value, base):
            return f" ({base.__name__}(value) has none of what it refers to)"
    return ""


def _refuses(value: Any) -> bool:
    """Return whether the class itself forbids pickling, like Run does. Then its contents are not the cause."""
    try:
        value.__reduce_ex__(5)
    except Exception as exc:  # noqa: BLE001 - as in pack_value
        return isinstance(exc, MpregError)
    return False


def _children(value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, (dict, MappingProxyType)):
        for key, item in value.items():
            yield f"[{key!r:.40}]", item
            yield f" key {key!r:.40}", key
    elif isinstance(value, (list, tuple)):
        for i, item in enumerate(value):
            yield f"[{i}]", item
    elif isinstance(value, (set, frozenset)):
        for item in value:
            yield f" item {item!r:.40}", item
    elif hasattr(value, "__struct_fields__"):
        for name in value.__struct_fields__:
            yield f".{name}", getattr(value, name, None)
    elif isinstance(value, MethodType):
        yield "'s object", value.__self__
    elif isinstance(value, FunctionType):
        for name, item in variables_of(value):
            yield f"'s variable {name!r}", item
        for item in (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()):
            yield "'s default value", item
        for name, item in vars(value).copy().items():
            yield f".{name}", item
    elif isinstance(value, (staticmethod, classmethod)):
        yield "", value.__func__
    elif isinstance(value, partial):
        yield ".func", value.func
        yield from _arguments_of(value)
    elif isinstance(value, type):
        # Python's own attributes, such as `_abc_impl`, are not pickled.
        yield from ((f".{name}", item) for name, item in vars(value).copy().items() if name[0] != "_" or callable(item))
        yield from ((f"'s base class {base.__name__}", base) for base in value.__bases__)
    elif isinstance(getattr(value, "__dict__", None), dict):
        if not is_importable(type(value)) and not is_library(module_of(type(value))):
            yield f"'s class {type(value).__name__}", type(value)
        state = None
        with suppress(Exception):  # It runs code of the value's class, and may leave out some attributes.
            state = value.__getstate__()
        for name, item in (state if type(state) is dict else vars(value)).copy().items():
            yield f".{name}", item


def _arguments_of(function: partial[Any]) -> Iterator[tuple[str, Any]]:
    names = []
    # The parameters of this package's own wrappers mean nothing to the user.
    if contents_of(function)[0] is function.func:
        with suppress(ValueError):
            parameters = signature_of(function.func).parameters.values()
            names = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    for position, item in enumerate(function.args):
        yield f"'s argument {names[position]!r}" if position < len(names) else f".args[{position}]", item
    for name, item in function.keywords.items():
        yield f"'s argument {name!r}", item


_NOUNS = {
    "generator": "a generator",
    "async_generator": "an asynchronous generator",
    "coroutine": "a coroutine",
    "TextIOWrapper": "an open file",
    "BufferedReader": "an open file",
    "BufferedWriter": "an open file",
    "BufferedRandom": "an open file",
    "FileIO": "an open file",
    "lock": "a lock",
    "RLock": "a lock",
    "socket": "a socket",
    "function": "a function",
}


def _noun(value: Any) -> str:
    kind = type(value)
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    noun = _NOUNS.get(kind.__name__)
    if noun is None:
        return f"a value of type {name}"
    return noun if noun.endswith(name) else f"{noun} ({name})"
