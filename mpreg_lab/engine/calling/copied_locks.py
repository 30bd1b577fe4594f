"""Warns if a step has its own copy of a lock or a semaphore, which therefore limits fewer calls than it should.

    two_at_once = asyncio.Semaphore(2)
    async def fetch(url):
        async with two_at_once:    # On three nodes, six calls pass.
            ...

The locks of `threading` cannot be pickled, but those of asyncio can, and each node makes those of a module anew.
"""

from __future__ import annotations

import gc
import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from functools import partial
from itertools import chain, islice
from types import FunctionType, MappingProxyType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.engine.program import program
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.comparing.parts import variables_of
from mpreg_lab.values.copies.reducers import CopyWarning
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, is_own_module, module_of
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of, name_of, owner_of, user_function

from .watch import Called, Watch, Work

_PACKAGES = ("asyncio", "threading", "anyio", "trio", "aiolimiter")
_NOUNS = {
    "Lock": "lock",
    "Semaphore": "semaphore",
    "BoundedSemaphore": "semaphore",
    "SemaphoreAdapter": "semaphore",
    "CapacityLimiter": "limiter",
    "CapacityLimiterAdapter": "limiter",
    "AsyncLimiter": "limiter",
}
_CALLED_WITHOUT_NAME = ("__call__", "__enter__", "__aenter__", "__getitem__")
_IN_ARGUMENT = "in an argument"
_BUILT_IN = frozenset((*CONSTANTS, FunctionType, list, tuple, dict))
_CONTAINERS = (list, tuple, dict, defaultdict, SimpleNamespace, MethodType, partial)
_MOST_VALUES = 300
_MOST_ITEMS = 8

is_serial = ContextVar("mpreg_is_serial", default=False)
"""Whether the current step has a limit of one call at a time, which does the work of any lock or semaphore."""
has_own_locks = ContextVar("mpreg_has_own_locks", default=False)
"""Whether the caller has found that no other call shares a lock inside the arguments of the current step."""


def watch_locks(work: Work, called: Called) -> Watch | None:
    """Return a watch that warns of the locks in the copied variables of a callable. None: it has none."""
    given, known = called.function, called.known
    function = user_function(given)
    owner = owner_of(given)
    if _is_own_object(function):
        owner, function = function, attribute_of(type(function), "__call__")
    run = called.run_with_equal_copies(work)
    if type(function) is not FunctionType or not known.without_lock.needs_search(function.__code__, run):
        return None
    bound = [value for layer in layers_of(given) for value in contents_of(layer)[1:]]
    found = _Search(function, owner, bound).locks()
    if not found:
        return None
    # Each item gets the notice, and the first one shows it. Which of them begins first depends on timing.
    if work.step.endswith("]"):
        known.without_lock.count = 0
    return _CopiedLocks(given, found)


def watch_locks_in_arguments(_work: Work, called: Called) -> Watch | None:
    """Return a watch that calls `warn_of_locks_in`. None: no argument can be a lock, or have one."""
    arguments = [value for value in (*called.args, *called.kwargs.values()) if type(value) not in _BUILT_IN]
    return _LocksInArguments(called.function, arguments) if arguments else None


class _CopiedLocks(Watch):
    def __init__(self, given: Any, locks: list[str]) -> None:
        self._given = given
        self._locks = locks

    def after_last(self) -> None:
        _warn(self._given, self._locks)


class _LocksInArguments(Watch):
    def __init__(self, function: Any, arguments: list[Any]) -> None:
        self._function = function
        self._arguments = arguments

    def before(self) -> None:
        warn_of_locks_in(self._function, self._arguments, {})


def warn_of_locks_in(function: Any, args: Iterable[Any], kwargs: Mapping[str, Any]) -> None:
    """Warn of the arguments of a call that are locks, or objects that have one. Each call has a copy."""
    for value in (*args, *kwargs.values()):
        if noun := _noun(value):
            _warn(function, [f"{noun} {_IN_ARGUMENT}"])
        elif not program.is_here and _holds_lock(value) and not has_own_locks.get():
            called = user_function(function)
            if type(called) is FunctionType:
                _warn(
                    function, [lock for lock in _Search(called, None, [value]).locks() if lock.endswith(_IN_ARGUMENT)]
                )


def are_locks_separate(calls: Iterable[Sequence[Any]]) -> bool:
    """Whether the arguments of some calls have locks inside, and no two calls the same one. Only originals show that.

    If the first call has none, the others are not searched.
    """
    owners = LockOwners()
    position = -1
    for position, arguments in enumerate(calls):
        if (position == 0 and not have_locks(arguments)) or not owners.claim(arguments, position):
            return False
    return position >= 0


def have_locks(arguments: Iterable[Any]) -> bool:
    """Whether one of some arguments is an object of the user with a lock as an attribute."""
    return any(map(_holds_lock, arguments))


class LockOwners:
    """Remembers the first call that has had each lock inside its arguments."""

    def __init__(self) -> None:
        self._owners = WeakKeyDictionary[Any, object]()
        self._without_weak_references: dict[int, tuple[Any, object]] = {}

    def claim(self, arguments: Sequence[Any], call: object) -> bool:
        """Note the locks in the original arguments of a call. Return whether no other call has had one of them."""
        locks = _locks_inside(arguments)
        return locks is not None and {self._owner_of(lock, call) for lock in locks} <= {call}

    def _owner_of(self, lock: Any, call: object) -> object:
        try:
            return self._owners.setdefault(lock, call)
        except TypeError:
            return self._without_weak_references.setdefault(id(lock), (lock, call))[1]


