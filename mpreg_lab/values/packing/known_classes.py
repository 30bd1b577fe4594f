"""Pickles many small values with one pickler, and the classes of the notebook apart from them.

Such a pickle has only the digests of these classes. Their definitions are one object of bytes, which all values with
the same classes share. Stored pickles name `known_class`, `load_with_classes` and `_load_with_buffers`.
"""

from __future__ import annotations

import functools
import pickle
from collections.abc import Callable
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any
from weakref import WeakValueDictionary

from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.copies.reducers import reduce_exception, reducer_of
from mpreg_lab.values.inspection.libraries import is_always_code, module_of, unimportable
from mpreg_lab.values.pickle_buffers import buffer_of
from mpreg_lab.values.unpickling import load_plain, loads

from .code_pickling import code_pickler
from .error_pickling import reduce_contained_error
from .nans import KeepsNans, has_nan, with_names
from .pickling import is_inline, pack_by_value

WithClasses = tuple[bytes, bytes]
"""The definitions of classes, and a pickle that needs them."""
PackedClasses = dict[int, tuple[type, bytes, bytes]]
"""Classes with their digests and pickles, by their addresses."""

MOST_CLASS_BYTES = 1 << 20
"""The journal of a node must hold the definitions. They include the global variables that methods use."""
_SEARCHED_BYTES = 4096
"""Larger arrays stay outside a pickle while it is searched for names and NaNs. That takes longer than copying them."""

_loaded: WeakValueDictionary[bytes, type] = WeakValueDictionary()


class KnownClasses:
    """Packs the results of one batch, on one thread.

    Args:
        packed: The classes that earlier batches of the loop have packed. They stay as they were then.
    """

    def __init__(self, packed: PackedClasses | None = None) -> None:
        self._classes = _Classes({} if packed is None else packed)
        self._pickler = _Pickler(self._classes)
        self._for_nans = _NanPickler(self._classes)
        self._had_nan = False

    def pack(self, value: Any, most_bytes: int) -> bytes | WithClasses | None:
        """Pickle a value as it is now. None: it is larger, or cannot be pickled."""
        used = self._classes.used
        used.clear()
        try:
            head, buffers = self._by_name(value)
        except Exception:  # noqa: BLE001 - runs code of the value's class; it may be possible to send it as code
            head = b""
        if not head:
            try:
                head, buffers = self._as_code(value)
            except Exception:  # noqa: BLE001 - the caller names the part that cannot be pickled
                return None
        if buffers:
            if sum([buffer.raw().nbytes for buffer in buffers]) > most_bytes:
                return None
            head = pickle.dumps(_Call(_load_with_buffers, head, buffers), 5)
        if len(head) > most_bytes:
            return None
        if not used:
            return head
        definitions = self._classes.definitions()
        return None if len(definitions) > MOST_CLASS_BYTES else (definitions, head)

    def _by_name(self, value: Any) -> tuple[bytes, list[pickle.PickleBuffer]]:
        """The pickle is empty if it would name something that other processes cannot import."""
        # Both picklers are correct for all values. The last value only decides which is tried first.
        if not self._had_nan:
            head, buffers = self._pickler.pack(value)
            self._had_nan = has_nan(head)
        if self._had_nan:
            with_ids, buffers = self._for_nans.pack(value)
            head = with_names(with_ids)
            self._had_nan = head != with_ids or has_nan(head)
        for module in unimportable:
            if head.find(module) >= 0:
                return b"", []
        return head, buffers

    def _as_code(self, value: Any) -> tuple[bytes, list[pickle.PickleBuffer]]:
        token = _classes.set(self._classes)
        try:
            head, buffers = pack_by_value(value, _code_pickler())
        finally:
            _classes.reset(token)
        return bytes(head), list(map(buffer_of, buffers))


