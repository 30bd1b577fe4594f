"""Whether the functions of the program have changed since they were sent."""

from __future__ import annotations

import builtins
import inspect
import sys
from collections.abc import Collection, Iterable
from concurrent.futures import Executor
from dataclasses import dataclass
from types import FunctionType
from typing import Any

from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.sync import Client
from mpreg_lab.node.functions import Function
from mpreg_lab.types import FunctionName
from mpreg_lab.values.comparing.fingerprint import Fingerprint, ReadOnce
from mpreg_lab.values.comparing.parts import Part, Parts, State, parts_of, variables_of
from mpreg_lab.values.comparing.snapshots import Snapshots

from .reassigned import Mark, Reassigned, has_changing_variables, reassigned_since
from .variables import FUNCTIONS, large_parts, namesake, place_of


@dataclass
class _Known:
    """A function as it was when it was last sent."""

    function: Function
    state: State
    is_alias: bool
    """Whether it is an alias, such as `fast` in `fast = cache(slow)`. A later `def slow` does not replace it."""
    is_followed: bool = False
    """See `FunctionVersions.follow`."""
    number: int = 0
    snapshots: Snapshots[Fingerprint] | None = None
    """Those of the last check, which can have been one of several functions."""
    large: tuple[Part, ...] = ()
    """Its large variables."""
    has_helpers: bool = False
    """Whether its variables lead to code, which can refer back to them."""
    mark: Mark | None = None
    """None: it has no variable that a node could change."""

    def replaced(self) -> list[Part]:
        return [part for part in self.large if part.current() is not part.value]


