"""The findings of a run, in terms of the values of its cell."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, NamedTuple

from mpreg_lab.cells.reading.objects import is_array, overlap
from mpreg_lab.values.comparing.reached_variables import is_variable_name, shown_name, value_named
from mpreg_lab.values.comparing.sharing import Places, cells_of, places_in, shared_parts
from mpreg_lab.workflow.model import SENT_FUNCTION, Attr, Ref, Step
from mpreg_lab.workflow.plan import expression_of
from mpreg_lab.workflow.steps.attributes import look_up
from mpreg_lab.workflow.steps.blocks import ALIASES, Missing, body_of, variable
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.findings import OWNER, CommonMemory, Findings, Link, Path, Slot
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.wrappers import owner_of

from .uses import Holder, Use, Uses

EARLIER = 4
"""The position of the earlier version among the arguments of the step for a variable of a block."""


class Place(NamedTuple):
    """A value of a cell, or one of its parts. A path of None is unknown."""

    holder: Holder
    path: Path | None


class Observed:
    """Tells which values of a cell the arguments and the results of its steps are.

    Args:
        steps: The steps of the run.
        findings: Those of each step that has any, in the order of the run.
        variables: The variables of the notebook, and the constants of the cell.
        cached: The steps among the findings whose results are from the cache.
    """

    def __init__(
        self,
        uses: Uses,
        steps: Mapping[str, Step],
        findings: Mapping[str, list[Findings]],
        variables: Mapping[str, object],
        cached: Collection[str],
    ) -> None:
        self.uses, self.steps, self.variables = uses, steps, variables
        self.cached = cached
        self.findings = {name: found for name, found in findings.items() if self.group_of(name) is not None}
        self._statements: dict[int, list[Use]] = {}
        for use in uses.statements:
            self._statements.setdefault(use.group, []).append(use)
        self._parts: dict[tuple[str, object], str] = {}
        """The step for each variable in the result of a block."""
        for step in steps.values():
            if len(step.args) > 3 and step.args[0] is variable and type(part := step.args[3]) is Ref:
                self._parts[part.step, step.args[1]] = step.name
        self._of_blocks = set(self._parts.values())
        self._places: dict[str, Places] = {}

    def group_of(self, step: str) -> int | None:
        """Return the group of a step. None: it is from an earlier run."""
        return self.uses.group_of(step)

    def statements_of(self, step: str) -> list[Use]:
        """Return the statements to which a step belongs."""
        return self._statements.get(self.group_of(step) or 0, [])

    def name_of(self, holder: Holder) -> str:
        """Return the variable that has a value. Empty: there is none."""
        kind, name = holder
        name = self.uses.variables.get(name, "") if kind == "step" else name
        is_dotted = kind == "variable" and all(map(str.isidentifier, name.split(".")))
        return name if is_dotted or name.isidentifier() else ""

    def argument(self, step: str, slot: Slot) -> Any:
        """Return an argument as the cell has given it, with references. None if there is no such argument."""
        args, kwargs = self.steps[step].args, self.steps[step].kwargs
        if slot == OWNER:
            return self._owner(self.steps[step])
        if is_variable_name(slot) and slot not in kwargs:
            return value_named(str(slot), self.variables)
        if isinstance(slot, int):
            return args[slot] if slot < len(args) else None
        return kwargs[slot] if slot in kwargs else kwargs.get(ALIASES, {}).get(slot)

    def _owner(self, step: Step) -> Any:
        """Return the notebook's object for the method of a step, which is sent with it or found by its name."""
        if step.function == SENT_FUNCTION:
            return owner_of(step.args[0])
        return owner_of(look_up(step.function, self.variables))

    def result_of(self, holder: str, fetch: Callable[[str], Any]) -> Any:
        """Return the result of a step. The variables of a block come from its one result, where they share objects."""
        block = next((place for place, part in self._parts.items() if part == holder), None)
        value = Missing() if block is None else fetch(block[0])[block[1]]
        return fetch(holder) if type(value) is Missing else value

    def is_passed_on(self, holder: str, fetch: Callable[[str], Any]) -> bool:
        """Whether a step has the earlier version of a variable, because its block has not assigned it after all."""
        block = next((place for place, part in self._parts.items() if part == holder), None)
        if block is None or len(self.steps[holder].args) <= EARLIER:
            return False
        value = fetch(block[0])[block[1]]
        return type(value) is Missing and not value.kind

    def whole(self, step: str, given: Any) -> Any:
        """Return a reference to a fan-out if a part of an argument is its list. Otherwise, return that part."""
        if isinstance(given, list) and not given:
            return self._empty_fan_out(step, given)
        if not isinstance(given, list) or type(given[0]) is not Ref:
            return given
        fan_out = line_of(given[0].step)
        if not any(fan_out in use.wholes for use in self.statements_of(step)):
            return given
        members = [f"{fan_out}[{position}]" for position in range(len(given))]
        steps = [ref.step for ref in given if type(ref) is Ref and not ref.path]
        return Ref(fan_out) if steps == members and f"{fan_out}[{len(given)}]" not in self.steps else given

    def _empty_fan_out(self, step: str, given: list[Any]) -> Any:
        """Return a reference to a fan-out without items, if nothing else in a step can be this empty list."""
        wholes = {name for use in self.statements_of(step) for name in use.wholes if ("step", name) in use.reads}
        empty = [name for name in wholes if name not in self.steps and f"{name}[0]" not in self.steps]
        arguments = (*self.steps[step].args, *self.steps[step].kwargs.values())
        lists = [part for part in arguments if isinstance(part, list) and not part]
        is_only_one = len(empty) == 1 and bool(lists) and all(part is given for part in lists)
        return Ref(empty[0]) if is_only_one and id(given) not in self.uses.addresses else given

    def result_at(self, step: str, path: Path | None) -> Place:
        """Return the place of a part of the result of a step."""
        if step not in self.uses.groups and (fan_out := line_of(step)) != step:
            position = int(step[len(fan_out) + 1 : -1])
            return Place(("step", fan_out), None if path is None else (("item", position), *path))
        if path and (part := self._parts.get((step, path[0][1]))) is not None:
            return Place(("step", part), path[1:])
        return Place(("step", step), path)

    def referred(self, ref: Ref, path: Path | None = ()) -> Place:
        """Return the place of a part of the value of a reference."""
        if path is None:
            return self.result_at(ref.step, None)
        first: Any = [("attribute", key.name) if isinstance(key, Attr) else ("item", key) for key in ref.path]
        return self.result_at(ref.step, (*first, *path))

    def sources(self, step: str, slot: Slot, path: Path | None = ()) -> list[Place]:
        """Return the values of the cell that a part of an argument is, lies in, or contains."""
        if is_variable_name(slot) and slot not in self.steps[step].kwargs:
            return [Place(("variable", shown_name(str(slot))), path)]
        given = self.argument(step, slot)
        if slot == OWNER and given is None and (first := self.steps[step].function.split(".")[0]) in self.variables:
            return [Place(("variable", first), None)]  # `__getattr__` has made the object, as in `table.words.apply`.
        rest = path
        while rest and type(given) in (list, tuple, dict) and id(given) not in self.uses.addresses:
            try:
                given, rest = given[rest[0][1]], rest[1:]
            except LookupError, TypeError:
                return []
        given = self.whole(step, given)
        if type(given) is Ref:
            return [self.referred(given, rest)]
        name = self.uses.addresses.get(id(given)) or (rest == path and self._parameter(step, slot))
        if name and not find(((given,),), Ref):
            return [Place(("variable", name), rest)]
        results = [self.referred(ref, None) for ref in find(((given,),), Ref)]
        return [*dict.fromkeys(results), *self._sharing_variables(step, given)]

    def links(self) -> Iterator[tuple[str, Link]]:
        """Yield the links of all steps, each with its step."""
        changed = {name for findings in self.findings.values() for found in findings for name, _ in found.others}
        for step, findings in self.findings.items():
            # A variable that a step has changed has its own warning.
            links = [link for found in findings for link in found.links if shown_name(str(link.slot)) not in changed]
            if step in self._of_blocks:  # It is its part of the block's result, and not a copy of it.
                links = [link for link in links if link.slot == EARLIER]
            yield from ((step, link) for link in links)

    def common_memory(self) -> Iterator[tuple[str, CommonMemory, list[Place]]]:
        """Yield each group of arrays that share memory within a result, with its step and the places of its paths."""
        for step, findings in self.findings.items():
            for common in (each for found in findings for each in found.common) if step not in self._of_blocks else ():
                yield step, common, [self.result_at(step, path) for path in common.paths]

    def _parameter(self, step: str, slot: Slot) -> str:
        """Return the variable of the notebook that a block or an expression receives in a slot. Empty: unknown."""
        made = self.steps[step]
        name = ""
        if isinstance(slot, str) and made.args and body_of(made.args[0]) is not None:
            name = slot
        elif isinstance(slot, int) and (expression := expression_of(made)) is not None:
            name = expression.__code__.co_varnames[slot - 1]
        return name if any(name in use.names for use in self.statements_of(step)) else ""

    def _sharing_variables(self, step: str, given: object) -> Iterator[Place]:
        """Yield the variables of a line that share objects with an argument, as for `rows[0]` or `[rows]`."""
        names = {name for use in self.statements_of(step) for kind, name in use.reads if kind == "variable"}
        cells = places_in(cells_of(given)).keys()
        for name in sorted(names & self.variables.keys()):
            value = self.variables[name]
            if name not in self._places:
                self._places[name] = places_in(value)
            is_view = is_array(value) and is_array(given) and overlap(value, given)
            has_cells = bool(cells) and not cells.isdisjoint(map(id, cells_of(value) or ()))
            if is_view or has_cells or next(shared_parts(given, self._places[name]), None):
                yield Place(("variable", name), None)
