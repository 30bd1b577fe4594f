"""Transport Python values by reference within a process, and as bytes between processes."""

from __future__ import annotations

import pickle
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import Any

from mpreg_lab.errors import MpregError, NotEnoughMemoryError, UnserialisableResultError
from mpreg_lab.types import SCALARS, StepName
from mpreg_lab.workflow.model import Ref, follow, substitute

from . import shared_memory
from .comparing.fingerprint import Fingerprint, fingerprint, from_trailer, trailer_of
from .copies.copying import IMMUTABLE, StepMemo, copied, copied_arguments
from .copies.differences import received
from .copies.reducers import _new_error, _variable
from .copies.sizes import estimated_bytes
from .inspection.libraries import module_of
from .mappings import is_same_memory, place_of, places_of
from .packing.blame import CannotTravelError, check_serialisable, is_plain
from .packing.code_pickling import _cached, _made_code, _set_class_state, code_pickler, module_as_code
from .packing.error_pickling import _load_error, _set_state, add_note, message_of, notes_of, pack_error
from .packing.moved_values import LocalPickle, MovedValue, NoRoomError, Write
from .packing.pickling import are_mainly_buffers, pack_by_value, pack_value
from .packing.written_buffers import WrittenBuffers
from .pickle_buffers import buffer_of
from .shared_memory import SHARED_BYTES
from .unpickling import Packed, load_with, loads

__all__ = [
    "CannotTravelError",
    "Handed",
    "Packed",
    "Payload",
    "Separate",
    "Sources",
    "add_note",
    "check_serialisable",
    "has_lazy_copies",
    "is_plain",
    "load_referring",
    "loaded_error",
    "message_of",
    "not_received",
    "notes_of",
]

# Stores and other versions of this package know these functions by their names in this module.
for _function in (_cached, _load_error, _made_code, _new_error, _set_class_state, _set_state, _variable):
    _function.__module__ = __name__


