"""The traces of some iterations on their way to the notebook, with what their check has found."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from itertools import product
from types import CellType, FunctionType
from typing import Any, NamedTuple
from weakref import getweakrefcount

from mpreg_lab.effects import Effects
from mpreg_lab.values.comparing.array_views import Layout, Memory, may_be_view, may_share_memory, view_like
from mpreg_lab.values.comparing.common_memory import are_joined, common_memory_in, views_in
from mpreg_lab.values.comparing.object_parts import part_at, with_part
from mpreg_lab.values.comparing.snapshots import LEAVES
from mpreg_lab.values.copies.handles import has_finalizer, is_resource_class
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.steps.findings import CommonMemory

from .places import Places
from .rows import Row, RowReader

FORMAT = 4
"""The cache stores a `BatchResult`. Increment this, once per release, if it or its traces get a new field or event.

A new field needs a default, because earlier formats are still read. Format 1 is the plain tuple, without a number.
"""
OF_RESULT = "another result"
"""Takes the place of the variable that has the whole of a view, if the work has made both."""
_INLINE_BYTES = 4096
_FILES = (io.TextIOWrapper, io.BufferedReader, io.BufferedWriter, io.BufferedRandom)


class Packed(NamedTuple):
    """A pickle in which numbers stand for objects that the notebook has, or must make itself.

    Attributes:
        references: What each number means. The first item of each is its kind.
    """

    head: bytes
    buffers: list[Any]
    references: list[tuple[Any, ...]]

    @property
    def size_bytes(self) -> int:
        """The size of the pickle."""
        return len(self.head) + sum(map(len, self.buffers))


class BatchResult(NamedTuple):
    """The result of a batch.

    Attributes:
        traces: The list of the traces. None: `unsendable` says why there is none.
        changed: What the work has changed although it should not, each with its kind as in `Change`.
        effects: What each iteration has done to files and services.
        unsendable: The variable that the notebook needs but cannot get, and the reason.
        other_s: The time that the node has spent on the inputs and the results, and `check_s` that on the variables.
        is_trimmed: Whether the last trace lacks large temporaries.
        times_s: The duration of each iteration, and `cpu_s` the processor time of their thread.
    """

    traces: Packed | None
    changed: list[tuple[str, str]]
    effects: list[Effects | None]
    has_figures: bool
    unsendable: tuple[str, str] | None
    work_s: float
    other_s: float
    check_s: float = 0.0
    is_trimmed: bool = False
    times_s: Sequence[float] = ()
    cpu_s: float = 0.0

    def __reduce__(self) -> tuple[Any, ...]:
        return result_of_format, (FORMAT, *self)


def result_of_format(number: int, *fields: Any) -> BatchResult:
    """Restore a result. One of a later release has no traces, so that the notebook runs its iteration."""
    if number <= FORMAT:
        return BatchResult(*fields)
    problem = f"a later release of mpreg_lab has cached it, in format {number}. Upgrade, or clear the cache"
    return BatchResult(None, [], [None], False, ("", problem), 0.0, 0.0)


class BatchNote(str):
    """The note of an exception that carries the result. Unlike attributes, notes survive any exception's pickling."""

    __slots__ = ("result",)
    result: BatchResult

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return note_with, (str(self), self.result)


def note_with(text: str, result: BatchResult) -> BatchNote:
    """Return a note that carries a result."""
    note = BatchNote(text)
    note.result = result
    return note


class CannotReturnError(Exception):
    """A copy of a value would behave differently in the notebook."""


