"""Take apart the objects that plain pickle would change silently. Copies and packed values both use these rules.

A reducer returns what `__reduce__` returns. Pickles name the public functions of this module that restore objects.
"""

from __future__ import annotations

import builtins
import copyreg
import ctypes
import importlib
import itertools
import os
import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Set
from contextlib import suppress
from contextvars import ContextVar
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from inspect import GEN_CREATED, getattr_static, getgeneratorstate
from types import FunctionType, GeneratorType, MemberDescriptorType, MethodType, SimpleNamespace
from typing import Any
from weakref import WeakKeyDictionary, finalize

from msgspec import Struct

from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.inspection.compiled import may_be_compiled_function, name_of_compiled, name_without_module
from mpreg_lab.values.inspection.dropped_attributes import is_unknown_to_base, may_drop_attributes
from mpreg_lab.values.inspection.libraries import is_library, is_variable_of_module, module_of, own_variable
from mpreg_lab.workflow.steps.notices import NoticeKind

from .class_rules import derived, registration_of, rules_of
from .finalizers import detach_finalizers, may_register_finalizer
from .handles import is_connection_class, is_resource_class, reduce_resource
from .step_warnings import warn_of_step

Reducer = Callable[[Any], Any]
"""Returns NotImplemented for an object that pickle restores correctly."""


class CopyWarning(UserWarning):
    """A step has received a copy where plain Python passes the object itself, or the object instead of a copy."""


def reducer_of(kind: type) -> Reducer | None:
    """Return the reducer for objects of a class. None if pickle restores them correctly."""
    try:
        return _reducers[kind]
    except KeyError:
        found = _reducers[kind] = _find_reducer(kind)
        return found


class CarefulPickler(pickle.Pickler):
    """A pickler that applies the reducers."""

    def reducer_override(self, obj: Any) -> Any:
        reducer = reducer_of(type(obj))
        return NotImplemented if reducer is None else reducer(obj)


_PLACES = [generator.place for generator in GLOBAL_GENERATORS.values() if generator.place is not None]


def library_generators() -> dict[tuple[str, str], Any]:
    """Return the random generators behind functions such as `random.randint` and `numpy.random.normal`, by place.

    They are neither copied nor sent, because all calls would return the same numbers.
    """
    found = {place: _generator_in(sys.modules.get(place[0]), place[1]) for place in _PLACES}
    return {place: generator for place, generator in found.items() if generator is not None}


def _generator_in(module: Any, name: str) -> Any:
    """Its variable is private. The public function can be a mock, so it is the second choice."""
    return getattr(module, name, None) or getattr(getattr(module, "random", None), "__self__", None)


def loses_attributes(kind: type) -> bool:
    """Whether `__reduce_ex__` omits attributes that a copy has."""
    return issubclass(kind, (Counter, defaultdict)) or rules_of(kind).loses_attributes


