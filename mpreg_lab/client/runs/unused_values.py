"""Moves the large values of a finished run to disk, if the program has let go of them.

The run stays whole: its results can be read, and its steps can run again. Arrays and tables come back as mappings of
the file, which take no memory of their own. The arguments of steps are loaded whenever the steps are needed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, partial
from itertools import chain
from operator import is_
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from msgspec.structs import force_setattr

from mpreg_lab.engine.disk import Disk
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.packing.moved_values import NoRoomError
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref, Step

from .moved_arguments import MovedArgument
from .run import Run

LARGE_BYTES = 1_000_000
"""A smaller value is not worth a file."""
_MOST_PARTS = 100
"""The variables of a statement are the parts of its result. A longer container is data."""
_OF_PROGRAMS = ("_oh", "__file__", "__spec__")
"""The notebook itself has one of these names, and so does a script after `%run`. Their variables are still in use."""
_NO_DATA = frozenset((type(None), bool, int, float, Ref))
_addresses = WeakKeyDictionary[Run, tuple[int, frozenset[int]]]()
"""For each run, the number of its loaded results, and what `addresses_in` has found then."""
_disk = cache(Disk)
"""All values share a disk, which limits the number of open files."""


class UnusedValues:
    """Frees some values in all runs that have them.

    Args:
        is_unused: Whether the program has let go of an object.

    Attributes:
        has_freed: Whether a value has moved.
    """

    def __init__(self, is_unused: Callable[[object], bool]) -> None:
        self._is_unused = is_unused
        self._moved: dict[tuple[int, bool], tuple[object, Payload | None]] = {}
        """Each value is written once. It is kept here, so that no other object gets its address."""
        self._mapped: dict[int, object] = {}
        self._arguments: dict[int, MovedArgument] = {}
        self._left: dict[int, int] = {}
        self.has_freed = False

    @property
    def left_bytes(self) -> int:
        """The estimated size of the values that must stay."""
        return sum(self._left.values())

    def free(self, run: Run) -> None:
        """Replace the values among the results, the arguments and the constants of a run."""
        self._free_results(run)
        for variables in run._variables_of_cell():
            self._free_variables(variables)
        for step in _steps_of(run):
            self._free_arguments(run, step)
        _addresses.pop(run, None)

    def _free_arguments(self, run: Run, step: Step) -> None:
        arguments = (*step.args, *step.kwargs.values())
        for value in arguments:
            if type(value) is FunctionType and _has_own_variables(value):
                self._free_variables(value.__globals__)
        args = tuple([self._argument_for(run, value) for value in step.args])
        kwargs = {key: self._argument_for(run, value) for key, value in step.kwargs.items()}
        if not all(map(is_, (*args, *kwargs.values()), arguments)):
            # In place, because an entry node in this process has the same steps. The new arguments are equal.
            force_setattr(step, "args", args)
            force_setattr(step, "kwargs", kwargs)

    def _argument_for(self, run: Run, value: Any) -> Any:
        """Like `_moved_argument`, also for the dict in which a statement gets its variables."""
        if type(value) is dict and len(value) <= _MOST_PARTS and not self._is_unused(value):
            mapped = {name: self._moved_argument(run, part) for name, part in value.items()}
            return value if all(map(is_, mapped.values(), value.values())) else mapped
        return self._moved_argument(run, value)

    def _moved_argument(self, run: Run, value: Any) -> Any:
        """Return what takes the place of an argument. That is the argument itself, unless it has moved."""
        if not self._is_worth_moving(value) or (payload := self._on_disk(value)) is None:
            return value
        run._has_moved_arguments = True
        return self._arguments.setdefault(id(value), MovedArgument(payload))

    def _free_variables(self, variables: dict[str, Any]) -> None:
        mapped = {name: self._mapped_copy(value) for name, value in variables.items()}
        for name, value in mapped.items():
            if value is variables[name] and self._is_worth_moving(value):
                self._left[id(value)] = estimated_bytes(value)
        variables.update(mapped)

    def _free_results(self, run: Run) -> None:
        arrived = run._arrived
        for name, value in arrived.values.copy().items():
            if not any(map(self._is_worth_moving, with_parts(value))):
                continue
            group = None if name in arrived.payloads else run.record.group(name)
            if group is None:
                if (payload := self._on_disk(value)) is not None:
                    arrived.replace(name, payload)
                continue
            steps = run.record.present(group).steps
            items = [arrived.values.get(step) for step in steps]
            if len(items) == len(value) and all(map(is_, items, value)):  # Otherwise, the caller has changed it.
                payloads = {step: self._on_disk(item) for step, item in zip(steps, items, strict=True)}
                arrived.replace_list(name, {step: each for step, each in payloads.items() if each is not None})

    def _is_worth_moving(self, value: object) -> bool:
        return self._is_unused(value) and estimated_bytes(value) >= LARGE_BYTES

    def _mapped_copy(self, value: Any) -> Any:
        """Return a copy of a value that is mapped from disk. Return the value itself if there is none."""
        if id(value) not in self._mapped:
            if not self._is_worth_moving(value):
                return value
            payload = self._on_disk(value, only_arrays=True)
            self._mapped[id(value)] = value if payload is None else payload.copy()
        return self._mapped[id(value)]

    def _on_disk(self, value: object, *, only_arrays: bool = False) -> Payload | None:
        """Return a payload that reads a value from a file. None: it must stay, and nothing is lost."""
        key = id(value), only_arrays
        if key not in self._moved:
            payload = Payload(value)
            has_moved = False
            with suppress(NoRoomError):
                has_moved = payload.move(partial(_disk().write, ""), only_arrays=only_arrays)
            self._moved[key] = value, payload if has_moved else None
            self.has_freed |= has_moved
            if not has_moved and not only_arrays:
                self._left[id(value)] = estimated_bytes(value)
        return self._moved[key][1]


def addresses_in(run: Run) -> frozenset[int]:
    """Return the ids of the values that `free` looks at in a finished run. Only the first call visits its steps."""
    results = run._arrived.values.copy()
    count, found = _addresses.get(run, (-1, frozenset[int]()))
    if count != len(results):
        values = list(results.values())
        for step in _steps_of(run):
            values += *step.args, *step.kwargs.values()
        functions = {value for value in values if type(value) is FunctionType}
        values = [value for value in values if type(value) not in _NO_DATA]
        namespaces = [*run._variables_of_cell(), *[each.__globals__ for each in functions if _has_own_variables(each)]]
        parts = chain(*map(with_parts, values), *[each.values() for each in namespaces])
        found = frozenset(id(part) for part in parts if type(part) not in _NO_DATA)
        _addresses[run] = len(results), found
    return found


def _steps_of(run: Run) -> Iterator[Step]:
    yield from run._kept_workflow().steps
    if run.template is not None:
        yield from run.template.steps
        for fan_out in run.template.fan_outs:
            yield from filter(None, (fan_out.step, fan_out.whole))


def _has_own_variables(function: FunctionType) -> bool:
    """Whether a function has a copy of the notebook's variables, as those do that a cell makes for its lines."""
    variables = function.__globals__
    return variables.get("__name__") == "__main__" and variables.keys().isdisjoint(_OF_PROGRAMS)


def with_parts(value: Any) -> Iterator[object]:
    """Return a value, and its items if it is a short container."""
    parts: Iterable[object] = ()
    if type(value) in (tuple, list, dict) and len(value) <= _MOST_PARTS:
        parts = tuple(value.values() if type(value) is dict else value)
    return chain((value,), parts)