class Packer:
    """Pickles the values of a batch.

    Args:
        inputs: The places of the inputs of each iteration that has objects among them, by its position.
        outer: The places of the variables that the work reads.
        scope: The global variables of the work.
        private: Those of them that the notebook does not have, as the variables of a comprehension.
        has_rows: Whether small Series are packed as rows, which pays if there are several.
    """

    def __init__(
        self,
        inputs: Mapping[int, Places],
        outer: Places,
        scope: dict[str, Any],
        private: Sequence[str],
        *,
        has_rows: bool,
    ) -> None:
        self._inputs = inputs
        self._outer = outer
        self._scope = scope
        self._private = private
        self._rows = RowReader() if has_rows else None
        # The batch has its own copies of the functions that read variables of the loop.
        self._functions = {id(scope[name]): name for name in outer.names if type(scope.get(name)) is FunctionType}
        self._owners = {id(value): position for position, places in inputs.items() for value in places.objects()}
        self.error: BaseException | None = None
        """The exception that ends the batch. It travels on its own."""
        self.cached_objects: Mapping[int, tuple[str, Any]] = {}
        """See `LateState`."""
        self._copied_views: dict[int, Any] = {}
        self._has_own_views = False
        self.bound: dict[str, str] = {}
        """What ties the last value to this process: a "finalizer", a "destructor" or a "cached object", with a name."""

    def pack(self, value: Any, *, allows_gradients: bool = False) -> Packed:
        """Pickle a value. Raises any exception if that is not possible."""
        references: list[tuple[Any, ...]] = []
        numbers: dict[int, int] = {}
        kept: list[Any] = []  # The address of a temporary object could be used again.
        # The second list grows while it is pickled, which pickle only notices if it has several items.
        functions: list[Any] = [None, None]
        kinds: set[type] = set()
        cached_objects = self.cached_objects
        bound = self.bound = {}
        self._copied_views = {}
        self._has_own_views = False

        def number_of(part: Any) -> int | None:
            kind = type(part)
            if kind in LEAVES or kind is tuple:
                return None
            if (number := numbers.get(id(part))) is not None:
                return number
            reference = self._reference_to(part, functions)
            if reference is None:
                if kind not in kinds:
                    kinds.add(kind)
                    if is_resource_class(kind) and hasattr(kind, "__del__"):
                        bound["destructor"] = kind.__name__
                if getweakrefcount(part) and _has_foreign_finalizer(part):
                    bound["finalizer"] = kind.__name__
                if cached_objects and id(part) in cached_objects:
                    bound["cached object"] = cached_objects[id(part)][0]
                if not allows_gradients and hasattr(kind, "grad_fn") and part.grad_fn is not None:
                    raise CannotReturnError("the gradients of a tensor do not flow between processes")
                return None
            kept.append(part)
            references.append(reference)
            return numbers.setdefault(id(part), len(references) - 1)

        head, buffers = pack_value((value, functions), _INLINE_BYTES, number_of)
        if self._has_own_views:
            references += [
                ("common", each.views, each.whole, each.size_bytes) for each in common_memory_in(value, numbers)
            ]
        numpy = imported("numpy")
        # As arrays, they take the fast way of large results.
        wrapped = [bytearray(buffer) if numpy is None else numpy.frombuffer(buffer, "B") for buffer in buffers]
        return Packed(bytes(head), wrapped, references)

    def _reference_to(self, value: Any, functions: list[Any]) -> tuple[Any, ...] | None:
        if (position := self._owners.get(id(value))) is not None:
            return "input", position, self._inputs[position].path_of(value)
        if (path := self._outer.path_of(value)) is not None:
            return "outer", None, path
        if value is self.error:
            return ("error",)
        kind = type(value)
        if kind is list or kind is dict:
            return None
        if self._rows is not None and (row := self._rows.read(value)) is not None:
            return "row", *row
        if kind is FunctionType and id(value) in self._functions:
            return "outer", None, (("item", self._functions[id(value)]),)
        if kind is FunctionType and value.__globals__.get("__name__") == self._scope.get("__name__"):
            if value.__globals__ is self._scope and not {*self._private}.isdisjoint(value.__code__.co_names):
                raise CannotReturnError("a function uses a variable of the comprehension")
            cells = [[cell.cell_contents] if cell != CellType() else [] for cell in value.__closure__ or ()]
            attributes = {name: getattr(value, name) for name in _OF_FUNCTIONS}
            functions.append((value, attributes, cells))
            return "function", value.__code__
        if kind is memoryview:
            raise CannotReturnError("a memoryview would arrive as bytes")
        if kind is re.Match:
            return _match(value)
        if kind in _FILES and value.closed and isinstance(value.name, str | bytes):
            return "closed file", value.name, value.mode, getattr(value, "encoding", None)
        if may_be_view(value) and (view := self._view(value, functions)) is not None:
            return view
        self._has_own_views = self._has_own_views or may_share_memory(value)
        return None

    def _view(self, view: Any, functions: list[Any]) -> tuple[Any, ...] | None:
        found = self._memory_of_inputs.around(view) or self._outer.memory.around(view)
        if found is None:
            return None
        whole, layout = found
        position = self._owners.get(id(whole))
        path = (self._outer if position is None else self._inputs[position]).path_of(whole)
        if layout is None:
            if id(view) not in self._copied_views:
                self._copied_views[id(view)] = view
                functions.append((view, path))
            return None
        # The data comes along, because the notebook's array can have another layout than its copy.
        data = view.clone() if hasattr(view, "clone") else view.copy()
        return "view", position, path, *layout[:3], data, *layout[3:]

    @cached_property
    def _memory_of_inputs(self) -> Memory:
        return Memory(value for places in self._inputs.values() for value in places.objects())


