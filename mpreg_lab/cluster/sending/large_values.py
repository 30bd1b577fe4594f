"""Packs the large values of lambdas, methods and partial functions once, although these are sent with each call.

The packed values are in shared memory if there is any, so calls carry only their place. `engine/lent_values.py` is
the side of the nodes.
"""

from __future__ import annotations

import functools
import inspect
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType, MethodType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.lent_values import KEPT_S, lend, parts_of_values, reduced, value_at
from mpreg_lab.node.functions import Function
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.values.comparing.fingerprint import LARGE, Fingerprint, ReadOnce, modifiable_in
from mpreg_lab.values.comparing.parts import Part, Parts, State, named_in
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.copies.copying import SubmittedMemo
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.inspection.texts import texts_in
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.workflow.steps.attributes import attribute_of, signature_of
from mpreg_lab.workflow.steps.wrappers import name_of, wrapper

from .packed_once import PackedOnce
from .variables import with_current_variables

_LARGE_BYTES = 64 << 10
_LARGE_EFFORT = 16 * LARGE
"""That of about 300 objects."""
_MOST_RECENT = 8


class _PackedValues(PackedOnce):
    """One version of the large values of a function. Unpickling it gives a `Copy`."""

    def __reduce__(self) -> tuple[Any, ...]:
        return reduced(self.token, self.packed())


@wrapper
class _Packed(StandIn):
    """Stands for a function, or for a value of one, which can be a function too."""

    @property
    def wrapped(self) -> tuple[Any, ...]:
        return self.code

    def load(self) -> Any:
        return Payload.packed(*Payload(self).pack()).value()

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.load()(*args, **kwargs)


class _Value(_Packed):
    """Takes the place of a large value in the copy of a function."""

    packed: _PackedValues

    def __init__(self, position: int, found: Fingerprint) -> None:
        self._position = position
        self.code = (*found.references, *filter(None, map(sys.modules.get, sorted(found.libraries))))

    def __reduce__(self) -> tuple[Any, ...]:
        return value_at, (self.packed, self._position)


class _Function(_Packed):
    """A function as it was when it was submitted. Nodes receive the function itself."""

    def __init__(self, original: Function, copy: Function, packed: _PackedValues) -> None:
        self._copy, self._packed = copy, packed
        self.code, self.__name__ = (copy,), name_of(original)
        with suppress(ValueError):  # Without the defaults, which can be large.
            parameters = signature_of(original).parameters.values()
            self.__signature__ = inspect.Signature([each.replace(default=each.empty) for each in parameters])

    def __reduce__(self) -> tuple[Any, ...]:
        return lend, (self._packed, self._copy)

    def __repr__(self) -> str:
        return f"<function {self.__name__}>"


@dataclass
class _Recent:
    """The large values of a function when it was last submitted.

    Attributes:
        inner: The addresses of the values, and `modifiable_in` them. It is read when it is needed.
    """

    state: State
    packed: _PackedValues
    snapshots: Snapshots[Fingerprint]
    used_s: float = 0.0
    inner: tuple[list[int], dict[int, object]] | None = None

    def contains(self, values: list[Any], copied: SubmittedMemo) -> bool:
        """Whether an object that was copied is a part of the values too, and must remain the same object."""
        if not copied:
            return False
        addresses = [id(value.__self__ if type(value) is MethodType else value) for value in values]
        if self.inner is None or self.inner[0] != addresses:
            self.inner = addresses, modifiable_in([*values])
        return not self.inner[1].keys().isdisjoint(copied)