def lost_attributes(value: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return these attributes. The others of a masked array only hold its mask and its fill value, or are caches."""
    named, slots = attributes_of(value)
    if "_hardmask" in named:
        named = {name: item for name, item in named.items() if name == "_hardmask" or not name.startswith("_")}
    return named, slots


def _variable(module: str, name: str) -> Any:
    find = _generator_in if (module, name) in _PLACES else getattr
    return find(importlib.import_module(module), name)


_reducers: WeakKeyDictionary[type, Reducer | None] = WeakKeyDictionary()
derived.append(_reducers)
_GENERATORS = frozenset(
    (("random", "Random"), ("numpy.random.mtrand", "RandomState"), ("numpy.random.bit_generator", "BitGenerator"))
)
PICKLING = ("__reduce_ex__", "__reduce__", "__getnewargs_ex__", "__getnewargs__", "__getstate__", "__setstate__")


def registered_reducer(kind: type) -> Reducer | None:
    """Return the function in `copyreg` for a class, except that of tblib, which Dask registers for all exceptions."""
    found = copyreg.dispatch_table.get(kind)
    return None if found is None or getattr(found, "__module__", "") == "tblib.pickling_support" else found


def _find_reducer(kind: type) -> Reducer | None:
    if registration_of(kind) is not None and (own := rules_of(kind).reduce) is not None:
        return own
    if (kind.__module__, kind.__name__) == ("numpy", "ufunc"):
        return _reduce_ufunc
    if kind.__module__ == "IPython.core.autocall" and kind.__name__.endswith("ExitAutocall"):
        return _reduce_exit
    if registered_reducer(kind) is not None or issubclass(kind, type):
        return None
    if is_connection_class(kind):
        return _refuse_connection
    if issubclass(kind, BaseException):
        return reduce_exception
    if issubclass(kind, Enum):
        return _reduce_member if kind.__reduce_ex__.__module__ == "enum" else None
    if kind is finalize or is_resource_class(kind):
        return reduce_resource
    if may_register_finalizer(kind):
        return _reduce_without_finalizers
    if kind is object:
        return _reduce_sentinel
    if kind is NAMED_SENTINEL:
        return _reduce_named_sentinel
    if kind is itertools.count:
        return reduce_count
    if kind is MethodType:
        return _reduce_method
    if kind is GeneratorType:
        return _reduce_iteration
    if (
        issubclass(kind, Struct)
        and hasattr(kind, "__post_init__")
        and not is_library(kind.__module__)
        and not overrides(kind, Struct, PICKLING)
    ):
        return _reduce_struct
    if is_generator_class(kind):
        return partial(_reduce_with_dropped, _reduce_generator) if may_drop_attributes(kind) else _reduce_generator
    if (of_library := rules_of(kind).reduce) is not None:
        return of_library
    if may_be_compiled_function(kind):
        return reduce_compiled
    if native := next((base for base in kind.__mro__ if base in _NATIVE), None):
        is_changed = native in (Counter, defaultdict) or overrides(kind, native, _CONSTRUCTION)
        if kind is not defaultdict and is_changed and not overrides(kind, native, PICKLING):
            return partial(_reduce_subclass, native)
    elif is_library(kind.__module__) and kind.__eq__ is object.__eq__ and not overrides(kind, object, PICKLING):
        variables = getattr(sys.modules.get(kind.__module__), "__dict__", {}).copy().items()
        if markers := [name for name, value in variables if type(value) is kind and is_stateless(value)]:
            return partial(_reduce_marker, markers)
    reducer = reduce_again if not native and has_own_state(kind) else None
    return partial(_reduce_with_dropped, reducer) if may_drop_attributes(kind) else reducer


def _reduce_without_finalizers(value: Any) -> Any:
    reduced = value.__reduce_ex__(5)
    if isinstance(reduced, str):
        return reduced
    make, args, state, items, pairs, set_own_state = (*reduced, None, None, None, None)[:6]
    return make, args, (state, set_own_state), items, pairs, set_without_finalizers


def set_without_finalizers(value: Any, parts: tuple[Any, Any]) -> None:
    """Restore the state of a copy. The finalizers that it has registered would clean up the files of the original."""
    state, set_own_state = parts
    if state is not None:
        (set_own_state or set_state)(value, state)
    detach_finalizers(value)


def _reduce_exit(_: object) -> Any:
    """IPython's `exit` and `quit` need its shell. In a step, they do what they do in a script."""
    return _variable, ("sys", "exit")


def has_own_state(kind: type) -> bool:
    """Whether the user has written `__getstate__`, and the class is otherwise pickled as usual."""
    method: Any = kind.__getstate__
    return (
        type(method) is FunctionType and not is_library(method.__module__) and not overrides(kind, object, PICKLING[:4])
    )


def reduce_again(value: Any) -> Any:
    """Take apart an object that may be a copy. With `del state["lock"]`, its `__getstate__` works only once."""
    try:
        return value.__reduce_ex__(5)
    except KeyError, AttributeError:
        new = copyreg.__newobj__  # type: ignore[attr-defined]
        return new, (type(value),), attributes_of(value), None, None, set_attributes


def overrides(kind: type, base: type, names: tuple[str, ...]) -> bool:
    """Whether a subclass replaces one of these methods. Those that `namedtuple` generates do not count."""
    owners = [owner for owner in kind.__mro__ if owner not in base.__mro__ and "_fields" not in vars(owner)]
    return any(name in vars(owner) for owner in owners for name in names)


def _reduce_iteration(generator: Any) -> Any:
    """Take apart a new iterator over an array of a library, as in `zip(table.city, table.km)` with texts."""
    if generator.__name__ != "__iter__" or getgeneratorstate(generator) != GEN_CREATED:
        return NotImplemented
    frame = generator.gi_frame
    whole = frame.f_locals.get("self")
    is_own_iteration = getattr(getattr(type(whole), "__iter__", None), "__code__", None) is frame.f_code
    if is_own_iteration and hasattr(type(whole), "__array__") and is_library(frame.f_globals.get("__name__")):
        return iter, (whole,)
    return NotImplemented


def _reduce_method(method: MethodType) -> Any:
    """Pickle looks up a method by the name of its function. That can be "<lambda>", or that of an override."""
    function, owner = method.__func__, method.__self__
    found = getattr_static(owner, function.__name__, None) if type(function) is FunctionType else function
    is_found = (found.__func__ if type(found) is classmethod else found) is function
    return NotImplemented if is_found else (_bound, (function, owner))


def _bound(function: Any, owner: Any) -> MethodType:
    return MethodType(function, owner)


def reduce_compiled(function: Any) -> Any:
    """Refer to a compiled function by its name, unless pickle can handle it."""
    # Nodes replace `os.system` to capture its output. Pickle would name the original, `posix.system`.
    name = "os:system" if function is os.system else name_of_compiled(function)
    if name is None:
        return NotImplemented
    from pkgutil import resolve_name  # Few programs need it.

    return resolve_name, (name,)


def _reduce_ufunc(function: Any) -> Any:
    """Those of SciPy have no module. Pickle would take any that has imported them, even the user's program."""
    name = name_without_module(function)
    if name is None:
        registered = registered_reducer(type(function))
        return NotImplemented if registered is None else registered(function)
    from pkgutil import resolve_name  # as in `reduce_compiled`

    return resolve_name, (name,)


def reduce_count(counter: Any) -> Any:
    """Python 3.14 cannot pickle an `itertools.count`, which each chart of matplotlib with categories has."""
    numbers = repr(counter).removeprefix("count(").removesuffix(")").split(", ")
    try:
        return itertools.count, tuple([int(text) if text.lstrip("-").isdigit() else float(text) for text in numbers])
    except ValueError:  # It counts other numbers, such as fractions.
        return counter.__reduce_ex__(5)


def _reduce_struct(value: Struct) -> Any:
    """Pickle calls the constructor, so `__post_init__` would convert the fields a second time."""
    return new_struct, (type(value),), attributes_of(value), None, None, set_attributes


def new_struct(kind: type[Struct]) -> Any:
    """Create a struct whose fields are unset. It has no `__new__`, so this calls what `object.__new__` would."""
    signature = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object, ctypes.c_ssize_t)
    return signature(("PyType_GenericAlloc", ctypes.pythonapi))(kind, 0)


