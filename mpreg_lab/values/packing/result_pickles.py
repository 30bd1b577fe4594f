"""The one pickle of a large result, and how the variables of a statement are taken out of it without loading it.

A statement with several variables returns a dict. Its largest variable is pickled first, and the dict then refers to
it. So variables share their objects as before, and the beginning of the pickle is a pickle of that variable:

    largest variable | POP | the dict | STOP | index

Unpickling ends at STOP, so the index is optional. It says where the largest variable ends, and has the small ones.
A further name for the same object, as the value of `net.eval()` is for `net`, gets the same bytes.
"""

from __future__ import annotations

import io
import pickle
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.support.frames import without_collections
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.libraries import is_library, is_of_library
from mpreg_lab.values.unpickling import Packed, load_plain, loads
from mpreg_lab.workflow.steps.blocks import Missing

from .moved_values import is_reliable_class
from .pickling import pack_replacement
from .word_lists import needs_memo

_INDEXED_BYTES = 64_000
"""A variable up to this size is pickled a second time, for the index. That takes about a millisecond."""
_INDEX = b"variables 2"
_Index = tuple[list[str], int, int, dict[str, Packed | Missing]]
"""The names of the largest variable, the length of its pickle, the number of its buffers, and the small variables."""
_SET_OPCODES = (
    re.compile(re.escape(pickle.EMPTY_SET + pickle.MEMOIZE + pickle.MARK)),
    re.compile(pickle.FROZENSET + pickle.MEMOIZE),
)
"""A pickle without these has no set with items. Numbers and texts can have the same bytes."""


class ResultPickle(NamedTuple):
    """A pickle that can take the place of its value.

    Attributes:
        packed: Its buffers are views of the value's arrays.
        code: The user's functions, classes and modules in it.
        is_by_value: Whether some of these are included as code.
        kinds: The classes of its objects, except numbers, texts and built-in containers.
    """

    packed: Packed
    code: tuple[Any, ...]
    is_by_value: bool
    kinds: set[type]

    @property
    def is_reliable(self) -> bool:
        """Whether the classes alone show that the pickle can be loaded."""
        return all(map(is_reliable_class, self.kinds))

    def can_load(self) -> bool:
        """Whether the pickle can be loaded. Unless the classes show that, it is tried."""
        if self.is_reliable:
            return True
        try:
            loads(self.packed)
        except Exception:  # noqa: BLE001  # It runs code of the value's classes.
            return False
        return True


def pickle_result(value: Any, *, by_value: bool = False) -> ResultPickle | None:
    """Pickle a result. None: it cannot be pickled, or something outside lasts only as long as the object does.

    Args:
        by_value: Whether it probably has code that cannot be imported, so that pickling by name would be in vain.
    """
    return _pickled(_Request(value), by_value=by_value)


def pickle_table(table: Any, *, by_value: bool = False) -> ResultPickle | None:
    """Like `pickle_result`. Also None if it would not load, or has a set, which could come back in another order."""
    request = _Request(table, looks_for_sets=True)
    pickled = _pickled(request, by_value=by_value)
    return None if pickled is None or request.has_sets or not pickled.can_load() else pickled


def pickle_variables(variables: dict[str, Any], *, by_value: bool = False) -> ResultPickle | None:
    """Like `pickle_result`, for the variables of a statement, which `variable_in` can then find."""
    sizes = {name: estimated_bytes(value) for name, value in variables.items() if type(value) is not Missing}
    if not sizes:
        return pickle_result(variables)
    largest = max(sizes, key=sizes.__getitem__)
    small: dict[str, Packed | Missing] = {name: value for name, value in variables.items() if name not in sizes}
    names = [name for name, value in variables.items() if value is variables[largest]]
    for name, size_bytes in sizes.items():
        if name in names or size_bytes > _INDEXED_BYTES:
            continue
        if (found := pickle_result(variables[name])) is None:
            return None
        by_value |= found.is_by_value
        head, buffers = found.packed
        if len(head) + sum(map(len, buffers)) <= _INDEXED_BYTES:  # The estimate comes from a sample.
            small[name] = head, tuple(map(bytes, buffers))
    request = _Request(variables, first=largest)
    if (whole := _pickled(request, by_value=by_value)) is None:
        return None
    index = pickle.dumps((names, request.first_bytes, request.first_buffers, small), 5)
    head, buffers = whole.packed
    return whole._replace(packed=(b"".join((head, index, len(index).to_bytes(4), _INDEX)), buffers))