class FunctionVersions:
    """Detects functions of the program that were redefined, or use objects that have changed, since they were sent.

    Args:
        by_code: Whether functions are sent as code. Then changes to objects that they use matter too.
    """

    def __init__(self, *, by_code: bool) -> None:
        self._by_code = by_code
        self._known: dict[str, _Known] = {}
        self._notes = 0

    def note(self, name: str, function: Function, parts: Parts | None = None) -> None:
        """Store the state of a function that was sent.

        Args:
            parts: Its parts when it was copied for sending. None: they are the current ones.
        """
        if parts is None and self._by_code:
            parts = parts_to_compare(function)
        state = () if parts is None else parts.state()
        known = self._known.get(name)
        if known is None or known.function is not function:
            is_alias = type(function) in FUNCTIONS and _wraps(function, namesake(function))
            known = self._known[name] = _Known(function, state, is_alias, known is not None and known.is_followed)
        self._notes += 1
        known.state, known.number = state, self._notes
        if parts is not None:
            known.mark = reassigned_since(None, parts).mark if has_changing_variables(parts) else None
            known.has_helpers = any(part.fingerprint.references for part in parts.found if part.is_variable)
            known.large = tuple(
                [part for part in large_parts(parts) if part.is_variable and part.current() is part.value]
            )

    def reassigned(self, name: str, parts: Parts) -> Reassigned | None:
        """Return the variables of an unchanged function that the program has assigned again. None: there are none."""
        if (known := self._known.get(name)) is None or known.mark is None:
            return None
        found = reassigned_since(known.mark, parts)
        if found.variables:
            return found
        known.mark = found.mark
        return None

    def note_restored(self, name: str, variables: Reassigned) -> None:
        """Note that the nodes have got these variables."""
        if (known := self._known.get(name)) is not None:
            known.mark = variables.mark

    def with_large_variables(self) -> list[FunctionName]:
        """Return the functions that were sent with large variables."""
        return [FunctionName(name) for name, known in self._known.items() if known.large]

    def hands_on_variables(self, name: str, parts: Parts) -> bool:
        """Whether the next version of a function has the same large variables, and no cycle keeps the last one."""
        known = self._known.get(name)
        if known is None or known.has_helpers:
            return False
        present = {(id(part.value), part.fingerprint.digest) for part in large_parts(parts)}
        return all((id(part.value), part.fingerprint.digest) in present for part in known.large)

    def replaced(self, name: str) -> list[Part]:
        """Return the large variables of a function that no longer have the objects with which it was sent.

        A function that the user has registered has none: other clients can call it as it was sent.
        """
        known = self._known.get(name)
        return known.replaced() if known is not None and known.is_followed else []

    def number(self, name: str) -> int | None:
        """Return a number that changes whenever a function is sent. None if the function is unknown."""
        known = self._known.get(name)
        return None if known is None else known.number

    def outdate(self) -> None:
        """Let all functions count as changed, if they are sent as code."""
        for known in tuple(self._known.values()):
            known.state = ()

    def forget(self, name: str) -> None:
        self._known.pop(name, None)

    def follow(self, name: FunctionName) -> None:
        """Let a name that the user has not registered mean whatever it means in the program."""
        self._known[name].is_followed = True

    def is_followed(self, name: FunctionName) -> bool:
        return (known := self._known.get(name)) is not None and known.is_followed

    def missing(self, names: Collection[FunctionName]) -> dict[FunctionName, Function]:
        """Return the functions of the notebook that were never sent, and names that now refer to other objects.

        Methods such as `model.predict` and objects such as `model` are always sent, because they may have changed:
        Python creates a method anew for each use, and an object that can be called has no `__name__`.
        """
        unsure = [
            name
            for name in names
            if (known := self._known.get(name)) is None
            or (known.is_followed and type(_of_program(name)) not in FUNCTIONS)
        ]
        if not unsure:
            return {}
        return {
            name: function
            for name, function in functions_of_program(unsure).items()
            if (known := self._known.get(name)) is None
            or (function is not known.function and type(function) not in FUNCTIONS)
            or not hasattr(function, "__name__")
        }

    def changed(
        self, names: Iterable[FunctionName], walked: dict[FunctionName, Parts] | None = None
    ) -> dict[FunctionName, Function]:
        """Return the current version of all functions that were redefined, or use objects that have changed.

        Args:
            walked: Receives the parts of the current versions, if functions are sent as code.
        """
        functions: dict[FunctionName, tuple[_Known, Function]] = {}
        changed = {}
        for name in names:  # Each future comes here, and each comprehension would be a further call.
            if (known := self._known.get(name)) is not None:
                latest = self._latest(name, known)
                functions[name] = known, latest
                if latest is not known.function:
                    changed[name] = latest
        if self._by_code and functions:
            snapshots = Snapshots(*[known.snapshots for known, _ in functions.values()])
            read = ReadOnce(snapshots)
            for name, (known, latest) in functions.items():
                parts, known.snapshots = parts_of(latest, read), snapshots
                # Also if the new value is equal: the nodes are about to lose the function with the old one.
                if parts.state() != known.state or (known.large and known.is_followed and known.replaced()):
                    changed[name] = latest
                if walked is not None:
                    walked[name] = parts
            snapshots.end()
        return changed

    def latest(self, name: str) -> Function | None:
        """Return the current version of a function, or None if it is unknown."""
        known = self._known.get(name)
        return None if known is None else self._latest(name, known)

    def _latest(self, name: str, known: _Known) -> Function:
        """Return what a followed name refers to, or the function that a later `def` of the same name has defined."""
        function = known.function
        named: Any = _of_program(name) if known.is_followed else None
        if type(named) in FUNCTIONS:
            return named if named is function or not uses_cluster(inspect.unwrap(named)) else function
        if known.is_alias or type(function) not in FUNCTIONS or function.__qualname__ != function.__name__:
            return function
        latest = namesake(function)
        if latest is function or type(latest) not in FUNCTIONS or place_of(latest) != place_of(function):
            return function
        # A decorator may have been applied after the function was registered.
        wraps = _wraps(latest, function)
        others = [other.function for other in list(self._known.values())]
        twins = {id(other) for other in others if place_of(other) == place_of(function)}
        # Functions that one `def` creates in a loop do not replace each other.
        return function if wraps or uses_cluster(inspect.unwrap(latest)) or len(twins) > 1 else latest


def parts_to_compare(function: Function) -> Parts:
    """Return the parts of a function, with a state that `FunctionVersions` can compare with later ones."""
    return parts_of(function, ReadOnce(Snapshots()))


def uses_cluster(function: Any) -> bool:
    """Whether a function may call its namesake on the cluster: `def add(a, b): return cluster.call("add", a, b)`."""
    if type(function) is not FunctionType:
        return False
    defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
    used = *defaults, *[value for _, value in variables_of(function)]
    clients = (getattr(value, "_client", value) if isinstance(value, Executor) else value for value in used)
    return any(isinstance(client, (Client, AsyncClient)) for client in clients)  # Each cluster has a Client.


def _wraps(outer: Any, inner: Any) -> bool:
    """Whether a decorator has made one function from another."""
    return outer is not inner and inspect.unwrap(outer, stop=lambda function: function is inner) is inner


def functions_of_program(names: Iterable[FunctionName]) -> dict[FunctionName, Function]:
    """Return what names such as `score`, `len` or `np.mean` refer to in the notebook or main program."""
    return {name: value for name in names if callable(value := _of_program(name))}


def _of_program(name: str) -> Any:
    if (value := vars(sys.modules["__main__"]).get(name)) is not None:  # Each call asks this.
        return value
    first, *parts = name.split(".")
    value = getattr(sys.modules["__main__"], first, getattr(builtins, first, None))
    for part in parts:
        value = getattr(value, part, None)
    return value
