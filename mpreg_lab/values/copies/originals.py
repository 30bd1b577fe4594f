"""Values that nothing modifies, and of which each call of a loop gets a copy.

They are taken apart only once, as by pickle. The result is a list of instructions, which builds a copy when it is run.
"""

from __future__ import annotations

import gc
import operator
import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, compress
from logging import Logger
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_importable

from .class_rules import package_of, rules_of
from .closures import CACHE_WRAPPER, FUNCTIONS, has_own_function, reduce_function, state_of, with_new_cache
from .copying import (
    IMMUTABLE,
    ORIGINALS,
    Memo,
    StepMemo,
    add_items,
    are_constant,
    copied,
    functions_to_copy,
    is_handle_class,
    is_rebuilt,
    reduce_object,
)
from .handles import has_finalizer, is_resource_class
from .reducers import CarefulPickler, library_generators, restored_generators, set_state

_CONTAINERS = frozenset((dict, list, set))
_WITHOUT_PARTS = IMMUTABLE.difference(FUNCTIONS)

_Instruction = Callable[[Memo], object]
IsShared = Callable[[Any], bool]
"""Returns whether all copies use the same function, although it has values of its own."""


class Originals:
    """Examines some values, which must not change afterwards.

    Args:
        were_packed: Whether they were unpickled, so that copies must be as separate as further loads would be.
            Otherwise, they share what those of `copied` share, such as closures and objects with a finalizer.
        most_objects: Values with more objects are not prepared. Lists, dicts and arrays do not count.

    Attributes:
        are_prepared: If false, `begin_copy` does nothing. Values that were packed must then be loaded for each call.
        addresses: Those of the parts that are copied.
        have_own_loading: Whether a copy runs code of a class that may take any time, such as that of a model.
        generator_count: How many random generators a copy has. `try_copy` finds that out.
    """

    def __init__(
        self,
        values: list[Any],
        *,
        were_packed: bool = False,
        is_shared: IsShared = lambda _: False,
        most_objects: int = sys.maxsize,
    ) -> None:
        self.are_prepared = True
        self.generator_count = 0
        planner = _Planner(were_packed, is_shared, most_objects)
        token = restored_generators.set([])
        try:
            for value in values:
                planner.add(value)
        except Exception:  # noqa: BLE001 - runs code of the values' classes
            self.are_prepared = False
        finally:
            restored_generators.reset(token)
        self.have_own_loading = planner.has_own_loading
        self.addresses = planner.copied_addresses()
        if planner.functions and functions_to_copy(planner.functions, tuple(values), self.addresses.__contains__):
            self.are_prepared = False
        self._instructions = planner.instructions if self.are_prepared else []
        self._parts = planner.parts if self.are_prepared else []

    def try_copy(self) -> None:
        """Make one copy, and update the attributes. Not every object that was unpickled survives it a second time."""
        generators: list[Any] = []
        token = restored_generators.set(generators)
        try:
            self.begin_copy({})
        except UnserialisableResultError:
            self.are_prepared = False
            self._instructions = []
        finally:
            restored_generators.reset(token)
        self.generator_count = len(generators)

    def begin_copy(self, memo: Memo) -> None:
        """Put copies of the values and their parts into a memo. Raises UnserialisableResultError if that fails."""
        try:
            for instruction in self._instructions:
                instruction(memo)
        except Exception as error:
            raise UnserialisableResultError(
                f"an argument cannot be copied for this call: {type(error).__name__}: {error}"
            ) from error

    def copy_of(self, value: Any, memo: Memo) -> Any:
        """Return a copy of one of the values."""
        if not self.are_prepared:
            return copied(value, memo)
        self.begin_copy(memo)
        return memo.get(id(value), value)


