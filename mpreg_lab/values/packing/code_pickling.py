"""Pickle functions and classes that other processes cannot import, such as those of a notebook, as code."""

from __future__ import annotations

import functools
import importlib
import linecache
import math
import sys
from collections import ChainMap
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from enum import Enum
from importlib.machinery import ModuleSpec
from itertools import count
from types import CodeType, FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import Any, ClassVar, ForwardRef
from weakref import WeakKeyDictionary, WeakValueDictionary

from msgspec import Struct

from mpreg_lab.errors import FunctionError
from mpreg_lab.support.private_names import warn_of_missing
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.values.comparing.parts import global_names
from mpreg_lab.values.copies import differences
from mpreg_lab.values.copies.class_rules import registrations
from mpreg_lab.values.copies.reducers import reducer_of
from mpreg_lab.values.inspection.annotations import quoted_variables
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.imported_notebooks import is_imported_notebook, variables_to_send
from mpreg_lab.values.inspection.lazy_imports import LAZY_IMPORT
from mpreg_lab.values.inspection.libraries import is_always_code, is_library, is_variable_of_module, unimportable
from mpreg_lab.values.inspection.structs import struct_fields, struct_options
from mpreg_lab.values.unpickling import PYTHON

from . import arriving_classes
from .cell_texts import without_assigned_texts
from .cleared_caches import watch_clearing
from .main_module import note_quoted, note_received
from .shared_caches import Version, earlier_copy, version_to_send
from .skeletons import empty_class, empty_enum, empty_struct, enum_state, members_of, ordered_attributes, set_enum_state
from .type_pickling import (
    NAMED_TYPES,
    IfImportable,
    failing_annotations,
    reduce_forward_reference,
    reduce_lazy_import,
    reduce_named_type,
    with_annotations,
    with_readable_annotations,
)

_MPMATH_CONTEXTS = {"MPContext": "mp", "FPContext": "fp", "MPIntervalContext": "iv"}
"""The variables of mpmath, by the names of their classes."""
_checked: ContextVar[frozenset[int]] = ContextVar("mpreg_checked", default=frozenset())


def reduce_code(code: CodeType) -> tuple[Any, ...]:
    """Reduce code as cloudpickle does, but with its file name."""
    import cloudpickle

    make, args = cloudpickle.Pickler.dispatch_table[CodeType](code)
    return make, tuple(code.co_filename if arg == "<dynamic-code>" else arg for arg in args)


