"""Warns if steps that run at the same time in one process seed a global random generator.

The process has one such generator, so each step draws some of the numbers of the other one. The code of the function
shows that it seeds one; no library is patched for this.
"""

from __future__ import annotations

from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS, seeded_by_name
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.differences import unwrapped
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import name_of

from .known_functions import MOST_FUNCTIONS, Known

_CURRENT_S = 1.0
"""How long an answer for a function is used for other runs. The functions that it calls can be redefined."""


class Seeding(NamedTuple):
    """A step and the generators that it seeds, by their modules."""

    run: RunId
    step: StepName
    function: Any
    generators: frozenset[str]


_running: dict[int, Seeding] = {}
_warned: set[tuple[str, str]] = set()
"""Runs, each with a generator."""


def seeding_of(function: Any, known: Known, run: RunId, step: StepName) -> Seeding | None:
    """Return what to pass to `begin_seeding` and `end_seeding` around a call. None: it seeds no generator."""
    function = unwrapped(function)
    modules: tuple[Any, ...] = ()
    if type(function) is FunctionType and function.__defaults__:
        modules = tuple([each for each in function.__defaults__ if type(each) is ModuleType])
    is_outdated = known.seeded_run != run and abs(runtime.monotonic() - known.seeded_s) >= _CURRENT_S
    if is_outdated or known.seeded_modules != modules:
        known.seeded = seeded_by(function)
        known.seeded_s = runtime.monotonic()
        known.seeded_modules = modules
    known.seeded_run = run
    return Seeding(run, step, function, known.seeded) if known.seeded else None


def begin_seeding(seeding: Seeding) -> None:
    """Note that a step runs, and warn once in a run for each generator that another running step seeds too."""
    _running[id(seeding)] = seeding
    # Each `call` is a run, and a thousand of them should not have a thousand notices.
    run = "" if seeding.step == name_of(seeding.function) else seeding.run
    if len(_warned) > MOST_FUNCTIONS:
        _warned.clear()
    for other in _running.copy().values():
        if other is seeding:
            continue
        for generator in sorted(seeding.generators & other.generators):
            if (run, generator) in _warned:
                continue
            _warned.add((run, generator))
            remedy = GLOBAL_GENERATORS[generator].replacement
            warn_of_step(
                NoticeKind.SHARED_GENERATORS,
                (generator,),
                f"steps {other.step!r} and {seeding.step!r} seed the global generator of {generator} and run at the "
                "same time in one process. They share it, so their results depend on timing. Create a generator in "
                f"each step: {remedy}. Or use LocalCluster(..., processes=True, slots=1). Or remove the seeding, and "
                "give the loop a seed=",
                RuntimeWarning,
                seeding.function,
            )


def end_seeding(seeding: Seeding) -> None:
    """Note that a step has ended."""
    _running.pop(id(seeding), None)


def seeded_by_running_steps() -> set[str]:
    """Return the generators that the code of the running steps seeds."""
    return {name for seeding in _running.copy().values() for name in seeding.generators}


def seeded_by(function: Any) -> frozenset[str]:
    """Return the generators whose seeding functions the code of a function names."""
    if isinstance(function, type) and is_library(module_of(function)):
        return frozenset()
    names = [use.name for use in library_names(Parts(only_code).follow(function)) if not use.is_bare]
    seeded = {module for name in names if "seed" in name for module in seeded_by_name(name)}
    # A function that seeds all generators leaves PyTorch alone if the program does not use it.
    uses_torch = any(name.startswith("torch.") for name in names)
    return frozenset(seeded if uses_torch else seeded - {"torch"})