def needs_no_copy(value: Any, outer: tuple[int, ...] = ()) -> bool:
    """Whether nothing in a value can be modified, or unpickling it gives the same object each time.

    Args:
        outer: The addresses of the functions that contain it. A recursive function is in its own closure.
    """
    kind = type(value)
    if kind in _WITHOUT_PARTS or id(value) in outer:
        return True
    if kind is tuple or kind is frozenset:
        return _are_constants(value) or all(needs_no_copy(part, outer) for part in value)
    if kind is MethodType and has_own_function(value):
        return needs_no_copy((value.__func__, value.__self__), outer)
    if issubclass(kind, BuiltinFunctionType | MethodType):
        return needs_no_copy(value.__self__, outer)
    if kind is FunctionType:
        return is_importable(value) or _has_only_constants(value, (*outer, id(value)))
    if kind is CACHE_WRAPPER:
        return needs_no_copy(value.__wrapped__, outer)
    if issubclass(kind, Logger):
        return kind.__reduce__.__module__ == "logging"
    if are_constant((value,)):
        return not _is_only_separate_if_loaded(value)
    return any(value is generator for generator in library_generators().values())


def _has_only_constants(function: FunctionType, outer: tuple[int, ...]) -> bool:
    contents, defaults, keywords, attributes = state_of(function)
    code = function.__code__
    # Attributes of functions are mostly counters and caches.
    if attributes and attributes.keys() != {"__wrapped__"}:
        return False
    if code.co_freevars and not mentions(code).assigned.isdisjoint(code.co_freevars):
        return False
    return needs_no_copy((*contents.values(), defaults, *(keywords or {}).values()), outer)


def _is_only_separate_if_loaded(value: Any) -> bool:
    """Whether `copied` shares an object that calls can modify."""
    kind = type(value)
    if is_handle_class(kind) or issubclass(kind, type | ModuleType):
        return False
    return is_resource_class(kind) or has_finalizer(value) or package_of(kind) == "weakref"


class _NotPreparedError(Exception):
    pass


class _Checker(CarefulPickler):
    """Gives up if `copied` would share something modifiable among the objects in an array or a table."""

    def reducer_override(self, obj: Any) -> Any:
        is_function = type(obj) in FUNCTIONS
        if _is_only_separate_if_loaded(obj) or (is_function and not needs_no_copy(obj)):
            raise _NotPreparedError
        if obj is not int and (is_function or isinstance(obj, type | ModuleType)):
            return int, ()  # Those of a notebook have no name that pickle could write.
        return super().reducer_override(obj)


