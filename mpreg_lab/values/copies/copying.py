"""Copy values within a process, so that steps can modify their arguments without side effects.

A copy is what pickle would deliver: objects are taken apart by `__reduce_ex__` or by the rules in `reducers`, and built
again from copies of their parts. Immutable values, code, clusters and the objects of `resources` are not duplicated.
A function is copied only if it leads to something that is, as with `self.get = self.words.get`.
"""

from __future__ import annotations

import copyreg
import gc
import operator
import re
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial
from itertools import chain, compress, count, islice, repeat
from pathlib import PurePath
from pickle import PickleBuffer
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    EllipsisType,
    FunctionType,
    GenericAlias,
    MappingProxyType,
    MethodType,
    ModuleType,
    NotImplementedType,
    SimpleNamespace,
    TracebackType,
    UnionType,
)
from typing import Any, TypeVar
from uuid import UUID
from weakref import WeakKeyDictionary, getweakrefcount

from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.wrappers import user_function

from .class_rules import Registration, derived, package_of, rules_of
from .closures import FUNCTIONS, has_own_function, leading_to, rebuilt, values_of
from .handles import has_finalizer, is_resource_class, is_shared_ctypes
from .reducers import library_generators, reducer_of, set_chain, set_state

__all__ = [
    "IMMUTABLE",
    "ONE_PLACE",
    "Memo",
    "StepMemo",
    "SubmittedMemo",
    "are_constant",
    "are_immutable",
    "copied",
    "copied_arguments",
    "copied_result",
    "copied_together",
    "copy_item",
    "copy_object",
    "copy_one",
    "library_generators",
    "owns_parts",
    "share",
]

_T = TypeVar("_T")
_Args = tuple[Any, ...]
Memo = dict[int, Any]
"""Maps the addresses of originals to their copies, to preserve shared and cyclic references."""


class SubmittedMemo(Memo):
    """A memo for arguments of submitted calls. Calls that wait share one copy of a large array that has not changed.

    Attributes:
        is_pickled: Whether the copies go to other processes, where nothing can write through a view of memory.
        in_turn: Sees each iterator, and each function with values. Returns its copy, or else NotImplemented.
    """

    is_pickled = False
    in_turn: Callable[[Any, Memo], Any] | None = None


class StepMemo(Memo):
    """A memo for the copies that a step receives.

    Attributes:
        uncopied: The objects that are shared because they cannot be copied, each with the reason.
        bound_generators: How many of the first random generators an earlier item of the loop has received too.
        is_constant: If set, all other functions are copied with all their values, as are objects with `__del__`.
            That is for originals that were unpickled, and so do not belong to the program.
    """

    uncopied: tuple[tuple[Any, str], ...] = ()
    bound_generators = 0
    is_constant: Callable[[Any], bool] | None = None


class CopiedBy:
    """Stands for a value whose copies a function makes. `copied` returns the result of that function for its memo."""

    def __init__(self, copy: Callable[[Memo], Any]) -> None:
        self.copy = copy


IMMUTABLE: frozenset[type] = frozenset(
    (
        *(type(None), bool, int, float, complex, str, bytes, range, slice, EllipsisType, NotImplementedType),
        *(date, datetime, time, timedelta, timezone, Decimal, Fraction, UUID, re.Pattern),
        # Stateless objects such as this one are compared by identity.
        *(object, type, FunctionType, BuiltinFunctionType, ModuleType),
        Ref,
    )
)
_ATOMS = IMMUTABLE - FUNCTIONS
"""Those that need no copy even as a part of another value."""


def are_immutable(values: Iterable[Any]) -> bool:
    """Whether all values are of types that cannot be modified and that contain no other values."""
    return IMMUTABLE.issuperset(map(type, values))


def is_handle_class(kind: type) -> bool:
    """Whether a class belongs to the clients and clusters of this package. Its objects are never copied."""
    return any(str(base.__module__).startswith(("mpreg_lab.client.", "mpreg_lab.cluster.")) for base in kind.__mro__)


