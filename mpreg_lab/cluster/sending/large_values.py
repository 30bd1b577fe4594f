"""Packs the large values of lambdas, methods and partial functions once, although these are sent with each call.

The packed values are in shared memory if there is any, so calls carry only their place. `engine/lent_values.py` is
the side of the nodes.

A *model* is a large object other than an array, a table or a built-in container. A workflow usually runs again with the
same one, so its pack stays while the model exists. That also serves the arguments and the named functions of workflows.
"""

from __future__ import annotations

import functools
import inspect
import math
import sys
import weakref
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType, MethodType, ModuleType
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.lent_values import KEPT_S, lend, parts_of_values, reduced, value_at
from mpreg_lab.node.functions import Function
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.system.machine import free_memory_bytes
from mpreg_lab.values.comparing.fingerprint import LARGE, Fingerprint, ReadOnce, modifiable_in, only_references
from mpreg_lab.values.comparing.parts import Part, Parts, State, named_in
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.comparing.tables import is_table_of_data
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.copying import SubmittedMemo
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.inspection.texts import texts_in
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.attributes import attribute_of, signature_of
from mpreg_lab.workflow.steps.blocks import ALIASES
from mpreg_lab.workflow.steps.wrappers import name_of, wrapper

from .packed_once import PackedOnce
from .variables import large_parts, with_current_variables

_LARGE_BYTES = 64 << 10
_LARGE_EFFORT = 16 * LARGE
"""That of about 300 objects."""
_MOST_RECENT = 8
MODEL_KEPT_S = 900.0
"""How long the pack of a model stays after its last use."""
_MEMORY_SHARE = 0.25
"""It does not stay if it takes more of the free memory."""
_BESIDE_MODEL_BYTES = 1 << 20
"""A model is not separated from larger arguments, because the search for their common parts would take long."""


class _PackedValues(PackedOnce):
    """One version of the large values of a function. Unpickling it gives a `Copy`."""

    has_model = False

    def __reduce__(self) -> tuple[Any, ...]:
        return reduced(self.token, self.packed(), has_model=self.has_model)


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


class _Argument(StandIn):
    """A model as it was when it was submitted. Nodes receive the model itself."""

    def __init__(self, value: _Value) -> None:
        self._value = value
        self.code = value.code

    def __reduce__(self) -> tuple[Any, ...]:
        return lend, (self._value.packed, self._value)

    def load(self) -> Any:
        return self._value.load()


@dataclass
class _Recent:
    """The large values of a function when it was last submitted.

    Attributes:
        inner: The addresses of the values, and `modifiable_in` them. It is read when it is needed.
        models: Those among the values that keep it for longer.
    """

    state: State
    packed: _PackedValues
    snapshots: Snapshots[Fingerprint]
    used_s: float = 0.0
    inner: tuple[list[int], dict[int, object]] | None = None
    models: Sequence[weakref.ref[Any]] = ()

    def stays(self, now_s: float) -> bool:
        """Whether it may be needed again. If only its models say so, release what would keep them alive."""
        idle_s = now_s - self.used_s
        if idle_s < KEPT_S:
            return True
        self.inner = None
        self.snapshots = Snapshots()
        return idle_s < MODEL_KEPT_S and bool(self.models) and all(model() is not None for model in self.models)

    def contains(self, values: list[Any], copied: Collection[int]) -> bool:
        """Whether an object that was copied is a part of the values too, and must remain the same object."""
        if not copied:
            return False
        addresses = [id(_object_of(value)) for value in values]
        inner = self.inner
        if inner is None or inner[0] != addresses:
            inner = self.inner = addresses, modifiable_in([*values])
        return not inner[1].keys().isdisjoint(copied)


