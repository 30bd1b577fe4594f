"""`on_error`: which failures a run tolerates, and the arguments of steps that need the results of such steps.

A tolerated step counts as failed and has no result. Its row has a `Fallback`, which replaces references to it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from functools import partial
from itertools import count
from types import FunctionType
from typing import Any

from mpreg_lab.types import StepName

from .containers import find, is_container
from .model import Ref, Step, substitute
from .plan import is_expression
from .record import LEFT_OUT, Fallback, StepTable
from .step_options import RAISE, SKIP

_GAP: Any = object()


class LeftOutError(Exception):
    """A step is not called, because one of its arguments is a result that was left out. The message names that step."""


class Batches:
    """Counts the failed steps of a run for `max_failures`.

    A batch is a fan-out. Steps outside of fan-outs belong together if they call the same function.
    """

    def __init__(self, steps: Sequence[Step], table: StepTable) -> None:
        self._steps, self._table = steps, table
        self._members: dict[tuple[bool, str], list[int]] = {}
        self._known = 0
        self._failures = Counter[tuple[bool, str]]()
        self._stopped: set[tuple[bool, str]] = set()

    def failed(self, key: int) -> tuple[Fallback | None, Sequence[int]]:
        """Count the failure of a step. Return its fallback if it is tolerated, and the steps that must not start."""
        step = self._steps[key]
        if step.on_error == RAISE:
            return None, ()
        if step.max_failures is not None:
            for other in range(self._known, len(self._steps)):
                if self._steps[other].max_failures is not None:
                    self._members.setdefault(self._batch(other), []).append(other)
            self._known, batch = len(self._steps), self._batch(key)
            self._failures[batch] += 1
            if batch in self._stopped or are_too_many(self._failures[batch], len(self._members[batch]), step):
                self._stopped.add(batch)
                return None, self._members[batch]
        return LEFT_OUT if step.on_error == SKIP else Fallback(step.on_error), ()

    def _batch(self, key: int) -> tuple[bool, str]:
        name = self._steps[key].name
        return (True, name.rpartition("[")[0]) if name.endswith("]") else (False, self._table.functions[key])


def are_too_many(failures: int, size: int, step: Step) -> bool:
    """Return whether so many failures exceed `max_failures` in a batch of this size."""
    most = step.max_failures
    return most is not None and failures > (most if most >= 1 else most * size + 1e-9)


def fallbacks_for(table: StepTable, needs: Iterable[int]) -> dict[StepName, Fallback]:
    """Return the fallbacks of those inputs of a step that have one, by name."""
    return {table.names[need]: table.fallback[need] for need in needs if need in table.fallback}


def with_fallbacks(
    function: Any,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    fallbacks: Mapping[StepName, Fallback],
    warn: Callable[[str], object] = lambda _: None,
) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Return the function and the arguments of a step without references to tolerated steps.

    A result that is left out takes with it the item of the nearest list that contains it, such as a pair `(x, result)`.
    Outside of lists, it takes the item of the argument. `zip` and `enumerate` leave out its partners.

    Args:
        function: None: it is the first argument.
        warn: Receives a text if the positions in a list no longer match those in another argument.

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
    if _aligning(callee) is not callee or (isinstance(callee, FunctionType) and is_expression(callee.__code__)):
        # An expression has a parameter for each name in it.
        function, values = _aligning(function), list(map(_aligning, values))
    elif shortened := [value for value in values if type(value) is GoodItems]:
        _check_alignment(shortened, values, warn)
        values = [list(value) if type(value) is GoodItems else value for value in values]
    return function, tuple(values[: len(args)]), dict(zip(kwargs, values[len(args) :], strict=True))


class GoodItems(list[Any]):
    """A list from which results were left out, for `zip` and `enumerate`.

    Attributes:
        gaps: The positions that they had.
    """

    gaps: frozenset[int] = frozenset()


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


def _check_alignment(shortened: Sequence[GoodItems], values: Sequence[Any], warn: Callable[[str], object]) -> None:
    for items in shortened:
        length = len(items) + len(items.gaps)
        for other in values:
            gaps = other.gaps if type(other) is GoodItems else frozenset()
            is_list = isinstance(other, (list, tuple, range)) or (
                isinstance(other, Sized) and getattr(other, "shape", ()) != () and hasattr(other, "ndim")
            )
            if is_list and gaps != items.gaps and len(other) + len(gaps) == length:
                warn(
                    f"{len(items.gaps):,} of {length:,} results were left out of a list, so its positions differ from "
                    "those of another argument. Pass pairs, such as list(zip(items, results)), or use on_error(None)\n"
                )
                return


def _aligning(value: Any) -> Any:
    """Return the replacement for `zip` or `enumerate`, and any other value as it is."""
    function = value
    while type(function) is partial and not function.args and not function.keywords:
        function = function.func
    return _aligned_zip if function is zip else _aligned_enumerate if function is enumerate else value


def _with_gaps(items: Iterable[Any]) -> Iterable[Any]:
    if type(items) is not GoodItems:
        return items
    good = iter(items)
    return [_GAP if position in items.gaps else next(good) for position in range(len(items) + len(items.gaps))]


def _aligned_zip(*iterables: Iterable[Any], strict: bool = False) -> Iterator[tuple[Any, ...]]:
    """Like `zip`, but leave out the partners of the results that were left out."""
    return _aligned(zip(*map(_with_gaps, iterables), strict=strict))


def _aligned_enumerate(iterable: Iterable[Any], start: int = 0) -> Iterator[tuple[Any, ...]]:
    """Like `enumerate`, with the positions that the results have in their fan-out."""
    return _aligned(zip(count(start), _with_gaps(iterable)))


def _aligned(rows: Iterable[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
    # Not a generator, because it can be the result of a step.
    return iter([row for row in rows if not any(item is _GAP for item in row)])