def copied(value: Any, memo: Memo | None = None) -> Any:
    """Return a value that its new owner may modify: a copy, unless the value is immutable or cannot be copied.

    Args:
        memo: Earlier copies, so that objects that several values share are copied once.
    """
    if type(value) in IMMUTABLE:
        return value
    memo = {} if memo is None else memo
    memo.setdefault(ORIGINALS, []).append(value)
    size = len(memo)
    try:
        made = _copy(value, memo)
    except RecursionError:
        return _uncopied(value, memo, size, "it is nested too deeply")
    if _MET in memo and _TOGETHER not in memo:
        return _with_functions(made, partial(copied, value, memo), (value,), memo, size)
    return made


def copied_arguments(args: _Args, kwargs: dict[str, Any], memo: Memo | None = None) -> tuple[_Args, dict[str, Any]]:
    """Copy the arguments of a function that may modify them. Numbers and strings take half a microsecond."""
    kinds = _ATOMS if type(memo) is StepMemo and memo.is_constant else IMMUTABLE
    if kinds.issuperset(map(type, args)) and (not kwargs or kinds.issuperset(map(type, kwargs.values()))):
        return args, kwargs
    memo = {} if memo is None else memo
    if len(args) == 1 and not kwargs and type(args[0]) not in IMMUTABLE:
        return (copied(args[0], memo),), {}
    size = len(memo)
    memo[_TOGETHER] = None
    made = _copy_arguments(args, kwargs, memo)
    del memo[_TOGETHER]
    if _MET in memo:
        values = *(args or (None,)), *kwargs.values()
        return _with_functions(made, partial(_copy_arguments, args, kwargs, memo), values, memo, size)
    return made


def _copy_arguments(args: _Args, kwargs: dict[str, Any], memo: Memo) -> tuple[_Args, dict[str, Any]]:
    return (
        tuple([item if type(item) in _ATOMS else copy_one(item, memo) for item in args]),
        {name: copy_one(item, memo) for name, item in kwargs.items()} if kwargs else {},
    )


def copied_together(copy: Callable[[], _T], function: Any, memo: Memo) -> _T:
    """Return the result of `copy`, which calls `copy_one` for the values of a callable. It may run repeatedly."""
    size = len(memo)
    memo[_TOGETHER] = None
    return _with_functions(copy(), copy, (function,), memo, size)


def copy_one(value: Any, memo: Memo) -> Any:
    """Same as `copied`, for one of several values that are copied together. It can be a function."""
    return copy_item(memo, value) if type(value) in IMMUTABLE else copied(value, memo)


def copied_result(value: Any) -> Any:
    """Return the result of a function so that the function can no longer modify it.

    The result is copied if something else refers to it. The caller must hold it in exactly one local variable.
    """
    if type(value) in IMMUTABLE or (sys.getrefcount(value) <= _ONE_VARIABLE and owns_parts(value)):
        return value
    return copied(value)


# --- copies by type -----------------------------------------------------------------------------------------------


def _copy(value: Any, memo: Memo) -> Any:
    """Copy a value that is not immutable. Callers check this first, because that is most of the work."""
    known = memo.get(id(value), memo)
    if known is not memo:
        return known
    made = memo[id(value)] = (_COPIERS.get(type(value)) or _copier_of(type(value)))(value, memo)
    return made


def copy_item(memo: Memo, item: Any) -> Any:
    """Copy a part of a value that is being copied."""
    return item if type(item) in _ATOMS else _copy(item, memo)


def are_constant(values: Iterable[Any]) -> bool:
    """Whether none of the values needs a copy."""
    return all(_copier_of(kind) is share for kind in set(map(type, values)) - IMMUTABLE)


def share(value: Any, memo: Memo) -> Any:
    """Return a value that needs no copy."""
    if type(memo) is StepMemo and memo.is_constant and is_resource_class(type(value)) and not memo.is_constant(value):
        return copy_object(value, memo)
    return value


