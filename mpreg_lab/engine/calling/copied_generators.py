"""Warns if a step in a node process draws from the node's copy of a random generator of the program.

    rng = np.random.default_rng(0)
    parallel_map(lambda _: rng.random(), range(4))    # Two nodes return the same numbers.

Each node has an equal copy. Generators are found in all that a function can reach, such as a model, a default or a
module. Only a draw counts: many models keep a generator that `predict` does not use.
"""

from __future__ import annotations

import re
import sys
import weakref
import zlib
from contextlib import suppress
from types import CellType, FunctionType, MethodType
from typing import Any, NamedTuple

from mpreg_lab.engine.output import current_output
from mpreg_lab.step_context import current_step
from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.fingerprint import Fingerprint, with_generators
from mpreg_lab.values.comparing.parts import Part, Parts
from mpreg_lab.values.copies import differences, reducers
from mpreg_lab.values.copies.differences import (
    UNLESS_DISTINCT,
    generator_state,
    generators_in_arguments,
    name_in_variable,
    name_of_state,
    warn_of_draws,
    warn_of_repeats,
)
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.wrappers import layers_of

from .known_functions import Known
from .watch import Called, Watch, Work

_LATER_ITEM = re.compile(r".+\[[1-9]\d*\]( \d+)?", re.DOTALL)
"""The name of a step of a loop, other than its first."""
_ITSELF = "the function"
_SEEDING = (("seed",), ("seed_instance",), ("manual_seed",))


class _Found(NamedTuple):
    """A generator, and the name of the variable that has it.

    Attributes:
        is_global: Whether it is itself a variable of the notebook, which warns of these when it sends a function.
        position: Its number among the generators in that variable.
        is_free: Whether the variable is one of a closure.
    """

    name: str
    generator: Any
    is_global: bool
    position: int = 0
    is_free: bool = False


def _note_draw(name: str) -> None:
    if (output := current_output()) is not None:
        output.add_notice(Findings(drawn=(name,)))


differences.note_draw = _note_draw

_first_runs: dict[str, RunId] = {}
"""The run in which this process has first seen each global variable that is a generator."""


def watch_draws(work: Work, called: Called) -> Watch | None:
    """Return a watch for the generators that a function can reach. None: it reaches none."""
    function, known, run = called.function, called.known, work.run
    if _needs_no_search(known, function, run):
        return None
    arrivals = reducers.arrivals
    found = _generators_of(function)
    known.has_generators = bool(found)
    known.generators_run = run
    known.generators_function = _weak(function)
    known.arrivals = arrivals
    announced: set[str] = set()
    if work.copies == "all" and not work.has_function_of_loop:
        # The notebook has warned of the generators among its variables when it first sent the function.
        announced = {each.name for each in found if each.is_global and _first_runs.setdefault(each.name, run) == run}
    if not found:
        return None
    states = [(each, generator_state(each.generator)) for each in found]
    return _Draws(function, states, set(map(id, generators_in_arguments())), announced)


class _Draws(Watch):
    """Compares the states of generators after each call.

    Args:
        of_this_call: The addresses of the generators that were copied for the current call alone.
        announced: The variables that need no warning.
    """

    def __init__(
        self, function: Any, states: list[tuple[_Found, bytes]], of_this_call: set[int], announced: set[str]
    ) -> None:
        self._announced = announced
        self._function = function
        self._states = states
        self._of_this_call = of_this_call
        self._is_task = _is_task(function)
        self._names = [name_of_state(found.generator) for found, _ in states] if self._is_task else []

    def after_each(self, result: Any) -> None:
        step = current_step()
        for position, (found, before) in enumerate(self._states):
            if (now := generator_state(found.generator)) == before:
                continue
            self._states[position] = found, now
            is_own = id(found.generator) in self._of_this_call
            if found.name in self._announced:
                _note_draw(repr(found.name))
            elif self._is_task and found.name == _ITSELF:
                _note_draw(self._names[position] + UNLESS_DISTINCT)
            elif self._is_task and (is_own or found.is_free):
                _note_draw(f"{name_in_variable(found.name, found.position)}\n{zlib.crc32(before)}")
            elif not is_own:
                warn_of_draws(self._function, step.run, found.name, found.position)
            # A single call may use up its own copy.
            elif not _holds_item(self._function):
                if found.name != _ITSELF:  # What a partial binds can be made anew for each call.
                    _note_draw(f"{name_in_variable(found.name, found.position)}\n{zlib.crc32(before)}")
                if _LATER_ITEM.fullmatch(step.step):
                    warn_of_repeats(self._function, step.run)


def _needs_no_search(known: Known, function: Any, run: RunId) -> bool:
    if known.has_generators:
        return False
    if known.arrivals != reducers.arrivals:
        return False
    # A function that is sent with each call is a new object each time.
    return known.generators_run == run or (
        known.generators_function is not None and known.generators_function() is function
    )


def _is_task(function: Any) -> bool:
    """Whether a function contains the arguments of its only call, as a task of joblib that travels alone does."""
    return any(vars(type(layer)).get("is_whole_call", False) for layer in layers_of(function))


def _holds_item(function: Any) -> bool:
    """Whether a function is an object of this package, which has an item. Its generators can differ."""
    return any(module_of(type(layer)).startswith("mpreg_lab.") for layer in layers_of(function))


def _generators_of(function: Any) -> list[_Found]:
    generators: dict[int, list[Any]] = {}

    def read(value: Any) -> Fingerprint:
        found, generators[id(value)] = with_generators(value)
        return found

    parts = Parts(read).add(_ITSELF, function)
    # The notebook does not look for generators in the functions that the object of a method holds.
    is_plain = not any(type(layer) is MethodType for layer in layers_of(function))
    found = [
        _Found(
            part.name,
            generator,
            is_global=is_plain and generator is part.value and _is_of_notebook(part),
            position=position,
            is_free=type(part.owner) is CellType,
        )
        for part in parts.found
        for position, generator in enumerate(generators.get(id(part.value), ()))
        if not _is_seeded(part, parts)
    ]
    found += [_Found(part.name, part.value, False) for part in parts.found if _spawns_seeds(part, parts)]
    return found


def _is_of_notebook(part: Part) -> bool:
    return type(part.owner) is dict and part.owner.get("__name__") == "__main__"


def _is_seeded(part: Part, parts: Parts) -> bool:
    """Whether the code seeds a variable itself, as in `fake.seed_instance(item)`."""
    return any(path in _SEEDING and callable(getattr(type(part.value), path[0], None)) for path in _paths(part, parts))


def _spawns_seeds(part: Part, parts: Parts) -> bool:
    """Whether the code calls `spawn` of a SeedSequence, which counts its children. Other uses leave it as it is."""
    kind = getattr(sys.modules.get("numpy.random"), "SeedSequence", None)
    return type(part.value) is kind and ("spawn",) in _paths(part, parts)


def _paths(part: Part, parts: Parts) -> list[tuple[str, ...]]:
    """Return the attributes that the code reads from a variable."""
    functions = [each for each in parts.references if type(each) is FunctionType]
    return [path for each in functions for path in mentions(each.__code__).variables.get(part.attribute, ())]


def _weak(function: Any) -> weakref.ref[Any] | None:
    with suppress(TypeError):
        return weakref.ref(function)
    return None
