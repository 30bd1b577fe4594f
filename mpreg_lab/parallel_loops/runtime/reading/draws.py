"""The random generators from which the `before` lines of a loop draw, ahead of their iterations.

Between two reads, a generator has the state after the last draw that ran ahead. No other code should change it then.
A library can do so in a line of the notebook, as `partial_fit` does, and only the state shows that. So the state is
compared before each read. If an iteration has its `turn`, such a draw gets the numbers of plain Python. Otherwise, it
has taken those of a later iteration, which cannot be corrected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from mpreg_lab.parallel_loops.analysis.accesses import GENERATORS
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.workflow.steps.blocks import generator_states, set_generators


class RanAhead(NamedTuple):
    """What a `before` line has printed, and the states of its generators before it ran."""

    printed: str
    states: dict[str, Any]


class Draws:
    """Saves, restores and compares the states of generators.

    Attributes:
        names: The generators whose states it has read so far: variables, and keys of GENERATORS.
        outdated: A generator whose draws for the later iterations are wrong, but can be made again. Empty: none.
        disturbed: One from which other code has drawn wrong numbers. Empty: none.
    """

    def __init__(self, namespace: dict[str, Any]) -> None:
        self.names: list[str] = []
        self._namespace = namespace
        self.outdated = ""
        self.disturbed = ""
        self._expected: dict[str, bytes] = {}

    def states(self, names: Iterable[str]) -> dict[str, Any]:
        """Return the present states of some generators, and compare them from now on."""
        states = {name: self._state_of(name) for name in names}
        self.names += [name for name in states if name not in self.names]
        return states

    def expect_no_change(self) -> None:
        """Note the states, after the `before` lines have run."""
        self._expected = {name: _digest(self._state_of(name)) for name in self.names}

    def compare(self) -> None:
        """Set `disturbed` if a state has changed since `expect_no_change`."""
        self.disturbed = self.disturbed or self._changed()

    def undo(self, lines: Sequence[list[RanAhead]]) -> None:
        """Give the generators the states that they had before these iterations, given by their `before` lines."""
        self._set_states(self._first_states(lines))
        self._expected = {}
        for of_iteration in lines:
            of_iteration.clear()

    @contextmanager
    def turn(
        self, first: list[RanAhead], later: Callable[[], Iterable[list[RanAhead]]], *, draws_again: bool
    ) -> Iterator[None]:
        """Give the generators the states that they would have in plain Python, while an iteration has its turn.

        Args:
            first: The `before` lines of this iteration.
            later: Returns those of the iterations that wait behind it.
            draws_again: Whether the notebook runs these lines again. Otherwise, it replays the iteration.
        """
        if not self.names:
            yield
            return
        latest = self.states(self.names)
        digests = {name: _digest(state) for name, state in latest.items()}
        moved = (name for name, digest in self._expected.items() if digests[name] != digest)
        self.disturbed = self.disturbed or next(moved, "")
        at_end = latest | self._first_states(later())
        self._set_states(at_end)
        if draws_again:
            self.undo([first])
        self._expected = {name: _digest(state) for name, state in at_end.items()}
        changed = self.names[0]  # An exception leaves the generators as they are.
        try:
            yield
            changed = self._changed()
        finally:
            if changed:
                self.outdated = changed
                for lines in later():
                    lines[:] = [RanAhead(ran.printed, {}) for ran in lines]
                self.expect_no_change()
            else:
                self._set_states(latest)
                self._expected = digests

    def _changed(self) -> str:
        return next((name for name, digest in self._expected.items() if _digest(self._state_of(name)) != digest), "")

    def _first_states(self, iterations: Iterable[list[RanAhead]]) -> dict[str, Any]:
        first: dict[str, Any] = {}
        for lines in iterations:
            for ran in lines:
                first = ran.states | first
            if len(first) == len(self.names):
                break
        return first

    def _state_of(self, name: str) -> Any:
        if name in GENERATORS:
            return generator_states([GENERATORS[name]])
        generator = self._namespace[name]
        if hasattr(generator, "bit_generator"):
            return generator.bit_generator.state
        return generator.getstate() if hasattr(generator, "getstate") else generator.get_state()

    def _set_states(self, states: dict[str, Any]) -> None:
        for name, state in states.items():
            generator = self._namespace.get(name)
            if name in GENERATORS or generator is None:
                set_generators(state)
            elif hasattr(generator, "bit_generator"):
                generator.bit_generator.state = state
            else:
                (generator.setstate if hasattr(generator, "setstate") else generator.set_state)(state)


def _digest(state: Any) -> bytes:
    return fingerprint(state).digest