def _copy_list(value: list[Any], memo: Memo) -> list[Any]:
    if len(value) > _FEW and _ATOMS.issuperset(map(type, value)):
        return value.copy()
    made: list[Any] = []
    memo[id(value)] = made  # Register the copy first, because the list may contain itself.
    if len(value) > _FEW:
        made += _copy_all(value, memo)
    else:
        made += [item if type(item) in _ATOMS else _copy(item, memo) for item in value]
    return made


def _copy_dict(value: dict[Any, Any], memo: Memo) -> dict[Any, Any]:
    if len(value) > _FEW and _ATOMS.issuperset(map(type, value)) and _ATOMS.issuperset(map(type, value.values())):
        return value.copy()
    made: dict[Any, Any] = {}
    memo[id(value)] = made
    if len(value) > _FEW:
        made.update(zip(_copy_all(list(value), memo), _copy_all(list(value.values()), memo), strict=True))
        return made
    for key, item in value.items():
        made[key if type(key) in _ATOMS else _copy(key, memo)] = item if type(item) in _ATOMS else _copy(item, memo)
    return made


def _copy_tuple(value: tuple[Any, ...], memo: Memo) -> tuple[Any, ...]:
    if _ATOMS.issuperset(map(type, value)):
        return value
    if len(value) > _FEW:
        made = tuple(_copy_all(list(value), memo))
    else:
        made = tuple([item if type(item) in _ATOMS else _copy(item, memo) for item in value])
    # A tuple that contains itself through a list has already been copied here.
    if (known := memo.get(id(value))) is not None:
        return known  # type: ignore[no-any-return]
    return value if all(map(operator.is_, made, value)) else made


def _copy_set(value: set[Any], memo: Memo) -> set[Any]:
    if _ATOMS.issuperset(map(type, value)):
        return value.copy()
    made: set[Any] = set()
    memo[id(value)] = made
    made.update([copy_item(memo, item) for item in value])
    return made


def _copy_frozenset(value: frozenset[Any], memo: Memo) -> Any:
    if _ATOMS.issuperset(map(type, value)):
        return value
    items = [copy_item(memo, item) for item in value]
    return memo.get(id(value)) or frozenset(items)


def _copy_method(value: MethodType, memo: Memo) -> MethodType:
    function = copy_item(memo, value.__func__) if has_own_function(value) else value.__func__
    return MethodType(function, copy_item(memo, value.__self__))


def _copy_buffer(value: PickleBuffer, _: Memo) -> bytes | bytearray:
    return (bytes if value.raw().readonly else bytearray)(value.raw())


def _copy_view(value: memoryview, memo: Memo) -> Any:
    if type(memo) is SubmittedMemo and memo.is_pickled:
        with suppress(ValueError):  # It was released. Sending it names the argument.
            return memoryview(value.tobytes())
    return copy_object(value, memo)


def _copy_function(value: Any, memo: Memo) -> Any:
    if not values_of(value):
        return value
    if type(memo) is StepMemo and memo.is_constant is not None:
        return value if memo.is_constant(value) else rebuilt(value, partial(copy_item, memo), memo)
    if type(memo) is SubmittedMemo and memo.in_turn and (made := memo.in_turn(value, memo)) is not NotImplemented:
        return made
    leading = memo.get(_LEADING, ())
    if id(value) not in leading:
        memo.setdefault(_MET, []).append(value)
        return value
    # Its values are copied like arguments: one that cannot be copied is shared, without the object around it.
    is_inside = memo.pop(_INSIDE, memo) is None
    try:
        return rebuilt(value, lambda part: _copy(part, memo) if id(part) in leading else part, memo)
    finally:
        if is_inside:
            memo[_INSIDE] = None


def _copy_cell(value: CellType, memo: Memo) -> CellType:
    made = memo[id(value)] = CellType()
    if gc.get_referents(value):
        made.cell_contents = copy_item(memo, value.cell_contents)
    return made


_FEW = 20
"""Items of small lists and dicts are copied at once. Larger ones are first checked for mutable items."""


