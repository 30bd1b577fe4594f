"""Finds the global random generators that the code of a function seeds, and lists the running steps with such code.

def simulate(number):
np.random.seed(number)

seeded_by(simulate) == {"numpy.random"}
"""

from __future__ import annotations

from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.support.global_generators import seeded_by_name
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.differences import unwrapped
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .watch import Called

_CURRENT_S = 1.0
"""How long an answer for a function is used for other runs. The functions that it calls can be redefined."""


class Seeding(NamedTuple):
    """A step and the generators that it seeds, by their modules."""

    run: RunId
    step: StepName
    function: Any
    generators: frozenset[str]


running: dict[int, Seeding] = {}
"""The running steps that seed a generator, by the address of their entry. `shared_generators` keeps it current."""


def named_generators(called: Called, run: RunId) -> frozenset[str]:
    """Like `seeded_by`, but remember the answer."""
    function, known = unwrapped(called.function), called.known
    modules: tuple[Any, ...] = ()
    if type(function) is FunctionType and function.__defaults__:
        modules = tuple([each for each in function.__defaults__ if type(each) is ModuleType])
    is_outdated = known.seeded_run != run and abs(runtime.monotonic() - known.seeded_s) >= _CURRENT_S
    if is_outdated or known.seeded_modules != modules:
        known.seeded = seeded_by(function)
        known.seeded_s = runtime.monotonic()
        known.seeded_modules = modules
    known.seeded_run = run
    return known.seeded


def seeded_by_running_steps() -> set[str]:
    """Return the generators that the code of the running steps seeds."""
    return {name for seeding in running.copy().values() for name in seeding.generators}


def seeded_by(function: Any) -> frozenset[str]:
    """Return the generators whose seeding functions the code of a function names."""
    if isinstance(function, type) and is_library(module_of(function)):
        return frozenset()
    names = [use.name for use in library_names(Parts(only_code).follow(function)) if not use.is_bare]
    seeded = {module for name in names if "seed" in name for module in seeded_by_name(name)}
    # A function that seeds all generators leaves PyTorch alone if the program does not use it.
    uses_torch = any(name.startswith("torch.") for name in names)
    return frozenset(seeded if uses_torch else seeded - {"torch"})
