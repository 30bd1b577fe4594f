"""Transport Python values by reference within a process, and as bytes between processes.

This is the only module that unpickles data. That includes exceptions, which are pickled in a form of their own. A
packed value consists of a head (pickle protocol 5) and raw buffers, so that arrays and DataFrames are not copied.
"""

from __future__ import annotations

import copyreg
import functools
import importlib
import io
import linecache
import math
import pickle
import sys
from collections import ChainMap
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from enum import Enum
from functools import partial
from itertools import count
from types import CodeType, FunctionType, MappingProxyType, MethodType, ModuleType, TracebackType
from typing import Any, ClassVar
from weakref import WeakKeyDictionary

from mpreg_lab.errors import MpregError, RemoteError, UnserialisableResultError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import Ref, follow, substitute

from .copying import IMMUTABLE, copied, copied_arguments, figure_state, library_generators, restore_figure
from .identity import is_library, names_in_texts, variables_of
from .shared_memory import writable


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


Packed = tuple[bytes | memoryview, tuple[bytes | memoryview, ...]]
"""A pickled value: its head and its buffers. A named tuple would take longer to create than most pickles."""


class Payload:
    """A value as an object, in its packed form, or both.

    `value()` returns the same object to all callers, which must not modify it. `copy()` returns an object that
    functions and notebooks may modify. The value is packed once, so later changes to the object are not sent. An
    exception that cannot be pickled becomes a RemoteError. All methods are thread-safe; concurrent calls may each load
    the value.
    """

    __slots__ = ("_packed", "_value")

    def __init__(self, value: Any, packed: Packed | None = None) -> None:
        self._value = value
        self._packed = packed

    @classmethod
    def as_code(cls, value: Any, *modules: str | None, importable: bool = False) -> Payload:
        """Pack a value for processes that cannot import these modules, or have imported earlier versions.

        Functions and classes of the modules that the value uses are included as code, except those of libraries.

        Args:
            importable: Whether the processes can import the modules. Then they use their own classes, and their own
                locks, connections and other variables that cannot be pickled.

        Raises:
            CannotTravelError: If a part of it cannot be pickled.
        """
        with ExitStack() as stack:
            for module in modules:
                stack.enter_context(_module_as_code(module))
            return cls(value, _pack_by_value(value, _pickler_with_imports(modules) if importable else _code_pickler()))

    @classmethod
    def packed(cls, head: bytes | memoryview, buffers: tuple[bytes | memoryview, ...] = ()) -> Payload:
        """Wrap received bytes. They must come from a client that has the token."""
        return cls(_NOT_LOADED, (head, buffers))

    def value(self) -> Any:
        """Return the value. All callers get the same object and must not modify it. Raises UnserialisableResultError if
        the bytes cannot be unpickled here.
        """
        if self._value is _NOT_LOADED:
            self._value = _load(self._packed)
        return self._value

    def take(self) -> Any:
        """Return the value, and release it here, so that others who have the payload do not keep it alive. Raises
        UnserialisableResultError if the bytes cannot be unpickled here.
        """
        value, packed = self._value, self._packed
        self._value = self._packed = None
        return _load(packed) if value is _NOT_LOADED else value

    def copy(self) -> Any:
        """Return a copy that the caller may modify. Objects that cannot be copied are shared. Raises
        UnserialisableResultError if the bytes cannot be unpickled here.
        """
        if self._value is _NOT_LOADED:
            return _load(self._packed)
        return copied(self._value)

    def arguments(self, results: Mapping[StepName, Payload] | None, share: bool) -> tuple[Any, dict[str, Any]]:
        """Return the value, which is (args, kwargs), as a function receives it.

        Args:
            results: The results that replace references. None: there are no references.
            share: Whether the function receives the original values, instead of copies that it may modify.
        """
        is_copy = self._value is _NOT_LOADED
        args, kwargs = _load(self._packed) if is_copy else self._value
        if not kwargs:  # Most short steps have only numbers, strings and references to these.
            found = []
            for value in args:
                if type(value) is Ref and results is not None:
                    result = results[value.step]
                    if value.path or (result._value is _NOT_LOADED and result.size_bytes > _NUMBER_BYTES):
                        break
                    value = result.value()
                if type(value) not in IMMUTABLE:
                    break
                found.append(value)
            else:
                return found, kwargs
        if not (is_copy or share):
            args, kwargs = copied_arguments(args, kwargs)
        return (args, kwargs) if results is None else _with_results(args, kwargs, results, share=share)

    def pack(self) -> Packed:
        """Return the value as bytes. Raises CannotTravelError if a part of it cannot be pickled."""
        if self._packed is None:
            value = self._value
            self._packed = _pack_error(value) if isinstance(value, BaseException) else _pack(value)
        return self._packed

    @property
    def size_bytes(self) -> int:
        """The size of the packed form. Packs the value if necessary."""
        head, buffers = self._packed or self.pack()
        return len(head) + sum(map(len, buffers)) if buffers else len(head)

    @property
    def packed_bytes(self) -> int:
        """Like size_bytes, but 0 if the value has not been packed."""
        return 0 if self._packed is None else self.size_bytes

    def __repr__(self) -> str:
        return f"Payload({'packed' if self._value is _NOT_LOADED else type(self._value).__name__})"


