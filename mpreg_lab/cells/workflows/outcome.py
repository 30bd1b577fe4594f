"""What a cell leaves behind, as Python would: its variables, and the value of its last line."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any, NamedTuple

from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import ParameterValue, Ref, follow, substitute
from mpreg_lab.workflow.steps.blocks import Missing, set_generators, stayed_in
from mpreg_lab.workflow.steps.containers import find

from .damage import Apart
from .uses import Uses
from .views import View

ResultOf = Callable[[str], Any]
"""Returns the result of a step or fan-out."""
Linker = Callable[[dict[str, Any], list[str]], list[Apart]]
"""Lets the final values share objects, given the deleted names. Returns those that stay apart."""


class FinalValues(NamedTuple):
    """The variables that a run gives to its cell.

    Attributes:
        messages: About the values that have stayed on a node.
    """

    values: dict[str, Any]
    deleted: list[str]
    messages: list[str]
    apart: list[Apart]


@dataclass
class Outcome:
    """Where the final values of a cell are.

    Attributes:
        names: The variables that the cell assigns or changes, with their last lines.
        values: Those whose final values were made in the notebook, such as imports, functions and constants.
        imported: The names in `values` that import statements have assigned.
        replaced: What the notebook had under those of these names that only the lines of the cell need, or `Missing`.
        started: The same for the variables that get a first version in the notebook, and further ones from steps.
        started_at: The line of each of these first versions.
        results: For other variables, the places to look in order. Those that share objects are parts of one result.
        views: The lines whose variables must be parts of other results.
        deleted: The variables that the cell may delete.
        joined_items: The parameters of each list whose items are one step.
        uses: Which statements use which values.
        ran_here: Whether statements have run in the notebook, so that the cell needs no steps.
        has_value: Whether the last statement is an expression without a semicolon.
        last: Its value, with references in place of results.
        generators: The states in which steps leave the global random generators.
        left_on_nodes: The variables that `variables` has found to have values which cannot be sent.
        doubts: The warnings that the evaluation of its arguments has issued.
    """

    names: dict[str, int] = field(default_factory=dict)
    values: dict[str, Any] = field(default_factory=dict)
    imported: set[str] = field(default_factory=set)
    replaced: dict[str, Any] = field(default_factory=dict)
    started: dict[str, Any] = field(default_factory=dict)
    started_at: dict[str, int] = field(default_factory=dict)
    results: dict[str, list[Ref]] = field(default_factory=dict)
    views: list[View] = field(default_factory=list)
    deleted: set[str] = field(default_factory=set)
    joined_items: dict[str, dict[str, tuple[ParameterValue, ...]]] = field(default_factory=dict)
    uses: Uses = field(default_factory=Uses)
    ran_here: bool = False
    has_value: bool = False
    last: Any = None
    generators: Ref | None = None
    doubts: list[str] = field(default_factory=list)
    left_on_nodes: frozenset[str] = frozenset()

    def variables(self, result_of: ResultOf, link: Linker | None = None) -> FinalValues:
        """Return the final values. Variables whose steps have no result are left out."""
        result_of = cache(result_of)
        values, messages = dict(self.values), []
        deleted = sorted(self.deleted - self.results.keys() - values.keys())
        for name, places in self.results.items():
            try:
                found = (follow(result_of(place.step), place) for place in places)
                value = next((each for each in found if type(each) is not Missing or each.kind), Missing())
            except Exception:  # noqa: BLE001  # It is the exception of the step, which the run reports.
                continue
            value = stayed_in(value) or value
            if type(value) is Missing:
                value = value.restored()
            if type(value) is not Missing:
                values[name] = value
            elif value.kind:
                self.left_on_nodes |= {name}
                messages.append(
                    f"line {self.names[name]}: {name!r} is not assigned: a {value.kind} cannot be sent from its node"
                )
            elif name in self.deleted:
                deleted.append(name)
        for view in self.views:
            view.restore(values)
        apart = [] if link is None else link(values, deleted)
        apart += [each for view in self.views for each in view.doubts(values)]
        return FinalValues(values, deleted, list(dict.fromkeys(messages)), list(dict.fromkeys(apart)))

    def with_versions(self, steps: Mapping[str, str]) -> Outcome:
        """Return the outcome at an earlier line, given the step that has each variable there."""
        known = self.results
        earlier = {name: step for name, step in steps.items() if name in known and known[name][-1].step != step}
        results = known | {name: [Ref(StepName(step))] for name, step in earlier.items()}
        return replace(self, results=results, views=[] if earlier else self.views)

    def parts(self) -> dict[StepName, Ref]:
        """Return where `variables` finds the values that have a step of their own, by that step."""
        found = [places for places in self.results.values() if len(places) > 1 or (places and not places[0].path)]
        return {places[-1].step: places[0] for places in found}

    def value(self, result_of: ResultOf) -> Any:
        """Return the value of the last statement. None if a notebook would not show it."""
        return substitute(self.last, lambda ref: follow(result_of(ref.step), ref)) if self.has_value else None

    def end_without_steps(self) -> dict[str, Any]:
        """Take all results for those of fan-outs without items, which need no run. Return their variables."""
        empty: ResultOf = cache(lambda _fan_out: [])
        found = {name: value for name, value in self.variables(empty)[0].items() if name in self.results}
        if find(((self.last,),), Ref):
            self.last = self.value(empty)
        self.values |= found
        self.results = {}
        return found

    def finish(self, result_of: ResultOf) -> None:
        """Let the seeded generators of this process continue where the steps have left theirs."""
        if self.generators is not None:
            set_generators(follow(result_of(self.generators.step), self.generators))