@functools.cache
def code_pickler() -> Any:
    """Return the class of picklers that include code."""
    import cloudpickle  # The import takes 40 ms, and most values do not need it.

    if differences.has_program and not hasattr(cloudpickle.Pickler, "_dynamic_function_reduce"):
        lost = "nodes lack variables that only formulas name, and functions that you have replaced in modules"
        warn_of_missing("cloudpickle", "Pickler._dynamic_function_reduce", lost)

    def with_source(code: CodeType) -> tuple[Any, ...]:
        make, args = reduce_code(code)
        name = code.co_filename
        entry: tuple[Any, ...] = linecache.cache.get(name, ())
        in_no_file = len(entry) == 4 and entry[1] is None
        lines = without_assigned_texts(tuple(entry[2])) if in_no_file else None
        return _made_code, (make, args, name, lines, PYTHON)

    def is_as_code(module: str) -> bool:
        return module == "__main__" or module in cloudpickle.list_registry_pickle_by_value()

    def without_values(function: Any) -> str | tuple[Any, ...]:
        name, module = function.__qualname__, function.__module__
        watch_clearing(function)
        if not is_as_code(module) and getattr(sys.modules.get(module), name, None) is function:
            return str(name)
        return _cached, (function.__wrapped__, function.cache_parameters(), version_to_send(function))

    def can_be_sent(value: Any) -> bool:
        checked = _checked.get()
        if id(value) in checked:  # Functions can name each other.
            return True
        token = _checked.set(checked | {id(value)})
        try:
            CodePickler(SimpleNamespace(write=len), 5, buffer_callback=lambda _: None).dump(value)
        except Exception:  # noqa: BLE001 - runs code of the value's class; a function that needs it gets a NameError
            return False
        finally:
            _checked.reset(token)
        return True

    def quoted_to_send(kind: type) -> dict[str, Any]:
        """Few steps evaluate the texts in annotations, so their variables must not keep a class from arriving."""
        if _checked.get() or not is_always_code(kind.__module__):
            return {}
        found = {}
        for name, value in quoted_variables(kind).items():
            if IfImportable.accepts(value):
                found[name] = IfImportable(value)
            elif value is kind or can_be_sent(value):
                found[name] = value
        return found

    class CodePickler(cloudpickle.Pickler):  # type: ignore[misc]
        """Preserves what tracebacks need: the file names of code, which cloudpickle 3.1.3 replaces, and the text of
        those that do not exist, such as notebook cells.

        It also sends functions with `functools.cache` as code, which cloudpickle only pickles by name, and those with
        `functools.singledispatch`, which refer to a WeakKeyDictionary and a MappingProxyType. Functions keep the
        variables that they only name in formulas and queries. Classes keep their slots, and are not changed by earlier
        versions of themselves that come with their instances.
        """

        dispatch_table: ClassVar = ChainMap(
            {
                CodeType: with_source,
                functools._lru_cache_wrapper: without_values,
                WeakKeyDictionary: lambda items: (WeakKeyDictionary, (dict(items),)),
                MappingProxyType: lambda items: (MappingProxyType, (dict(items),)),
                ForwardRef: reduce_forward_reference,
                LAZY_IMPORT: reduce_lazy_import,
            },
            cloudpickle.Pickler.dispatch_table,
        )

        def reducer_override(self, obj: Any) -> Any:
            kind = type(obj)
            if kind is not FunctionType and not issubclass(kind, type):
                is_named = kind.__name__ in NAMED_TYPES and kind.__module__ in ("typing", "typing_extensions")
                if is_named and (is_as_code(obj.__module__) or not is_variable_of_module(obj)):
                    return reduce_named_type(obj)
                # cloudpickle knows only the class itself, and would copy all variables of a module such as mpmath.
                is_special = kind is not ModuleType and issubclass(kind, ModuleType)
                if is_special and is_library(name := obj.__name__) and sys.modules.get(name) is obj:
                    return importlib.import_module, (name,)
                may_be_module = is_special or kind is ModuleSpec or kind is ModuleType
                if may_be_module and is_imported_notebook(obj) and (kind is not ModuleType or is_as_code(obj.__name__)):
                    return ModuleType, (obj.__name__,), variables_to_send(obj, can_be_sent)
                # Most names in mpmath are methods of its contexts. A copy cannot be loaded, and has no later precision.
                if kind.__name__ in _MPMATH_CONTEXTS and (mpmath := sys.modules.get("mpmath")) is not None:
                    variable = _MPMATH_CONTEXTS[kind.__name__]
                    if getattr(mpmath, variable, None) is obj:
                        return getattr, (mpmath, variable)
                reducer = reducer_of(kind)
                return NotImplemented if reducer is None else reducer(obj)
            reduced = super().reducer_override(obj)
            if type(reduced) is not tuple or len(reduced) < 6:
                return reduced
            if kind is not FunctionType:
                return _reduce_class(obj, reduced, quoted_to_send(obj))
            make, args, state, _, _, set_state = reduced
            if not state[1].get("__annotations__") and (failing := failing_annotations(obj)) is not None:
                state[1].pop("__annotations__", None)
                state[1]["__annotate__"] = failing
            return make, args, (set_state, state, *registrations.values()), None, None, _set_function_state

        def _dynamic_function_reduce(self, func: FunctionType) -> Any:
            names = global_names(func)  # first, because it resolves lazy imports
            reduced = super()._dynamic_function_reduce(with_readable_annotations(func))
            _, slots = reduced[2]
            if parameters := getattr(func, "__type_params__", ()):
                slots["__type_params__"] = parameters
            known, sent = func.__globals__, slots["__globals__"]
            in_texts = [name for name in names if name not in sent]
            # A word in a text may have nothing to do with the variable, so it must not make the function unsendable.
            are_names = not {"eval", "exec", "globals"}.isdisjoint(mentions(func.__code__).variables)
            sent.update({name: known[name] for name in in_texts if are_names or can_be_sent(known[name])})
            return reduced

    return CodePickler


@contextmanager
def module_as_code(name: str | None) -> Iterator[None]:
    """Pickle the functions and classes of this module as code, unless it belongs to a library."""
    import cloudpickle

    module = sys.modules.get(name or "")
    # Modules without a file are built in, or were created by the program.
    installed = hasattr(module, "__file__") and is_library(name)
    if module is None or installed or module.__name__ in cloudpickle.list_registry_pickle_by_value():
        yield
        return
    cloudpickle.register_pickle_by_value(module)
    try:
        yield
    finally:
        cloudpickle.unregister_pickle_by_value(module)


def always_as_code(module: str) -> None:
    """Pickle the functions and classes of a module as code from now on, because a node cannot import it."""
    import cloudpickle

    if module in sys.modules and not is_always_code(module):
        # Only its name counts, and an imported notebook may be no real module.
        found = sys.modules[module]
        cloudpickle.register_pickle_by_value(found if isinstance(found, ModuleType) else ModuleType(module))
        unimportable.append(module.encode())


_OWN = math.inf
_class_versions: WeakKeyDictionary[type, float] = WeakKeyDictionary()
"""The versions of classes that were received as code. _OWN: the class was defined here, and was sent."""
_own_class_tables = nullcontext(), WeakValueDictionary[str, type](), WeakKeyDictionary[type, str]()
_sent_classes = count(1)
_received_names: WeakKeyDictionary[type, set[str]] = WeakKeyDictionary()


