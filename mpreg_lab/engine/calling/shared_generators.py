"""Warns if steps that run at the same time in one process seed a global random generator.

    def simulate(number):
        np.random.seed(number)
        return np.random.random()    # Another thread may have set its own seed in between.

The process has one such generator, so each step draws some of the numbers of the other one. The code of the function
shows that it seeds one; no library is patched for this.
"""

from __future__ import annotations

from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.copies.differences import unwrapped
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import name_of

from .fresh_generators import end_seeds
from .generators import Seeding, named_generators, running
from .known_functions import MOST_FUNCTIONS
from .watch import Called, Watch, Work

_warned: set[tuple[str, str]] = set()
"""Runs, each with a generator."""


def watch_seeding(work: Work, called: Called) -> Watch | None:
    """Return a watch that notes that a step runs. None: its code seeds no generator."""
    generators = named_generators(called, work.run)
    if not generators:
        return None
    return _SharedGenerators(Seeding(work.run, work.step, unwrapped(called.function), generators))


class _SharedGenerators(Watch):
    def __init__(self, seeding: Seeding) -> None:
        self._seeding = seeding

    def before(self) -> None:
        """Warn once in a run for each generator that another running step seeds too."""
        seeding = self._seeding
        running[id(seeding)] = seeding
        # Each `call` is a run, and a thousand of them should not have a thousand notices.
        run = "" if seeding.step == name_of(seeding.function) else seeding.run
        if len(_warned) > MOST_FUNCTIONS:
            _warned.clear()
        for other in running.copy().values():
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
                    f"steps {other.step!r} and {seeding.step!r} seed the global generator of {generator} and run at "
                    "the same time in one process. They share it, so their results depend on timing. Create a "
                    f"generator in each step: {remedy}. Or use LocalCluster(..., processes=True, slots=1). Or remove "
                    "the seeding, and give the loop a seed=",
                    RuntimeWarning,
                    seeding.function,
                )

    def close(self) -> None:
        running.pop(id(self._seeding), None)
        end_seeds(self._seeding.generators)