def _refuse_connection(_: Any) -> Any:
    raise TypeError("only the number of its file would be sent. Use a queue of multiprocessing.Manager()")


# --- objects that are compared by identity ------------------------------------------------------------------------


def is_stateless(value: Any) -> bool:
    """Whether an object has nothing but its class and its identity."""
    try:
        return bool(object.__reduce_ex__(value, 5)[1:] == ((type(value),), None, None, None))
    except Exception:  # noqa: BLE001 - runs code of the value's class
        return False


def _reduce_marker(names: list[str], value: Any) -> Any:
    """Refer to a marker of a library, such as `dataclasses.MISSING`, by its name."""
    module = type(value).__module__
    return next(((_variable, (module, name)) for name in names if _variable(module, name) is value), NotImplemented)


NAMED_SENTINEL: Any = getattr(builtins, "sentinel", None)
"""A class of Python 3.15. None in earlier versions."""
_sentinels: dict[bytes, object] = {}
_tokens: dict[int, bytes] = {}
_FEW_SENTINELS = 4096


def _reduce_sentinel(value: object) -> Any:
    """Give an `object()` a name, so that each process has one object for it."""
    if id(value) not in _tokens and (variable := own_variable(value)) is not None:
        return _variable, variable  # Each process that imports the module creates one.
    return sentinel, (token_of(value),)


def _reduce_named_sentinel(value: Any) -> Any:
    if is_variable_of_module(value):
        return NotImplemented
    return named_sentinel, (token_of(value), value.__module__, value.__name__, repr(value))