class LargeValues:
    """The large values of the functions that were sent lately. Can be used on any thread."""

    def __init__(self, loop: LoopThread) -> None:
        self._loop = loop
        self._lock = runtime.Lock()
        self._recent: dict[int, _Recent] = {}
        """By `_family_of`, so that a version replaces the one before it. The dict is never modified."""
        self._is_expiring = False

    def sent(self, function: Function, *, copies_small: bool, stays: bool = False) -> Function:
        """Return a function that keeps the current values of its variables.

        Args:
            copies_small: If false, a function without large values is returned as it is.
            stays: Whether the pack of its models stays.
        """
        if issubclass(type(function), StandIn):
            return function
        if module_of(type(function)).startswith("mpreg_lab.cluster."):
            return function  # A batch of joblib differs each time, and is packed when it is submitted.
        snapshots = Snapshots(*[recent.snapshots for recent in self._recent.values()])
        read = ReadOnce(snapshots)
        parts = parts_of_values([*_pieces_of(function)], read)
        found = self._packed(function, parts, read, snapshots, stays=stays) if _has_large(parts.found) else None
        snapshots.end()
        return found or (with_current_variables(function, parts) if copies_small else function)

    def with_packed_models(self, function: Function, compared: Parts) -> Function | None:
        """Like `sent`, for a function whose parts were just read with snapshots. None: it has no model."""
        if not any(_is_model(part.value, part.fingerprint) for part in compared.found):
            return None
        snapshots = Snapshots[Fingerprint]()
        read = ReadOnce(snapshots)
        read.known = {id(part.value): (part.value, part.fingerprint) for part in large_parts(compared)}
        return self._packed(function, parts_of_values([function], read), read, snapshots, stays=True)

    def in_arguments(self, steps: Sequence[Step]) -> Sequence[Step]:
        """Return steps that have packs in place of the models among their arguments."""
        users: dict[int, list[int]] = {}
        values: dict[int, Any] = {}
        for key, step in enumerate(steps):
            for value in _arguments_of(step):
                if type(value).__weakrefoffset__:
                    values[id(value)] = value
                    users.setdefault(id(value), []).append(key)
        packs = {}
        for address, value in values.items():
            # The items of a fan-out can each have an object, and these are rarely used again.
            is_of_item = len(users[address]) == 1 and steps[users[address][0]].name.endswith("]")
            if is_of_item or not _may_be_model(value) or estimated_bytes(value) < SHARED_BYTES:
                continue
            having = [steps[key] for key in dict.fromkeys(users[address])]
            # An argument of several steps travels separately anyway, unless it has aliases.
            together = [step for step in having if len(having) == 1 or ALIASES in step.kwargs]
            others = [each for step in together for each in _arguments_of(step) if each is not value]
            if (pack := self._argument(value, others)) is not None:
                packs[address] = pack
        changed = {key for address in packs for key in users[address]}
        return [_with_packs(step, packs) if key in changed else step for key, step in enumerate(steps)]

    def _argument(self, model: Any, others: list[Any]) -> _Argument | None:
        """Return None if the model may share objects with the other arguments, as it does with its optimizer."""
        beside = [part.value for part in parts_of_values(others, only_references).found]
        tables = {id(value) for value in beside if is_table_of_data(value, type(value))}
        beside = [value for value in beside if id(value) not in tables]
        if sum(map(estimated_bytes, beside)) > _BESIDE_MODEL_BYTES:
            return None
        snapshots = Snapshots[Fingerprint]()
        read = ReadOnce(snapshots)
        recent = self._recent_for([model], read, snapshots, id(model), stays=True)
        if recent is None or recent.contains([model], tables | (modifiable_in(beside).keys() - {id(beside)})):
            return None
        value = _Value(0, read(model))
        value.packed = recent.packed
        return _Argument(value)

    def _packed(
        self, function: Function, parts: Parts, read: ReadOnce, snapshots: Snapshots[Fingerprint], *, stays: bool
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
        recent = self._recent_for(values, read, snapshots, _family_of(function), stays=stays)
        if recent is None or recent.contains(values, copied):
            return None
        for stand_in in stand_ins.values():
            stand_in.packed = recent.packed
        return _Function(function, copy, recent.packed)

    def _recent_for(
        self, values: list[Any], read: ReadOnce, snapshots: Snapshots[Fingerprint], key: int, *, stays: bool
    ) -> _Recent | None:
        """Return the pack of some values, which is new if they have changed. None: they cannot have one."""
        large = parts_of_values(values, read)
        if not values or any(part.fingerprint.unknown or part.fingerprint.has_files for part in large.found):
            return None
        state = *large.state(), *large.backend_settings()  # Any function can receive this pack.
        recent = next((each for each in self._recent.values() if each.state == state), None)
        if recent is None:
            try:
                recent = _Recent(state, _PackedValues(values), snapshots)
            except CannotTravelError:  # The call reports it.
                return None
        recent.snapshots = snapshots
        models = [_object_of(value) for value in values if _is_model(value, read(value))] if stays else []
        size_bytes = sum(part.fingerprint.size_bytes for part in large.found)
        if models and size_bytes <= _MEMORY_SHARE * (free_memory_bytes() or math.inf):
            recent.models = list(map(weakref.ref, models))
            recent.packed.has_model = True
            # A new version of the models replaces the earlier one, whichever function had that.
            key = hash(tuple([(type(value), id(_object_of(value))) for value in values]))
        self._keep(key, recent)
        return recent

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
            now_s = runtime.monotonic()
            self._recent = {key: each for key, each in self._recent.items() if each.stays(now_s)}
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


def _object_of(value: Any) -> Any:
    return value.__self__ if type(value) is MethodType else value


def _is_model(value: Any, found: Fingerprint) -> bool:
    is_large = found.size_bytes >= SHARED_BYTES or found.effort - found.size_bytes >= _LARGE_EFFORT
    return is_large and _may_be_model(_object_of(value))


def _may_be_model(value: Any) -> bool:
    kind = type(value)
    if issubclass(kind, (type, ModuleType, FunctionType, functools.partial, StandIn)) or module_of(kind) == "builtins":
        return False
    return bool(kind.__weakrefoffset__) and not rules_of(kind).is_container


def _arguments_of(step: Step) -> tuple[Any, ...]:
    keywords = [value for name, value in step.kwargs.items() if name != ALIASES]
    return *step.args, *keywords, *step.kwargs.get(ALIASES, {}).values()


def _with_packs(step: Step, packs: Mapping[int, _Argument]) -> Step:
    def packed(values: Mapping[str, Any]) -> dict[str, Any]:
        return {name: packs.get(id(value), value) for name, value in values.items()}

    kwargs = packed(step.kwargs)
    if ALIASES in kwargs:
        kwargs[ALIASES] = packed(kwargs[ALIASES])
    return replace(step, args=tuple([packs.get(id(value), value) for value in step.args]), kwargs=kwargs)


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
