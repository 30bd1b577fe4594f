"""Raises if two calls have drawn from copies of one random generator, so that their numbers repeat.

Nodes report each draw in the findings of its call. A generator of the function is known by its variable. One in the
arguments is known by its state, and only counts if the caller has passed one object twice: two generators with the
same seed give equal numbers in plain Python too.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any

from mpreg_lab.errors import RunError
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.copies.differences import OF_ARGUMENTS, OWN_GENERATOR, UNLESS_DISTINCT, name_of_state
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.output_codec import find, may_have

from .nearby import objects_near

_SEARCHED_CALLS = 64
"""The calls of a loop are alike, so only the first ones are searched."""
_MOST_KNOWN = 1000


class PassedGenerators:
    """The generators in the arguments of some calls.

    Attributes:
        repeated: The states in which one generator was passed to several calls.
    """

    def __init__(self) -> None:
        self._passed: dict[str, list[Any]] = {}
        self._left = _SEARCHED_CALLS
        self.repeated: set[str] = set()

    def note(self, arguments: Iterable[Any], *, forgets_equal: bool = False) -> bool:
        """Note the arguments of one call, and return whether they have a generator.

        Args:
            forgets_equal: Whether a new generator begins anew, as when a cell with a seed is executed again.
        """
        found = [each for each in objects_near(arguments) if is_generator_class(type(each))]
        by_state: dict[str, list[Any]] = {}
        for each in found:
            by_state.setdefault(name_of_state(each), []).append(getattr(each, "bit_generator", each))
        for state, generators in by_state.items():
            if len(self._passed) > _MOST_KNOWN:
                self._passed.clear()
                self.repeated.clear()
            equal = self._passed.setdefault(state, [])
            # A call can get its own copy beside the original, as each fit of `GridSearchCV` does.
            if set(map(id, equal)).issuperset(map(id, generators)):
                self.repeated.add(state)
                continue
            if forgets_equal:
                equal.clear()
                self.repeated.discard(state)
            equal += generators
        return bool(found)

    def is_one_generator(self, name: str) -> bool:
        """Whether the calls that have drawn from a generator with one state have had copies of the same one."""
        state = name.removesuffix(UNLESS_DISTINCT)
        return state in self.repeated or (state != name and state not in self._passed)

    def note_items(self, calls: Iterable[Iterable[Any]]) -> None:
        """Note further calls of a loop."""
        for arguments in islice(calls, self._left):
            has_any = not IMMUTABLE.issuperset(map(type, arguments)) and self.note(arguments)
            self._left = self._left - 1 if has_any else 0
            if not self._left:
                return


class Draws:
    """The generators from which the calls of one loop or run have drawn."""

    def __init__(self, passed: PassedGenerators) -> None:
        self._passed = passed
        self._drawn: set[str] = set()

    def error_for(self, printed: str) -> RunError | None:
        """Read the output of a call, once. Return the error to raise in place of its result."""
        if not may_have(printed, Findings):
            return None
        for name in {name for findings in find(printed, Findings) for name in findings.drawn}:
            is_argument = name.startswith(OF_ARGUMENTS)
            if name in self._drawn and not is_argument:
                return _error(f"in {name.splitlines()[0]}", "")
            if name in self._drawn and self._passed.is_one_generator(name):
                return _error("in their arguments", ". Or pass each call its own: rng.spawn(n)")
            if not is_argument or len(self._drawn) < _MOST_KNOWN:
                self._drawn.add(name)
        return None


def _error(place: str, further: str) -> RunError:
    return RunError(
        f"several calls have drawn from copies of the random generator {place}, so they get the same random numbers. "
        f"{OWN_GENERATOR}{further}"
    )
