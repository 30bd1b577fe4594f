"""Finds the changes that steps have made to copies, and that plain Python would have kept.

    moves = mark(board)        # It changes `board`, but nothing in its code shows that.
    weight = weigh(board)      # Its step has the old board.

Each is a `Doubt`. A line with options has asked for a node, so the state that it leaves there only gets a warning.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.cells.reading.kinds import is_client, is_for_threads
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.values.comparing.object_parts import ITERATORS
from mpreg_lab.values.comparing.sharing import can_change, share_objects
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.blocks import UNLESS_SEEDED
from mpreg_lab.workflow.steps.findings import SOMEWHERE, ChangedArgument, Findings, Link
from mpreg_lab.workflow.steps.names import line_of

from .damage import Doubt
from .left_seeds import left_seeds
from .observed import Observed, Place
from .uses import Holder, Use, subject_for

_ELSEWHERE = "or run the line in a plain cell"
_AFTERWARDS = ("the run", "the notebook")
_MOVED = "generator"
"""Results that 0.7.0 has cached have this finding for both a seed and a draw."""


class _Sharing(NamedTuple):
    """An object that two values have in common in plain Python, since a step on a line."""

    own: Place
    other: Place
    step: str
    line: int


class LostChanges:
    """Compares the findings of a run with what its cell has expected.

    Args:
        final: The steps and fan-outs whose results become variables, unless the cell has `--no-assign`.
        replaced: The variables that the cell assigns or changes.
        seeded: The global generators that have a seed in the notebook, also from an import in the cell.
    """

    def __init__(
        self, observed: Observed, final: Collection[str], replaced: Collection[str], seeded: Collection[str]
    ) -> None:
        self._seeded = {*seeded, *observed.uses.seeded}
        self._observed, self._uses = observed, observed.uses
        self._final, self._replaced = final, replaced
        self._left = left_seeds(observed)
        self._linked_names: dict[Holder, set[str]] = {}
        self._drawing: dict[str, set[str]] = {}
        """The steps that have drawn from each global generator."""
        self._with_figure: set[int | None] = set()
        self._entangled: dict[Holder, Holder] = {
            ("step", step): source.holder
            for step, link in observed.links()
            if link.is_entangled
            for source in observed.sources(step, link.slot)
        }
        """The results that are parts of one value and share objects, each with that value."""
        for step, findings in observed.findings.items():
            for name, kind in (change for found in findings for change in found.others):
                if kind in ("draw", _MOVED):
                    self._drawing.setdefault(name, set()).add(step)
                elif kind == "figure":
                    self._with_figure.add(observed.group_of(step))

    def with_aliases(self, changed: set[Holder], line: int) -> set[Holder]:
        """Return some values, the variables of the cell that share objects with them, and the results that do."""
        named = {name for use in self._uses.statements for name in use.names}
        named.update(name for each in self._uses.look_ups for name in each.reads)
        aliases = [other for kind, name in changed if kind == "variable" for other in self._sharing(name, named)]
        variables = [holder for holder in changed if holder[0] == "variable"]
        places = [Place(holder, None) for holder in (*variables, *[("variable", name) for name in aliases])]
        return changed.union(self._affected(places, "", line, ChangedArgument(0, may_be_inside=True)))

    def _sharing(self, name: str, others: Collection[str]) -> list[str]:
        """Return the other variables of the notebook that have objects in common with one."""
        variables = self._observed.variables
        known = [other for other in others if other != name and other in variables] if name in variables else []
        return [other for other in known if share_objects(variables[name], variables[other])]

    def doubts(self) -> Iterator[Doubt]:
        """Yield the lost changes in the order of the lines."""
        seen: set[tuple[str, Findings]] = set()
        with_last_seed = {seed.step for seed in self._left.values()}
        steps = [step for step in self._observed.findings if self._observed.statements_of(step)]
        for step in sorted(steps, key=lambda step: self._observed.statements_of(step)[0].line):
            for findings in self._observed.findings[step]:
                # The items of a fan-out mostly report the same.
                key = step if step in with_last_seed else line_of(step), replace(findings, states=())
                if key not in seen:
                    seen.add(key)
                    # Plain Python has no result for a function that only the cluster has.
                    is_python = not any(use.calls_registered for use in self._observed.statements_of(step))
                    for each in self._of_findings(step, findings):
                        yield each if is_python else each._replace(groups=())

    def _of_findings(self, step: str, findings: Findings) -> Iterator[Doubt]:
        for changed in findings.arguments:
            yield from self._of_argument(step, changed)
        statements = self._observed.statements_of(step)
        own = () if self._uses.is_declared(statements[0].group) else [statements[0].group]
        for name, kind in findings.others:
            if kind == "value":
                text = self._of_global(step, name, has_copies=findings.has_copies)
                if text and findings.has_copies and self._needs_global(statements, name):
                    yield self._changed_copy(step, name, text, [("variable", name)])
                elif text:
                    reason = f"its function has not changed {name!r} in its turn"
                    yield Doubt(() if findings.has_copies else own, name, text, reason, [("variable", name)])
            elif kind in ("seed", "draw", _MOVED):
                if text := self._of_generator(step, name, kind, is_apart=findings.is_apart):
                    reason = f"its step has used the global generator of {name} out of turn"
                    yield Doubt(own, f"<{name}>", text, reason, is_of_draws=True)
            elif kind == "setting":
                yield from self._of_setting(statements, name, own, is_apart=findings.is_apart)
            else:
                yield from self._of_figure(statements, own)

    def _changed_copy(self, step: str, subject: str, text: str, changed: Collection[Holder]) -> Doubt:
        """Return the doubt about a changed copy of some values. Without any, the results are valid all the same."""
        name = next(filter(None, map(self._observed.name_of, list(changed)[:1])), subject)
        groups = [self._observed.statements_of(step)[0].group] if changed else []
        return Doubt(groups, subject, text, f"its step has changed a copy of {name!r}", changed)

    def _later(self, statements: list[Use]) -> list[Use]:
        """Return the statements of other steps that follow the first one of a step."""
        first = statements[0]
        position = next(position for position, use in enumerate(self._uses.statements) if use is first)
        return [use for use in self._uses.statements[position:] if use.group != first.group]

    # --- arguments ---

    def _of_argument(self, step: str, changed: ChangedArgument) -> Iterator[Doubt]:
        observed = self._observed
        statements = observed.statements_of(step)
        foreseen = {name for use in statements for name in use.foreseen}
        is_shared = self._is_shared(step, changed.slot)
        if is_shared and changed.is_generator:
            return  # The node has its own doubt, because all items draw the same numbers.
        given = observed.argument(step, changed.slot)
        if type(given) in ITERATORS and id(given) not in self._uses.addresses:
            return  # The line has made it, as in `list(reversed(rows))`. Reading it changes no variable.
        sources = observed.sources(step, changed.slot)
        entangled = list(self._of_entangled(step, sources))
        yield from entangled
        yield from self._of_views(step, sources, changed)
        if all(self._names_linked_to(source.holder) <= foreseen for source in sources):
            return  # Each of many lines that fill one dict would follow all its earlier versions.
        affected = self._affected(sources, step, statements[-1].line, changed)
        unforeseen = {
            holder: name for holder in affected if (name := observed.name_of(holder)) and name not in foreseen
        }
        has_reader = bool(unforeseen) and any(self._viewer(each, statements).startswith("line") for each in affected)
        for holder, name in unforeseen.items():
            viewer = self._viewer(holder, statements)
            if (has_reader or entangled) and viewer in _AFTERWARDS and not self._uses.assigns:
                viewer = ""  # One warning is enough, and that about a line is the more urgent one.
            if viewer in _AFTERWARDS and not self._uses.assigns and all(use.only_saves_figure for use in statements):
                viewer = ""
            is_seen_sooner = not viewer or (viewer in _AFTERWARDS and not self._uses.assigns)
            if is_seen_sooner and is_shared and not changed.is_replaced:
                viewer = "the other items"
            if is_seen_sooner and step in self._uses.inner_calls:
                viewer = "the rest of the line"
            if viewer:
                subject = subject_for([use for use in statements if holder in use.reads] or statements)
                text = (
                    f"{subject} has changed a copy of {name!r}, so {viewer} cannot see that change. "
                    f"Return the changed value from a function and assign it, {_ELSEWHERE}"
                )
                # A cell that assigns nothing leaves the variables of the notebook as they are.
                is_expected = viewer == "the notebook" and not self._uses.assigns
                is_valid = is_expected and not self._sharing(name, _names_in(statements))
                yield self._changed_copy(step, name, text, () if is_valid else affected)

    def _of_entangled(self, step: str, sources: list[Place]) -> Iterator[Doubt]:
        """Find a change after `net, optimizer = build()`, where each variable has a copy of their common objects."""
        observed = self._observed
        statements = observed.statements_of(step)
        for source in sources:
            whole = self._entangled.get(source.holder)
            others = [part for part, of in self._entangled.items() if of == whole and part != source.holder]
            if others:
                name = observed.name_of(source.holder)
                yield self._changed_copy(
                    step,
                    f"<parts of {whole}>",
                    (
                        f"{subject_for(statements)} has changed a copy of {name!r}, which shares objects with "
                        f"{observed.name_of(others[0])!r} in Python, but not here. Create both variables in a plain "
                        f"cell, {_ELSEWHERE}"
                    ),
                    [source.holder, *others],
                )

    def _of_views(self, step: str, sources: list[Place], changed: ChangedArgument) -> Iterator[Doubt]:
        """Find a change after `pair = split()`, whose arrays share their memory, whereas those of its copy do not."""
        statements = self._observed.statements_of(step)
        for holder in self._affected(sources, step, statements[-1].line, changed) if self._with_views else ():
            if (maker := self._with_views.get(holder)) is not None and maker != statements[0].group:
                groups = [maker, statements[0].group]
                name = self._observed.name_of(sources[0].holder)
                text = (
                    f"{subject_for(statements)} has changed a copy of {name!r}, whose arrays share their memory with "
                    f"others in Python, but not here. Copy these arrays, {_ELSEWHERE}"
                )
                is_declared = any(map(self._uses.is_declared, groups))
                reason = "its arrays must share their memory"
                yield Doubt([] if is_declared else groups, f"<views in {holder}>", text, reason, [holder])

    @cached_property
    def _with_views(self) -> dict[Holder, int | None]:
        """The results with arrays that share their memory, each with the group that has made it."""
        observed = self._observed
        return {each.holder: observed.group_of(step) for step, _, places in observed.common_memory() for each in places}

    def _is_shared(self, step: str, slot: int | str) -> bool:
        """Whether another item of a fan-out has the same argument as a step, and its copy."""
        fan_out = line_of(step)
        if fan_out == step or step in self._uses.groups:
            return False
        given = self._observed.argument(step, slot)
        others = (name for name in self._observed.steps if name != step and line_of(name) == fan_out)
        arguments = (self._observed.argument(other, slot) for other in others)
        return any(other is given or (type(other) is type(given) is Ref and other == given) for other in arguments)

    def _affected(self, sources: list[Place], step: str, line: int, change: ChangedArgument) -> list[Holder]:
        """Return the values that have a changed object in plain Python, because earlier steps have linked them."""
        found = dict.fromkeys(source.holder for source in sources)
        todo = [(source, change.is_inside, change.may_be_inside) for source in sources]
        for changed, has_changed_parts, may_have_changed_parts in todo:
            for sharing in self._sharings.get(changed.holder, ()):
                # The result of the step itself has the change.
                if sharing.step == step or sharing.line > line or sharing.other.holder in found:
                    continue
                # A list can grow without a change of the objects that it shares.
                if _starts_with(changed.path, sharing.own.path):
                    found[sharing.other.holder] = None
                    is_same = changed.path == sharing.own.path
                    todo.append((sharing.other, has_changed_parts and is_same, may_have_changed_parts and is_same))
                elif sharing.own.path is None or changed.path is None:
                    if has_changed_parts or may_have_changed_parts:
                        found[sharing.other.holder] = None
                        todo.append((sharing.other, True, False))
                elif has_changed_parts and _starts_with(sharing.own.path, changed.path):
                    found[sharing.other.holder] = None
                    todo.append((sharing.other, True, False))
        return list(found)

    def _names_linked_to(self, holder: Holder) -> set[str]:
        """Return the variables of all values that a change of one could affect, in any line."""
        if holder not in self._linked_names:
            names: set[str] = set()
            self._linked_names[holder] = names
            linked = [holder]
            for each in linked:
                for sharing in self._sharings.get(each, ()):
                    if sharing.other.holder not in self._linked_names:
                        self._linked_names[sharing.other.holder] = names
                        linked.append(sharing.other.holder)
            names.update(filter(None, map(self._observed.name_of, linked)))
        return self._linked_names[holder]

    @cached_property
    def _sharings(self) -> dict[Holder, list[_Sharing]]:
        observed = self._observed
        found: dict[Holder, list[_Sharing]] = {}
        for step, link in observed.links():
            if not (statements := observed.statements_of(step)):
                continue
            result = _all_places(observed.result_at(step, link.in_result), link)
            for place in observed.sources(step, link.slot, link.in_argument):
                source = _all_places(place, link)
                found.setdefault(result.holder, []).append(_Sharing(result, source, step, statements[0].line))
                found.setdefault(source.holder, []).append(_Sharing(source, result, step, statements[0].line))
        return found

    def _viewer(self, holder: Holder, statements: list[Use]) -> str:
        """Return who would see a change of a value in plain Python. Empty: nothing would."""
        reader = next((use for use in self._later(statements) if holder in use.reads), None)
        if reader is not None:
            return f"line {reader.line}"
        kind, name = holder
        if kind == "step":
            is_kept = name in self._final and self._uses.groups.get(name) != statements[0].group
        else:
            is_kept = name not in self._replaced
        if not is_kept or not (self._uses.assigns or self._uses.is_read_afterwards):
            return ""
        return "the run" if kind == "step" and not self._uses.assigns else "the notebook"

    # --- the variables of functions, and the process ---

    def _readers(self, statements: list[Use], name: str) -> list[Use]:
        """Return the later statements that name a global variable. That of a module can have been imported from it."""
        names = {name.partition(".")[0]}
        module, _, attribute = name.rpartition(".")
        value = getattr(sys.modules.get(module), "__dict__", {}).get(attribute)
        if can_change(value):
            names.update(other for other, each in self._observed.variables.items() if each is value)
        return [use for use in self._later(statements) if not names.isdisjoint(use.names)]

    def _needs_global(self, statements: list[Use], name: str) -> bool:
        """Whether results only count if the notebook has a change of a global variable too."""
        variable = name.partition(".")[0]
        if is_client(self._observed.variables.get(variable)):
            return False  # It notes its traffic.
        if statements[0].is_fan_out and is_generator_class(type(self._observed.variables.get(name))):
            return True  # Each node repeats the numbers of the others.
        if not any(use.needs_step or use.group in self._uses.placed for use in statements):
            # Outside of cells, nothing reads the variable after the run.
            has_readers = statements[0].is_fan_out or bool(self._readers(statements, name))
            return self._uses.is_read_afterwards or has_readers
        # The user has asked for a node, which keeps its own variables, such as a model that it loads on first use.
        is_read = any(not use.needs_step for use in self._readers(statements, name))
        return is_read or bool(self._sharing(variable, _names_in(statements)))

    def _of_global(self, step: str, name: str, *, has_copies: bool) -> str:
        statements = self._observed.statements_of(step)
        variable = name.partition(".")[0]
        if any(variable in use.foreseen for use in statements):
            return ""
        subject = subject_for([use for use in statements if variable in use.names] or statements)
        if has_copies:
            return (
                f"{subject} has changed {name!r} on its node, which has a copy of this variable. Other lines and "
                f"the notebook cannot rely on that change. Return the new value instead, {_ELSEWHERE}"
            )
        if step in self._observed.cached and self._observed.variables.get(name, True) is None:
            return f"{subject} is cached, so its function has not assigned {name!r}. Return the new value instead"
        if is_for_threads(self._observed.variables.get(variable)):
            return ""
        readers = self._readers(statements, name)
        reader = next((use for use in readers if self._uses.may_overtake(use.group, statements[0].group)), None)
        has_items = step not in self._uses.groups and f"{line_of(step)}[1]" in self._observed.steps
        # Clients note their traffic, and are what threads are for.
        if reader is None and (not has_items or is_client(self._observed.variables.get(variable))):
            return ""
        race = (
            "its items do not wait for each other"
            if reader is None
            else f"line {reader.line} does not wait for that change"
        )
        return (
            f"{subject} has changed {name!r} in a function, and {race}. "
            f"Return the new value and pass it on, {_ELSEWHERE}"
        )

    def _of_generator(self, step: str, name: str, kind: str, *, is_apart: bool) -> str:
        statements = self._observed.statements_of(step)
        # Such a draw keeps a result out of the cache. So this one was stored while the generator had no seed.
        states = self._observed.steps[step].kwargs.get(UNLESS_SEEDED, ())
        if kind == "draw" and name in states and step in self._observed.cached:
            return (
                f"{subject_for(statements)} has a cached result that does not follow the seed of {name}, because it "
                "was computed without that seed. Run the cell without --cache, or clear the cache"
            )
        if self._observed.steps[step].seed is not None:
            return ""
        shows_seed = any(Act.SEEDS in use.acts for use in statements)
        keeps_seed = any(use.keeps_seed for use in statements)
        is_too_late = self._uses.drawn_here.last_line(name) > statements[0].line
        if kind == "seed" and (is_too_late or (not keeps_seed and self._loses_seed(step, name, is_apart=is_apart))):
            return (
                f"{subject_for(statements)} has seeded the global generator of {name} in its step, so later numbers "
                f"do not follow that seed as in plain Python. Set the seed in an earlier cell, {_ELSEWHERE}"
            )
        if keeps_seed or name not in self._seeded:
            return ""
        draws_later = any(Act.DRAWS in use.acts and Act.SEEDS not in use.acts for use in self._later(statements))
        # On threads, the seed of another step looks like a draw.
        if kind == "seed" or (shows_seed and (kind == _MOVED or not is_apart)):
            is_seen = draws_later or (kind != "seed" and is_apart and self._uses.assigns)
        else:
            # On a thread, it has used the generator of the notebook, and only the order can differ.
            is_seen = is_apart or draws_later or is_too_late or len(self._drawing[name]) > 1
        if not is_seen:
            return ""
        return (
            f"{subject_for(statements)} has used the global generator of {name}, so its numbers or later ones do not "
            f"follow the seed as in plain Python. Give the call a seed of its own, such as random_state=0, {_ELSEWHERE}"
        )

    def _loses_seed(self, step: str, name: str, *, is_apart: bool) -> bool:
        """Whether other code would follow a seed that a step has set, and does not."""
        observed = self._observed
        statements = observed.statements_of(step)
        # On threads, the seed of another step looks like a draw. The nodes warn if two steps show their seeds.
        later = [use for use in (*statements, *self._later(statements)) if is_apart or Act.SEEDS not in use.acts]
        groups = {use.group for use in later}
        drawing = self._drawing.get(name, set()) - {step}
        if any(observed.group_of(other) in groups and observed.steps[other].seed is None for other in drawing):
            return True
        return self._left.get(name) == (step, None)

    def _of_setting(self, statements: list[Use], name: str, own: Collection[int], *, is_apart: bool) -> Iterator[Doubt]:
        later = self._later(statements)
        # The settings of a context end with their step. On a thread, the others reach the notebook, but at any time.
        if not is_apart and not name.startswith("the settings of") and not later:
            return
        text = (
            f"{subject_for(statements)} has changed {name} in its step. Other lines and later cells cannot rely on "
            f"that setting. Set it on a line of its own, {_ELSEWHERE}"
        )
        if name == "rcParams":
            later = [use for use in later if use.acts & {Act.PLOTS, Act.MAY_PLOT}]
        elif name in ("the log handlers", "the level of logging"):
            later = []
        elif name == "warnings.filters":
            own = ()  # It only decides what is shown, which is not worth a second run.
        reason = f"its step has changed {name}"
        yield Doubt(own, f"<{name}>", text, reason, stale=[use.group for use in later], concerns_results=bool(later))

    def _of_figure(self, statements: list[Use], own: Collection[int]) -> Iterator[Doubt]:
        for use in self._later(statements):
            draws_unseen = Act.PLOTS not in use.acts and use.is_expression and use.group in self._with_figure
            if use.needs_figure or draws_unseen:
                text = (
                    f"{subject_for(statements)} has left a figure open, but line {use.line} is another step, and "
                    "cannot draw on that figure. To share the figure, put both lines under one `if True:`. "
                    "Otherwise, call plt.show() between them"
                )
                groups = [*own, use.group] if own and not self._uses.is_declared(use.group) else []
                yield Doubt(groups, "<figure>", text, f"line {use.line} draws on its figure")
                return
            if Act.PLOTS in use.acts:
                return


def _names_in(statements: list[Use]) -> set[str]:
    return {name for use in statements for name in use.names}


def _all_places(first: Place, link: Link) -> Place:
    """Return what stands for the places of all objects of a link."""
    if first.path and first.path[-1:] == SOMEWHERE:
        return first._replace(path=None)
    if first.path and (link.more or first.path[-1][0] == "cell"):  # Rows move between the versions of a table.
        return first._replace(path=(*first.path[:-1], *SOMEWHERE))
    return first


def _starts_with(path: object, start: object) -> bool:
    """Whether a place is another one, or lies in it. Nothing is known of a path that is None, except its holder."""
    if start == ():
        return True
    if not isinstance(path, tuple) or not isinstance(start, tuple) or len(path) < len(start):
        return False
    return all(first == second or SOMEWHERE[0] in (first, second) for first, second in zip(path, start, strict=False))