_Copier = Callable[[Any, Memo], Any]
_COPIERS: dict[type, _Copier] = {
    list: _copy_list,
    dict: _copy_dict,
    tuple: _copy_tuple,
    set: _copy_set,
    frozenset: _copy_frozenset,
    bytearray: lambda value, _: value.copy(),
    PickleBuffer: _copy_buffer,
    memoryview: _copy_view,
    MethodType: _copy_method,
    CopiedBy: lambda value, memo: value.copy(memo),
    CellType: _copy_cell,
    re.Match: share,
    **dict.fromkeys(FUNCTIONS, _copy_function),
    **dict.fromkeys((CodeType, GenericAlias, UnionType, TracebackType, property, classmethod, staticmethod), share),
}
_found_copiers: WeakKeyDictionary[type, _Copier] = WeakKeyDictionary()
derived.append(_found_copiers)


def _copier_of(kind: type) -> _Copier:
    found = _found_copiers.get(kind)
    if found is None:
        found = _found_copiers[kind] = _COPIERS.get(kind) or _find_copier(kind)
    return found


def _find_copier(kind: type) -> _Copier:
    """Choose the function that copies objects of a class, without importing its library."""
    package = package_of(kind)
    if (
        issubclass(kind, (type, Enum, ModuleType, StandIn))
        or package in ("typing", "weakref")
        or is_resource_class(kind)
    ):
        return share
    if is_handle_class(kind):
        return share  # A copy of a cluster would be another connection to it.
    if kind is Registration or (package, kind.__name__) == ("random", "SystemRandom"):
        return share
    if package == "pathlib" and issubclass(kind, PurePath):
        return share
    if any(base.__module__ == "_ctypes" for base in kind.__mro__):
        return _copy_ctypes
    return rules_of(kind).copy or copy_object


# --- many containers at once --------------------------------------------------------------------------------------
# All containers of a level are copied by a few calls of built-in functions, so no Python code runs for each of them.

_CONTAINERS = frozenset((list, dict, tuple, set))
_LEVELS = 6
_BELOW_LEVELS = 2
"""A key of the memo. It exists while the rest of a deeper value is copied item by item, as it may contain itself."""


def _copy_all(items: list[Any], memo: Memo, depth: int = 0) -> list[Any]:
    """Return the copies of many values. This is the same list if none of them needs one."""
    all_kinds = list(map(type, items))
    kinds = dict.fromkeys(all_kinds)
    mutable = [kind for kind in kinds if kind not in _ATOMS]
    if not mutable:
        return items
    if _BELOW_LEVELS in memo or len(mutable) > len(_CONTAINERS) or not _CONTAINERS.intersection(mutable):
        return [item if type(item) in _ATOMS else _copy(item, memo) for item in items]
    if depth == _LEVELS:
        memo[_BELOW_LEVELS] = None
        try:
            return _copy_all(items, memo)
        finally:
            memo.pop(_BELOW_LEVELS, None)
    if len(kinds) == 1:
        return _copy_alike(items, memo, depth)
    made = items
    for kind in mutable:
        places = list(compress(count(), map(operator.is_, all_kinds, repeat(kind))))
        alike = list(map(items.__getitem__, places))
        if (copies := _copy_alike(alike, memo, depth)) is not alike:
            made = items.copy() if made is items else made
            deque(map(made.__setitem__, places, copies), 0)
    return made


def _copy_alike(items: list[Any], memo: Memo, depth: int) -> list[Any]:
    """Like `_copy_all`, for values of one type. Containers are made after their parts, so none is seen incomplete."""
    kind = type(items[0])
    if kind not in _CONTAINERS or len(items) <= _FEW:
        return [_copy(item, memo) for item in items]
    addresses = list(map(id, items))
    by_address = dict(zip(addresses, items, strict=True))
    for known in by_address.keys() & memo.keys():
        del by_address[known]
    new = list(by_address.values())
    if kind is dict and not _ATOMS.issuperset(map(type, chain.from_iterable(new))):
        return [_copy(item, memo) for item in items]
    copies: Iterable[Any]
    if (
        _ATOMS.issuperset(map(type, _parts_of(new, kind)))
        or (parts := _copy_all(old := [*_parts_of(new, kind)], memo, depth + 1)) is old
    ):
        if kind is tuple and len(new) == len(items):
            return items
        copies = new if kind is tuple else map(kind.copy, new)
    elif kind is dict:
        copies = map(dict, map(zip, new, repeat(iter(parts))))
    else:
        copies = map(kind, map(islice, repeat(iter(parts)), map(len, new)))
    # A container that is also a part of its parts has a copy by now.
    made = list(map(memo.setdefault, by_address, copies))
    return made if len(new) == len(items) else list(map(memo.__getitem__, addresses))