def _reduce_class(kind: type, reduced: tuple[Any, ...], quoted: dict[str, Any]) -> tuple[Any, ...]:
    """Correct what cloudpickle returns for a class."""
    _, args, state, _, _, set_state = reduced
    state = with_annotations(kind, state[0]), state[1]
    namespace = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
    build: Callable[..., type]
    parts: tuple[Any, ...]
    if issubclass(kind, Enum):
        build, parts = empty_enum, (kind.__bases__, namespace, *members_of(kind))
        set_state, state = set_enum_state, enum_state(kind, set_state, state)
    elif issubclass(kind, Struct):
        definition = struct_fields(kind), struct_options(kind), hasattr(kind, "__post_init__")
        build, parts = empty_struct, (args[2], namespace, *definition)
    else:
        if "__slots__" in vars(kind) and not issubclass(kind, tuple):
            namespace["__slots__"] = vars(kind)["__slots__"]
        build, parts = empty_class, (args[2], namespace | args[3])
        state = _without_notebook(ordered_attributes(kind, state[0])), state[1]
    version = _class_versions.setdefault(kind, _OWN)
    version = next(_sent_classes) if version == _OWN else version
    lock, by_identifier, by_class = _class_tables()
    with lock:
        identifier = by_class.setdefault(kind, args[-2])
        by_identifier.setdefault(identifier, kind)
    args = identifier, build, (type(kind), kind.__name__, *parts)
    return _made_class, args, (version, set_state, state, quoted), None, None, _set_class_state


def _without_notebook(attributes: dict[str, Any]) -> dict[str, Any]:
    """Leave out all variables of the notebook, which a model of pydantic 2.7 keeps for forward references."""
    variables = attributes.get("__pydantic_parent_namespace__") or ()
    if "__builtins__" in variables and attributes.get("__pydantic_complete__"):
        return attributes | {"__pydantic_parent_namespace__": None}
    return attributes


def _class_tables() -> tuple[Any, Any, Any]:
    """Return a lock, classes by identifier, and the reverse. Those of cloudpickle also serve its own pickles."""
    from cloudpickle import cloudpickle

    try:
        lock = cloudpickle._DYNAMIC_CLASS_TRACKER_LOCK
        return lock, cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID, cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS
    except AttributeError:
        return _own_class_tables


def _made_class(identifier: str, build: Callable[..., type], args: tuple[Any, ...]) -> Any:
    """Return the class for which cloudpickle has chosen this identifier. Create it if this process does not have it."""
    lock, by_identifier, by_class = _class_tables()
    with lock:
        known = by_identifier.get(identifier)
        if known is None:
            known = by_identifier.setdefault(identifier, build(_class_versions, *args))
            by_class[known] = identifier
            _class_versions[known] = 0
    if _class_versions.get(known) != _OWN:
        arriving_classes.begin(known)
    return known


def _set_function_state(function: FunctionType, state: tuple[Any, ...]) -> None:
    set_state, attributes, *_ = state  # The registered classes follow, for the results of the function.
    set_state(function, attributes)
    note_received(function)


def _set_class_state(kind: type, state: tuple[Any, ...]) -> None:
    """Set the attributes of a received class, unless this process has a later version of it.

    Each result that contains an instance also contains the class, as it was when the instance was created.
    """
    version, set_state, attributes, *quoted = state  # Earlier releases have stored no quoted variables.
    if version > _class_versions.get(kind, 0):
        set_state(kind, attributes)
        _class_versions[kind] = version
        note_quoted(kind.__module__, dict(*quoted))
        if not issubclass(kind, Enum):
            for deleted in _received_names.get(kind, set()).difference(attributes[0]).intersection(vars(kind)):
                type.__delattr__(kind, deleted)
            _received_names[kind] = set(attributes[0])
    arriving_classes.end(kind)
    note_received(kind)


SAME_PYTHON = "Use the same version of Python for the notebook and all nodes"
"""Is in the message about code of another Python."""


def _made_code(
    make: Callable[..., CodeType], args: tuple[Any, ...], name: str, lines: list[str] | None, python: str = PYTHON
) -> CodeType:
    """Create a code object, unless another Python has compiled it. Python does not check bytecode, and would crash.

    Args:
        lines: The source, if it is in no file.
        python: Earlier releases have not stored it. `store/foreign_code.py` checks their pickles.
    """
    if python != PYTHON:
        raise FunctionError(
            f"it contains a function or class of Python {python}, which Python {PYTHON} cannot run. {SAME_PYTHON}, or "
            "call the nodes' own functions with plain data"
        )
    if lines is None:
        return make(*args)
    known: tuple[Any, ...] = linecache.cache.get(name, ())
    if len(known) != 4 or without_assigned_texts(tuple(known[2])) != lines:  # The notebook keeps its whole text.
        linecache.cache[name] = sum(map(len, lines)), None, lines, name
    return make(*args)


def _cached(
    function: Callable[..., Any], parameters: dict[str, Any], version: tuple[str, bytes, bytes] | None = None
) -> Any:
    cached = functools.lru_cache(**parameters)(function)
    if version is not None:
        cached = earlier_copy(Version(*version), cached)
    received_caches.add(cached)
    return cached


received_caches: WeakSet[Any] = WeakSet()
"""The functions with `functools.cache` that this process has received as code."""
