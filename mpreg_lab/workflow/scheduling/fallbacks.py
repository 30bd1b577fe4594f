"""`on_error`: which failures a run tolerates, and the arguments of steps that need the results of such steps.

A tolerated step counts as failed and has no result. Its row has a `Fallback`, which replaces references to it.
"""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from functools import partial
from itertools import chain, count, islice
from types import FunctionType
from typing import Any

from mpreg_lab.errors import NodeLostError, NotCachedError, ReferenceValueError, RemoteError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import Ref, substitute
from mpreg_lab.workflow.plan import is_expression
from mpreg_lab.workflow.record import LEFT_OUT, Fallback, StepTable
from mpreg_lab.workflow.steps.containers import find, is_container
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import encode
from mpreg_lab.workflow.steps.step_options import RAISE, SKIP

from .retries import kinds_of
from .rows import Rows

_GAP: Any = object()
FEWEST_FOR_SHARE = 100
"""While a group can grow, a share in `max_failures` is taken of at least this many steps."""

Shortened = tuple[tuple[int, int], ...]
"""For each list from which results were left out: its whole length, and the number of results that remain."""


class LeftOutError(Exception):
    """A step is not called, because one of its arguments is a result that was left out. The message names that step."""


OUR_FAULT = "<fault of mpreg_lab>"
"""Among the kinds of an exception if plain Python would not have raised it. A fallback would be a wrong result."""
_NOT_OUR_FAULTS = (LeftOutError, ReferenceValueError, NotCachedError, NodeLostError, ConnectionError, RemoteError)


def kinds_outside_function(error: BaseException) -> tuple[str, ...]:
    """Return the kinds of an exception from before or after the function of a step, such as one of unpickling."""
    kinds = kinds_of(type(error))
    if isinstance(error, _NOT_OUR_FAULTS):
        return kinds
    return (*kinds, OUR_FAULT)


class FailureCounts:
    """Counts the failed steps of a run for `max_failures`.

    Each fan-out is a group with its own count. Other steps form a group if they call the same function.
    """

    def __init__(self, rows: Rows, table: StepTable) -> None:
        self._rows, self._table = rows, table
        self._members: dict[tuple[bool, str], list[range]] = {}
        self._sizes = Counter[tuple[bool, str]]()
        self._known = 0
        self._failures = Counter[tuple[bool, str]]()
        self._stopped: dict[tuple[bool, str], int] = {}
        """The step whose failure was one too many, for each group that has one."""

    def failed(self, key: int, *, is_open: bool) -> tuple[Fallback | None, Iterable[int]]:
        """Count the failure of a step. Return its fallback if it is tolerated, and the steps that must not start."""
        step = self._rows.steps[key]
        if step.on_error == RAISE:
            return None, ()
        if step.max_failures is not None:
            self._find_members()
            group = _group_of(self._table, key)
            self._failures[group] += 1
            size = max(self._sizes[group], FEWEST_FOR_SHARE if is_open and not group[0] else 0)
            if group in self._stopped or are_too_many(self._failures[group], size, step.max_failures):
                self._stopped.setdefault(group, key)
                return None, chain.from_iterable(self._members[group])
        return LEFT_OUT if step.on_error == SKIP else Fallback(step.on_error), ()

    def stopped_by(self, key: int) -> int | None:
        """Return the failed step because of which this one must not start. None: it may."""
        if not self._stopped or self._rows.steps[key].max_failures is None:
            return None
        return self._stopped.get(_group_of(self._table, key))

    def _find_members(self) -> None:
        while self._known < len(self._rows):
            alike = self._rows.added_with(self._known)
            if self._rows.steps[alike.start].max_failures is not None:
                group = _group_of(self._table, alike.start)
                self._members.setdefault(group, []).append(alike)
                self._sizes[group] += len(alike)
            self._known = alike.stop


def _group_of(table: StepTable, key: int) -> tuple[bool, str]:
    """Return whether a step is in a fan-out, and the name of that or of its function."""
    name = table.names[key]
    return (True, name.rpartition("[")[0]) if name.endswith("]") else (False, table.functions[key])


def are_too_many(failures: int, size: int, most: float | None) -> bool:
    """Return whether so many failures exceed `max_failures` in a group of this size."""
    return most is not None and failures > (most if most >= 1 else most * size + 1e-9)