class Payload:
    """A value as an object, in its packed form, or both.

    `value()` returns the same object to all callers, which must not modify it. `copy()` returns an object that
    functions and notebooks may modify. The value is packed once, so later changes to the object are not sent. An
    exception that cannot be pickled becomes a RemoteError. All methods are thread-safe; concurrent calls may each load
    the value.

    `move()` replaces both forms by a file, which all methods then read.
    """

    __slots__ = ("__weakref__", "_fingerprint", "_is_complete", "_moved", "_packed", "_value")
    # These are only set when they are needed.
    _is_complete: bool
    _fingerprint: Fingerprint
    _moved: MovedValue

    def __init__(self, value: Any, packed: Packed | None = None) -> None:
        self._value = value
        self._packed = packed

    @classmethod
    def as_code(cls, value: Any, *modules: str | None) -> Payload:
        """Pack a value for processes that cannot import these modules.

        Functions and classes of the modules that the value uses are included as code, except those of libraries.

        Raises:
            CannotTravelError: If a part of it cannot be pickled.
        """
        with ExitStack() as stack:
            for module in modules:
                stack.enter_context(module_as_code(module))
            return cls(value, pack_by_value(value, code_pickler()))

    @classmethod
    def packed(cls, head: bytes | memoryview, buffers: tuple[bytes | memoryview, ...] = ()) -> Payload:
        """Wrap received bytes. They must come from a client that has the token."""
        return cls(_NOT_LOADED, (head, buffers))

    @classmethod
    def missing(cls, size_bytes: int) -> Payload:
        """Stand for a value of a message for which there was no memory. Loading it raises NotEnoughMemoryError."""
        return cls.packed(pickle.dumps(_Missing(size_bytes), 5))

    def value(self) -> Any:
        """Return the value. All callers get the same object and must not modify it. Raises UnserialisableResultError if
        the bytes cannot be unpickled here.
        """
        value = self._value
        if value is _NOT_LOADED:
            value = self._load()
            if self._packed is not None:
                self._value = value
            elif (moved := self._moved).head_bytes > _QUICK_BYTES:
                self._value = value
                if moved.on_load is not None:
                    moved.on_load(self)
        return value

    def take(self) -> Any:
        """Return the value, and release it here, so that others who have the payload do not keep it alive. Raises
        UnserialisableResultError if the bytes cannot be unpickled here.
        """
        try:
            return self.value()
        finally:
            self._value = self._packed = None

    def copy(self) -> Any:
        """Return a copy that the caller may modify. Objects that cannot be copied are shared. Raises
        UnserialisableResultError if the bytes cannot be unpickled here.
        """
        value = self._value
        return self._load() if value is _NOT_LOADED else copied(value)

    def arguments(self, results: Mapping[StepName, Payload] | None, share: bool) -> tuple[Any, dict[str, Any]]:
        """Return the value, which is (args, kwargs), as a function receives it.

        Args:
            results: The results that replace references. None: there are no references.
            share: Whether the function receives the original values, instead of copies that it may modify.
        """
        is_copy = self._value is _NOT_LOADED
        if is_copy and self.size_bytes > _FEW_NUMBERS_BYTES:  # It may contain a random generator.
            return received(self._arguments, None, results, share)
        loaded = args, kwargs = _load(self._packed) if is_copy else self._value
        if not kwargs:  # Most short steps have only numbers, strings and references to these.
            found = []
            for value in args:
                if type(value) is Ref and results is not None:
                    if value.path:
                        break
                    result = results[value.step]
                    if result._value is _NOT_LOADED and result.size_bytes > _NUMBER_BYTES:
                        break
                    value = result.value()
                if type(value) not in IMMUTABLE:
                    break
                found.append(value)
            else:
                return found, kwargs
        return received(self._arguments, loaded if is_copy else None, results, share)

    def _arguments(
        self, memo: StepMemo, loaded: Any, results: Mapping[StepName, Payload] | None, share: bool
    ) -> tuple[Any, dict[str, Any]]:
        if loaded is not None or self._value is _NOT_LOADED:
            args, kwargs = loaded or _load(self._packed)
        else:
            args, kwargs = self._value if share else copied_arguments(self._value[0], self._value[1], memo)
        return (args, kwargs) if results is None else _with_results(args, kwargs, results, None if share else memo)

    def pack(self) -> Packed:
        """Return the value as bytes. Raises CannotTravelError if a part of it cannot be pickled."""
        packed = self._packed
        if packed is None:
            value = self._value
            if value is _NOT_LOADED:
                return self._pack_moved()
            packed = pack_error(value) if isinstance(value, BaseException) else pack_value(value)
            if hasattr(self, "_fingerprint") and type(value) not in IMMUTABLE:
                packed = self._with_trailer(packed)
            self._packed = packed
        return packed

    def _with_trailer(self, packed: Packed) -> Packed:
        trailer = trailer_of(self._fingerprint)
        return (b"".join((packed[0], trailer)), packed[1]) if trailer else packed

    def use_pickle(self, packed: Packed) -> None:
        """Take a pickle of the value as its packed form."""
        has_trailer = hasattr(self, "_fingerprint") and type(self._value) not in IMMUTABLE
        self._packed = self._with_trailer(packed) if has_trailer else packed

    def as_complete(self) -> Payload:
        """Note that the packed form can take the place of the object, so that `move` writes it. Return this payload."""
        self._is_complete = True
        return self

    def detached(self) -> Payload:
        """Return a payload with its own copy of an array or table. A slice keeps all of its origin in memory."""
        if module_of(type(self._value)).partition(".")[0] not in ("numpy", "pandas") or self.size_bytes >= SHARED_BYTES:
            return self
        return self.snapshot()

    def snapshot(self) -> Payload:
        """Return the value in a packed form that later changes do not reach. `pack` refers to the memory of arrays."""
        head, buffers = self.pack()
        return Payload.packed(head, tuple(map(bytes, buffers)))

    def original(self) -> Payload | None:
        """Return a payload with which a copy of the value can be compared later. None: a fingerprint costs less."""
        packed = self._packed
        if packed is None or not self.has_many_objects:
            return self.mapped_original()
        head_bytes = len(packed[0])
        # Arrays may add to that as long as the objects still take most of the memory.
        if head_bytes > _KEPT_BYTES or self.size_bytes > max(_KEPT_BYTES, 3 * head_bytes):
            return None
        return Payload.packed(bytes(packed[0]), tuple(map(bytes, packed[1])))  # They may be views of a larger frame.

    def mapped_original(self) -> Payload | None:
        """Return a payload that keeps hardly more memory alive than a copy of the value. None: it is not mapped."""
        packed = self._packed
        if packed is None or not packed[1] or not (places := places_of(packed[1])):
            return None
        head, buffers = packed
        if len(head) + sum(len(buffer) for n, buffer in enumerate(buffers) if n not in places) > _QUICK_BYTES:
            return None
        # The other parts are copied, because they may be views of a larger frame.
        parts = [buffer if number in places else bytes(buffer) for number, buffer in enumerate(buffers)]
        return Payload.packed(bytes(head), tuple(parts))

    def release_buffers(self) -> None:
        """Forget a packed form that is quick to make again. Its buffers are copies of arrays that have gaps."""
        packed = self._packed
        if packed is not None and self._value is not _NOT_LOADED and are_mainly_buffers([packed[0]], packed[1]):
            self._packed = None

    def _pack_moved(self) -> Packed:
        if self._moved.kept is None:
            return self._read()
        if (head := self._moved.head_for_others) is not None:
            return head, self._read()[1]
        loaded, known = Payload(self._load()), getattr(self, "_fingerprint", None)
        return (loaded if known is None else loaded.with_fingerprint(known)).pack()

    def share(self) -> bool:
        """Move a value that mainly consists of arrays to shared memory. Return whether it has moved.

        Its copies are then mappings, in all processes of the machine. The original object is no longer used.
        """
        packed = self._packed
        if hasattr(self, "_moved") or not shared_memory.available() or (packed and _has_mapped_arrays(packed)):
            return False
        try:
            return self.move(shared_memory.written, only_arrays=True)
        except NoRoomError:
            return False

    def move(
        self,
        write: Write,
        on_load: Callable[[Payload], object] | None = None,
        *,
        only_arrays: bool = False,
        may_be_sent: bool = False,
        written: WrittenBuffers | None = None,
    ) -> bool:
        """Move the value to a file. Return False if it stays, because it cannot be pickled and unpickled.

        Args:
            on_load: Called when `value()` has loaded the value and keeps it. Moving it again writes nothing.
            only_arrays: Whether it also stays unless most of it is buffers.
            may_be_sent: Whether other processes should be able to map the arrays inside objects of the user's classes.
            written: See `MovedValue`.

        Raises:
            NoRoomError: If there is no room in the file. The payload is unchanged.
        """
        value, packed, packed_bytes = self._value, self._packed, self.packed_bytes
        moved: MovedValue | None = getattr(self, "_moved", None)
        try:
            if packed is not None and not hasattr(self, "_fingerprint") and (known := from_trailer(packed[0])):
                self._fingerprint = known
            if only_arrays and packed is not None and not are_mainly_buffers([packed[0]], packed[1]):
                return False
            if moved is None and packed is not None and hasattr(self, "_is_complete"):
                moved = MovedValue([packed[0]], packed[1], None, write, written)
            elif moved is None and value is not _NOT_LOADED:
                pickled = LocalPickle(value)
                if only_arrays and not are_mainly_buffers(pickled.head, pickled.buffers):
                    return False
                moved = self._written(pickled, write, written)
                if may_be_sent and pickled.kept is not None:
                    moved.head_for_others = self._head_for_others(pickled)
            elif moved is None or moved.region.in_memory:
                head, buffers = self._read()
                moved = MovedValue([head], buffers, None if moved is None else moved.kept, write, written)
        except NoRoomError:
            raise
        except Exception, SystemExit:  # noqa: BLE001 - pickling runs code of the value's class
            return False
        moved.packed_bytes, moved.on_load = packed_bytes or moved.packed_bytes, on_load
        # In this order, because other threads read them in the opposite one.
        self._moved = moved
        self._value = _NOT_LOADED
        self._packed = None
        return True

    def _written(self, pickled: LocalPickle, write: Write, written: WrittenBuffers | None) -> MovedValue:
        known = getattr(self, "_fingerprint", None)
        head = pickled.head if known is None else [*pickled.head, trailer_of(known)]
        moved = MovedValue(head, pickled.buffers, pickled.kept, write, written)
        if not pickled.is_reliable:
            loads(moved.read())
        return moved

    def _head_for_others(self, pickled: LocalPickle) -> bytes | None:
        """Return the head of the packed form, if it is short and has the same buffers as the local pickle."""
        if not pickled.buffers or sum(map(len, pickled.head)) > _QUICK_BYTES:
            return None
        try:
            head, buffers = self.pack()
        except CannotTravelError:
            return None
        are_same = len(buffers) == len(pickled.buffers) and all(map(is_same_memory, buffers, pickled.buffers))
        return bytes(head) if are_same and len(head) <= _QUICK_BYTES else None

    def _read(self) -> Packed:
        try:
            return self._packed or self._moved.read()
        except (MemoryError, OSError) as exc:
            raise _not_loadable(exc) from exc

    def _load(self) -> Any:
        return _load(self._packed or self._read())

    def fingerprint(self) -> Fingerprint:
        """Return the fingerprint of the value. If it is known before the value is packed, it travels with it.

        Raises:
            UnserialisableResultError: If the value must be unpickled for this, and that fails.
        """
        value, packed = self._value, self._packed
        found = getattr(self, "_fingerprint", None) or (packed and from_trailer(packed[0]))
        found = found or fingerprint(self._load() if value is _NOT_LOADED else value)
        if not found.has_files:
            self._fingerprint = found
        return found

    def with_fingerprint(self, known: Fingerprint) -> Payload:
        """Set the fingerprint that the value had when it was made, and return this payload."""
        if not known.has_files:
            self._fingerprint = known
        return self

    @property
    def has_many_objects(self) -> bool:
        """Whether the value exists only as a long pickle, so that each copy takes time."""
        packed = self._packed
        return self._value is _NOT_LOADED and packed is not None and len(packed[0]) > _QUICK_BYTES

    @property
    def has_function_code(self) -> bool:
        """Whether the value has arrived as a pickle that may contain the code of a function."""
        packed = self._packed
        if packed is None:
            return self._value is _NOT_LOADED  # It has moved to a file.
        return _MADE_CODE.search(packed[0]) is not None

    @property
    def has_pickle(self) -> bool:
        """Whether `pack()` pickles nothing."""
        return self._packed is not None or (self._value is _NOT_LOADED and self._moved.kept is None)

    @property
    def is_loaded(self) -> bool:
        """Whether the value exists as an object, so that `value()` unpickles nothing."""
        return self._value is not _NOT_LOADED

    @property
    def size_bytes(self) -> int:
        """The size of the packed form. Packs the value if necessary."""
        packed = self._packed
        if packed is None and self._value is _NOT_LOADED:
            return self._moved.size_bytes
        head, buffers = packed or self.pack()
        return len(head) + sum(map(len, buffers)) if buffers else len(head)

    @property
    def packed_bytes(self) -> int:
        """Like size_bytes, but 0 if the value has not been packed."""
        if self._packed is not None:
            return self.size_bytes
        return self._moved.packed_bytes if self._value is _NOT_LOADED else 0

    @property
    def is_mapped(self) -> bool:
        """Whether the value is in a file or in shared memory, so that loading it copies no arrays."""
        packed = self._packed
        return self._value is _NOT_LOADED and (packed is None or _has_mapped_arrays(packed))

    @property
    def copies_lazily(self) -> bool:
        """Whether the value is a table whose library shares columns between copies."""
        return has_lazy_copies(type(self._value))

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that the payload occupies. 0 while the value is on disk."""
        value, packed = self._value, self._packed
        if type(value) in SCALARS:
            return 0
        if packed is None and value is _NOT_LOADED:
            return self._moved.size_bytes if self._moved.region.in_memory else 0
        if packed is None:
            return estimated_bytes(value)
        size_bytes = self.size_bytes
        if value is _NOT_LOADED and size_bytes > _QUICK_BYTES:
            return size_bytes - _bytes_in_files_of_results(packed)
        if value is _NOT_LOADED or len(packed[0]) < _FEW_OBJECTS_BYTES:
            return size_bytes
        return max(size_bytes, len(packed[0]) + estimated_bytes(value))  # Both forms share the buffers.

    def __repr__(self) -> str:
        return f"Payload({'packed' if self._value is _NOT_LOADED else type(self._value).__name__})"


class Handed(Payload):
    """A value that only one call has, which therefore receives no copy."""

    __slots__ = ()


class Sources(dict[StepName, Payload]):
    """Results for `Payload.arguments` that are provided in another way if a call takes only a part of them."""

    only_first = False
    """Whether only the first argument is a reference. Searching large arguments for others takes long."""
    copy_whole: Callable[[Payload, StepMemo], Any] | None = None
    """Makes the copy of a result of which the call takes no item or field, in place of the usual way."""

    def for_item(self, step: StepName) -> Payload:
        """Return a result of which the call takes an item or a field."""
        return self[step]

    def note(self, step: StepName, received: Any) -> None:
        """Learn which object the call receives for a whole result."""


def _with_results(
    args: tuple[Any, ...], kwargs: dict[str, Any], results: Mapping[StepName, Payload], memo: StepMemo | None
) -> tuple[Any, dict[str, Any]]:
    taken: dict[Ref, Any] = {}
    loaded: dict[StepName, Any] = {}
    copy_whole = results.copy_whole if isinstance(results, Sources) else None

    def resolve(ref: Ref) -> Any:
        if ref not in taken:
            payload = results.for_item(ref.step) if ref.path and isinstance(results, Sources) else results[ref.step]
            if memo is not None and type(payload) is Handed:
                part = taken[ref] = follow(payload.value(), ref)
                memo[id(part)] = part
            elif memo is not None and copy_whole is not None and not ref.path and ref.step not in loaded:
                taken[ref] = copy_whole(payload, memo)
                if not payload.is_loaded:
                    loaded[ref.step] = taken[ref]
            elif memo is None or payload._value is not _NOT_LOADED or (ref.path and not _is_quick(payload)):
                part = follow(payload.value(), ref)
                taken[ref] = part if memo is None else copied(part, memo)
            else:
                if ref.step not in loaded:
                    loaded[ref.step] = payload.copy()
                taken[ref] = follow(loaded[ref.step], ref)
            if not ref.path and isinstance(results, Sources):
                results.note(ref.step, taken[ref])
        return taken[ref]

    if isinstance(results, Sources) and results.only_first:
        return [resolve(args[0]), *args[1:]], kwargs
    return [substitute(value, resolve) for value in args], {name: substitute(kwargs[name], resolve) for name in kwargs}


def has_lazy_copies(kind: type) -> bool:
    """Whether a class belongs to a library whose tables share columns with their copies."""
    return module_of(kind).partition(".")[0] in ("pandas", "polars", "pyarrow")


def _is_quick(payload: Payload) -> bool:
    """Whether a value that is not loaded consists of a few mapped arrays, so that loading it takes no time."""
    packed = payload._packed
    if packed is None:
        return payload._moved.head_bytes <= _QUICK_BYTES
    return len(packed[0]) <= _QUICK_BYTES and _has_mapped_arrays(packed)


def _has_mapped_arrays(packed: Packed) -> bool:
    return bool(packed[1]) and place_of(max(packed[1], key=len)) is not None


def _bytes_in_files_of_results(packed: Packed) -> int:
    """Return the size of the buffers that the sender of a value has written to disk."""
    places = shared_memory.shared_places(packed[1])
    return sum(len(packed[1][number]) for number, (region, _) in places.items() if not region.in_memory)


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
        return _load_separate, (head, tuple(map(buffer_of, buffers)), self._otherwise)


def _load_separate(head: bytes, buffers: tuple[Any, ...], otherwise: Callable[[MpregError], Any]) -> Any:
    try:
        return _load((head, buffers))
    except MpregError as error:
        return otherwise(error)


_NOT_LOADED: Any = type("_NotLoaded", (), {"__slots__": ()})()
_MADE_CODE = re.compile(_made_code.__name__.encode())
"""Unlike `in`, a pattern also searches a memoryview."""
_NUMBER_BYTES = 24
"""Pickled numbers are no longer than this."""
_FEW_NUMBERS_BYTES = 300
"""Pickled random generators are longer than this."""
_FEW_OBJECTS_BYTES = 4 << 10
"""The objects of a shorter pickle occupy little memory."""
_QUICK_BYTES = 16 << 10
"""A pickle up to this length is loaded again for each use, if its buffers are mapped."""
_KEPT_BYTES = 16 << 20
"""A pickle up to this size stays beside a result. Its objects usually take several times the memory."""


def _load(packed: Packed | None) -> Any:
    assert packed is not None, "a payload has its value or its packed form"
    try:
        return loads(packed)
    except (Exception, SystemExit) as exc:  # SystemExit would end the event loop of a client.
        raise _not_loadable(exc) from exc


def load_referring(payload: Payload, numbered: Sequence[Any]) -> Any:
    """Same as `Payload.copy`, for a pickle without buffers that refers to these objects by their positions."""
    try:
        return load_with(bytes(payload.pack()[0]), numbered)
    except (Exception, SystemExit) as exc:
        raise _not_loadable(exc) from exc


def _not_loadable(error: BaseException) -> UnserialisableResultError:
    if isinstance(error, MemoryError):
        return NotEnoughMemoryError(
            str(error) if type(error) is NotEnoughMemoryError else _NO_MEMORY.format("load a value")
        )
    text = f"the value cannot be loaded here: {type(error).__name__}: {error}"
    if isinstance(error, ModuleNotFoundError) and (error.name or "").startswith("_cython_magic_"):
        # We do not add the folder ourselves, because no check could see what the functions do to their C variables.
        text += (
            ". That is a %%cython cell. Give the loop threads=True, or let each node import its own copy: "
            "import sys, IPython.paths; sys.path.append(IPython.paths.get_ipython_cache_dir() + '/cython')"
        )
    return UnserialisableResultError(text)


def not_received(size_bytes: int) -> NotEnoughMemoryError:
    """Return the error for a message of this size, for which there was no memory."""
    return NotEnoughMemoryError(_NO_MEMORY.format(f"receive {size_bytes / 1e6:,.0f} MB"))


_NO_MEMORY = "there is not enough memory to {}. Split the value into parts, or give the process more memory"


class _Missing:
    def __init__(self, size_bytes: int) -> None:
        self._size_bytes = size_bytes

    def __reduce__(self) -> tuple[Any, ...]:
        return _raise_not_received, (self._size_bytes,)


def _raise_not_received(size_bytes: int) -> None:
    raise not_received(size_bytes)