def _parts_of(containers: list[Any], kind: type) -> Iterable[Any]:
    return chain.from_iterable(map(dict.values, containers) if kind is dict else containers)


# --- objects, as pickle restores them -----------------------------------------------------------------------------

_INSIDE = 0
"""A key of the memo, and no address. It exists while the parts of an object are copied."""
ORIGINALS = 1
"""A key of the memo. Its list keeps temporary objects alive, so that no other object gets their address."""
_MEANT_TO_BE_SHARED = frozenset(
    ("_thread", "threading", "_queue", "queue", "_asyncio", "asyncio", "concurrent", "multiprocessing")
)
"""The packages of locks, events and queues."""


def copy_object(value: Any, memo: Memo) -> Any:
    """Copy any object. If a part of it cannot be copied, such as the lock of a queue, share the whole object."""
    if has_finalizer(value):
        return value
    in_turn = memo.in_turn if type(memo) is SubmittedMemo and hasattr(type(value), "__next__") else None
    if in_turn is not None and (made := in_turn(value, memo)) is not NotImplemented:
        return made
    if _INSIDE in memo:
        return _rebuild(value, memo)
    size = len(memo)
    memo[_INSIDE] = None
    try:
        return _rebuild(value, memo)
    except Exception as error:  # noqa: BLE001 - copying runs code of the value's class
        return _uncopied(value, memo, size, f"{type(error).__name__}: {error!s:.200}")
    finally:
        memo.pop(_INSIDE, None)


def _uncopied(value: Any, memo: Memo, size: int, reason: str) -> Any:
    """Share a value, and forget the copies of its parts, which may be incomplete."""
    while len(memo) > size:
        memo.popitem()
    memo[id(value)] = value
    if type(memo) is StepMemo and str(type(value).__module__).partition(".")[0] not in _MEANT_TO_BE_SHARED:
        memo.uncopied += ((value, reason),)
    return value


def is_rebuilt(kind: type) -> bool:
    """Whether the objects of a class are copied as pickle would, and not by a rule of their own."""
    return _copier_of(kind) is copy_object


def reduce_object(value: Any) -> Any:
    """Return what `__reduce_ex__` returns, or the reducer that replaces it."""
    kind = type(value)
    reducer = _VIEWS.get(kind) or reducer_of(kind) or copyreg.dispatch_table.get(kind)
    reduced = NotImplemented if reducer is None else reducer(value)
    return value.__reduce_ex__(5) if reduced is NotImplemented else reduced


_VIEWS: dict[type, Callable[[Any], Any]] = {
    MappingProxyType: lambda view: (MappingProxyType, (dict(view),)),
    type({}.keys()): lambda view: (dict.keys, (dict.fromkeys(view),)),
    type({}.values()): lambda view: (dict.values, (dict(enumerate(view)),)),
    type({}.items()): lambda view: (dict.items, (dict(view),)),
}
"""Only cloudpickle can send them."""