def variable_in(packed: Packed, name: str) -> Packed | Missing | None:
    """Return the pickle of one variable of a statement, or why it has no value. None: all of them must be loaded."""
    if (index := _index_of(packed)) is None:
        return None
    of_largest, first_bytes, first_buffers, small = index
    if name not in of_largest:
        return small.get(name)
    return b"".join((memoryview(packed[0])[:first_bytes], pickle.STOP)), packed[1][:first_buffers]


def is_largest_in(packed: Packed, name: str) -> bool:
    """Whether a name is one of those for the largest variable of a statement."""
    index = _index_of(packed)
    return index is not None and name in index[0]


def _index_of(packed: Packed) -> _Index | None:
    head = memoryview(packed[0])
    end = len(head) - len(_INDEX) - 4
    if end < 0 or head[end + 4 :] != _INDEX:
        return None
    index_bytes = int.from_bytes(head[end : end + 4])
    index: _Index = load_plain(head[end - index_bytes : end])
    return index


@dataclass
class _Request:
    """What to pickle, and what the pickler has found.

    Attributes:
        first: The key of the item to begin with.
        first_bytes: The length of the pickle of that item, without its STOP.
        definitions: All functions, classes and modules.
        kinds: See `ResultPickle`.
    """

    value: Any
    first: str | None = None
    looks_for_sets: bool = False
    has_sets: bool = False
    first_bytes: int = 0
    first_buffers: int = 0
    definitions: list[Any] = field(default_factory=list)
    kinds: set[type] = field(default_factory=set)


class _ForRequest:
    """Lets a pickler take a `_Request`. The next base class is the one of `pack_replacement`."""

    definitions: list[Any]
    kinds: set[type]
    memo: Any

    def __init__(self, file: io.BytesIO, protocol: int, *, buffer_callback: Callable[[Any], object]) -> None:
        self._output = file
        buffers: list[object] = []
        self._buffers = buffers

        def take(buffer: pickle.PickleBuffer) -> object:  # A method would make a cycle, which keeps the value alive.
            buffers.append(buffer)
            return buffer_callback(buffer)

        super().__init__(file, protocol, buffer_callback=take)  # type: ignore[call-arg]

    def dump(self, request: _Request) -> None:
        dump = super().dump  # type: ignore[misc]
        request.definitions = self.definitions
        request.kinds = self.kinds
        if request.first is not None:
            dump(request.value[request.first])
            request.first_buffers = len(self._buffers)
            request.first_bytes = self._output.seek(-1, io.SEEK_CUR)
            self._output.write(pickle.POP)  # It replaces STOP, so the last frame keeps its length.
        self.fast = not needs_memo(request.value)
        dump(request.value)
        if request.looks_for_sets and not self.fast:  # Without a memo, there are only lists of words.
            request.has_sets = self._has_met_sets()

    def _has_met_sets(self) -> bool:
        """Whether a set has been pickled. No hook is called for one, and the memo is slower to read than the bytes."""
        if any(issubclass(kind, set | frozenset) for kind in self.kinds):
            return True
        head = self._output.getvalue()
        if not any(opcodes.search(head) for opcodes in _SET_OPCODES):
            return False
        with without_collections():
            met = [each for _, each in self.memo.copy().values() if type(each) in (set, frozenset, CodeType)]
        # `x in {1, 2}` puts a set into the code of a method, where it is no part of the data.
        in_code = {id(constant) for each in met if type(each) is CodeType for constant in each.co_consts}
        return any(type(each) is not CodeType and len(each) > 1 and id(each) not in in_code for each in met)


def _pickled(request: _Request, *, by_value: bool) -> ResultPickle | None:
    try:
        found = pack_replacement(request, _ForRequest, by_value=by_value)
    except Exception:  # noqa: BLE001  # It runs code of the value's classes. Packing it as usual names the cause.
        return None
    if found is None:
        return None
    packed, is_by_value = found
    code = tuple(filter(_is_of_user, request.definitions))
    return ResultPickle(packed, code, is_by_value and bool(code), request.kinds)


def _is_of_user(definition: type | FunctionType | ModuleType) -> bool:
    if isinstance(definition, ModuleType):
        return not is_library(vars(definition).get("__name__", ""))
    return not is_of_library(definition)