def _with_results(
    args: tuple[Any, ...], kwargs: dict[str, Any], results: Mapping[StepName, Payload], *, share: bool
) -> tuple[Any, dict[str, Any]]:
    taken: dict[Ref, Any] = {}

    def resolve(ref: Ref) -> Any:
        if ref not in taken:
            payload = results[ref.step]
            if ref.path or share:
                part = follow(payload.value(), ref)
                taken[ref] = part if share else copied(part)
            else:
                taken[ref] = payload.copy()
        return taken[ref]

    return [substitute(value, resolve) for value in args], {name: substitute(kwargs[name], resolve) for name in kwargs}


def loaded_error(payload: Payload) -> Exception:
    """Take an exception out of its payload. If it cannot be loaded, return the error that says why."""
    try:
        # Its traceback refers to the caller. A node in this process may keep the payload for longer.
        error = payload.take()
    except MpregError as exc:
        return exc
    return error if isinstance(error, Exception) else MpregError(f"expected an exception, not {error!r:.60}")


class Separate:
    """Pickles a value separately from the object that contains it, which can then be loaded if the value cannot.

    Args:
        otherwise: Called with the exception if the value cannot be loaded. Returns a replacement.
    """

    def __init__(self, value: Any, otherwise: Callable[[MpregError], Any]) -> None:
        self._payload, self._otherwise = Payload(value), otherwise

    def pack(self) -> Packed:
        """Return the value as bytes. Raises CannotTravelError if a part of it cannot be pickled."""
        return self._payload.pack()

    def __reduce__(self) -> tuple[Any, ...]:
        head, buffers = self.pack()
        return _load_separate, (head, tuple(map(pickle.PickleBuffer, buffers)), self._otherwise)


def _load_separate(head: bytes, buffers: tuple[Any, ...], otherwise: Callable[[MpregError], Any]) -> Any:
    try:
        return _load((head, buffers))
    except MpregError as error:
        return otherwise(error)


def check_serialisable(value: Any, name: str = "value") -> None:
    """Check quickly whether a value can be pickled. Large plain data is sampled, arrays and DataFrames are not checked.

    Args:
        value: Any value.
        name: The name of the value in the path of the error.

    Raises:
        CannotTravelError: If a part of it cannot be pickled. The message names the part and its location.
    """
    if isinstance(value, BaseException):
        return
    for item in _not_plain(value):
        if _why_not(item) is not None:
            raise _blame(value, name)


def is_plain(value: Any) -> bool:
    """Whether a value consists of plain data, arrays and DataFrames. Large plain data is sampled."""
    return next(_not_plain(value), None) is None


