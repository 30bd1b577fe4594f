"""Values that have moved from the memory of this process to a file, on disk or in shared memory.

Only their data moves. Classes and functions of the program, and objects that stand for something outside themselves,
stay in memory. A value therefore comes back as a copy within the process would deliver it.
"""

from __future__ import annotations

import operator
import pickle
from collections.abc import Callable, Sequence
from itertools import count
from types import FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from weakref import WeakMethod, WeakValueDictionary

from mpreg_lab.values.copies.class_rules import package_of, rules_of
from mpreg_lab.values.copies.closures import has_own_function, reduce_function
from mpreg_lab.values.copies.handles import has_finalizer, is_mapped, is_resource_class, is_shared_ctypes
from mpreg_lab.values.inspection.libraries import is_of_library, module_of
from mpreg_lab.values.mappings import Region, place_of
from mpreg_lab.values.pickle_buffers import view_of
from mpreg_lab.values.unpickling import Packed

from .nans import NAN, KeepsNans, with_names
from .pickling import ValuePickler
from .written_buffers import Place, WrittenBuffers

Write = Callable[[Sequence[bytes | memoryview]], Region]
"""Writes parts one after the other, and returns their place. Raises OSError if there is no room."""

_ALIGNMENT = 64
_RELIABLE = frozenset(("datetime", "decimal", "builtins"))
"""Packages whose objects can be unpickled if they can be pickled."""


Find = Callable[[Sequence[bytes | memoryview], Sequence[bytes | memoryview]], Packed | None]
"""Is given the parts of a pickle and its buffers, and returns them as views of an existing file, or None."""
_finders: dict[object, WeakMethod[Find]] = {}


def use_existing_files(find: Find) -> None:
    """Let values move to the files of a store instead of being written again, while the object of a method exists."""
    key = object()
    _finders[key] = WeakMethod(find, lambda _: _finders.pop(key))


def _existing(
    head: Sequence[bytes | memoryview], buffers: Sequence[bytes | memoryview]
) -> tuple[Packed, Region] | None:
    for finder in _finders.copy().values():
        found = None if (find := finder()) is None else find(head, buffers)
        if found is not None and (place := place_of(max((found[0], *found[1]), key=len))) is not None:
            return found, place[0]
    return None


class NoRoomError(Exception):
    """A value cannot be written. Unlike an OSError, it does not come from the code that pickles the value."""


class Kept:
    """The parts of a value that stay in memory. Its pickle refers to them by number."""

    def __init__(self) -> None:
        self.objects: list[Any] = []
        self.number = next(_numbers)
        _all_kept[self.number] = self


_numbers = count()
_all_kept: WeakValueDictionary[int, Kept] = WeakValueDictionary()


def _kept(number: int, position: int) -> Any:
    return _all_kept[number].objects[position]


def _method(function: Callable[..., Any], owner: object) -> MethodType:
    return MethodType(function, owner)


class MovedValue:
    """A pickled value in a file.

    Args:
        head: The pickle, in any number of parts.
        kept: None: the pickle refers to nothing in this process, and can be sent to others.
        written: Knows earlier values on the same disk. The buffers that these have too stay in their regions.

    Raises:
        NoRoomError: If there is no room for it.

    Attributes:
        size_bytes: The size of the pickle and its buffers.
        packed_bytes: What `Payload.packed_bytes` was before the value moved.
        on_load: Called with the payload when it holds the value in memory again.
        head_for_others: With `kept`, a pickle for other processes that has the same buffers. None: there is none.
    """

    def __init__(
        self,
        head: Sequence[bytes | memoryview],
        buffers: Sequence[bytes | memoryview],
        kept: Kept | None,
        write: Write,
        written: WrittenBuffers | None = None,
    ) -> None:
        self.kept = kept
        self.head_bytes = sum(map(len, head))
        self.size_bytes = self.head_bytes + sum(map(len, buffers))
        self.packed_bytes = 0
        self.on_load: Callable[[Any], object] | None = None
        self.head_for_others: bytes | None = None
        self._existing: Packed | None = None
        if _finders and (found := _existing(head, buffers)) is not None:
            self._existing, self.region = found
            return
        earlier = {} if written is None else written.find(buffers)
        parts = [*head, bytes(-self.head_bytes % _ALIGNMENT)]
        at = self.head_bytes + len(parts[-1])
        starts = {}
        for number, buffer in enumerate(buffers):
            if number not in earlier:
                starts[number] = at
                parts += (buffer, bytes(-len(buffer) % _ALIGNMENT))
                at += len(buffer) + len(parts[-1])
        try:
            self.region = write(parts)
        except OSError as error:
            raise NoRoomError(error.strerror or str(error)) from None
        self._places = [
            earlier.get(number) or Place(self.region, starts[number], len(buffer))
            for number, buffer in enumerate(buffers)
        ]
        if written is not None:
            written.add(buffers, self._places)

    def read(self) -> Packed:
        """Return the pickle and its buffers, as views of the file if possible."""
        if self._existing is not None:
            return self._existing
        contents = {region: region.read() for region in {self.region, *[place.region for place in self._places]}}
        buffers = [place.view_in(contents[place.region]) for place in self._places]
        return contents[self.region][: self.head_bytes], tuple(buffers)


