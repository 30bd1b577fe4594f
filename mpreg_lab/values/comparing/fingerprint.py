"""The fingerprint of a value: a digest of all of its data, and the code of the user that it refers to.

Equal values have equal digests in every process. A digest does not depend on the order of sets, or on how arrays
and tables are laid out in memory. It does not matter whether equal parts are the same object, except for lists, dicts,
sets and objects of the user: a function that modifies `[[0]] * 2` changes both rows.
Objects are taken apart as pickle does it.

This module pickles values but never unpickles them.
"""

from __future__ import annotations

import copyreg
import functools
import gc
import operator
import os
import pickle
import sys
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from enum import Enum
from itertools import chain, compress, count, repeat
from pathlib import PurePath
from types import (
    CellType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, ForwardRef, NamedTuple, NewType, ParamSpec, TypeVar, TypeVarTuple

from mpreg_lab.support.frames import without_collections
from mpreg_lab.support.replacements import Replacement, as_in_module, original_of
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.copying import OPEN_CONTAINERS, is_plain_class
from mpreg_lab.values.copies.reducers import (
    NAMED_SENTINEL,
    exception_parts,
    is_generator_class,
    library_generators,
    loses_attributes,
    lost_attributes,
    reduce_again,
    reduce_compiled,
    reduce_count,
    reducer_of,
    registered_reducer,
)
from mpreg_lab.values.earlier_names import name_in_keys
from mpreg_lab.values.inspection.annotations import evaluated, has_scope, is_alias, limits_of
from mpreg_lab.values.inspection.compiled import name_of_compiled
from mpreg_lab.values.inspection.frontend import is_of_frontend, is_of_kernel
from mpreg_lab.values.inspection.lazy_attributes import without_derived
from mpreg_lab.values.inspection.lazy_imports import LAZY_IMPORT
from mpreg_lab.values.inspection.libraries import is_library, is_of_library, module_of
from mpreg_lab.values.stand_in import StandIn

from . import arrays
from .hashing import InPieces, digest_of, new_hash
from .hashing import combined as combined
from .hashing import pieces_of as pieces_of
from .http_clients import without_traffic
from .kept_readings import readings_of
from .snapshots import CONSTANTS as CONSTANTS
from .snapshots import CONTAINERS, LEAVES, LONG, Snapshots, addresses_of, shared_walks_for
from .tables import contents_of_table, is_container_of_library, is_table_of_data
from .traces_of_use import may_have_traces, without_traces

LARGE = 1 << 20
"""Above this `effort`, a fingerprint takes more than about 50 µs."""
NOT_IN_KEYS = "mpreg_hints"
"""An attribute of our own objects that does not count, because it does not change what a step computes."""

_PLAIN_CONTAINERS = frozenset((list, tuple, dict))
_MUTABLE = frozenset((list, dict, set))
_PLAIN = LEAVES | _PLAIN_CONTAINERS
_PLAIN_DEPTH = 4
"""Data up to this depth is pickled as a whole. Digests depend on it."""
_SKIPPED_DEPTH = 12
_MANY = 16
_OBJECT_EFFORT, _ITEM_EFFORT, _PICKLED_BYTE_EFFORT = 50_000, 5_000, 50
_TRAILER = b"digest 1"
_OUTSIDE = ("mpreg_lab.client.", "mpreg_lab.cluster.local", "mpreg_lab.cluster.dask", "multiprocessing.")
"""Objects of these modules stand for something in other processes."""
_LIVE = frozenset(
    (
        *("asyncio.base_events.BaseEventLoop", "asyncio.transports.BaseTransport", "selectors._BaseSelectorImpl"),
        *("concurrent.futures.thread.ThreadPoolExecutor", "concurrent.futures.process.ProcessPoolExecutor"),
    )
)
"""Objects of these classes cannot be pickled. Their attributes lead to all that runs on them, such as a cluster."""


class Fingerprint(NamedTuple):
    """What a value consists of.

    Attributes:
        digest: The digest of its data. Functions, classes and modules count by their names.
        references: The functions, classes and modules in it that are not those of a library, and markers made by
            `object()`. `parts.py` follows them.
        libraries: The packages whose functions and classes it uses.
        unknown: The type of a part that cannot be compared, such as a connection. The digest has only the type of such
            parts. Empty: there is none.
        addresses: The addresses of such parts, which tell them apart within this process.
        has_files: Whether it contains a memory map, which can change without a change of the value.
        size_bytes: The size of its arrays, strings and plain data.
        effort: How long it took, in bytes of an array that take as long.
    """

    digest: bytes
    references: tuple[Any, ...] = ()
    libraries: frozenset[str] = frozenset()
    unknown: str = ""
    addresses: tuple[int, ...] = ()
    has_files: bool = False
    size_bytes: int = 0
    effort: int = 0


def fingerprint(value: Any, snapshots: Snapshots[Fingerprint] | None = None, *, gives_up: bool = False) -> Fingerprint:
    """Return the fingerprint of a value. All of it is read.

    Args:
        snapshots: With them, plain data that has not changed is not read again. The digest can then only be compared
            with others that were made with snapshots.
        gives_up: Whether to stop at the first part that cannot be compared. Only `unknown` has a meaning then.
    """
    if type(value) in CONSTANTS and sys.getsizeof(value) < LARGE:
        return Fingerprint(_of_constant(value))
    # A shortcut, because most variables of functions are of these types.
    if type(value) in (FunctionType, ModuleType) and value is not os.system:
        name, library = _named(value, type(value))
        digest = _of_name(name, 0 if library else 1)
        return Fingerprint(digest, (), frozenset((library,))) if library else Fingerprint(digest, (value,))
    reader = _Reader(reads_data=True, snapshots=snapshots, gives_up=gives_up)
    if (kept := readings_of(value)) is not None:
        return kept.get((fingerprint, snapshots is None, gives_up), lambda: reader.read(value))
    return reader.read(value)


def only_references(value: Any) -> Fingerprint:
    """Return a fingerprint whose digest leaves out arrays and plain data. These are not read."""
    if type(value) in (FunctionType, ModuleType):
        return fingerprint(value)
    if type(value) in CONSTANTS:
        return Fingerprint(b"")
    reader = _Reader(reads_data=False)
    if (kept := readings_of(value)) is not None:
        return kept.get(only_references, lambda: reader.read(value), with_arrays=False)
    return reader.read(value)


def with_generators(value: Any) -> tuple[Fingerprint, list[Any]]:
    """Like `only_references`, and also return the random generators in a value, except the global ones of libraries."""
    if type(value) in CONSTANTS or type(value) in (FunctionType, ModuleType):
        return only_references(value), []

    def read() -> tuple[Fingerprint, list[Any]]:
        found, generators = with_objects(value, is_generator_class)
        return found, [each for each in generators if all(each is not own for own in library_generators().values())]

    kept = readings_of(value)
    return read() if kept is None else kept.get(with_generators, read, with_arrays=False)


def with_objects(value: Any, is_wanted: Callable[[type], bool]) -> tuple[Fingerprint, list[Any]]:
    """Like `only_references`, and also return the objects of some classes in a value. Their parts are not read."""
    finder = _Finder(is_wanted)
    return finder.read(value), finder.objects


def modifiable_in(value: Any) -> dict[int, object]:
    """Return the addresses of a value and of its lists, dicts, sets and objects, if a function can modify them.

    The values of the dict keep these objects alive, so that no others get their addresses.
    """
    reader = _Reader(reads_data=True)
    reader.read(value)
    kinds = {address: type(item) for address, (_, item) in reader._seen.items()}
    found = {address for address, kind in kinds.items() if _is_mutable(kind) or is_container_of_library(kind)}
    return dict.fromkeys(found | reader._inner, reader)


class ReadOnce:
    """Like `fingerprint`, but reads each large object only once. Use it only while nothing can change them.

    Attributes:
        known: The large objects and their fingerprints, by address.
    """

    def __init__(self, snapshots: Snapshots[Fingerprint] | None = None, *, gives_up: bool = False) -> None:
        self._snapshots, self._gives_up = snapshots, gives_up
        self.known: dict[int, tuple[Any, Fingerprint]] = {}

    def __call__(self, value: Any) -> Fingerprint:
        if (known := self.known.get(id(value))) is not None:
            return known[1]
        found = fingerprint(value, self._snapshots, gives_up=self._gives_up)
        if found.effort > LARGE:
            self.known[id(value)] = value, found
        return found


def trailer_of(found: Fingerprint) -> bytes:
    """Return a fingerprint as bytes that can follow a pickle. Empty if it has a meaning only in this process."""
    if found.references or found.unknown or found.has_files:
        return b""
    libraries = " ".join(sorted(found.libraries)).encode()
    return b"".join((libraries, found.digest, len(libraries).to_bytes(4), _TRAILER))


def from_trailer(head: bytes | memoryview) -> Fingerprint | None:
    """Return the fingerprint that follows a pickle. None if there is none: the pickle then ends with a full stop."""
    end = len(head) - len(_TRAILER) - 4
    if head[end + 4 :] != _TRAILER:
        return None
    libraries = bytes(head[end - 16 - int.from_bytes(head[end : end + 4]) : end - 16]).decode().split()
    return Fingerprint(bytes(head[end - 16 : end]), libraries=frozenset(libraries))


def _joined(*digests: bytes) -> bytes:
    """Like `combined`, for a label and digests."""
    return digest_of(b"".join(digests))


def _of_constant(value: Any) -> bytes:
    return digest_of(pickle.dumps(value, 5))


class _GivenUpError(Exception):
    """Ends a reading at a part that cannot be compared."""


class _Reader:
    """Computes one fingerprint."""

    def __init__(
        self, *, reads_data: bool, snapshots: Snapshots[Fingerprint] | None = None, gives_up: bool = False
    ) -> None:
        self._reads_data, self._snapshots, self._gives_up = reads_data, snapshots, gives_up
        self._seen: dict[int, tuple[bytes, Any]] = {}  # It keeps the objects, so that their addresses are not reused.
        self._inner: set[int] = set()  # objects that were read together with others
        self._temporary: list[Any] = []
        self._references: dict[str, list[Any]] = {}
        self._libraries: set[str] = set()
        self._unknown = ""
        self._addresses: list[int] = []
        self._has_files = False
        self._size_bytes = self._effort = 0
        self._empty = b""  # the digest of an empty OrderedDict

    def read(self, value: Any) -> Fingerprint:
        try:
            digest = self._of(value)
        except RecursionError, RuntimeError:  # It is nested too deeply, or another thread changes it.
            digest, self._unknown, self._addresses = b"", _name_of(type(value)), [-next(_unique)]
        except _GivenUpError:
            return Fingerprint(b"", unknown=self._unknown, addresses=(-next(_unique),))
        references = tuple([item for name in sorted(self._references) for item in self._references[name]])
        libraries, addresses = frozenset(self._libraries), tuple(self._addresses)
        size_bytes, effort = self._size_bytes, self._size_bytes + self._effort
        return Fingerprint(digest, references, libraries, self._unknown, addresses, self._has_files, size_bytes, effort)

    def _of(self, value: Any) -> bytes:
        kind = type(value)
        if kind in CONSTANTS:
            if kind is bytes or kind is str:
                self._size_bytes += len(value)
            return _of_constant(value) if self._reads_data else b""
        if (known := self._seen.get(id(value))) is not None:
            return _joined(b"again", known[0]) if _is_mutable(kind) else known[0]
        self._effort += _OBJECT_EFFORT
        self._seen[id(value)] = digest_of(b"cycle %d" % len(self._seen)), value
        if self._snapshots is not None and kind in CONTAINERS and (plain := self._snapshots.read(value, fingerprint)):
            digest = plain.digest
            self._size_bytes += plain.size_bytes
            self._effort += plain.effort - plain.size_bytes
        elif kind is OrderedDict and not value and not any(gc.get_referents(value)):
            digest = self._of_empty(value)
        else:
            digest = self._of_container(value) if kind in _PLAIN_CONTAINERS else self._of_object(value, kind)
        self._seen[id(value)] = digest, value
        return _joined(b"again", digest) if id(value) in self._inner and _is_mutable(kind) else digest

    def _of_empty(self, value: Any) -> bytes:
        """Like `_of_object`, for an empty OrderedDict. Each layer of a PyTorch model has a dozen, for its hooks."""
        if not self._empty:
            self._empty = self._of_object(value, OrderedDict)
        else:
            self._effort += _OBJECT_EFFORT
            pairs: list[Any] = []  # Its pickle has this list, which counts in the digests of later cycles.
            self._seen[id(pairs)] = b"", pairs
        return self._empty

    def _of_container(self, value: Any) -> bytes:
        mutable = _mutable_in(value, _PLAIN_DEPTH if self._reads_data else _SKIPPED_DEPTH)
        if mutable is not None and (not self._reads_data or self._are_new(mutable)):
            return self._of_plain(value)
        items = [*value, *value.values()] if type(value) is dict else list(value)
        return _joined(type(value).__name__.encode(), self._of_items(items))

    def _of_plain(self, value: Any) -> bytes:
        found = new_hash(b"plain")

        def write(data: bytes) -> None:
            found.update(data)
            self._size_bytes += len(data)
            self._effort += _PICKLED_BYTE_EFFORT * len(data)

        if self._reads_data:
            pickler = pickle.Pickler(SimpleNamespace(write=write), 5)
            pickler.fast = True  # Without the memo, it does not matter which objects occur twice.
            pickler.dump(value)
        return bytes(found.digest())

    def _of_items(self, items: Sequence[Any]) -> bytes:
        """Return one digest for a sequence."""
        if len(items) < _MANY:
            return _joined(b"items", *map(self._of, items))
        if len(items) < LONG:
            return self._of_many(items)
        with without_collections():  # The reading keeps what it allocates, so they would find nothing.
            return self._of_many(items)

    def _of_many(self, items: Sequence[Any]) -> bytes:
        """Read the items type by type, which is much faster."""
        kinds = list(map(type, items))
        numbers = {kind: number for number, kind in enumerate(dict.fromkeys(kinds))}
        if len(numbers) > _MANY:
            return _joined(b"items", *map(self._of, items))
        if len(numbers) == 1:
            return _joined(b"types", self._of_bytes(memoryview(bytes(len(items)))), self._of_group(list(items)))
        groups = [list(compress(items, map(operator.is_, kinds, repeat(kind)))) for kind in numbers]
        pattern = self._of_bytes(memoryview(bytes(map(numbers.__getitem__, kinds))))
        return _joined(b"types", pattern, *map(self._of_group, groups))

    def _of_group(self, items: list[Any]) -> bytes:
        """Return one digest for objects of one type."""
        kind = type(items[0])
        if kind in LEAVES:
            return self._of_plain(items)
        self._effort += _ITEM_EFFORT * len(items)
        if len(items) >= _MANY and (kind is tuple or self._are_new(items)):
            if kind in _PLAIN_CONTAINERS:
                parts = [items, map(dict.values, items)] if kind is dict else [items]
                flat = [self._of_items(list(chain.from_iterable(part))) for part in parts]
                return _joined(b"many " + kind.__name__.encode(), self._of_plain(list(map(len, items))), *flat)
            if kind in (set, frozenset) and set(map(type, chain.from_iterable(items))) in ({str}, {int}):
                return _joined(b"many sets", self._of(kind), self._of_plain(list(map(sorted, items))))
            if not self._reads_data and (inner := _parts_with_code(items[1:], kind)) is not None:
                return _joined(self._of(items[0]), self._of_items(inner))
            if (reduced := self._reduced(items, kind)) is not None:
                self._temporary.append(reduced)
                return _joined(b"many objects", self._of(kind), self._of_group(reduced))
        if _is_mutable(kind):
            return _joined(b"group", *map(self._of, items))
        addresses = addresses_of(tuple(items))
        distinct = dict(zip(addresses, items, strict=True))
        digests = self._of_arrays(distinct) if self._reads_data and _is_array(kind) else None
        digests = digests or {address: self._of(item) for address, item in distinct.items()}
        return _joined(b"group", *map(digests.__getitem__, addresses))

    def _of_arrays(self, distinct: dict[int, Any]) -> dict[int, bytes] | None:
        """Like `_of` for each array, by their addresses. None: they must be read one by one."""
        numpy = sys.modules["numpy"]
        known = {address: self._seen[address][0] for address in distinct.keys() & self._seen.keys()}
        new = {address: each for address, each in distinct.items() if address not in known} if known else distinct
        found = list(new.values())
        digests = arrays.digests_of_many(numpy, found, _of_name("numpy:ndarray", 0), _of_constant(None))
        if digests is None:
            return None
        self._of(numpy.ndarray)
        self._seen.update(zip(new, zip(digests, found, strict=True), strict=True))
        self._has_files |= numpy.memmap in set(map(type, map(operator.attrgetter("base"), found)))
        self._size_bytes += sum(map(operator.attrgetter("nbytes"), found))
        self._effort += _OBJECT_EFFORT * len(found)
        return known | dict(zip(new, digests, strict=True))

    def _are_new(self, objects: list[Any]) -> bool:
        """Whether none of these objects occurs twice in the value so far. If so, they are noted."""
        if not objects:
            return True
        addresses = set(addresses_of(tuple(objects)))
        are_new = len(addresses) == len(objects) and self._inner.isdisjoint(addresses)
        if are_new := are_new and self._seen.keys().isdisjoint(addresses):
            self._inner |= addresses
        return are_new

    def _of_object(self, value: Any, kind: type) -> bytes:
        if value is os.system:  # Nodes replace it, which must not change cache keys.
            value = getattr(value, "__wrapped__", value)
            kind = type(value)
        if issubclass(kind, Replacement):  # Likewise.
            return self._of(original_of(value))
        if kind is FunctionType or issubclass(kind, (type, ModuleType)) or kind is object:
            return self._of_reference(value, kind)
        if kind is NAMED_SENTINEL and not is_library(module_of(value)):
            return self._of_reference(value, kind)
        if issubclass(kind, (set, frozenset)):
            state = () if kind in (set, frozenset) else (getattr(value, "__dict__", None),)
            items = list(value)
            if set(map(type, items)) in ({str}, {int}):
                return _joined(b"sorted set", self._of(kind), self._of_plain(sorted(items)), *map(self._of, state))
            return _joined(b"set", self._of(kind), _joined(*sorted(map(self._of, items))), *map(self._of, state))
        if kind in (bytearray, memoryview, pickle.PickleBuffer):
            view = memoryview(value)
            return combined(kind.__name__, view.format, str(view.shape), self._of_bytes(view))
        if kind is InPieces:
            self._size_bytes += value.size_bytes
            digest = value.digest() if self._reads_data else b""
            return combined("memoryview", value.item_format, str((value.size_bytes,)), digest)
        numpy = sys.modules.get("numpy")
        # Another thread may be importing numpy. It has no objects before that ends.
        if numpy is not None and module_of(kind) == "numpy" and kind in (numpy.ndarray, numpy.memmap):
            self._has_files |= kind is numpy.memmap or type(value.base) is numpy.memmap
            return combined(self._of(kind), self._of_array(numpy, numpy.asarray(value)))
        if not self._reads_data and is_table_of_data(value, kind):
            self._libraries.add(module_of(kind).partition(".")[0])
            return b""
        if not self._reads_data and is_of_frontend(kind):
            return self._of(kind)
        if kind is MethodType and self._reads_data:
            value = _with_function_of_class(value)
        try:
            contents = self._contents_of(value, kind)
        except RecursionError:
            raise
        except Exception:  # noqa: BLE001 - runs code of the value's class; the step then counts as changed
            self._unknown = self._unknown or _name_of(kind)
            if self._gives_up:
                raise _GivenUpError from None
            self._addresses.append(id(value))
            return combined("unknown", self._of(kind))
        if not self._reads_data and is_library(module_of(kind)) and not issubclass(kind, Enum):
            # If the class is sent, it is among the contents. A class that a library makes can hold all of its state.
            self._libraries.add(module_of(kind).partition(".")[0])
            return self._of_items(tuple(contents))
        return _joined(b"object", self._of(kind), self._of_items(tuple(contents)))

    def _contents_of(self, value: Any, kind: type) -> Iterable[Any]:
        with_lazy = not self._reads_data or self._snapshots is not None
        return _contents(value, kind, with_lazy=with_lazy, with_traces=not self._reads_data)

    def _reduced(self, items: list[Any], kind: type) -> list[Any] | None:
        return _reduced_items(items, kind)

    def _of_reference(self, value: Any, kind: type) -> bytes:
        name, library = _named(value, kind)
        if library:
            self._libraries.add(library)
            return _of_name(name, 0)
        namesakes = self._references.setdefault(name, [])
        namesakes.append(value)
        return _of_name(name, len(namesakes))

    def _of_bytes(self, view: memoryview) -> bytes:
        self._size_bytes += view.nbytes
        return digest_of(view if view.c_contiguous else view.tobytes()) if self._reads_data else b""

    def _of_array(self, numpy: Any, array: Any) -> bytes:
        dtype = array.dtype
        # NumPy 1 gives an unpickled dtype of times empty metadata in place of None.
        described = arrays.description(arrays.name_of_dtype(dtype), array.shape, self._of(dtype.metadata or None))
        if dtype.names:  # Field by field, because the bytes between fields are arbitrary.
            return combined(described, *[self._of_array(numpy, array[name]) for name in dtype.names])
        if not arrays.is_bytes(dtype):
            return combined(described, self._of(array.ravel().tolist()))
        self._size_bytes += array.nbytes
        return combined(described, arrays.digest_of_bytes(numpy, array) if self._reads_data else digest_of(b""))


class _Finder(_Reader):
    """Collects the objects of some classes, and reads no data."""

    def __init__(self, is_wanted: Callable[[type], bool]) -> None:
        super().__init__(reads_data=False)
        self.objects: list[Any] = []
        self._is_wanted: Callable[[type], bool] = functools.cache(is_wanted)

    def _of_group(self, items: list[Any]) -> bytes:
        if self._is_wanted(type(items[0])):
            return _joined(*map(self._of, items))
        return super()._of_group(items)

    def _of_object(self, value: Any, kind: type) -> bytes:
        if not self._is_wanted(kind):
            return super()._of_object(value, kind)
        self.objects.append(value)
        return b""


_unique = count(1)


def _named(value: Any, kind: type) -> tuple[str, str]:
    """Return the name of a function, class, module or marker, and its library. Empty: it belongs to the user."""
    if kind is object:
        return "object()", ""
    if kind is NAMED_SENTINEL:
        return f"sentinel({value.__name__!r}, {value!r})", ""
    if issubclass(kind, ModuleType):
        name = vars(value).get("__name__", "")
        return name, name.partition(".")[0] if is_library(name) else ""
    module = module_of(value)
    return f"{module}:{value.__qualname__}", (module.partition(".")[0] or "builtins") if is_of_library(value) else ""


@functools.lru_cache(4096)
def _of_name(name: str, number: int) -> bytes:
    """Return the digest of the first, second... reference with a name. 0: it belongs to a library."""
    return combined("name", name_in_keys(name), str(number))


def _name_of(kind: type) -> str:
    return kind.__qualname__ if module_of(kind) == "builtins" else f"{module_of(kind)}.{kind.__qualname__}"


def is_plain(container: Any) -> bool:
    """Whether a container has only numbers, strings and dates, also in a few levels of lists, tuples and dicts."""
    return _mutable_in(container, _PLAIN_DEPTH) is not None


def _mutable_in(container: Any, depth: int) -> list[Any] | None:
    """Return each occurrence of a list or dict within plain data. None if it is not plain data up to this depth."""
    if (walks := shared_walks_for(container)) is not None:
        data = walks.of(container)
        if data is None or len(data.levels) >= depth or not all(kinds <= _PLAIN for _, kinds in data.levels):
            return None
        if data.is_tree:
            return data.of_types(_MUTABLE)
    found: list[Any] = []
    items = gc.get_referents(container) if type(container) is dict else container
    for _ in range(depth):
        kinds = set(map(type, items))
        if kinds <= LEAVES:
            return found
        if not kinds <= _PLAIN:
            return None
        are_containers = kinds <= _PLAIN_CONTAINERS
        inner = tuple(
            items if are_containers else compress(items, map(_PLAIN_CONTAINERS.__contains__, map(type, items)))
        )
        found += compress(inner, map(_MUTABLE.__contains__, map(type, inner))) if tuple in kinds else inner
        if len(set(addresses := addresses_of(inner))) < len(inner):
            inner = tuple(dict(zip(addresses, inner, strict=True)).values())
        items = gc.get_referents(*inner)
    return None


def _is_array(kind: type) -> bool:
    return kind is getattr(sys.modules.get("numpy"), "ndarray", None)


def _is_mutable(kind: type) -> bool:
    return kind in _MUTABLE or not (issubclass(kind, (Enum, tuple, type)) or is_library(module_of(kind)))


def _is_live(kind: Any) -> bool:
    if (found := _live_classes.get(kind)) is None:
        is_own = kind.__reduce_ex__ is not object.__reduce_ex__ or kind.__reduce__ is not object.__reduce__
        is_prepared = is_own or kind.__getstate__ is not object.__getstate__ or kind in copyreg.dispatch_table
        found = _live_classes[kind] = not is_prepared and not _LIVE.isdisjoint(map(_name_of, kind.__mro__))
    return found


_live_classes = weakref.WeakKeyDictionary[type, bool]()


def _reducer_of(kind: type) -> Callable[[Any], Any] | None:
    if kind is count:
        return reduce_count
    if reducer_of(kind) is reduce_again:
        return reduce_again
    return registered_reducer(kind) or (exception_parts if issubclass(kind, BaseException) else None)


def _parts_with_code(items: list[Any], kind: type) -> list[Any] | None:
    """Return the parts of many objects that can lead to code, without pickle's slow protocol. None: it is needed."""
    if kind in OPEN_CONTAINERS:
        return gc.get_referents(*items)
    if is_library(module_of(kind)):
        is_data = module_of(kind).startswith("pathlib") and issubclass(kind, PurePath)
        return [] if is_data or (module_of(kind) == "numpy" and all(map(rules_of(kind).is_flat, items))) else None
    if not is_plain_class(kind) or _is_live(kind) or _reducer_of(kind) or reducer_of(kind):
        return None
    return [part for part in gc.get_referents(*items) if part is not kind]


def _reduced_items(items: list[Any], kind: type) -> list[Any] | None:
    """Take objects apart as pickle does. None if they need more than a function, its arguments and a state."""
    is_special = kind in _CONTENTS or kind in (FunctionType, object, bytearray) or module_of(kind).startswith(_OUTSIDE)
    if is_special or issubclass(kind, (type, ModuleType, set, frozenset, Enum)) or is_container_of_library(kind):
        return None
    if kind is ForwardRef and any(map(has_scope, items)):
        return None
    if loses_attributes(kind) or StandIn in kind.__mro__ or _is_live(kind) or may_have_traces(kind):
        return None
    try:
        reducer = _reducer_of(kind)
        reduced = list(map(kind.__reduce_ex__, items, repeat(5)) if reducer is None else map(reducer, items))
    except Exception:  # noqa: BLE001 - runs code of the class; `_contents` then finds the culprit
        return None
    if set(map(type, reduced)) != {tuple} or any(chain.from_iterable(map(operator.itemgetter(slice(3, 5)), reduced))):
        return None
    return list(map(operator.itemgetter(slice(3)), reduced))


def _contents(
    value: Any,
    kind: type,
    *,
    with_lazy: bool,
    with_traces: bool = False,
    state_of: Callable[[Any, Any], Any] | None = None,
) -> Iterable[Any]:
    """Return the values that determine an object, apart from its type. Raises any exception if it has none.

    Args:
        with_lazy: Whether attributes count that were only filled because they were read.
        with_traces: See `traces_of_use.py`.
        state_of: Receives the object and the state from its pickle, and returns the part of it that counts.
    """
    if (contents := _CONTENTS.get(kind)) is not None:
        return contents(value)
    if kind is ForwardRef and has_scope(value):
        return value.__forward_arg__, value.__extra_names__
    if issubclass(kind, Enum):
        return (
            value._name_,
            value._value_,
            {key: item for key, item in vars(value).copy().items() if key[0] != "_" or key[-1] != "_"},
        )
    if module_of(kind).startswith(_OUTSIDE):
        raise TypeError("its state is in another process")
    if _is_live(kind) and not is_container_of_library(kind):
        raise TypeError("it belongs to this process")
    if StandIn in kind.__mro__:
        return tuple(value.code)
    if module_of(kind) == "_thread" and kind.__name__ in ("lock", "RLock"):
        return ()
    if value is sys.stdout or value is sys.stderr or any(value is each for each in library_generators().values()):
        return ("shared by the process",)
    if is_of_kernel(kind):
        raise TypeError("it belongs to this process")
    if (table := contents_of_table(value, kind)) is not None:
        return table
    if reducer_of(kind) is reduce_compiled and (name := name_of_compiled(value)) is not None:
        module = name.partition(":")[0]
        if is_library(module):  # Its version stands for its code.
            return sys.modules[module], name
    reducer = _reducer_of(kind)
    reduced = reducer(value) if reducer is not None else kind.__reduce_ex__(value, 5)
    if isinstance(reduced, str):
        if is_alias(value) and not is_library(module_of(value)):
            parameters = value.__type_params__
            return reduced, evaluated(value, "value"), parameters, *map(limits_of, parameters)
        # Pickling fails unless the name leads to the object.
        own = None if is_library(module_of(value) or module_of(kind)) else vars(value)
        return pickle.dumps(as_in_module(value, reduced), 5), own
    make, args, state, items, pairs = (*reduced, None, None, None)[:5]
    if type(state) is dict and "_stop_words_id" in state:  # The vectorizers of scikit-learn keep an address there.
        state = {key: item for key, item in state.items() if key != "_stop_words_id"}
    if type(state) is dict and NOT_IN_KEYS in state:
        state = {key: item for key, item in state.items() if key != NOT_IN_KEYS}
    if type(state) is dict and not with_traces:
        state = without_traces(kind, state)
    if type(state) is dict and not with_lazy:
        state = without_traffic(kind, without_derived(value, state, _apart_from))
    if state_of is not None:
        state = state_of(value, state)
    state = None if type(state) is dict and not state else state
    if loses_attributes(kind):
        state = state, lost_attributes(value)
    return make, args, state, items and list(items), pairs and list(pairs)


def _apart_from(value: Any, names: Mapping[str, Any]) -> Fingerprint:
    """Return the fingerprint of a value in which some objects count only by their names."""
    reader = _Reader(reads_data=True)
    named = {id(item): (combined("named", name), item) for name, item in names.items()}
    reader._seen.update(named)
    return reader.read(value)


def _of_method(method: MethodType) -> Iterable[Any]:
    """Return the name of a method that its class has. A node can have several copies of its function."""
    function, owner = method.__func__, method.__self__
    if type(function) is FunctionType and not _has_outer_variables(function):
        for kind, name, _ in _members_with_code_of(method):
            return kind, name, owner
    return function, owner


def method_of_class(method: MethodType) -> MethodType:
    """Return a method with the copy of its function that its fingerprint leads to."""
    function = method.__func__
    if type(function) is not FunctionType or _has_outer_variables(function):
        return _with_function_of_class(method)
    members = [found for _, _, found in _members_with_code_of(method)]
    # Functions that one line has made differ only in their defaults.
    is_copy = len(members) == 1 and _defaults_of(members[0]) == _defaults_of(function)
    return MethodType(members[0], method.__self__) if is_copy else method


def _defaults_of(function: FunctionType) -> bytes:
    return fingerprint((function.__defaults__, function.__kwdefaults__)).digest


def _has_outer_variables(function: FunctionType) -> bool:
    return not {*function.__code__.co_freevars} <= {"__class__"}


def _members_with_code_of(method: MethodType) -> Iterator[tuple[type, str, FunctionType]]:
    """Yield the functions of the classes of a method's object that have its code, with their classes and names."""
    owner = method.__self__
    kinds = owner.__mro__ if isinstance(owner, type) else type(owner).__mro__
    for kind, name, found in [(each, *member) for each in kinds for member in vars(each).copy().items()]:
        found = found.__func__ if type(found) is classmethod else found
        if type(found) is FunctionType and found.__code__ == method.__func__.__code__:
            yield kind, name, found


def _with_function_of_class(method: MethodType) -> MethodType:
    """Return a method whose function has outer variables with the copy of that function that its class has, if any.

    Otherwise, it would count whether the two are one object, which depends on how often the method has arrived.
    Equal code is not enough: all methods with one decorator have the code of its wrapper.
    """
    function = method.__func__
    if type(function) is not FunctionType or not _has_outer_variables(function) or _is_comparing.get():
        return method
    members = [found for _, _, found in _members_with_code_of(method)]
    if function in members:
        return method
    # The outer variables can contain the method.
    token = _is_comparing.set(True)
    try:
        copy = next((member for member in members if _are_copies(member, function, set())), function)
    finally:
        _is_comparing.reset(token)
    return MethodType(copy, method.__self__)


_is_comparing = ContextVar("mpreg_is_comparing", default=False)


def _are_copies(one: Any, other: Any, assumed: set[tuple[int, int]]) -> bool:
    """Whether two references are the same, or functions with equal code, defaults, attributes and outer variables."""
    if one is other or (id(one), id(other)) in assumed:
        return True
    if type(one) is not FunctionType or type(other) is not FunctionType or one.__code__ != other.__code__:
        return False
    assumed.add((id(one), id(other)))
    first, second = [
        fingerprint((each.__closure__, each.__defaults__, each.__kwdefaults__, vars(each))) for each in (one, other)
    ]
    if first.unknown or first.digest != second.digest or len(first.references) != len(second.references):
        return False
    return all(map(_are_copies, first.references, second.references, repeat(assumed)))


def _of_code(code: CodeType) -> Iterable[Any]:
    """Return what determines the behaviour of code: not its file and its lines."""
    counts = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
    names = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
    return code.co_code, code.co_exceptiontable, code.co_consts, counts, names


_CONTENTS: dict[type, Callable[[Any], Iterable[Any]]] = {
    CodeType: _of_code,
    CellType: lambda cell: () if cell == CellType() else (cell.cell_contents,),
    MethodType: _of_method,
    functools._lru_cache_wrapper: lambda cached: (cached.__wrapped__, cached.cache_parameters()),
    functools.cached_property: lambda attribute: (attribute.func,),
    property: lambda attribute: (attribute.fget, attribute.fset, attribute.fdel),
    weakref.ref: lambda reference: (reference(),),
    weakref.WeakSet: lambda items: (set(items),),
    LAZY_IMPORT: lambda failed: (repr(failed),),
    NewType: lambda new: (new.__name__, new.__supertype__),
    **dict.fromkeys((staticmethod, classmethod), lambda method: (method.__func__,)),
    **dict.fromkeys((MemberDescriptorType, GetSetDescriptorType), lambda slot: (slot.__name__,)),
    **dict.fromkeys((TypeVar, ParamSpec, TypeVarTuple), lambda variable: (variable.__name__,)),
    **dict.fromkeys(
        (MappingProxyType, weakref.WeakKeyDictionary, weakref.WeakValueDictionary), lambda items: (dict(items),)
    ),
    **dict.fromkeys(map(type, ({}.keys(), {}.values(), {}.items())), lambda items: (list(items),)),
}
"""Types that pickle does not take apart."""