def message_of(error: BaseException) -> str:
    """Return the message of an exception, even if its class raises an error."""
    if isinstance(error, BaseExceptionGroup):
        return error.message
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - runs code of the exception's class
        return "(its message cannot be read)"


def notes_of(error: BaseException) -> list[str]:
    """Return the notes of an exception. Notes that are not strings are omitted."""
    notes = getattr(error, "__notes__", None)
    return [note for note in notes if isinstance(note, str)] if isinstance(notes, list) else []


def add_note(error: BaseException, note: str) -> None:
    """Add a note unless it exists already. Also works for classes that forbid changes (frozen dataclasses)."""
    notes = notes_of(error)
    if note not in notes:
        BaseException.__setattr__(error, "__notes__", [*notes, note])


_NOT_LOADED: Any = type("_NotLoaded", (), {"__slots__": ()})()
_NUMBER_BYTES = 24
"""Pickled numbers are no longer than this."""


# --- values -------------------------------------------------------------------------------------------------------


def _load(packed: Packed | None) -> Any:
    assert packed is not None, "a payload has its value or its packed form"
    try:
        return _loads(packed)
    except (Exception, SystemExit) as exc:  # SystemExit would end the event loop of a client.
        raise UnserialisableResultError(f"the value cannot be loaded here: {type(exc).__name__}: {exc}") from exc


def _loads(packed: Packed) -> Any:
    head, buffers = packed
    # Arrays become views of the buffers, which are shared with other users of the value.
    return pickle.loads(head, buffers=buffers and writable(buffers))  # noqa: S301 - the sender has the token


def _pack(value: Any) -> Packed:
    if type(value) in _LEAVES:
        return pickle.dumps(value, 5), ()
    buffers: list[pickle.PickleBuffer] = []
    try:
        head = pickle.dumps(value, 5, buffer_callback=buffers.append)
        if head.find(b"__main__") >= 0:
            raise pickle.PicklingError("refers to a module that other processes do not have")
        if _needs_care(head, buffers):
            return _pack_with_care(value, pickle.Pickler)
    except Exception:  # noqa: BLE001 - pickling runs code of the value's class; it may be possible to send it as code
        return _pack_by_value(value, _code_pickler())
    return head, tuple([buffer.raw() for buffer in buffers]) if buffers else ()


def _pack_by_value(value: Any, pickler: Any) -> Packed:
    """Pickle functions and classes that other processes cannot import as code. This is slower."""
    try:
        return _pack_with_care(value, pickler)
    except Exception as exc:
        raise _blame(value, "value") from exc