class LocalPickle:
    """A value that is pickled for this process. Raises any exception if it cannot be pickled.

    Args:
        is_copied: Is asked about each function or object that would stay in memory. If it returns True for a
            function, only its code and global variables stay. None: closures cannot be pickled.

    Attributes:
        head: The parts of the pickle. Long strings of bytes are not copied.
        kept: See MovedValue.
        is_reliable: Whether it is certain that the value can be unpickled.
    """

    def __init__(self, value: Any, is_copied: Callable[[Any], bool] | None = None) -> None:
        self.head: list[bytes | memoryview] = []
        self.buffers: list[bytes | memoryview] = []
        self._has_nan = False
        pickler = _LocalPickler(SimpleNamespace(write=self._write), 5, buffer_callback=self._add_buffer)
        pickler.is_copied = is_copied
        pickler.dump(value)
        if self._has_nan:
            self.head, self.buffers = [], []
            pickler = _WithNans(SimpleNamespace(write=self._write), 5, buffer_callback=self._add_buffer)
            pickler.is_copied = is_copied
            pickler.dump(value)
            self.head = [with_names(b"".join(self.head))]
        self.kept, self.is_reliable = pickler.kept, pickler.is_reliable

    def _write(self, part: Any) -> None:
        self._has_nan |= type(part) is bytes and NAN in part
        self.head.append(memoryview(part))

    def _add_buffer(self, buffer: pickle.PickleBuffer) -> None:
        self.buffers.append(view_of(buffer))


class _InMemory(NamedTuple):
    """Unpickling it gives the same value again."""

    value: Any


class _LocalPickler(ValuePickler):
    kept: Kept | None = None
    is_copied: Callable[[Any], bool] | None = None
    is_reliable = True

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        if kind is _InMemory:
            return self._keep(obj.value)
        if kind is MethodType and self.is_copied is not None:  # Its name can lead to another function.
            function = obj.__func__ if has_own_function(obj) else _InMemory(obj.__func__)
            return _method, (function, obj.__self__)
        is_code = kind is FunctionType or issubclass(kind, type)
        if is_code and is_of_library(obj):
            return NotImplemented
        if is_code or _stands_for_something(obj):
            if self.is_copied is None:
                if kind is FunctionType and obj.__closure__:
                    raise TypeError("a closure may refer to the object that contains it")
            elif self.is_copied(obj):
                make, _, *rest = reduce_function(obj)
                return operator.call, (_InMemory(make),), *rest
            return self._keep(obj)
        if not is_reliable_class(kind):
            self.is_reliable = False
        return super().reducer_override(obj)

    def _keep(self, obj: Any) -> Any:
        self.kept = self.kept or Kept()
        self.kept.objects.append(obj)
        return _kept, (self.kept.number, len(self.kept.objects) - 1)


class _WithNans(KeepsNans, _LocalPickler):
    pass


def is_reliable_class(kind: type) -> bool:
    """Whether the objects of a class can be unpickled if they can be pickled."""
    if package_of(kind) in _RELIABLE or rules_of(kind).is_reliable:
        return True
    # The pickle of each table has such helpers. A function of Cython is pickled by its name.
    return kind.__name__ == "cython_function_or_method" or module_of(kind).startswith("mpreg_lab.values.adapters.")


def _stands_for_something(value: Any) -> bool:
    kind = type(value)
    if hasattr(kind, "__array_interface__") and rules_of(kind).is_container:
        return is_mapped(value)
    if any(base.__module__ == "_ctypes" for base in kind.__mro__):
        return is_shared_ctypes(value)
    return issubclass(kind, ModuleType) or is_resource_class(kind) or has_finalizer(value)