class ItemLocks:
    """Compares the locks of the items of a loop while they are read, before they are copied.

    Args:
        star: Whether an item is a tuple of arguments.
    """

    def __init__(self, *, star: bool) -> None:
        self._star = star
        self._owners = LockOwners()
        self._first: list[Any] = []
        """The arguments of the first call, while it is read."""
        self._has_locks = False
        self._may_share = False

    @property
    def are_separate(self) -> bool:
        """Whether the first item has a lock, and no two items so far have had the same one."""
        return self._has_locks and not self._may_share

    def watched(self, items: Iterable[Any]) -> Iterator[Any]:
        """Return the items of one iterable. Without a lock in the first call, no Python code runs for the others."""
        # Each piece calls `iter`, which must not reach the user's iterator: its `__iter__` may start it again.
        return chain.from_iterable(self._pieces(islice(items, None)))

    def _pieces(self, items: Iterator[Any]) -> Iterator[Iterable[Any]]:
        yield map(self._note_first, islice(items, 1))
        self._first.clear()
        yield map(self._note, items, itertools.count(1)) if self.are_separate else items

    def _note_first(self, item: Any) -> Any:
        self._first += item if self._star and type(item) in (tuple, list) else [item]
        if have_locks(self._first):
            self._has_locks = True
            self._note(self._first, 0)
        return item

    def _note(self, item: Any, position: int) -> Any:
        self._may_share = self._may_share or not self._owners.claim([item], position)
        return item


def _holds_lock(value: Any) -> bool:
    return _is_own_object(value) and any(map(_noun, _attributes_of(value).values()))


def _locks_inside(arguments: Sequence[Any]) -> list[Any] | None:
    """Return the locks in some values and their classes. None: they are not all known."""
    reached: dict[int, Any] = {}
    todo = list(arguments)
    for value in todo:
        if type(value) in CONSTANTS or id(value) in reached:
            continue
        if len(reached) == _MOST_VALUES or isinstance(value, Ref | Future):
            return None
        reached[id(value)] = value
        if isinstance(value, type):
            todo += [*vars(value).values(), *value.__bases__] if _is_own_namespace(value) else []
        elif type(value) in _CONTAINERS or _is_own_object(value):
            todo += gc.get_referents(value)
    return list(filter(_noun, reached.values()))


class _Search:
    """Finds the locks that a function can take: it follows only the attributes and methods that the code names."""

    def __init__(self, function: FunctionType, owner: object, arguments: list[Any]) -> None:
        self._names = set(_CALLED_WITHOUT_NAME)
        self._values: dict[int, tuple[str, Any]] = {}
        """What is reached, by address, with its name. That is empty inside an argument."""
        self._add("self", owner)
        self._add("", function)
        for value in arguments:
            self._add("", value)

    def locks(self) -> list[str]:
        """Return their descriptions."""
        count = 0
        while count != len(self._values):  # A method can name an attribute of an object that was seen before.
            count = len(self._values)
            for name, value in list(self._values.values()):
                for suffix, part in self._parts_of(value):
                    self._add(name and name + suffix, part)
        nouns = [(_noun(value), name) for name, value in self._values.values()]
        return [f"{noun} {repr(name) if name else _IN_ARGUMENT}" for noun, name in nouns if noun]

    def _add(self, name: str, value: Any) -> None:
        is_full = len(self._values) >= _MOST_VALUES and not _noun(value)
        if type(value) in CONSTANTS or id(value) in self._values or is_full:
            return
        self._values[id(value)] = name, value
        if type(value) is FunctionType and not is_library(module_of(value)):
            self._names |= mentions(value.__code__).names
            for variable, part in variables_of(value):
                self._add(variable, part)

    def _parts_of(self, value: Any) -> Iterator[tuple[str, Any]]:
        kind = type(value)
        if kind in (list, tuple, dict, defaultdict):
            items = value.values() if issubclass(kind, dict) else value
            yield from [("[...]", item) for item in list(islice(items, _MOST_ITEMS))]
        elif kind in (staticmethod, classmethod):
            yield "", value.__func__
        elif kind in (MethodType, partial):
            yield from [("", part) for part in contents_of(value)]
        elif _is_own_object(value) or kind is SimpleNamespace or _is_own_namespace(value):
            classes = value.__mro__ if issubclass(kind, type) else kind.__mro__
            for holder in (value, *filter(_is_own_namespace, classes)):
                attributes = _attributes_of(holder)
                for key in sorted(self._names.intersection(attributes)):
                    is_slot = type(attributes[key]) is MemberDescriptorType
                    yield f".{key}", attribute_of(value, key) if is_slot else attributes[key]


def _is_own_object(value: Any) -> bool:
    return type(value) not in _BUILT_IN and not is_library(module_of(type(value)))


def _is_own_namespace(value: Any) -> bool:
    if type(value) is ModuleType:
        return is_own_module(value)
    return issubclass(type(value), type) and not is_library(module_of(value))


def _attributes_of(value: Any) -> dict[str, Any]:
    attributes = attribute_of(value, "__dict__")
    return attributes.copy() if type(attributes) in (dict, MappingProxyType) else {}


def _noun(value: object) -> str:
    kind = type(value)
    noun = _NOUNS.get(kind.__name__, "")
    return noun if noun and module_of(kind).partition(".")[0] in _PACKAGES else ""


def _warn(given: Any, locks: list[str]) -> None:
    name = name_of(given)
    for lock in dict.fromkeys(locks):
        if is_serial.get() and not lock.startswith("limiter"):  # A limiter may count calls per second.
            continue
        text = (
            f"{name}() has a copy of the {lock}, which does not count the calls that have other copies. To limit "
            "all calls, give the loop limit=N, or the line of a workflow `| limit(N)`. For calls per second, use rate"
        )
        warn_of_step(NoticeKind.INCOMPLETE_COPY, (name, lock), text, CopyWarning, user_function(given))