@functools.cache
def _code_pickler() -> Any:
    import cloudpickle  # The import takes 40 ms, and most values do not need it.

    reduce_code = cloudpickle.Pickler.dispatch_table[CodeType]

    def with_source(code: CodeType) -> tuple[Any, ...]:
        make, args = reduce_code(code)
        name = code.co_filename
        args = tuple(name if arg == "<dynamic-code>" else arg for arg in args)
        entry: tuple[Any, ...] = linecache.cache.get(name, ())
        in_no_file = len(entry) == 4 and entry[1] is None
        return (_made_code, (make, args, name, entry[2])) if in_no_file else (make, args)

    def with_empty_cache(function: Any) -> str | tuple[Any, ...]:
        name, module = function.__qualname__, function.__module__
        as_code = {"__main__", *cloudpickle.list_registry_pickle_by_value()}
        if module not in as_code and getattr(sys.modules.get(module), name, None) is function:
            return str(name)
        return _cached, (function.__wrapped__, function.cache_parameters())

    class CodePickler(cloudpickle.Pickler):  # type: ignore[misc]
        """Preserves what tracebacks need: the file names of code, which cloudpickle 3.1.3 replaces, and the text of
        those that do not exist, such as notebook cells.

        It also sends functions with `functools.cache` as code, which cloudpickle only pickles by name, and those with
        `functools.singledispatch`, which refer to a WeakKeyDictionary and a MappingProxyType. Functions keep the
        variables that they only name in texts for pandas. Classes keep their slots, and are not changed by earlier
        versions of themselves that come with their instances.
        """

        dispatch_table: ClassVar = ChainMap(
            {
                CodeType: with_source,
                functools._lru_cache_wrapper: with_empty_cache,
                # In Python 3.11, they have a lock.
                functools.cached_property: lambda attribute: (
                    functools.cached_property,
                    (attribute.func,),
                    {"attrname": attribute.attrname},
                ),
                WeakKeyDictionary: lambda items: (WeakKeyDictionary, (dict(items),)),
                MappingProxyType: lambda items: (MappingProxyType, (dict(items),)),
            },
            cloudpickle.Pickler.dispatch_table,
        )

        def reducer_override(self, obj: Any) -> Any:
            kind = type(obj)
            if kind is not FunctionType and not issubclass(kind, type):
                return NotImplemented
            reduced = super().reducer_override(obj)
            if kind is FunctionType or type(reduced) is not tuple or len(reduced) < 6:
                return reduced
            make, args, state, _, _, set_state = reduced
            if "__slots__" in vars(obj) and not issubclass(obj, (Enum, tuple)):
                args[3]["__slots__"] = obj.__slots__
            version = _class_versions.setdefault(obj, _OWN)
            version = next(_sent_classes) if version == _OWN else version
            return make, args, (version, set_state, state), None, None, _set_class_state

        def _dynamic_function_reduce(self, func: FunctionType) -> Any:
            reduced = super()._dynamic_function_reduce(func)
            _, slots = reduced[2]
            known = func.__globals__
            slots["__globals__"].update({name: known[name] for name in names_in_texts(func.__code__) if name in known})
            return reduced

    return CodePickler


