"""Arrays within one value that share their memory, as `a` and `a[:80]` do. A copy of the value has separate arrays.

A node describes them with `common_memory_in`, and the notebook makes the same views of its copy with `views_in`.
The objects of libraries are not entered, because their classes decide what a copy of them is.
"""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from itertools import combinations
from types import SimpleNamespace
from typing import Any

from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.copies.handles import is_mapped
from mpreg_lab.values.inspection.libraries import imported, is_library, module_of
from mpreg_lab.workflow.steps.findings import CommonMemory, Path

from .array_views import Layout, Memory, Span, has_memory, may_share_memory, share_items, span_of, view_like
from .object_parts import is_table, parts_of
from .sharing import can_be_reported, kinds_without_parts
from .walk import walk

_MOST_OBJECTS = 50_000
"""The search looks at so many objects of each level, and at so many items of each container."""
_MOST_COMPARED = 32
"""More arrays with interleaved items are not compared in pairs, and count as shared."""
_ALIGNMENT_BYTES = 16
_OPEN = (dict, list, tuple, SimpleNamespace)

_Views = list[tuple[Any, Layout | None]]


def common_memory_in(value: Any, closed: Collection[int] = ()) -> list[CommonMemory]:
    """Return the groups of arrays, tables, tensors and buffers in a value that have items in common.

    Args:
        closed: The addresses of the objects to leave out, with their parts.
    """
    if imported("numpy") is None or not _is_entered(type(value)):
        return []
    levels = walk([value], _is_wanted, _parts_of_level, closed)
    holders = [each for level in levels for each in _with_memory(level)]
    if len(holders) < 2 or not any(map(may_share_memory, holders)):
        return []
    if all(map(is_table, holders)) and adapter("pandas").copies_on_write():
        return []
    groups = list(_groups_of([each for each in holders if not is_mapped(each)]))
    paths = _paths_in(value, closed) if groups else {}
    found = []
    for whole, size_bytes, views in groups:
        places = [(path, layout) for view, layout in views for path in paths.get(id(view), ())]
        whole_path = paths.get(id(whole), [None])[0]
        if places and (whole is None or id(whole) in paths):
            found.append(CommonMemory(tuple(places), whole_path, size_bytes))
    return found


def views_in(common: CommonMemory, whole: Any, copies: Sequence[Any]) -> list[Any]:
    """Return what must take the place of each copy. One that cannot become a view stays as it is.

    Args:
        whole: The object at `common.whole`.
    """
    layouts = [None if layout is None else Layout(*layout) for _, layout in common.views]
    if common.size_bytes:
        if None in layouts or any(share_items(copies[0], each) for each in copies if each is not copies[0]):
            return list(copies)  # A step on a thread returns the views themselves.
        numpy = sys.modules["numpy"]
        whole = numpy.zeros(common.size_bytes, "u1")
        for copy, place in zip(copies, filter(None, layouts), strict=True):
            numpy.ndarray(copy.shape, copy.dtype, whole, place.offset, place.strides)[...] = copy
    made: dict[int, Any] = {}
    for copy, layout in zip(copies, layouts, strict=True):
        if id(copy) not in made:
            view = None if layout is None or share_items(copy, whole) else view_like(copy, whole, layout)
            made[id(copy)] = copy if view is None else view
    return [made[id(copy)] for copy in copies]


def are_joined(values: Sequence[Any]) -> bool:
    """Whether none of the objects of one group has its memory to itself."""
    distinct = {id(each): each for each in values}
    memory = Memory(distinct.values())
    found = [(each, memory.around(each, without={address})) for address, each in distinct.items()]
    joined = {id(each) for view, around in found if around is not None for each in (view, around[0])}
    return len(distinct) < 2 or joined == distinct.keys()


def _groups_of(holders: list[Any]) -> Iterator[tuple[Any, int, _Views]]:
    """Yield each whole with its views. If no object has all of their memory, its size takes the place of the whole."""
    arrays = [each for each in holders if _is_plain(each)]
    others = [each for each in holders if not _is_plain(each)]
    taken: set[int] = set()
    yield from _views_of(others, arrays, taken)
    free = [each for each in arrays if id(each) not in taken]
    for group in _overlapping(free):
        yield _laid_out(group)
    yield from _views_of(free + others, sorted(others, key=_length_of), taken)


