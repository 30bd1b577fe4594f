"""Lets the variables that a cell assigns share objects as in plain Python.

The result of `both = [train, test]` arrives with copies of its tables. The notebook puts the variables in their place.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from types import FunctionType
from typing import Any

from mpreg_lab.cells.reading.objects import is_array, may_change
from mpreg_lab.values.comparing.array_views import Layout, Memory, view_like
from mpreg_lab.values.comparing.common_memory import are_joined, views_in
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.comparing.object_parts import Step, is_table, part_at, parts_at, with_part, with_parts
from mpreg_lab.values.comparing.parts import Parts, global_names
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import (
    UNSEARCHED,
    Search,
    all_changing_parts,
    axes_of,
    can_be_in_cells,
    figure_of,
    occurrences_in,
    places_in,
    renamed_axes,
    shared_parts,
)
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.texts import is_users_variable
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.plan import function_name
from mpreg_lab.workflow.steps.blocks import UNPACKS, with_globals
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.findings import SOMEWHERE, CommonMemory, Link, Path, Slot

from .damage import Apart
from .observed import EARLIER, Observed, Place
from .uses import Holder, lines_of_step, subject_for
from .views import copied_view


class _NotAvailableError(LookupError):
    """The notebook does not have a value, and has no use for it."""


class Links:
    """Repairs the results of a run.

    Args:
        values: The variables that the cell is about to assign. They are modified.
        final: The variable of each step or fan-out whose result is among them.
        result_of: Fetches the result of a step or fan-out.
    """

    def __init__(
        self, observed: Observed, values: dict[str, Any], final: Mapping[str, str], result_of: Callable[[str], Any]
    ) -> None:
        self._observed, self._values, self._result_of = observed, values, result_of
        self._final = {step: name for step, name in final.items() if name in values}
        self._links: dict[str, list[tuple[str, Link, Place]]] = {}
        """The links of each step or fan-out that has not been repaired, with their steps and places."""
        for step, link in observed.links():
            place = observed.result_at(step, link.in_result)
            self._links.setdefault(place.holder[1], []).append((step, link, place))
        self._common: dict[str, list[tuple[str, CommonMemory, list[Place]]]] = {}
        """The groups of arrays with common memory in each result, unless they have been joined."""
        for group in observed.common_memory():
            for holder in {place.holder[1] for place in group[2]}:
                self._common.setdefault(holder, []).append(group)
        self._joined: dict[int, tuple[str, list[Place], list[Any]]] = {}
        """The step, the places and the new views of each group that variables can reach, by its address."""
        self._with_links = set(self._links)
        self._linked: set[str] = set()
        """The results that share an unchanged object with another value."""
        for step, link, place in (found for links in self._links.values() for found in links):
            sources = [] if link.is_view else observed.sources(step, link.slot, link.in_argument)
            if not link.is_view and not self._has_changed(step, link):
                self._linked.update(each.holder[1] for each in (place, *sources))
            elif any(each.holder[1] in self._linked for each in sources):  # It is the next version of such a result.
                self._linked.add(place.holder[1])
        self._unpacked = {
            step.args[1].step
            for step in observed.steps.values()
            if function_name(step).endswith(UNPACKS) and type(step.args[1]) is Ref
        }
        for step, link in observed.links():
            if link.is_entangled or figure_of(values.get(self._final.get(step, ""))) is not None:
                self._unpacked.difference_update(source.holder[1] for source in observed.sources(step, link.slot))
        self._others: dict[str, Any] = {}
        """Repaired results that are no variables."""
        self._replaced: dict[int, tuple[Any, Any]] = {}
        """Each copy that has made way for its original, and that original, by the address of the copy."""
        self._messages: dict[tuple[str, str], Apart] = {}

    def repair(self, deleted: Collection[str]) -> list[Apart]:
        """Replace the copies by their originals. Return each pair of variables that stays apart.

        Args:
            deleted: The variables that the cell is about to delete.
        """
        for step in sorted(self._final, key=lambda step: self._observed.group_of(step) or 0):
            self._repaired(step)
        for step, findings in self._observed.findings.items():
            for slot in {changed.slot for found in findings for changed in found.arguments}:
                if slot in self._values and self._observed.argument(step, slot) is self._observed.variables.get(slot):
                    self._follow_change(step, slot, deleted)
        self._replace_everywhere()
        for step, places, _ in list(self._joined.values()):
            self._check_views(step, places)
        return list(self._messages.values())

    def _with_original(self, value: Any, path: Path, original: Any) -> Any:
        copy = part_at(value, path)
        self._replaced[id(copy)] = copy, original
        return with_part(value, path, original)

    def _with_equal_originals(
        self, value: Any, path: Path, steps: Sequence[Step], originals: Sequence[Any]
    ) -> tuple[Any, list[int]]:
        """Replace the copies among the parts of one container. Also return the positions of those that differ."""
        container = part_at(value, path)
        copies = parts_at(container, steps)
        apart = [position for position, copy in enumerate(copies) if copy is not originals[position]]
        equal = _positions_of_copies(copies, originals, apart)
        self._replaced.update({id(copies[at]): (copies[at], originals[at]) for at in equal})
        container = with_parts(container, [steps[at] for at in equal], [originals[at] for at in equal])
        return with_part(value, path, container), sorted({*apart} - {*equal})

    def _replace_everywhere(self) -> None:
        """Replace the same copies in their other places. The variables of a block share them."""
        if not self._replaced:
            return
        for name in self._final.values():
            self._values[name] = self._with_originals(self._values[name])
        for earlier in self._others.values():  # The run has them, as in `run["rows (2)"]`.
            self._with_originals(earlier)

    def _with_originals(self, value: Any) -> Any:
        if id(value) in self._replaced:
            return self._replaced[id(value)][1]
        for path, (steps, copies) in _by_container(shared_parts(value, self._replaced, with_cells=True)).items():
            originals = [self._replaced[id(copy)][1] for copy in copies]
            value = with_part(value, path, with_parts(part_at(value, path), steps, originals))
        return value

    def _repaired(self, holder: str) -> Any:
        """Return the result of a step or fan-out, with the originals in place of its copies."""
        links = self._links.pop(holder, [])
        is_known = holder in self._final or holder in self._others
        if not (is_known or self._is_worth_fetching(holder, has_links=bool(links) or holder in self._common)):
            raise _NotAvailableError
        before = value = self._present(holder)
        for group in self._common.pop(holder, ()):
            value = self._with_common_memory(value, holder, *group)
        with self._naming_failure(holder, holder):
            value = self._as_passed_on(holder, value)
        for step, link, place in links:
            if link.is_view:
                value = self._with_view(value, step, link, place)
                continue
            if link.in_argument == () and self._has_changed(step, link):
                with self._naming_failure(step, holder):
                    value = self._with_unchanged_parts(value, place.path or (), step, link)
                continue
            if place.path is None or link.in_argument is None:
                self._name(step, link, holder)
                continue
            try:
                if link.more:
                    value = self._with_many(value, step, link, place)
                    continue
                original = self._original(step, link.slot, link.in_argument)
                copy = part_at(value, place.path)
                if _is_copy_of(copy, original):
                    value = self._with_original(value, place.path, original)
                elif copy is not original and not self._has_changed(step, link):
                    self._name(step, link, holder)
            except _NotAvailableError:
                pass
            except Exception:  # noqa: BLE001  # A result can be gone, and its class may not have kept the part.
                self._name(step, link, holder)
        if holder not in self._final:
            self._others[holder] = value
        elif value is not before:
            self._values.update({name: value for name, held in self._values.items() if held is before})
        return value

    def _present(self, holder: str) -> Any:
        """Return a result, as far as it has been repaired."""
        if holder in self._final:
            return self._values[self._final[holder]]
        return self._others[holder] if holder in self._others else self._observed.result_of(holder, self._result_of)

    def _parts_at(self, places: list[Place]) -> list[Any]:
        """Return the objects at some places. Raises LookupError if a path is unknown."""
        if any(place.path is None for place in places):
            raise LookupError
        return [part_at(self._present(place.holder[1]), place.path or ()) for place in places]

    def _with_common_memory(self, value: Any, holder: str, step: str, common: CommonMemory, places: list[Place]) -> Any:
        """Replace the copies of views whose other arrays are in the same result."""
        with suppress(Exception):  # A result can be gone, and its class may not have kept the part: see `_check_views`.
            if id(common) not in self._joined:
                views: list[Any] = []
                self._joined[id(common)] = step, places, views
                parts = self._parts_at(places)
                views += views_in(common, parts[-1], parts[: len(common.views)])
            for place, view in zip(places, self._joined[id(common)][2], strict=False):
                if place.holder[1] == holder and part_at(value, place.path or ()) is not view:
                    value = with_part(value, place.path or (), view)
        return value

    def _check_views(self, step: str, places: list[Place]) -> None:
        """Say so if some arrays of one result have stayed apart."""
        with suppress(Exception):  # As above.
            if are_joined(self._parts_at(places)):
                return
        place = lines_of_step(self._observed.statements_of(step))
        name, other = (self._observed.name_of(each.holder) for each in (places[0], places[-1]))
        of_one = f"{place}: the arrays in its result share their memory in Python, but are copies here"
        self._note(step, name, other, of_one if name == other else copied_view(place, name, other))

    def _with_many(self, value: Any, step: str, link: Link, place: Place) -> Any:
        """Replace all copies of a link between two containers."""
        assert place.path
        assert link.in_argument
        own, other = place.path[-1], link.in_argument[-1]
        steps = [own, *((own[0], key) for key, _ in link.more)]
        container = self._original(step, link.slot, link.in_argument[:-1])
        originals = parts_at(container, [other, *((other[0], key) for _, key in link.more)])
        value, different = self._with_equal_originals(value, place.path[:-1], steps, originals)
        if different and not self._has_changed(step, link):
            self._name(step, link, place.holder[1])
        return value

    def _with_view(self, value: Any, step: str, link: Link, place: Place) -> Any:
        """Replace a copy by the same view of the notebook's array."""
        sources = [source.holder for source in self._observed.sources(step, link.slot, link.in_argument)]
        if self._has_changed(step, link) or not any(map(self._may_stay_visible, sources)):
            return value
        try:
            if place.path is not None and link.in_argument is not None:
                whole, copy = self._original(step, link.slot, link.in_argument), part_at(value, place.path)
                if Memory([whole]).around(copy) is not None:  # See `views.py`.
                    return value
                if id(copy) in self._replaced:  # The same view in another place must stay one object.
                    return with_part(value, place.path, self._replaced[id(copy)][1])
                view = None if link.layout is None else view_like(copy, whole, Layout(*link.layout))
                if view is not None:
                    return self._with_original(value, place.path, view)
        except _NotAvailableError:
            return value
        except Exception:  # noqa: BLE001  # A result can be gone, and its class may not have kept the part.
            pass
        for name, other in self._variables_apart(step, link, place.holder[1]):
            statements = self._observed.statements_of(step)
            with_name = [use for use in statements if name in use.mentions]
            self._note(step, name, other, copied_view(lines_of_step(with_name or statements), name, other))
        return value

    def _may_stay_visible(self, holder: Holder) -> bool:
        """Whether a variable can have a value or a part of it. Other arrays are not fetched for their views."""
        kind, name = holder
        is_linked = name in self._with_links or name in self._linked
        return kind == "variable" or name in self._observed.uses.variables or is_linked

    @contextmanager
    def _naming_failure(self, step: str, holder: str) -> Iterator[None]:
        """Say so if a value keeps its copies, because its earlier version is gone or cannot be searched."""
        try:
            yield
        except _NotAvailableError:
            pass
        except Exception:  # noqa: BLE001  # Fetching and comparing run code of the values' classes.
            name = self._observed.name_of(("step", holder)) or holder
            self._note(
                step,
                name,
                "",
                f"{lines_of_step(self._observed.statements_of(step))}: in Python, {name!r} may share objects with "
                "other variables. In this cell, the objects are copied, because the earlier value of the variable "
                "cannot be read. If that matters, run the line in a plain cell",
            )

    def _as_passed_on(self, holder: str, value: Any) -> Any:
        """Return the earlier version of a variable, if a value is only its copy."""
        if not self._observed.is_passed_on(holder, self._result_of):
            return value
        earlier = self._original(holder, EARLIER, ())
        return earlier if _is_copy_of(value, earlier) else value

    def _with_unchanged_parts(self, value: Any, path: Path, step: str, link: Link) -> Any:
        """Let the new version of a changed result share those parts with the old one that are still equal."""
        given = self._observed.argument(step, link.slot)
        if type(given) is not Ref or given.step not in self._linked:
            return value
        containers = _by_container(places_in(part_at(value, path)).values())
        old = self._original(step, link.slot, ()) if containers else None
        replaced: set[Path] = set()
        for inner, (steps, _) in containers.items():  # The outer ones come first.
            if not any(inner[: length + 1] in replaced for length in range(len(inner))):
                known, originals = _existing_parts(old, inner, steps)
                value, different = self._with_equal_originals(value, (*path, *inner), known, originals)
                kept = {*known} - {known[position] for position in different}
                replaced.update((*inner, each) for each in kept)  # type: ignore[arg-type]  # They are from paths.
        return value

    def _has_changed(self, step: str, link: Link) -> bool:
        """Whether a step has changed the argument of a link. That was either expected, or has its own warning."""
        return any(changed.slot == link.slot for found in self._observed.findings[step] for changed in found.arguments)

    def _is_worth_fetching(self, holder: str, *, has_links: bool) -> bool:
        """Whether a result that is no variable can link others. In `a, b = f()`, most parts are apart."""
        return has_links or holder in self._observed.uses.variables or holder not in self._unpacked

    def _original(self, step: str, slot: Slot, path: Path) -> Any:
        """Return the notebook's own object for a part of an argument."""

        def resolve(part: Any) -> Any:
            part = self._observed.whole(step, part)
            if type(part) is not Ref:
                return part
            holder, inner = self._observed.referred(part)
            return part_at(self._repaired(holder[1]), inner or ())

        def with_results(part: Any) -> Any:
            """Fill a container that the line has written itself, as in `wrap([a, b])`."""
            part = resolve(part)
            if type(part) is dict and find((part,), Ref):
                return {key: with_results(item) for key, item in part.items()}
            if type(part) in (list, tuple) and find((part,), Ref):
                return type(part)(map(with_results, part))
            return part

        return with_results(part_at(self._observed.argument(step, slot), path, resolve))

    def _note(self, step: str, name: str, other: str, text: str, *, misses_change: bool = False) -> None:
        statements = self._observed.statements_of(step)
        self._messages[name, other] = Apart(statements[0].line if statements else 0, text, misses_change)

    def _name(self, step: str, link: Link, holder: str) -> None:
        for name, other in self._variables_apart(step, link, holder):
            self._note(
                step,
                name,
                other,
                f"{lines_of_step(self._observed.statements_of(step))}: in Python, {name!r} shares "
                f"objects with {other!r}. In this cell, the objects are copied, so a later change of one variable "
                "does not affect the other. If that matters, run the line in a plain cell",
            )

    def _variables_apart(self, step: str, link: Link, holder: str) -> Iterator[tuple[str, str]]:
        """Yield the variable of a result with each other variable that a link concerns."""
        for source in self._observed.sources(step, link.slot, link.in_argument):
            kind, name = source.holder
            other = self._final.get(name) if kind == "step" else name if self._keeps_object(name) else None
            if other is not None and holder in self._final and other != self._final[holder]:
                yield self._final[holder], other
            elif link.in_result is not None and link.in_result[-1:] == SOMEWHERE:
                yield from self._linked_variables(holder)

    def _keeps_object(self, name: str) -> bool:
        """Whether a variable of the notebook stays that object. A block returns those that it might have changed."""
        if name not in self._values:
            return True
        old = self._observed.variables.get(name)
        return any(self._repaired(step) is old for step, final in self._final.items() if final == name)

    def _linked_variables(self, start: str) -> list[tuple[str, str]]:
        """Return the first variables that links connect with a result, if there are two. The others can be gone."""
        observed = self._observed
        neighbours: dict[Holder, list[Holder]] = {}
        for step, link in observed.links():
            result = observed.result_at(step, link.in_result).holder
            for source in () if link.is_view else observed.sources(step, link.slot, link.in_argument):
                neighbours.setdefault(result, []).append(source.holder)
                neighbours.setdefault(source.holder, []).append(result)
        holders = [("step", start)]
        for holder in holders:
            holders += [each for each in dict.fromkeys(neighbours.get(holder, ())) if each not in holders]
        names = [self._final[name] for kind, name in holders if kind == "step" and name in self._final]
        for name in [name for kind, name in holders if kind == "variable" and name in observed.variables]:
            names += self._sharing_with(observed.variables[name]) if name in self._values else [name]
        names = list(dict.fromkeys(names))
        return [(names[0], names[1])] if len(names) > 1 else []

    def _sharing_with(self, value: Any, deleted: Collection[str] = ()) -> list[str]:
        """Return the first of the notebook's remaining variables that shares an object with a value of any size."""
        parts = all_changing_parts(value)
        sharing = (name for name, other in self._others_of_notebook(deleted) if parts & all_changing_parts(other))
        return list(islice(sharing, 1))

    def _others_of_notebook(self, deleted: Collection[str]) -> Iterator[tuple[str, Any]]:
        """Yield the variables of the user that the cell leaves as they are."""
        for name, value in list(self._observed.variables.items()):
            is_gone = name in self._values or name in deleted
            if not is_gone and is_users_variable(name):
                yield name, value

    def _follow_change(self, step: str, name: str, deleted: Collection[str]) -> None:
        """Handle the other variables that share objects with one which a changed copy is about to replace."""
        old = self._observed.variables[name]
        changes = [changed for found in self._observed.findings[step] for changed in found.arguments]
        dropped = {("item", key) for changed in changes if changed.slot == name for key in changed.dropped}
        places = {at: place for at, place in places_in(old).items() if not place[1] or place[1][0] not in dropped}
        if self._values[name] is old:
            return
        is_inside = any(changed.is_inside or changed.may_be_inside for changed in changes if changed.slot == name)
        apart = dict.fromkeys(self._with_old_axes(name, deleted), True)
        for other, value in self._others_of_notebook(deleted):
            search = Search(value, places, with_cells=can_be_in_cells(places))
            found = {id(part): places[id(part)] for part, _ in search.shared()}
            if not self._keep_parts(name, list(found.values()), is_inside=is_inside):
                apart[other] = True
            elif search.is_cut and len(places) > 1 and all_changing_parts(value, found).intersection(places):
                apart[other] = is_inside
        if not apart and id(UNSEARCHED) in places:
            apart = dict.fromkeys(self._sharing_with(old, deleted), is_inside)
        for other, misses_change in apart.items():
            self._note(
                step,
                name,
                other,
                f"{subject_for(self._observed.statements_of(step))} has changed a copy of {name!r}, and the "
                f"copy replaces the original. In Python, {other!r} shares objects with the original, and "
                "would change too. Run the line in a plain cell",
                misses_change=misses_change,
            )

    def _with_old_axes(self, name: str, deleted: Collection[str]) -> Iterator[str]:
        """Yield the variables that keep the old names of an index which a step has renamed in its copy of another."""
        variables = self._observed.variables
        renamed = renamed_axes(variables[name], self._values[name])
        for other, old in list(variables.items()) if renamed else ():
            shared, new = renamed.intersection(map(id, axes_of(old))), self._values.get(other, old)
            is_visible = is_users_variable(other) and other not in deleted
            if is_visible and axes_of(new) and shared - renamed_axes(old, new):
                yield other

    def _keep_parts(self, name: str, places: list[tuple[Any, Path | None]], *, is_inside: bool) -> bool:
        """Like `_keep_part`, for many. `is_inside` says whether the step has changed any part."""
        if is_inside and any(path is None for _, path in places):
            return False
        single = [(part, path) for part, path in places if not path]
        for path, (steps, parts) in _by_container(places).items():
            if is_table(part_at(self._observed.variables[name], path)):
                if not self._keep_cells(name, path, steps, parts) and is_inside:
                    return False
            else:
                single += [(part, (*path, step)) for step, part in zip(steps, parts, strict=True)]  # type: ignore[arg-type]  # They are from paths.
        return all(self._keep_part(name, part, path) for part, path in single)

    def _keep_cells(self, name: str, path: Path, steps: list[Step], cells: list[Any]) -> bool:
        """Put the old cells of a table into its new version. Return False if any has changed or moved."""
        try:
            self._values[name], different = self._with_equal_originals(self._values[name], path, steps, cells)
        except LookupError, TypeError, AttributeError:  # It has fewer rows or columns.
            return False
        return not different

    def _keep_part(self, name: str, part: Any, path: Path | None) -> bool:
        """Put an old part into the new value of a variable. Return False if its copy there has changed."""
        if path is None:
            return True
        try:
            copy = part_at(self._values[name], path)
        except Exception:  # noqa: BLE001  # The step has removed the part, which other variables do not notice.
            return True
        if _is_copy_of(copy, part):
            self._values[name] = self._with_original(self._values[name], path, part)
            return True
        # Another object may have taken its place. That is only certain to be a change for the value itself.
        return copy is part or not self._is_same_object(name, path)

    def _is_same_object(self, name: str, path: Path) -> bool:
        """Whether the containers on the way to a part have kept their keys, so that it has not simply moved."""
        old, new = self._observed.variables[name], self._values[name]
        for step in path:
            if isinstance(old, list | tuple) and len(old) != len(new):
                return False
            old, new = part_at(old, (step,)), part_at(new, (step,))
        if type(old) is not type(new):
            return False
        # An array that others hold cannot be resized.
        return not is_array(old) or getattr(old, "size", 0) == getattr(new, "size", 0)