class _Planner:
    """Writes the instructions. Each finds the copies of parts in the memo. A part that is not there needs no copy.

    Attributes:
        parts: They must stay alive, so that no other object gets their address.
        functions: Those that are shared although they have values of their own.
    """

    def __init__(self, were_packed: bool, is_shared: IsShared, most_objects: int) -> None:
        self.instructions: list[_Instruction] = []
        self.parts: list[Any] = []
        self.functions: list[Any] = []
        self.has_own_loading = False
        self._were_packed = were_packed
        self._is_shared = is_shared
        self._is_copied: dict[int, bool] = {}
        self._open: dict[int, Any] = {}
        """The containers whose parts are being added, and of which there is no copy yet."""
        self._opaque = StepMemo()
        """Has the arrays, tables and other values that are left to `copied`, with their parts."""
        self._checker = _Checker(SimpleNamespace(write=bool), 5, buffer_callback=lambda _: None)
        self._object_count = 0
        self._most_objects = most_objects

    def add(self, value: Any) -> bool:
        """Add the instructions for a value, unless it has them. Return whether it needs a copy."""
        if type(value) in _WITHOUT_PARTS:
            return False
        address = id(value)
        if address in self._open:
            self._begin_empty(address)
        elif address not in self._is_copied:
            self.parts.append(value)
            self._is_copied[address] = self._add_new(value)
        return self._is_copied[address]

    def copied_addresses(self) -> set[int]:
        """Return the addresses of the parts that need a copy."""
        inner = [address for address, made in self._opaque.items() if id(made) != address and address != ORIGINALS]
        return {*compress(self._is_copied, self._is_copied.values()), *inner}

    def _add_new(self, value: Any) -> bool:
        kind = type(value)
        if id(value) in self._opaque:
            return self._add_opaque(value)
        if kind in _CONTAINERS:
            return self._add_container(value)
        if kind is tuple or kind is frozenset:
            parts = tuple(value)
            return self._add_all(parts) and self._add_call(value, partial(_collect, kind), parts)
        if needs_no_copy(value):
            return False
        if kind is MethodType and has_own_function(value):
            parts = value.__func__, value.__self__
            return self._add_all(parts) and self._add_call(value, MethodType, parts)
        if kind is MethodType:
            bind = partial(MethodType, value.__func__)
            return self.add(value.__self__) and self._add_call(value, bind, (value.__self__,))
        if kind in FUNCTIONS:
            return self._add_function(value)
        if _is_only_separate_if_loaded(value):
            if self._were_packed:
                raise _NotPreparedError
            return False
        # `vars` would give it an empty `__dict__`, which changes its cache key.
        if kind is partial and not self._object_count and not value.__reduce__()[2][3]:
            return self._add_partial(value)
        if not is_rebuilt(kind) or isinstance(value, BaseException):
            return self._add_opaque(value)
        self.has_own_loading |= _has_own_loading(kind)
        return self._add_object(value, reduce_object(value))

    def _add_all(self, parts: Any) -> bool:
        return not _are_constants(parts) and sum(map(self.add, parts)) > 0

    def _add_call(self, value: Any, make: Callable[..., Any], args: Sequence[Any]) -> bool:
        """Let the copy of a value be the result of a function for the copies of some arguments."""
        if id(value) not in self._is_copied:  # Otherwise, it is a part of its own arguments, and has a copy by now.
            self._is_copied[id(value)] = True
            self.instructions.append(_calling(id(value), make, args, self._is_copied))
        return True

    def _add_change(self, change: Callable[[Any, Any], object], value: Any, state: Any) -> None:
        self.add(state)
        self.instructions.append(_changing(id(value), change, state))

    def _add_container(self, value: Any) -> bool:
        address = id(value)
        kind = type(value)
        self._open[address] = value
        has_copied_keys = kind is not list and self._add_all(value)
        places = []
        if kind is not set and not _are_constants(value.values() if kind is dict else value):
            pairs = value.items() if kind is dict else enumerate(value)
            places = [(place, id(part)) for place, part in pairs if self.add(part)]
        if has_copied_keys and address in self._open:
            self._begin_empty(address)
        if self._open.pop(address, None) is None:
            self.instructions.append(partial(_fill, value))
        else:
            self.instructions.append(_copying(value, places))
        return True

    def _begin_empty(self, address: int) -> None:
        """Create a container before its parts, which refer to it."""
        value = self._open.pop(address)
        self._add_call(value, type(value), ())

    def _add_function(self, function: Any) -> bool:
        if not self._were_packed:
            self.functions.append(function)
            return False
        if type(function) is BuiltinFunctionType:
            return self._add_object(function, function.__reduce__())
        if self._is_shared(function):
            return False
        if type(function) is CACHE_WRAPPER:
            self.add(function.__wrapped__)
            return self._add_call(function, partial(with_new_cache, function), (function.__wrapped__,))
        reduced = reduce_function(function)
        self.parts.append(reduced)
        self._is_copied[id(reduced[0])] = False
        return self._add_object(function, reduced)

    def _add_partial(self, value: partial[Any]) -> bool:
        """Add the outermost object in one instruction instead of five. Most loops bind their values like this."""
        self._object_count += 1
        args = value.func, *value.args
        has_copies = self._add_all(args)
        places = [(name, id(part)) for name, part in value.keywords.items() if self.add(part)]
        if id(value) not in self._is_copied:
            self.instructions.append(_binding(value, args, places, has_copies))
        return True

    def _add_opaque(self, value: Any) -> bool:
        if self._were_packed and not rules_of(type(value)).has_no_code(value):
            self._checker.dump(value)
        copied(value, self._opaque)
        if self._opaque.uncopied:
            raise _NotPreparedError
        for address in [address for address in self._open if address in self._opaque]:
            self._begin_empty(address)
        self.instructions.append(partial(copied, value))
        return True

    def _add_object(self, value: Any, reduced: Any) -> bool:
        """Follow the steps of `pickle._Pickler.save_reduce`."""
        if isinstance(reduced, str):
            return False  # It is pickled by name.
        self._object_count += 1
        if self._object_count > self._most_objects:
            raise _NotPreparedError
        make, args, state, items, pairs, set_own_state = reduced + (None,) * (6 - len(reduced))
        if self.add(make):
            args = make, *args
            make = operator.call
        self._add_all(args)
        if id(value) in self._is_copied:
            return True  # It is one of its own arguments.
        if id(value) in self._opaque:
            return self._add_opaque(value)
        self._add_call(value, make, args)
        if items is not None:
            self._add_change(add_items, value, list(items))
        if pairs is not None and type(value) is defaultdict:  # Ten times as fast as one item at a time.
            self._add_change(dict.update, value, dict(pairs))
        elif pairs is not None:
            self._add_change(_set_items, value, list(chain.from_iterable(pairs)))
        if state is not None:
            self._add_change(set_own_state or set_state, value, state)
        return True