def _views_of(wholes: list[Any], candidates: list[Any], taken: set[int]) -> Iterator[tuple[Any, int, _Views]]:
    """Yield the candidates that are views of others, and add them to `taken`."""
    memory = Memory(wholes if candidates else ())
    groups: dict[int, tuple[Any, int, _Views]] = {}
    for view in candidates if memory else ():
        taken.add(id(view))
        around = memory.around(view, without=taken)
        if around is not None and share_items(view, around[0]):
            groups.setdefault(id(around[0]), (around[0], 0, []))[2].append((view, around[1]))
        else:
            taken.remove(id(view))
    yield from groups.values()


def _overlapping(arrays: list[Any]) -> Iterator[list[tuple[Span, Any]]]:
    """Yield the groups of arrays that share items. Two columns of a matrix lie in each other, but share none."""
    spans = [(span, each) for each in arrays if (span := span_of(each)) is not None]
    groups: list[list[tuple[Span, Any]]] = []
    end = 0
    for span, each in sorted(spans, key=lambda entry: entry[0].start):
        if span.start >= end:
            groups.append([])
        groups[-1].append((span, each))
        end = max(end, span.end)
    for group in groups:
        if len(group) <= _MOST_COMPARED:
            pairs = [pair for pair in combinations([each for _, each in group], 2) if share_items(*pair)]
            sharing = {id(each) for pair in pairs for each in pair}
            group = [entry for entry in group if id(entry[1]) in sharing]
        if group:
            yield group


def _laid_out(group: list[tuple[Span, Any]]) -> tuple[Any, int, _Views]:
    start, end = min(span.start for span, _ in group), max(span.end for span, _ in group)
    covering = (each for span, each in group if (span.start, span.end) == (start, end))
    whole = next((each for each in covering if each.flags.forc and each.flags.writeable), None)
    if whole is None:
        start -= start % _ALIGNMENT_BYTES
    strides = (1,) if whole is None else whole.strides
    views: _Views = [
        (each, Layout(strides, span.address - start, span.strides, each.flags.writeable))
        for span, each in group
        if each is not whole
    ]
    return whole, end - start if whole is None else 0, views


def _is_plain(value: Any) -> bool:
    return type(value) is sys.modules["numpy"].ndarray and not value.dtype.hasobject


def _length_of(value: Any) -> int:
    return 0 if (span := span_of(value)) is None else span.end - span.start


def _is_entered(kind: type) -> bool:
    if issubclass(kind, _OPEN):
        return True
    return not (issubclass(kind, type) or has_memory(kind) or is_library(module_of(kind)))


def _is_wanted(kind: type) -> bool:
    return has_memory(kind) or _is_entered(kind)


def _with_memory(level: list[Any]) -> list[Any]:
    kinds = set(filter(has_memory, set(map(type, level))))
    return [each for each in level if type(each) in kinds] if kinds else []


def _parts_of_level(level: list[Any]) -> list[Any]:
    kinds = set(map(type, level))
    if entered := set(filter(_is_entered, kinds)):
        level = level if entered == kinds else [each for each in level if type(each) in entered]
        return gc.get_referents(*level)[:_MOST_OBJECTS]
    return []


def _paths_in(value: Any, closed: Collection[int]) -> dict[int, list[Path | None]]:
    """Return the places of the objects with memory, by their addresses. None: findings cannot have that path."""
    found: dict[int, list[Path | None]] = {}
    todo: deque[tuple[Any, Path | None]] = deque([(value, ())])
    seen = set(closed)
    while todo:
        part, path = todo.popleft()
        if has_memory(type(part)):
            found.setdefault(id(part), []).append(path)
        elif id(part) not in seen and _is_entered(type(part)):
            seen.add(id(part))
            for step, inner in parts_of(part, most=_MOST_OBJECTS, skipped=kinds_without_parts()):
                todo.append((inner, (*path, step) if path is not None and can_be_reported(step) else None))  # type: ignore[arg-type]  # It has been tested.
    return found