class _Classes:
    """The classes that values have contained.

    Attributes:
        used: The pickles of those in the current value, by their digests.
    """

    def __init__(self, packed: PackedClasses) -> None:
        self.used: dict[bytes, bytes] = {}
        self._packed = packed
        self._definitions: dict[tuple[bytes, ...], bytes] = {}

    def reduce(self, kind: type) -> Any:
        found = self._packed.get(id(kind))
        if found is None:
            found = self._packed[id(kind)] = kind, *_definition_of(kind)
        _, digest, head = found
        if not head:
            return NotImplemented
        self.used[digest] = head
        return known_class, (digest,)

    def definitions(self) -> bytes:
        digests = tuple(sorted(self.used))
        if digests not in self._definitions:
            self._definitions[digests] = pickle.dumps(self.used, 5)
        return self._definitions[digests]


_classes: ContextVar[_Classes] = ContextVar("mpreg_classes")


def _definition_of(kind: type) -> tuple[bytes, bytes]:
    """Return the digest and the pickle of a class. They are empty if it is not sent apart."""
    # A class that a function defines can share variables with its objects, so both belong in one pickle.
    if not is_always_code(module_of(kind)) or "<locals>" in kind.__qualname__:
        return b"", b""
    head, buffers = pack_by_value(kind, code_pickler(), MOST_CLASS_BYTES)
    return (b"", b"") if buffers else (digest_of(head), bytes(head))


class _Pickler(pickle.Pickler):
    """Like `ValuePickler`, for one value after the other. Creating it takes longer than pickling a small value."""

    def __init__(self, classes: _Classes) -> None:
        self._classes = classes
        self._written: list[bytes] = []
        self._buffers: list[pickle.PickleBuffer] = []
        self._reducers: dict[type, Callable[[Any], Any] | None] = {}
        take = functools.partial(is_inline, self._buffers, _SEARCHED_BYTES)
        super().__init__(SimpleNamespace(write=self._written.append), 5, buffer_callback=take)

    def pack(self, value: Any) -> tuple[bytes, list[pickle.PickleBuffer]]:
        try:
            self.dump(value)
            return b"".join(self._written), self._buffers.copy()
        finally:
            self.memo = {}  # `clear_memo` would take as long as the largest value so far needs.
            self._written.clear()
            self._buffers.clear()

    def reducer_override(self, obj: Any) -> Any:
        try:
            reducer = self._reducers[type(obj)]
        except KeyError:
            reducer = self._reducers[type(obj)] = self._reducer_of(type(obj))
        return NotImplemented if reducer is None else reducer(obj)

    def _reducer_of(self, kind: type) -> Callable[[Any], Any] | None:
        if issubclass(kind, type):
            return self._classes.reduce
        reducer = reducer_of(kind)
        return reduce_contained_error if reducer is reduce_exception else reducer


class _NanPickler(KeepsNans, _Pickler):
    def pack(self, value: Any) -> tuple[bytes, list[pickle.PickleBuffer]]:
        self.find_constants()  # The function may have imported NumPy since the last value.
        return super().pack(value)


@functools.cache
def _code_pickler() -> type:
    class Pickler(code_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            reduced = _classes.get().reduce(obj) if issubclass(type(obj), type) else NotImplemented
            return super().reducer_override(obj) if reduced is NotImplemented else reduced

    return Pickler


class _Call:
    """Is loaded as the result of a function."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self._reduced = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


def as_one_pickle(value: WithClasses) -> bytes:
    """Return a pickle that any process can load alone."""
    return pickle.dumps(_Call(load_with_classes, *value), 5)


def load_with_classes(definitions: bytes, head: bytes) -> Any:
    """Load a WithClasses."""
    _alive = load_classes(definitions)
    return loads((head, ()))


def load_classes(definitions: bytes) -> list[type]:
    """Load classes, unless this process has them. Pickles can refer to them as long as the caller keeps the list."""
    classes = []
    for digest, head in load_plain(definitions).items():
        kind = _loaded.get(digest)
        if kind is None:
            kind = _loaded[digest] = loads((head, ()))
        classes.append(kind)
    return classes


def known_class(digest: bytes) -> type:
    """Return a class that `load_classes` has loaded."""
    return _loaded[digest]


def _load_with_buffers(head: bytes, buffers: tuple[bytes, ...]) -> Any:
    return loads((head, buffers), tuple)  # Loading the outer pickle has copied them.