def _by_container(places: Iterable[tuple[Any, Path | None]]) -> dict[Path, tuple[list[Step], list[Any]]]:
    """Return the last steps and the objects of some places, by the path of their container."""
    found: dict[Path, tuple[list[Step], list[Any]]] = {}
    for part, path in places:
        if path:
            steps, parts = found.setdefault(path[:-1], ([], []))
            steps.append(path[-1])
            parts.append(part)
    return found


def _existing_parts(value: Any, path: Path, steps: Sequence[Step]) -> tuple[list[Step], list[Any]]:
    """Return those of some steps that a container in a value has, and its parts there."""
    try:
        return list(steps), parts_at(part_at(value, path), steps)
    except LookupError, TypeError, AttributeError:
        if len(steps) == 1:
            return [], []
    first = _existing_parts(value, path, steps[: len(steps) // 2])
    second = _existing_parts(value, path, steps[len(steps) // 2 :])
    return first[0] + second[0], first[1] + second[1]


def _positions_of_copies(copies: Sequence[Any], originals: Sequence[Any], positions: list[int]) -> list[int]:
    """Return those of some positions at which two lists are equal. Reading all at once is many times faster."""
    if _is_copy_of([copies[at] for at in positions], [originals[at] for at in positions]):
        return positions
    return [at for at in positions if _is_copy_of(copies[at], originals[at])]


def _is_copy_of(copy: Any, original: Any) -> bool:
    if copy is original or type(copy) is not type(original):
        return False
    first, second = (LastingFingerprints()(value) for value in (copy, original))
    return bool(first.digest) and first.digest == second.digest


def with_notebook_functions(value: Any, notebook: dict[str, Any]) -> Any:
    """Let the callbacks in a result change the variables of the notebook. They arrive with copies of these."""
    replaced: dict[int, Any] = {}
    for function, path in list(occurrences_in(value)):
        if type(function) is not FunctionType or path is None or function.__globals__ is notebook:
            continue
        is_of_notebook = function.__globals__.get("__name__") == notebook.get("__name__")
        if is_of_notebook and _writes_variables(function) and notebook.keys() >= {*global_names(function)}:
            original = replaced.setdefault(id(function), _in_notebook(function, notebook))
            value = with_part(value, path, original)
    return value


def _writes_variables(function: FunctionType) -> bool:
    codes = [each.__code__ for each in Parts(only_code).follow(function).references if type(each) is FunctionType]
    return any(mentions(code).assigned or may_change(code) for code in codes)


def _in_notebook(function: FunctionType, notebook: dict[str, Any]) -> Any:
    named = notebook.get(function.__name__)
    has_state = function.__closure__ or function.__defaults__ or function.__kwdefaults__
    is_same = type(named) is FunctionType and named.__globals__ is notebook and named.__code__ == function.__code__
    if is_same and not has_state:
        return named
    made = with_globals(function, notebook)
    made.__annotations__ = function.__annotations__
    return made
