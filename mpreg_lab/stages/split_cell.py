"""The workflows that a cell with stages can be. The cache decides among them, because each has its own keys."""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from mpreg_lab.cells.workflows.notation import Script
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.blocks import generator_states

from .code import stage_code, without_stages
from .draws import Place, Places
from .fan_outs import Shape, StagedScript, StagePlan, keywords_of, shared_names

Built = tuple[Script, dict[str, CellLine]]


class Rests(NamedTuple):
    """What the notebook needs to know about the stages of a run, by the names of steps and fan-outs.

    Attributes:
        moved: The rests and lifted arguments whose calls the notebook would make.
        repeatable: The rests that can run for their first item ahead of time, each with the variables that only its
            stages read. See `trials`.
        joined: For the rest of each argument, the rest of its whole line: see `arguments`.
        states: The states of the seeded generators before the run: see `seeds`.
        overtaken: The lines whose moved calls would not follow these states in plain Python.
    """

    moved: tuple[str, ...] = ()
    repeatable: Mapping[str, frozenset[str]] = MappingProxyType({})
    joined: Mapping[str, Step] = MappingProxyType({})
    states: Mapping[str, Any] = MappingProxyType({})
    overtaken: frozenset[int] = frozenset()


class InnerSteps(NamedTuple):
    """The steps of the calls inside arguments.

    Attributes:
        lines: The line of each.
        generators: The global generators that have a seed, so that these steps must not draw from them.
    """

    lines: Mapping[str, int] = MappingProxyType({})
    generators: tuple[str, ...] = ()


class SplitCell:
    """A script without stages, and the plans for its loops.

    Args:
        inner_calls: The script has these steps already.
    """

    def __init__(
        self,
        script: Script,
        lines: dict[str, CellLine],
        source: Source,
        plans: Sequence[StagePlan],
        overtaken: frozenset[int],
        inner_calls: InnerSteps,
    ) -> None:
        self._inner_calls = inner_calls
        self._overtaken = overtaken
        self._script, self._lines, self._source = script, lines, source
        self._groups = dict(script.outcome.uses.groups)
        self._plans: dict[StepName, list[StagePlan]] = {}
        for plan in plans:
            self._plans.setdefault(plan.line.name, []).append(plan)
        self._shapes = {name: _shape_without_cache(of_line) for name, of_line in self._plans.items()}
        self._is_cached = False

    @property
    def has_stages(self) -> bool:
        """Whether a statement can have stages."""
        return bool(self._plans)

    def build(self, shapes: Mapping[StepName, Shape] | None = None) -> Built:
        """Return the script with its stages, and what each step is in the cell."""
        lines = dict(self._lines)
        if not self._plans:
            return self._script, lines
        self._script.outcome.uses.groups = dict(self._groups)
        staged = StagedScript(self._script, lines, self._source, is_cached=self._is_cached)
        for name, shape in (self._shapes | dict(shapes or {})).items():
            if shape != "whole":
                staged.add(self._plans[name], shape)
        return staged.script(), lines

    def rests(self) -> Rests:
        """Describe the stages of the script that `build` returns."""
        moved = dict(self._inner_calls.lines)
        repeatable: dict[str, frozenset[str]] = {}
        for name, shape in self._shapes.items():
            plans = self._plans[name] if shape != "whole" else []
            for plan in plans:
                if plan.is_moved:
                    names = plan.names.values() if plan.line.is_group else [plan.rest(shape)]
                    moved |= dict.fromkeys(names, plan.line.statement.lineno)
            if plans and _is_repeatable(plans):
                repeatable |= dict.fromkeys([plan.rest(shape) for plan in plans], _only_of_stages(plans))
        generators = {name for plans in self._plans.values() for plan in plans for name in plan.generators}
        states = generator_states(generators.union(self._inner_calls.generators))
        return Rests(tuple(sorted(moved, key=moved.__getitem__)), repeatable, self._joined(), states, self._overtaken)

    def _joined(self) -> dict[str, Step]:
        plans = [plan for name, shape in self._shapes.items() if shape == "arguments" for plan in self._plans[name]]
        lines = {plan.rest("arguments"): plan.line.name for plan in plans if plan.waits}
        if not lines:
            return {}
        uses = self._script.outcome.uses
        groups = uses.groups
        script, _ = self.build(dict.fromkeys(lines.values(), "line"))
        uses.groups = groups
        return {argument: script.workflow.step(line) for argument, line in lines.items()}

    def use_cache(self, places: Places, cell: str, cached: Callable[[Built], set[StepName]], *, is_dry: bool) -> None:
        """Number the draws, and give up the stages of each statement whose result the cache only has without them.

        Args:
            cell: See `Place.cell`.
            cached: Returns the steps of a script for which the cache has current results.
        """
        self._is_cached = True
        self._shapes = {name: _shapes_of(plans)[0] for name, plans in self._plans.items()}
        self._number_draws(places, cell, is_dry=is_dry)
        others = {name: _shapes_of(plans)[1:] for name, plans in self._plans.items()}
        if not any(others.values()) and not any(map(_has_excerpts, self._plans.values())):
            return
        found = cached(self.build())
        # In the order of the cell, because the key of a line has the results of those above it.
        for name, shapes in others.items():
            found = self._drop_excerpts_for_hit(name, found, cached)
            for shape in shapes:
                usual = self._wanted(name, self._shapes[name]) | ({name} if shape == "line" else set())
                if usual <= found:
                    continue
                with_shape = cached(self.build({name: shape}))
                if self._wanted(name, shape) <= with_shape:
                    self._shapes[name], found = shape, with_shape
                    break

    def _drop_excerpts_for_hit(
        self, name: StepName, found: set[StepName], cached: Callable[[Built], set[StepName]]
    ) -> set[StepName]:
        """Do without excerpts if the cache has a rest only without them, as from 1.1.0. Return the hits."""
        plans = self._plans[name]
        first_stage = next(iter(plans[0].names.values()))
        if name in found or f"{first_stage}[0]" not in found or not _has_excerpts(plans):
            return found
        self._plans[name] = [plan.without_excerpts() for plan in plans]
        without = cached(self.build())
        if name in without:
            return without
        self._plans[name] = plans
        return found

    def with_skipped_stages(self) -> Built | None:
        """Return the script with the stages that `use_cache` has given up. None: it has kept all."""
        shapes = {name: _shapes_of(self._plans[name])[0] for name, shape in self._shapes.items() if shape == "whole"}
        return self.build(shapes) if shapes else None

    def _wanted(self, name: StepName, shape: Shape) -> set[StepName]:
        """Return the steps that make the calls of a line, or take the results of its stages."""
        return {plan.rest(shape) for plan in self._plans[name]}

    def _number_draws(self, places: Places, cell: str, *, is_dry: bool) -> None:
        plans = [plan for of_line in self._plans.values() for plan in of_line]
        found = {plan: [*_places_of(plan, cell)] for plan in plans}
        places.number([place for of_plan in found.values() for place in of_plan], remember=not is_dry)
        for plan, of_plan in found.items():
            plan.draws = {stage: place.draw for stage, place in zip(plan.names, of_plan, strict=True)}