def _has_foreign_finalizer(value: Any) -> bool:
    """Those of arrays release memory, and those of cookie jars are ours. A copy needs neither."""
    return has_finalizer(value) and not hasattr(value, "__array_interface__") and not hasattr(value, "set_cookie")


def _match(match: re.Match[Any]) -> tuple[Any, ...] | None:
    """Return the call that gives an equal match, which cannot be pickled."""
    for method, start in product(("search", "match", "fullmatch"), (match.pos, match.start())):
        again = getattr(match.re, method)(match.string, start, match.endpos)
        if again is not None and again.regs == match.regs:
            return "match", match.re, method, match.string, start, match.endpos
    return None


_OF_FUNCTIONS = ("__name__", "__qualname__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__")


def unpack(
    packed: Packed,
    inputs: Sequence[Mapping[str, Any]],
    outer: Mapping[str, Any],
    globals_: dict[str, Any],
    closed_file: Callable[..., Any],
    error: BaseException | None = None,
) -> tuple[Any, list[tuple[Any, str]]]:
    """Load a value in the notebook. Raises any exception if that is not possible.

    Returns:
        The value, and the copies in it that are views on the node, each with the variable that has the whole.

    Args:
        globals_: The global variables of the functions in it.
        closed_file: Returns a closed file with a name, a mode and an encoding.
    """
    objects: list[Any] = []
    copies: list[tuple[Any, str]] = []
    groups: list[CommonMemory] = []
    for kind, *details in packed.references:
        match kind, details:
            case "row", _:
                objects.append(Row(*details).series())
            case "input" | "outer", [position, path]:
                objects.append(part_at(outer if position is None else inputs[position], path))
            case "view", [position, path, whole_strides, offset, strides, copy, *further]:
                whole = part_at(outer if position is None else inputs[position], path)
                view = view_like(copy, whole, Layout(whole_strides, offset, strides, *further))
                objects.append(copy if view is None else view)
                if view is None:
                    copies.append((copy, path[0][1]))
            case "common", _:
                groups.append(CommonMemory(*details))
            case "function", [code]:
                objects.append(FunctionType(code, globals_, closure=tuple(CellType() for _ in code.co_freevars)))
            case "match", [pattern, method, *arguments]:
                objects.append(getattr(pattern, method)(*arguments))
            case "closed file", _:
                objects.append(closed_file(*details))
            case _:
                objects.append(error)
    value, functions = load_with(packed.head, objects, packed.buffers)
    for entry in filter(None, functions):
        if len(entry) == 2:
            copies.append((entry[0], entry[1][0][1]))
            continue
        function, attributes, cells = entry
        for name, attribute in attributes.items():
            setattr(function, name, attribute)
        for cell, content in zip(function.__closure__ or (), cells, strict=True):
            if content:
                cell.cell_contents = content[0]
    for common in groups:
        value = _with_common_memory(value, common, copies)
    return value, copies


def _with_common_memory(value: Any, common: CommonMemory, copies: list[tuple[Any, str]]) -> Any:
    """Replace the copies of views whose other arrays are in the same value. Add the rest to `copies`."""
    paths = common.paths
    if None in paths:
        raise CannotReturnError("its arrays share their memory")
    parts = [part_at(value, path or ()) for path in paths]
    views = views_in(common, parts[-1], parts[: len(common.views)])
    for path, view in zip(paths, views, strict=False):
        value = with_part(value, path or (), view)
    if not are_joined([*views, *parts[len(views) :]]):
        copies += [(view, OF_RESULT) for view in views]
    return value