def fallbacks_for(table: StepTable, needs: Iterable[int]) -> dict[StepName, Fallback]:
    """Return the fallbacks of those inputs of a step that have one, by name."""
    return {table.names[need]: table.fallback[need] for need in needs if need in table.fallback}


class ShortenedLists:
    """Knows which steps of a run depend, through other steps, on lists from which results were left out."""

    def __init__(self, table: StepTable) -> None:
        self._table = table
        self._known: dict[int, Shortened] = {}

    def before(self, key: int) -> Shortened:
        """Return the lists that the inputs of a step were computed from. Call it for each step that is sent."""
        table, known = self._table, self._known
        needs = table.needs[key]
        inherited = {each for need in needs if need not in table.fallback for each in known.get(need, ())}
        own = set()
        if gone := [need for need in needs if need in table.fallback and table.fallback[need].is_left_out]:
            sizes, gaps = (Counter(_group_of(table, need) for need in keys) for keys in (needs, gone))
            own = {(sizes[group], sizes[group] - n) for group, n in gaps.items() if n < sizes[group]}
        if inherited or own:
            known[key] = tuple(sorted(inherited | own))
        return tuple(sorted(inherited))


def with_fallbacks(
    function: Any,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    fallbacks: Mapping[StepName, Fallback],
    warn: Callable[[str], object] = lambda _: None,
    shortened: Shortened = (),
) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Return the function and the arguments of a step without references to tolerated steps.

    A result that is left out takes with it the item of the nearest list that contains it, such as a pair `(x, result)`.
    Outside of lists, it takes the item of the argument. `zip` and `enumerate` leave out its partners.

    Args:
        function: None: it is the first argument.
        warn: Receives a text if the positions in a list no longer match those in another argument.
        shortened: See `ShortenedLists.before`.

    Raises:
        LeftOutError: If such a result is an argument itself.
    """
    left_out: list[StepName] = []

    def resolve(ref: Ref) -> Any:
        if (fallback := fallbacks.get(ref.step)) is None:
            return ref
        if fallback.is_left_out:
            left_out.append(ref.step)
            return _GAP
        return fallback.value

    values = []
    for value in (*args, *kwargs.values()):
        before = len(left_out)
        if (value := substitute(value, resolve)) is not _GAP and len(left_out) > before:
            value = _without_gaps(value, is_argument=True)
        if value is _GAP:
            raise LeftOutError(left_out[-1])
        values.append(value)
    callee = values[0] if function is None else function
    lists = [value for value in values if type(value) is GoodItems]
    aligning = partial(_aligning, tuple(sorted({*shortened, *(each.lengths for each in lists)})))
    if aligning(callee) is not callee:
        function, values = aligning(function), list(map(aligning, values))
    elif isinstance(callee, FunctionType) and is_expression(callee.__code__):
        # An expression has a parameter for each name in it. Its name is its text.
        given, values = values, list(map(aligning, values))
        if "[" in callee.__name__ and all(map(operator.is_, given, values)):
            _check_alignment(lists, values, warn)
    elif lists:
        _check_alignment(lists, values, warn)
        values = [list(value) if type(value) is GoodItems else value for value in values]
    return function, tuple(values[: len(args)]), dict(zip(kwargs, values[len(args) :], strict=True))


class GoodItems(list[Any]):
    """A list from which results were left out, for `zip` and `enumerate`.

    Attributes:
        gaps: The positions that they had.
    """

    gaps: frozenset[int] = frozenset()

    @property
    def lengths(self) -> tuple[int, int]:
        """Its length with the gaps, and without them."""
        return len(self) + len(self.gaps), len(self)


def _without_gaps(value: Any, *, is_argument: bool = False) -> Any:
    """Return a value without the results that are left out, or _GAP if it is left out with them."""
    if not is_container(value) or not any(item is _GAP for item in find((value,), object)):
        return value
    if not isinstance(value, (list, tuple, set, frozenset, dict)):
        return _GAP
    items = [_without_gaps(item) for item in (value.values() if isinstance(value, dict) else value)]
    gaps = frozenset([position for position, item in enumerate(items) if item is _GAP])
    is_named = hasattr(value, "_make")
    if gaps and not isinstance(value, list) and (is_named or not is_argument):
        return _GAP
    if isinstance(value, dict):
        kept = value.copy()
        for name, item in zip(value, items, strict=True):
            if item is _GAP:
                del kept[name]
            else:
                kept[name] = item
        return kept
    items = [item for item in items if item is not _GAP]
    if isinstance(value, list) and is_argument:
        good = GoodItems(items)
        good.gaps = gaps
        return good
    return items if isinstance(value, list) else getattr(value, "_make", type(value))(items)


def _check_alignment(lists: Sequence[GoodItems], values: Sequence[Any], warn: Callable[[str], object]) -> None:
    for items in lists:
        for other in filter(_has_positions, values):
            gaps = other.gaps if type(other) is GoodItems else frozenset()
            if gaps != items.gaps and len(other) + len(gaps) == items.lengths[0]:
                warn(_notice_of(*items.lengths))
                return


def aligns(function: Any, args: Sequence[Any]) -> bool:
    """Return whether a call from `with_fallbacks` pairs its lists itself."""
    return any(type(each) is partial and each.func is _aligned_zip for each in (function, *args))


def check_lengths(values: Iterable[Any], shortened: Shortened, warn: Callable[[str], object]) -> None:
    """Warn if one argument of a step has an item for each step of a fan-out, and another one for each good result."""
    found = {len(value) for value in values if _has_positions(value)}
    if lengths := next((each for each in shortened if found.issuperset(each)), None):
        warn(_notice_of(*lengths))


def _has_positions(value: Any) -> bool:
    return isinstance(value, (list, tuple, range)) or (
        isinstance(value, Sized) and hasattr(value, "ndim") and bool(getattr(value, "shape", ()))
    )


def _notice_of(whole: int, good: int) -> str:
    return encode(Notice(NoticeKind.MISALIGNED, (str(whole), str(good)), _misaligned(whole, good)))


def _misaligned(whole: int, good: int) -> str:
    return (
        f"{whole - good:,} of {whole:,} results were left out of a list, so its positions differ from those of another "
        "argument. Pair the results first, with list(zip(items, results)), or use on_error(None)"
    )


def _aligning(shortened: Shortened, value: Any) -> Any:
    """Return the replacement for `zip` or `enumerate`, and any other value as it is."""
    function = value
    while type(function) is partial and not function.args and not function.keywords:
        function = function.func
    if function is zip:
        return partial(_aligned_zip, shortened)
    return _aligned_enumerate if function is enumerate else value


def _with_gaps(items: Iterable[Any], like: Any = None) -> Iterable[Any]:
    """Return the items with their gaps, or with those of another list of the same length."""
    like = items if type(items) is GoodItems else like
    if like is None:
        return items
    good = iter(items)
    return [_GAP if position in like.gaps else next(good) for position in range(like.lengths[0])]


def _aligned_zip(shortened: Shortened, /, *iterables: Any, strict: bool = False) -> Iterator[tuple[Any, ...]]:
    """Like `zip`, but leave out the partners of the results that were left out.

    Raises:
        ValueError: If it is unknown which items belong together.
    """
    lists = [each for each in iterables if type(each) is GoodItems]
    if not lists:
        found = {len(each) for each in iterables if isinstance(each, Sized)}
        if lengths := next((each for each in shortened if found.issuperset(each)), None):
            raise ValueError(f"zip(): {_misaligned(*lengths)}")
        return zip(*iterables, strict=strict)
    first, columns = lists[0], []
    whole, good = first.lengths
    for items in iterables:
        column: Any = items if isinstance(items, Sized) else list(islice(items, whole + 1))
        if type(column) is GoodItems or len(column) >= whole:
            columns.append(_with_gaps(column))
        elif len(column) == good and all(each.gaps == first.gaps for each in lists):
            columns.append(_with_gaps(column, first))  # It was computed from the good results.
        else:
            raise ValueError(f"zip(): {_misaligned(whole, good)}")
    return _aligned(zip(*columns, strict=strict))


def _aligned_enumerate(iterable: Iterable[Any], start: int = 0) -> Iterator[tuple[Any, ...]]:
    """Like `enumerate`, with the positions that the results have in their fan-out."""
    return _aligned(zip(count(start), _with_gaps(iterable)))


def _aligned(rows: Iterable[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
    # Not a generator, because it can be the result of a step.
    return iter([row for row in rows if not any(item is _GAP for item in row)])
