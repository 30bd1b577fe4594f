"""Decides whether what the work has returned is what it would have returned in order.

It compares what the node has observed (changed values and settings, draws, figures and files) with what earlier
iterations have done. So it must see the iterations in their order. It only returns a `Conflict`, and `ParallelRun`
decides whether to repeat the work or to raise an error.
"""

from __future__ import annotations

from mpreg_lab.effects import Effects
from mpreg_lab.engine.tracking.watch import are_observed
from mpreg_lab.parallel_loops.analysis.accesses import FIGURE, GENERATORS
from mpreg_lab.parallel_loops.reasons import Cause, Conflict, Reason
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared, changes, draws_from
from mpreg_lab.parallel_loops.runtime.preparing.seed_streams import seeds_of_user
from mpreg_lab.parallel_loops.worker.results import BatchResult
from mpreg_lab.parallel_loops.worker.trace import Event, Trace

from .replay import has_open_figures
from .shared_files import SharedFiles

_DRAWS_UNSEEN = Reason(0, "draws on the open figure", variable=FIGURE)


class Conflicts:
    """Compares each iteration of a loop with those before it.

    Attributes:
        has_seeds: Whether the work seeds a global generator.
    """

    def __init__(self, prepared: Prepared) -> None:
        self._prepared = prepared
        division = prepared.division
        variables = division.variables
        self._seeded = {*prepared.context.seeded, *prepared.seeds}
        self._follows_seeds = not prepared.options.independent and not prepared.options.overrides_seeds
        self.has_seeds = bool(prepared.seeds)
        self._drawn: set[str] = set()
        """The generators without a seed from which the work has drawn."""
        in_notebook = division.ordered.reads.union(*(line.accesses.reads for line in division.before))
        self._drawn_here = {module for name, module in GENERATORS.items() if name in in_notebook}
        self._draws_here = FIGURE in division.ordered.reads
        self._opens_figure = FIGURE in variables.own_state and variables.whole.figure_acts[0] == "opens"
        named, is_observed = prepared.paths_for_native_code(), are_observed(prepared.libraries)
        self.files = SharedFiles(named, is_observed=is_observed, shares_appends=prepared.options.threads)

    def in_batch(self, result: BatchResult) -> Conflict | None:
        """Check the iterations of one batch together."""
        for name, kind in result.changed:
            if kind == "seed":
                self._seeded.add(name)
                self.has_seeds = True
                if name in self._drawn_here:
                    return Conflict(draws_from(name))
            elif kind == "seed of import":
                return Conflict(Reason(0, f"imports a module that seeds the generator of {name}", Cause.DEFINITION))
            elif kind == "generator":
                if self._follows_seeds and (name in self._seeded or name in seeds_of_user([name])):
                    return Conflict(draws_from(name))
                if self._follows_seeds:
                    self._drawn.add(name)
            elif kind == "input" or (kind == "own item" and name in self._prepared.division.ordered.reads):
                if not self._prepared.options.independent:
                    return Conflict(Reason(0, f"changes {name.strip('<>')!r}, an item of the loop", Cause.ITEM))
            elif kind == "sent":
                return Conflict(
                    Reason(0, f"changes {name!r} after a line that runs in order has used that variable", variable=name)
                )
            elif kind == "kept generator":
                return Conflict(Reason(0, f"draws from the generator that {name!r} has cached", variable=name))
            elif kind == "finalizer":
                return Conflict(Reason(0, f"keeps a {name}, which is cleaned up on its node", Cause.RESULT))
            elif kind == "cached object":
                if self._prepared.is_in_function and not self._prepared.options.independent:
                    return Conflict(Reason(0, f"keeps objects that {name!r} has cached", Cause.CHECK))
            elif kind == "setting":
                return Conflict(Reason(0, f"changes {name}", Cause.SETTING))
            elif kind == "value":
                return Conflict(changes(name))
        if result.has_figures and (self._draws_here or (not self._opens_figure and has_open_figures())):
            return Conflict(_DRAWS_UNSEEN)
        return self.files.changed_unseen(result.effects)

    def in_iteration(self, effects: Effects | None, trace: Trace) -> Conflict | None:
        """Check an iteration whose turn has come."""
        if self._prepared.shared:
            for event, value in trace:
                if event == Event.MODEL and id(value[0]) in self._prepared.shared:
                    return Conflict(Reason(0, "fits a model that the loop also reads under another name", Cause.ITEM))
        if effects is None or self._prepared.options.independent:
            return None
        conflict = self.files.conflict_of(effects)
        self.files.note_written(path for event, value in trace if event == Event.REMOVAL for path in value[1])
        return conflict

    def seeded_for_work(self) -> Reason | None:
        """Return why the work is wrong if a line in the notebook has since seeded a generator that it has used."""
        for name in seeds_of_user(self._drawn - self._seeded) if self._drawn else ():
            self._seeded.add(name)
            return draws_from(name)
        return None

    def after_run_here(self, effects: Effects | None) -> Conflict | None:
        """Check an iteration that the notebook has run while the nodes had later ones."""
        self._seeded |= seeds_of_user()
        if effects is None or self._prepared.options.independent:
            return None
        return self.files.conflict_of_notebook(effects)