def _is_repeatable(plans: Sequence[StagePlan]) -> bool:
    """Whether the code of a line allows a trial. An import reaches objects that are not among its variables."""
    line = plans[0].line
    imports = any(isinstance(node, ast.Import | ast.ImportFrom) for each in line.body for node in ast.walk(each))
    return not (line.is_group or imports) and all(plan.is_repeatable for plan in plans)


def _only_of_stages(plans: Sequence[StagePlan]) -> frozenset[str]:
    """Return the variables that the rest of a line does not read while the results of its stages are ready."""
    names = {name for plan in plans for name in shared_names(plan.loop.division.stages)}
    for statement in plans[0].line.body or [plans[0].verdict.statement.node]:
        if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Lambda):
            continue  # It only lists the definitions of a block.
        rest = without_stages(statement, [plan.loop for plan in plans])
        names -= {node.id for node in ast.walk(rest) if isinstance(node, ast.Name)}
    return frozenset(names)


def _has_excerpts(plans: Sequence[StagePlan]) -> bool:
    return any(plan.loop.division.call_count < len(plan.names) for plan in plans)


def _shape_without_cache(plans: Sequence[StagePlan]) -> Shape:
    """Prefer one step, which also copes with values that cannot be copied, unless an argument's own step is safe."""
    if not all(plan.has_fallback for plan in plans):
        return "line"
    # Only a step of its own tells the draws of an argument from those of the call around it.
    if any(plan.is_assembled and not plan.generators for plan in plans):
        return "line"
    return _shapes_of(plans)[0]


def _shapes_of(plans: Sequence[StagePlan]) -> list[Shape]:
    """Return the shapes that a line can have with the cache, the usual one first."""
    first = plans[0]
    shapes: list[Shape] = ["line"]  # Release 1.1.0 has cached all lines in this shape.
    if all(plan.argument is not None for plan in plans):
        shapes.insert(0, "arguments")
    needs_stages = any(plan.is_moved or plan.is_assembled or plan.loop.division.is_asked_for for plan in plans)
    if not first.line.is_group and not needs_stages:
        shapes.insert(1, "whole")
    return shapes


def _places_of(plan: StagePlan, cell: str) -> Iterator[Place]:
    rows = [tuple(row.values()) for row in plan.rows()]
    is_plain = bool(rows) and all(type(value) in CONSTANTS for row in rows for value in row)
    items = frozenset(map(repr, rows)) if is_plain else None
    statement = plan.verdict.statement
    of_iteration = {*plan.loop.division.variables, *(name for stage in plan.names for name in stage.outputs)}
    assigned = statement.effects.assigns.keys() - of_iteration
    # Unrelated loops often have the same names for the values of one iteration.
    collects = frozenset(({*statement.changed} | (assigned & statement.inputs.keys())) - of_iteration or assigned)
    keywords = keywords_of(plan)
    for stage in plan.names:
        code = ast.dump(ast.Module(stage_code(stage, keywords), []))
        yield Place(code, items, collects, cell)