class LargeValues:
    """The large values of the functions that were sent lately. Can be used on any thread."""

    def __init__(self, loop: LoopThread) -> None:
        self._loop = loop
        self._lock = runtime.Lock()
        self._recent: dict[int, _Recent] = {}
        """By `_family_of`, so that a version replaces the one before it. The dict is never modified."""
        self._is_expiring = False

    def sent(self, function: Function, *, copies_small: bool) -> Function:
        """Return a function that keeps the current values of its variables.

        Args:
            copies_small: If false, a function without large values is returned as it is.
        """
        if issubclass(type(function), StandIn):
            return function
        if module_of(type(function)).startswith("mpreg_lab.cluster."):
            return function  # A batch of joblib differs each time, and is packed when it is submitted.
        snapshots = Snapshots(*[recent.snapshots for recent in self._recent.values()])
        read = ReadOnce(snapshots)
        parts = parts_of_values([*_pieces_of(function)], read)
        found = self._packed(function, parts, read, snapshots) if _has_large(parts.found) else None
        snapshots.end()
        return found or (with_current_variables(function, parts) if copies_small else function)

    def _packed(
        self, function: Function, parts: Parts, read: ReadOnce, snapshots: Snapshots[Fingerprint]
    ) -> _Function | None:
        """Return None if the large values cannot be separated from the function."""
        scopes = [each.__globals__ for each in parts.references if type(each) is FunctionType]
        values: list[Any] = []
        stand_ins: dict[int, _Value] = {}

        def replaced(value: Any) -> _Value | None:
            if id(value) in stand_ins:
                return stand_ins[id(value)]
            found = read(value)
            # A class is pickled with the variables of its methods.
            if not _is_large(value, found) and not _has_large(parts.reached_from(found.references)):
                return None
            if any(named_in(texts_in(value), known) for known in scopes):
                return None  # The variables that its formulas name are found when the function is pickled.
            values.append(value)
            return stand_ins.setdefault(id(value), _Value(len(stand_ins), found))

        copied = SubmittedMemo()
        copy = with_current_variables(function, parts, replaced=replaced, memo=copied)
        large = parts_of_values(values, read)
        if not values or any(part.fingerprint.unknown or part.fingerprint.has_files for part in large.found):
            return None
        recent = next((each for each in self._recent.values() if each.state == large.state()), None)
        if recent is None:
            try:
                recent = _Recent(large.state(), _PackedValues(values), snapshots)
            except CannotTravelError:  # The call reports it.
                return None
        recent.snapshots = snapshots
        self._keep(_family_of(function), recent)
        if recent.contains(values, copied):
            return None
        for stand_in in stand_ins.values():
            stand_in.packed = recent.packed
        return _Function(function, copy, recent.packed)

    def _keep(self, key: int, recent: _Recent) -> None:
        recent.used_s = runtime.monotonic()
        with self._lock:
            others = [(other, each) for other, each in self._recent.items() if other != key and each is not recent]
            self._recent = dict([*others[1 - _MOST_RECENT :], (key, recent)])
            starts, self._is_expiring = not self._is_expiring, True
        if starts:
            self._loop.call_soon(self._expire)

    def _expire(self) -> None:
        with self._lock:
            since_s = runtime.monotonic() - KEPT_S
            self._recent = {key: each for key, each in self._recent.items() if each.used_s > since_s}
            self._is_expiring = goes_on = bool(self._recent)
        if goes_on:
            self._loop.loop.call_later(KEPT_S / 4, _call_weakly, weakref.WeakMethod(self._expire))


def _call_weakly(method: weakref.WeakMethod[Callable[[], None]]) -> None:
    if (found := method()) is not None:
        found()


def _has_large(parts: list[Part]) -> bool:
    return any(_is_large(part.value, part.fingerprint) for part in parts)


def _is_large(value: Any, found: Fingerprint) -> bool:
    size_bytes = len(value) if type(value) in (str, bytes) else found.size_bytes
    return size_bytes >= _LARGE_BYTES or found.effort >= _LARGE_EFFORT


def _pieces_of(function: Any) -> Iterator[Any]:
    """Yield a callable, or what a partial function consists of. Its arguments can differ from call to call."""
    if type(function) is functools.partial:
        for piece in (function.func, *function.args, *function.keywords.values()):
            yield from _pieces_of(piece)
    else:
        yield function


def _family_of(function: Any) -> int:
    """Return a number that is the same for the functions that one line of a program makes. It only saves time."""
    while type(function) is functools.partial:
        function = function.func
    return id(function.__code__ if type(function) is FunctionType else attribute_of(function, "__self__", function))