def named_sentinel(token: bytes, module: str, name: str, text: str) -> object:
    """Return the `sentinel` of this process that has this token."""
    made = NAMED_SENTINEL(name, repr=text)
    made.__module__ = module
    return sentinel(token, made)


def token_of(value: object) -> bytes:
    """Return the name under which `sentinel` finds an object, or its one copy in another process."""
    token = _tokens.get(id(value)) or _tokens.setdefault(id(value), os.urandom(16))
    sentinel(token, value)
    return token


def sentinel(token: bytes, value: object = None) -> object:
    """Return the object of this process that has this name. If there is none, `value` or a new `object()` gets it."""
    found = _sentinels.get(token)
    if found is None:
        found = _sentinels.setdefault(token, value or object())
        _tokens[id(found)] = token
        if len(_sentinels) >= _FEW_SENTINELS and len(_sentinels).bit_count() == 1:
            _forget_unused_sentinels()
    return found


def _forget_unused_sentinels() -> None:
    """They do not support weak references."""
    unused = {b"": object()}
    for token in tuple(_sentinels):
        if sys.getrefcount(_sentinels.get(token)) == sys.getrefcount(unused.get(b"")):
            _tokens.pop(id(_sentinels.get(token)), None)
            _sentinels.pop(token, None)


restored_generators: ContextVar[list[Any] | None] = ContextVar("mpreg_generators", default=None)
"""A list that collects the random generators that are copied or unpickled."""


arrivals = 0
"""How many other generators this process has restored, such as those of registered functions."""


def is_generator_class(kind: type) -> bool:
    """Whether objects of a class are random generators with a state, so that their copies draw equal numbers."""
    if rules_of(kind).generator_state is not None:
        return True
    names = {(base.__module__, base.__name__) for base in kind.__mro__}
    return not _GENERATORS.isdisjoint(names) and ("random", "SystemRandom") not in names


def _reduce_generator(generator: Any) -> Any:
    for place, known in library_generators().items():
        if known is generator:
            return _variable, place
    reduced = generator.__reduce_ex__(5)
    return (*reduced, None, None, set_generator_state) if len(reduced) == 3 else reduced


def set_generator_state(generator: Any, state: Any) -> None:
    """Restore the state of a random generator."""
    global arrivals  # one number for the process
    generator.__setstate__(state)
    if (restored := restored_generators.get()) is not None:
        restored.append(generator)
    else:
        arrivals += 1


def _reduce_member(member: Enum) -> Any:
    """Refer to a member by its name. Its value may not be equal to a copy of itself."""
    kind = type(member)
    return (getattr, (kind, member._name_)) if getattr(kind, str(member._name_), None) is member else NotImplemented


# --- subclasses of built-in classes -------------------------------------------------------------------------------
# Pickle passes the content of such an object to the constructor and the methods of the subclass. They may expect other
# arguments, or convert the content a second time.

_IMMUTABLE_BASES = (int, float, complex, str, bytes, tuple, frozenset, Decimal, date, datetime, time, timedelta)
_NATIVE = frozenset((*_IMMUTABLE_BASES, list, set, deque, dict, OrderedDict, defaultdict, Counter))
_CONSTRUCTION = ("__new__", "__init__", "__setitem__", "__setattr__", "__iter__", "append", "extend", "items")


def _reduce_subclass(native: Any, value: Any) -> Any:
    if type(value) is Counter and not vars(value):
        return NotImplemented
    items = None
    if issubclass(native, dict):
        items = list(native.items(value))
    elif native not in _IMMUTABLE_BASES:
        items = list(native.__iter__(value))
    setting = value.default_factory if native is defaultdict else value.maxlen if native is deque else None
    # `self.__dict__ = self` makes the items of a dict its attributes.
    attributes = True if getattr(value, "__dict__", None) is value else attributes_of(value)
    args = type(value), native, *content_of(native, value)
    return new_subclass, args, (native, items, setting, attributes), None, None, fill_subclass


def content_of(native: Any, value: Any) -> tuple[Any, ...]:
    """Return the arguments for the `__new__` of a built-in base class that give an object its content."""
    if native is frozenset:
        return (list(frozenset.__iter__(value)),)
    if native not in _IMMUTABLE_BASES:
        return ()
    return tuple(native.__getnewargs__(value) if hasattr(native, "__getnewargs__") else native.__reduce__(value)[1])