# --- instructions -------------------------------------------------------------------------------------------------


def _calling(address: int, make: Callable[..., Any], args: Sequence[Any], is_copied: dict[int, bool]) -> _Instruction:
    addresses = tuple(map(id, args))

    def with_copies(memo: Memo) -> None:
        if address not in memo:  # An array of objects among the arguments can contain the value.
            memo[address] = make(*map(memo.get, addresses, args))

    def with_constants(memo: Memo) -> None:
        memo[address] = make(*args)

    return with_copies if any(map(is_copied.get, addresses)) else with_constants


def _changing(address: int, change: Callable[[Any, Any], object], state: Any) -> _Instruction:
    of_state = id(state)
    return lambda memo: change(memo[address], memo.get(of_state, state))


def _copying(container: Any, places: list[tuple[Any, int]]) -> _Instruction:
    address = id(container)

    def copy(memo: Memo) -> None:
        made = memo[address] = container.copy()
        for place, of_part in places:
            made[place] = memo[of_part]

    return copy


def _fill(container: Any, memo: Memo) -> None:
    made = memo[id(container)]
    parts = map(memo.get, map(id, container), container)
    if type(made) is dict:
        values = container.values()
        made.update(zip(parts, map(memo.get, map(id, values), values), strict=True))
    elif type(made) is set:
        made.update(parts)
    else:
        made.extend(parts)


def _binding(
    original: partial[Any], args: tuple[Any, ...], places: list[tuple[str, int]], has_copies: bool
) -> _Instruction:
    address = id(original)
    addresses = tuple(map(id, args))
    keywords = original.keywords

    def bind(memo: Memo) -> None:
        if address in memo:  # See `_calling`.
            return
        given: Any = map(memo.get, addresses, args) if has_copies else args
        made = memo[address] = partial(*given, **keywords)
        for name, of_part in places:
            made.keywords[name] = memo[of_part]

    return bind


def _collect(kind: Any, *parts: Any) -> Any:
    return kind(parts)


def _set_items(made: Any, keys_and_values: list[Any]) -> None:
    each = iter(keys_and_values)
    for key, value in zip(each, each, strict=True):
        made[key] = value


def _are_constants(values: Any) -> bool:
    """Whether the values are immutable, or all are rows of immutable values."""
    kinds = set(map(type, values))
    if kinds == {tuple}:
        kinds = set(map(type, gc.get_referents(*values)))
    return kinds <= _WITHOUT_PARTS


def is_opaque(kind: type) -> bool:
    """Whether the objects of a class are not copied, or by the rules of their library."""
    return issubclass(kind, type | ModuleType | Logger) or is_handle_class(kind) or rules_of(kind).copy is not None


def _has_own_loading(kind: Any) -> bool:
    is_reduced = kind.__reduce__ is not object.__reduce__ or kind.__reduce_ex__ is not object.__reduce_ex__
    return (is_reduced or hasattr(kind, "__setstate__")) and package_of(kind) not in sys.stdlib_module_names