def _rebuild(value: Any, memo: Memo) -> Any:
    """Do what pickling and unpickling do. The steps are those of `pickle._Pickler.save_reduce`."""
    reduced = reduce_object(value)
    if isinstance(reduced, str):
        return value  # It is pickled by name.
    make, args, state, items, pairs, set_own_state = reduced + (None,) * (6 - len(reduced))
    items, pairs = items and list(items), pairs and list(pairs)
    memo[ORIGINALS].append((value, reduced, items, pairs))
    if type(make) not in IMMUTABLE:
        make = _copy(make, memo)
    args = _copy_tuple(args, memo)
    if id(value) in memo:
        return memo[id(value)]  # It is one of its own arguments.
    made = memo[id(value)] = make(*args)
    if items:
        add_items(made, _copy_list(items, memo))
    for key, item in pairs or ():
        made[copy_item(memo, key)] = copy_item(memo, item)
    if state is not None:
        (set_own_state or set_state)(made, state if type(state) in _ATOMS else _copy(state, memo))
    if isinstance(value, BaseException) and made is not value:
        causes = copy_item(memo, value.__cause__), copy_item(memo, value.__context__)
        set_chain(made, *causes, value.__suppress_context__, value.__traceback__)
    return made


def add_items(made: Any, items: list[Any]) -> None:
    """Give an object its items as pickle does."""
    if items and hasattr(type(made), "extend"):
        made.extend(items)
    else:
        for item in items:
            made.append(item)


def _copy_ctypes(value: Any, memo: Memo) -> Any:
    return value if is_shared_ctypes(value) else copy_object(value, memo)


# --- functions that lead to copies --------------------------------------------------------------------------------
# Only a complete copy shows which functions these are. Few values have any, and those are copied a second time.

_MET = 3
"""A key of the memo. Its list has the functions that were shared, although they have values of their own."""
_LEADING = 4
"""A key of the memo. See `leading_to`."""
_TOGETHER = 5
"""A key of the memo. It exists while more values will follow, to which the functions can lead too."""


def _with_functions(made: _T, copy: Callable[[], _T], values: _Args, memo: Memo, size: int) -> _T:
    """Repeat a copy until none of its functions leads to the original of a part.

    Args:
        size: That of the memo before the copy.
    """

    def is_copied(address: int) -> bool:
        # The search must pass through the copies of functions, whose other values can have got a copy since.
        return address in memo and id(memo[address]) != address and type(memo[address]) not in FUNCTIONS

    leading: set[int] = set()
    met: list[Any] = []
    originals = memo.get(ORIGINALS, [])
    try:
        while True:
            met += memo.pop(_MET, ())
            found = functions_to_copy(met, values, is_copied)
            if found <= leading:
                return made
            leading |= found
            while len(memo) > size:
                memo.popitem()
            memo.update({ORIGINALS: originals, _LEADING: leading, _TOGETHER: None})
            made = copy()
    finally:
        memo.pop(_LEADING, None)
        memo.pop(_TOGETHER, None)


def functions_to_copy(functions: list[Any], values: _Args, is_copied: Callable[[int], bool]) -> set[int]:
    """Return `leading_to` for the functions in some arguments.

    The first argument can be the function that a step calls. Its variables belong to the node, so it is left out.
    """
    called = user_function(values[0])
    others = [function for function in functions if function is not called or type(values[0]) is MethodType]
    return leading_to(is_copied, others)


# --- whether a value needs no copy --------------------------------------------------------------------------------


def has_other_holders(value: Any) -> bool:
    """Whether something else refers to a value. The caller must hold it in exactly one local variable."""
    return sys.getrefcount(value) > _ONE_VARIABLE


def owns_parts(value: Any, depth: int = 0) -> bool:
    """Return whether it is certain that nothing else refers to any mutable part of a value."""
    kind = type(value)
    if kind is list or kind is tuple or kind is set or kind is frozenset:
        if IMMUTABLE.issuperset(map(type, value)):
            return True
    elif kind is dict:
        if IMMUTABLE.issuperset(map(type, value.values())) and IMMUTABLE.issuperset(map(type, value)):
            return True
    elif (copier := _copier_of(kind)) is share:
        return True
    elif getweakrefcount(value):
        return False
    elif (is_sole_owner := rules_of(kind).is_sole_owner) is not None:
        return is_sole_owner(value)
    elif copier is not copy_object or not _shows_parts(kind):
        return False
    if depth > _DEEPEST:
        return False
    if kind in _CONTAINERS and len(value) > _FEW:
        return _owns_many_parts(value, depth)
    parts = gc.get_referents(value)
    # By index, because the reference counts are read in place.
    for i in range(len(parts)):
        if type(parts[i]) in IMMUTABLE:
            continue
        if sys.getrefcount(parts[i]) > ONE_PLACE + 1:
            if not _is_constant(parts[i]):
                return False
        elif not owns_parts(parts[i], depth + 1):
            return False
    return True


