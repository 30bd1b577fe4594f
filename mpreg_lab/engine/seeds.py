"""Warns if steps that run at the same time in one process seed the global generator of `random` or NumPy.

The process has one such generator, so each step draws some of the numbers of the other one.
"""

from __future__ import annotations

import warnings
from functools import wraps
from typing import Any

from mpreg_lab.errors import NoStepError
from mpreg_lab.import_hook import after_import
from mpreg_lab.step_context import current_step
from mpreg_lab.types import RunId, StepName

Attempt = tuple[RunId, StepName, int]

seeding: dict[Attempt, set[str]] = {}
"""The running steps that have seeded generators, with the modules of these. Executors remove steps that end."""
_REMEDIES = {"random": "random.Random(seed)", "numpy.random": "np.random.default_rng(seed)"}
_warned: set[str] = set()
"""The modules about which there has been a warning."""


def _observe(module: Any) -> None:
    """Replace the function `seed` of a module with one that also notes the step."""
    name, original = module.__name__, module.seed

    @wraps(original)
    def seed(*args: Any, **kwargs: Any) -> Any:
        if name not in _warned and any(value is not None for value in (*args, *kwargs.values())):
            _note(name)
        return original(*args, **kwargs)

    # Pickle finds functions by their names. The program may have imported the original one.
    seed.__module__, seed.__qualname__ = name, "seed"
    if name == "numpy.random" and getattr(original, "__module__", None) == name:
        original.__module__ = "numpy.random.mtrand"
    module.seed = seed


def _note(module: str) -> None:
    try:
        step = current_step()
    except NoStepError:
        return
    attempt = step.run, step.step, step.attempt
    seeding.setdefault(attempt, set()).add(module)
    others = [other for other, modules in seeding.copy().items() if module in modules and other != attempt]
    if others and module not in _warned:
        _warned.add(module)
        warnings.warn(
            f"steps {others[0][1]!r} and {step.step!r} call {module}.seed() and run at the same time in one process. "
            "They share its generator, so their results depend on timing. Create a generator in each step: "
            f"{_REMEDIES[module]}. Or use LocalCluster(..., processes=True, slots=1)",
            RuntimeWarning,
            stacklevel=3,
        )


for _name in _REMEDIES:
    after_import(_name, _observe)