def _pickler_with_imports(modules: Iterable[str | None]) -> Any:
    """Return a pickler that refers to classes of these modules by name, and to variables that cannot be pickled.

    Objects of these classes are sent in other messages too, and `isinstance` must recognize them.
    """
    places = {
        id(value): (module, name)
        for module in modules
        if module in sys.modules and module != "__main__"
        for name, value in vars(sys.modules[module]).items()
        if (
            value.__module__ == module if isinstance(value, type) else not isinstance(value, (FunctionType, ModuleType))
        )
    }

    class ImportingPickler(_code_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            place = places.get(id(obj))
            if place is not None and (isinstance(obj, type) or _why_not(obj) is not None):
                return _variable, place
            return super().reducer_override(obj)

    return ImportingPickler


def _variable(module: str, name: str) -> Any:
    return getattr(importlib.import_module(module), name)


_OWN = math.inf
_class_versions: WeakKeyDictionary[type, float] = WeakKeyDictionary()
"""The versions of classes that were received as code. _OWN: the class was defined here, and was sent."""
_sent_classes = count(1)


def own_classes() -> list[type]:
    """Return the classes of the notebook or main program that were sent. Can be called on any thread."""
    found = [reference() for reference in _class_versions.keyrefs()]
    return [kind for kind in found if kind and kind.__module__ == "__main__" and _class_versions.get(kind) == _OWN]


def _set_class_state(kind: type, state: tuple[int, Callable[[type, Any], object], Any]) -> None:
    """Set the attributes of a received class, unless this process has a later version of it.

    Each result that contains an instance also contains the class, as it was when the instance was created.
    """
    version, set_state, attributes = state
    if version > _class_versions.get(kind, 0):
        set_state(kind, attributes)
        _class_versions[kind] = version


def _made_code(make: Callable[..., CodeType], args: tuple[Any, ...], name: str, lines: list[str]) -> CodeType:
    linecache.cache[name] = sum(map(len, lines)), None, lines, name
    return make(*args)


def _cached(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


def _needs_care(head: bytes, buffers: list[pickle.PickleBuffer]) -> bool:
    """Return whether the value would behave differently after unpickling."""
    if buffers and any(buffer.raw().readonly for buffer in buffers):
        return True
    return max(map(head.find, (b"matplotlib.figure", b"\x8c\x06Random", b"__randomstate_ctor"))) >= 0


def _pack_with_care(value: Any, pickler: Any) -> Packed:
    """Pickle read-only arrays, such as `Series.to_numpy()`, as writable, and figures as notebooks need them."""
    reducers: dict[type, Callable[[Any], Any]] = {}
    if (numpy := sys.modules.get("numpy")) is not None:
        reducers[numpy.ndarray] = _reduce_array
    if (figures := sys.modules.get("matplotlib.figure")) is not None:
        reducers[figures.Figure] = _reduce_figure
    for place, generator in library_generators().items():
        reducers[type(generator)] = partial(_reduce_generator, place)
    known = getattr(pickler, "dispatch_table", None)
    # A plain dict, because a ChainMap takes longer than the rest of the work for each object.
    table = {**(known if isinstance(known, Mapping) else copyreg.dispatch_table), **reducers}
    file, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
    type("Pickler", (pickler,), {"dispatch_table": table})(file, 5, buffer_callback=buffers.append).dump(value)
    return (file.getvalue(), tuple([buffer.raw() for buffer in buffers]))


def _reduce_generator(place: tuple[str, str], generator: Any) -> Any:
    return (_variable, place) if generator is library_generators()[place] else generator.__reduce__()


def _reduce_array(array: Any) -> Any:
    return (array if array.flags.writeable else array.copy(order="K")).__reduce_ex__(5)


def _reduce_figure(figure: Any) -> Any:
    new = copyreg.__newobj__  # type: ignore[attr-defined]  # typeshed does not have it
    return new, (type(figure),), figure_state(figure), None, None, restore_figure


@contextmanager
def _module_as_code(name: str | None) -> Iterator[None]:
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


# --- whether a value can be sent ----------------------------------------------------------------------------------

_LEAVES = frozenset((type(None), bool, int, float, complex, str, bytes, bytearray))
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
            if kind in _LEAVES:
                continue
            if kind in _CONTAINERS:
                todo.append(iter(item))
                break
            if kind is dict:
                todo += (iter(item), iter(item.values()))
                break
            if not _is_table(item):
                yield item
        else:
            todo.pop()


def _is_table(value: Any) -> bool:
    kind = type(value)
    package = kind.__module__.partition(".")[0]
    if package == "numpy":
        return not getattr(getattr(value, "dtype", None), "hasobject", True)
    return package == "pandas" and kind.__name__ in ("DataFrame", "Series", "Index", "Timestamp")


class _Sink:
    """A file object that discards the written data, but records whether it contains __main__."""

    __slots__ = ("names_main",)

    def __init__(self) -> None:
        self.names_main = False

    def write(self, chunk: Any) -> int:
        self.names_main = self.names_main or b"__main__" in bytes(chunk[:65536])
        return len(chunk)


def _why_not(value: Any) -> Exception | None:
    """Pickle a value, discard the output, and return the exception if it fails."""
    if type(value) in _LEAVES:
        return None
    sink = _Sink()
    try:
        pickle.Pickler(sink, 5, buffer_callback=_drop).dump(value)
    except Exception:  # noqa: BLE001 - as in _pack
        sink.names_main = True
    if not sink.names_main:
        return None
    try:
        _code_pickler()(sink, 5, buffer_callback=_drop).dump(value)
    except Exception as exc:  # noqa: BLE001 - pickling runs code of the value's class
        return exc
    return None


def _drop(buffer: pickle.PickleBuffer) -> None:
    """Discard a buffer, so that arrays are not copied during the check."""


def _blame(value: Any, path: str) -> CannotTravelError:
    """Return the error for a value that cannot be pickled. It names the innermost part that fails."""
    for _ in range(50):  # Limit the depth, also for values that contain themselves.
        if _refuses(value):
            break
        for step, child in _children(value):
            if _why_not(child) is not None:
                value, path = child, path + step
                break
        else:
            break
    error = _why_not(value)
    # "cannot pickle 'generator' object" adds no information to "a generator".
    tells = error is not None and type(value).__name__ not in str(error)
    return CannotTravelError(_noun(value), path, f"{error!s:.200}" if tells else "")


def _refuses(value: Any) -> bool:
    """Return whether the class itself forbids pickling, like Run does. Then its contents are not the cause."""
    try:
        value.__reduce_ex__(5)
    except Exception as exc:  # noqa: BLE001 - as in _pack
        return isinstance(exc, MpregError)
    return False


def _children(value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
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
    elif not isinstance(value, type) and isinstance(getattr(value, "__dict__", None), dict):
        for name, item in vars(value).items():
            yield f".{name}", item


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


# --- exceptions ---------------------------------------------------------------------------------------------------
# Exceptions are pickled in three parts: the exception alone, which is loaded once for verification before it is sent;
# the text for a RemoteError in case loading fails; and the notes, traceback, cause and context, which are set
# afterwards.


def _pack_error(error: BaseException) -> Packed:
    try:
        return (_dump_error(error, set()), ())
    except Exception:  # noqa: BLE001 - for example, too many causes; an error must always be sent
        return (_dump_error(_stand_in(error), set()), ())


def _dump_error(value: Any, under_way: set[int]) -> bytes:
    out = io.BytesIO()
    _error_pickler()(out, under_way).dump(value)
    return out.getvalue()


@functools.cache
def _error_pickler() -> Callable[[io.BytesIO, set[int]], pickle.Pickler]:
    class ErrorPickler(_code_pickler()):  # type: ignore[misc]
        """Pickles exceptions at any depth in the form described above."""

        def __init__(self, out: io.BytesIO, under_way: set[int]) -> None:
            super().__init__(out, 5)
            self._under_way = under_way
            """Exceptions that are currently being pickled, because an exception can contain itself."""

        def reducer_override(self, obj: Any) -> Any:
            if isinstance(obj, BaseException):
                return _reduce_error(obj, self._under_way)
            return super().reducer_override(obj)

    return ErrorPickler


def _reduce_error(error: BaseException, under_way: set[int]) -> tuple[Any, ...]:
    text = message_of(error)
    blob = b"" if id(error) in under_way else _blob(error, under_way)
    state = (
        notes_of(error),
        _frames(error.__traceback__),
        error.__cause__,
        error.__context__,
        error.__suppress_context__,
    )
    return _load_error, (blob, type(error).__name__, text), state, None, None, _set_state


def _blob(error: BaseException, under_way: set[int]) -> bytes:
    """Pickle the exception without the attributes that are set afterwards. Empty if it cannot be restored."""
    under_way.add(id(error))
    try:
        blob = _dump_error(_parts(error), under_way)
        return blob if type(_from_parts(*_loads((blob, ())))) is type(error) else b""
    except Exception:  # noqa: BLE001 - runs code of the exception's class
        return b""
    finally:
        under_way.discard(id(error))


def _parts(error: BaseException) -> tuple[Any, Any, Any]:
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


def _from_parts(make: Any, args: Any, state: Any) -> BaseException:
    error: BaseException = make(*args)
    if state is not None and type(error).__setstate__ is BaseException.__setstate__:
        # Bypass __setattr__, because that of a frozen dataclass raises an error.
        for name, value in state.items():
            BaseException.__setattr__(error, name, value)
    elif state is not None:
        error.__setstate__(state)
    return error


def _with_slots(error: BaseException, state: dict[str, Any] | None) -> dict[str, Any] | None:
    """Add the values of slots to the state, which BaseException.__reduce__ omits, such as the name of a NameError."""
    names = [name for cls in type(error).__mro__ for name in _slots(cls)]
    if isinstance(error, (NameError, AttributeError)):
        names.append("name")
    more = {name: getattr(error, name) for name in names if hasattr(error, name)}
    return {**(state or {}), **more} or state


def _slots(cls: type) -> tuple[str, ...]:
    slots = cls.__dict__.get("__slots__", ())
    return (slots,) if isinstance(slots, str) else tuple(slots)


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


def _load_error(blob: bytes, type_name: str, text: str) -> BaseException:
    try:
        return _from_parts(*_loads((blob, ()))) if blob else RemoteError(text, type_name=type_name)
    except Exception:  # noqa: BLE001 - the class cannot be imported here, or its code fails
        return RemoteError(text, type_name=type_name)


def _set_state(error: BaseException, state: tuple[list[str], Any, Any, Any, bool]) -> None:
    notes, frames, cause, context, suppress_context = state
    put = BaseException.__setattr__
    put(error, "__cause__", cause)
    put(error, "__context__", context)
    put(error, "__suppress_context__", suppress_context)
    put(error, "__traceback__", _traceback(frames))
    if notes:
        put(error, "__notes__", notes)


def _stand_in(error: BaseException) -> RemoteError:
    remote = RemoteError(message_of(error), type_name=type(error).__name__)
    for note in notes_of(error):
        remote.add_note(note)
    return remote.with_traceback(error.__traceback__)


_MOST_FRAMES = 100
_FrameText = tuple[str, str, int, int, str]
"""File name, function, its first line, line, module."""


def _frames(traceback: TracebackType | None) -> list[_FrameText]:
    frames: list[_FrameText] = []
    while traceback is not None:
        code = traceback.tb_frame.f_code
        module = str(traceback.tb_frame.f_globals.get("__name__", "?"))
        frames.append((code.co_filename, code.co_name, code.co_firstlineno, traceback.tb_lineno, module))
        traceback = traceback.tb_next
    # For infinite recursion, the first and last frames are sufficient.
    return frames if len(frames) <= _MOST_FRAMES else frames[: _MOST_FRAMES // 2] + frames[-_MOST_FRAMES // 2 :]


_STUB = compile("raise NotImplementedError", "", "exec")


def _stub(file_name: str, function: str, first_line: int, line: int) -> CodeType:
    """Return code that raises NotImplementedError in this line, at an unknown position."""
    # One entry for each instruction: no columns, and the distance to the line of the previous one. See
    # InternalDocs/code_objects.md of CPython.
    start, distance = 0x80 | 13 << 3, abs(line - first_line) << 1 | (line < first_line)
    table = bytearray([start])
    while distance > 63:
        table.append(distance & 63 | 64)
        distance >>= 6
    table.append(distance)
    table += bytes([start, 0]) * (len(_STUB.co_code) // 2 - 1)
    return _STUB.replace(
        co_filename=file_name,
        co_name=function,
        co_qualname=function,
        co_firstlineno=first_line,
        co_linetable=bytes(table),
    )


def _traceback(frames: list[_FrameText]) -> TracebackType | None:
    """Create a traceback with these frames.

    Python links each frame to its caller, and the exception would keep all variables of our callers alive. The frames
    are created by a generator, as the link from a suspended generator to its caller is removed. They must keep the
    generator, whose end would restore the link.
    """
    if not frames:
        return None
    builder = _build_traceback(frames)
    next(builder)
    return builder.send(builder)


def _build_traceback(frames: list[_FrameText]) -> Generator[TracebackType | None, Any]:
    builder = yield None
    built: list[TracebackType | None] = [None]
    for file_name, function, first_line, line, module in reversed(frames):
        names = {"__file__": file_name, "__name__": module, "__builder__": builder}
        try:
            exec(_stub(file_name, function, first_line, line), names)  # noqa: S102
        except NotImplementedError as error:
            traceback = error.__traceback__
            assert traceback is not None
            assert traceback.tb_next is not None
            # IPython hangs on an instruction offset that does not exist, such as -1.
            built.append(TracebackType(built.pop(), traceback.tb_next.tb_frame, traceback.tb_next.tb_lasti, line))
            del traceback
    del builder, names
    yield built.pop()