def attributes_of(value: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the attributes in the `__dict__` of an object, and those in its slots."""
    return dict(vars(value)) if type(value).__dictoffset__ else {}, slots_of(value)


def slots_of(value: Any) -> dict[str, Any]:
    """Return those slots of an object that have a value."""
    slots = {}
    for owner in type(value).__mro__:
        for name, slot in vars(owner).copy().items() if "__slots__" in vars(owner) else ():
            if type(slot) is MemberDescriptorType:
                with suppress(AttributeError):
                    slots[name] = slot.__get__(value)
    return slots


def new_subclass(kind: type, native: Any, *args: Any) -> Any:
    """Create an object of a subclass with the constructor of its built-in base."""
    return native.__new__(kind, *args)


def fill_subclass(value: Any, state: tuple[Any, Any, Any, Any]) -> None:
    """Restore the items and attributes of an object without calling methods of its own class."""
    native, items, setting, attributes = state
    if native is deque:
        deque.__init__(value, items, setting)
    elif isinstance(value, dict):
        for key, item in items:
            native.__setitem__(value, key, item)
        if native is defaultdict:
            object.__setattr__(value, "default_factory", setting)
    elif items is not None:
        native.__init__(value, items)
    if attributes is True:
        object.__setattr__(value, "__dict__", value)
    else:
        set_attributes(value, attributes)


def set_attributes(value: Any, attributes: tuple[dict[str, Any], dict[str, Any]]) -> None:
    """Restore the `__dict__` and the slots of an object."""
    named, slots = attributes
    if named:
        vars(value).update(named)
    for name, item in slots.items():
        getattr(type(value), name).__set__(value, item)


# --- attributes that a base class does not pickle -----------------------------------------------------------------


def may_have_dropped(kind: type) -> bool:
    """Whether `dropped_attributes` can find any for objects of a class."""
    reducer = reducer_of(kind)
    return type(reducer) is partial and reducer.func is _reduce_with_dropped


def dropped_attributes(value: Any, reduced: Any) -> dict[str, Any]:
    """Return the attributes of an object that are missing in the result of its inherited `__reduce_ex__`."""
    named, slots = attributes_of(value)
    state = reduced[2] if len(reduced) > 2 and type(reduced[2]) is dict else {}
    kind: Any = type(value)
    return {
        name: item for name, item in (named | slots).items() if name not in state and is_unknown_to_base(kind, name)
    }


def _reduce_with_dropped(reducer: Reducer | None, value: Any) -> Any:
    reduced = value.__reduce_ex__(5) if reducer is None else reducer(value)
    return reduced if isinstance(reduced, str) else with_attributes(reduced, dropped_attributes(value, reduced))


def with_attributes(reduced: tuple[Any, ...], dropped: dict[str, Any]) -> tuple[Any, ...]:
    """Extend the result of `__reduce_ex__`, so that it also restores some attributes that it leaves out."""
    if not dropped:
        return reduced
    make, args, state, items, pairs, set_own_state = (*reduced, None, None, None, None)[:6]
    lost = [name for name, item in dropped.items() if _cannot_be_pickled(item)]
    kept = {name: item for name, item in dropped.items() if name not in lost}
    return make, args, (state, set_own_state, kept, lost), items, pairs, set_with_dropped


def added_attributes(value: Any, of_library: Set[str]) -> dict[str, Any]:
    """Return what a program has set on an object of a library, as in `table.unit = "mm"`.

    It can hide a method, as `table.info = "raw"` does. Other names of the class are those of caches.

    Args:
        of_library: The attributes that the library sets itself.
    """
    if vars(value).keys() <= of_library:
        return {}
    kind = type(value)
    return {
        name: item
        for name, item in vars(value).copy().items()
        if name not in of_library and (not hasattr(kind, name) or type(getattr_static(kind, name)) is FunctionType)
    }


def _cannot_be_pickled(value: Any) -> bool:
    try:
        pickle.Pickler(SimpleNamespace(write=bool), 5, buffer_callback=lambda _: None).dump(value)
    except pickle.PicklingError, AttributeError:  # A function or a class has no name, and is sent as code.
        return False
    except Exception:  # noqa: BLE001 - runs code of the value's class
        return True
    return False


def set_with_dropped(value: Any, parts: tuple[Any, Any, dict[str, Any], list[str]]) -> None:
    """Restore the state of an object, and the attributes that it lacks. Warn about those that could not be pickled."""
    state, set_own_state, kept, lost = parts
    if state is not None:
        (set_own_state or set_state)(value, state)
    for name, item in kept.items():
        # Not `object.__setattr__`, which refuses a class whose base has its own in C, such as a frozen struct.
        if type(slot := getattr(type(value), name, None)) is MemberDescriptorType:
            slot.__set__(value, item)
        else:
            vars(value)[name] = item
    named, slots = attributes_of(value)
    if is_library(module_of(type(value))):
        remedy = ". Keep its value in a variable of its own"
    else:
        remedy = (
            " and which its base class leaves out. Define __getstate__ and __setstate__, or create the object in the "
            "function"
        )
    for name in [name for name in lost if name not in named and name not in slots]:
        warn_of_step(
            NoticeKind.INCOMPLETE_COPY,
            (type(value).__qualname__, name),
            f"the copy of a {type(value).__qualname__} lacks the attribute {name!r}, which cannot be pickled" + remedy,
            CopyWarning,
        )


def set_state(made: Any, state: Any) -> None:
    """Restore the state of an object as pickle does."""
    # Not `hasattr(made, ...)`: a `__getattr__` would run before the object has its attributes.
    if hasattr(type(made), "__setstate__"):
        made.__setstate__(state)
        return
    named, slots = state if isinstance(state, tuple) and len(state) == 2 else (state, None)
    if named:
        vars(made).update(named)
    for name, item in (slots or {}).items():
        setattr(made, name, item)


# --- exceptions ---------------------------------------------------------------------------------------------------


def reduce_exception(error: BaseException) -> Any:
    """Take apart an exception, without its traceback and its causes."""
    make, args, state = exception_parts(error)
    return make, args, state, None, None, set_exception_state


def exception_parts(error: BaseException) -> tuple[Any, Any, Any]:
    """Return the function, arguments and state that restore the exception."""
    reduced = error.__reduce_ex__(5)
    make, args = reduced[0], reduced[1]
    state: Any = reduced[2] if len(reduced) > 2 else None
    cls = type(error)
    silent = cls.__reduce__ is _native(cls).__reduce__ and cls.__reduce_ex__ is object.__reduce_ex__
    if make is cls and silent:
        # The class does not define its pickling. Python would call its __init__ with the arguments of super().__init__,
        # which can be too few, or result in a message such as "cannot open cannot open x".
        return _new_error, (cls, *args), _with_slots(error, state)
    return make, args, state


def set_exception_state(error: BaseException, state: Any) -> None:
    """Restore the attributes of an exception."""
    if state is not None and type(error).__setstate__ is BaseException.__setstate__:
        # Bypass __setattr__, because that of a frozen dataclass raises an error.
        for name, value in state.items():
            BaseException.__setattr__(error, name, value)
    elif state is not None:
        error.__setstate__(state)


def set_chain(error: BaseException, cause: Any, context: Any, suppress_context: bool, traceback: Any) -> None:
    """Restore where and why an exception was raised."""
    put = BaseException.__setattr__
    put(error, "__cause__", cause)
    put(error, "__context__", context)
    put(error, "__suppress_context__", suppress_context)
    put(error, "__traceback__", traceback)


def _with_slots(error: BaseException, state: dict[str, Any] | None) -> dict[str, Any] | None:
    """Add the values of slots to the state, which BaseException.__reduce__ omits, such as the name of a NameError."""
    more = attributes_of(error)[1]
    if isinstance(error, (NameError, AttributeError)):
        more["name"] = error.name
    return {**(state or {}), **more} or state


def _new_error(cls: type[BaseException], *args: Any) -> BaseException:
    native = _native(cls)
    error = native.__new__(cls, *args)
    native.__init__(error, *args)
    return error


def _native(cls: type[BaseException]) -> type[BaseException]:
    """Return the built-in class that determines the memory layout."""
    while cls.__module__ != "builtins":
        assert cls.__base__ is not None
        cls = cls.__base__
    return cls