def _owns_many_parts(value: Any, depth: int) -> bool:
    """Like `owns_parts`, level by level, so that no Python code runs for each container or plain object."""
    level = [value]
    for inner_depth in range(depth + 1, _DEEPEST):
        level, kinds = _mutable_parts(level)
        if not level:
            return True
        if max(map(sys.getrefcount, level)) > _MAPPED_ONCE + 1:
            is_shared = [references > _MAPPED_ONCE + 1 for references in map(sys.getrefcount, level)]
            # Each only once, because all items of a loop can have one large frozenset.
            shared = {id(part): part for part in compress(level, is_shared)}
            if not all(map(_is_constant, shared.values())):
                return False
            level = list(compress(level, map(operator.not_, is_shared)))
        if kinds <= {list, tuple} and IMMUTABLE.issuperset(map(type, chain.from_iterable(level))):
            return True  # Listing the items of the last level would touch each of them twice more.
        if not kinds <= {list, dict, tuple} and any(map(getweakrefcount, level)):
            return False
        if special := {kind for kind in kinds - _CONTAINERS if not is_plain_class(kind)}:
            if not all(owns_parts(part, inner_depth) for part in level if type(part) in special):
                return False
            level = [part for part in level if type(part) not in special]
    return False


def _mutable_parts(values: list[Any]) -> tuple[list[Any], set[type]]:
    """Return the direct parts of some values, except those that copies share, and the types of these parts."""
    parts = gc.get_referents(*values)
    kinds = set(map(type, parts))
    mutable = {kind for kind in kinds - IMMUTABLE if _copier_of(kind) is not share}
    if not mutable:
        return [], mutable
    if mutable == kinds:
        return parts, mutable
    return list(compress(parts, map(mutable.__contains__, map(type, parts)))), mutable


def _is_constant(value: Any) -> bool:
    """Whether a value may have other holders. Tuples such as `(0, 0)` belong to the code that names them."""
    if type(value) is tuple or type(value) is frozenset:
        return are_immutable(value)
    return _copier_of(type(value)) is share


def is_plain_class(kind: type) -> bool:
    """Whether the objects of a class consist of what the garbage collector finds in them."""
    return _copier_of(kind) is copy_object and rules_of(kind).is_sole_owner is None and _shows_parts(kind)


def _shows_parts(kind: Any) -> bool:
    """Whether the garbage collector knows all parts of an object. Classes with hidden parts define their pickling."""
    return kind in OPEN_CONTAINERS or bool(
        kind.__reduce_ex__ is object.__reduce_ex__
        and kind.__reduce__ is object.__reduce__
        # Those of pydantic's models and of frozen dataclasses return their slots.
        and (
            kind.__getstate__ is object.__getstate__ or module_of(kind.__getstate__) in ("pydantic.main", "dataclasses")
        )
        and (issubclass(kind, tuple) or not hasattr(kind, "__getnewargs__"))
    )


_DEEPEST = 50
OPEN_CONTAINERS = frozenset((Counter, defaultdict, deque, SimpleNamespace))
"""They define their pickling, but have no hidden parts."""


def _references(value: Any) -> int:
    return sys.getrefcount(value)


def _of_one_variable() -> int:
    value: list[Any] = []
    return _references(value)


def _of_one_place() -> int:
    value: list[Any] = [[]]
    return sys.getrefcount(value[0])


# Measure this value, because the number of references that a call adds depends on the version of Python.
_ONE_VARIABLE = _of_one_variable()
ONE_PLACE = _of_one_place()
_MAPPED_ONCE = max(map(sys.getrefcount, [list[Any]()]))
