"""Decides which statements of a cell form one step. In doubt, they do."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import has_array_formatter
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.remarks import Note

from .flow import Flow, Rules, Statement, Version, flow_of
from .item_order import order_items
from .ordering import order
from .rewriting import Written, call_place, kind_of_option


def linked_flow(written: Sequence[Written], namespace: Mapping[str, object], rules: Rules) -> Flow:
    """Return the flow of a cell, and join or order the statements that share something other than variables."""
    flow = flow_of(written, namespace, rules)
    _join_figures(flow.steps)
    _join_draws(flow)
    order_items(flow)
    order(flow)
    _note_formatter(flow)
    return flow


def _note_formatter(flow: Flow) -> None:
    """Of the print options of NumPy, other processes only receive plain values."""
    printing = [each for each in flow.steps if Act.PRINTS in each.effects.acts]
    settings = [ast.unparse(each.node) for each in flow.here if each.effects.settings]
    if printing and (has_array_formatter() or any("formatter=" in text for text in settings)):
        text = "on processes, arrays are printed without the formatter of np.set_printoptions"
        flow.remarks.append(Note(f"line {printing[0].node.lineno}: {text}. The other print options apply"))


def _join_figures(statements: Sequence[Statement]) -> None:
    drawing = {Act.PLOTS}
    if any(Act.PLOTS in each.effects.own_acts for each in statements):
        drawing.add(Act.MAY_PLOT)
    plotting = [each for each in statements if each.effects.acts & drawing]
    # Only their functions draw, so each line or item can have a figure of its own. If not, a warning says so.
    apart = _kept_apart([each for each in plotting if Act.PLOTS not in each.effects.own_acts])
    apart += [each for each in plotting if _has_options_for_items(each) and not each.figures]
    plotting = [each for each in plotting if each not in apart]
    is_one = any(Act.SELECTS_FIGURE in each.effects.own_acts for each in plotting)
    last_edit = max((each.position for each in plotting if Act.OPENS_FIGURE not in each.effects.acts), default=-1)
    for each in statements:
        if each.position <= last_edit:  # Afterwards, a copy of the figure will do.
            each.joined |= each.figures
    previous = None
    for each in plotting:
        acts = each.effects.acts
        if is_one or Act.OPENS_FIGURE not in acts:
            if previous is not None and (is_one or Act.CLOSES_FIGURE not in previous.effects.acts):
                each.joined.add(previous)
            # All items draw in one figure.
            is_open = Act.PLOTS in acts and Act.CLOSES_FIGURE not in acts
            each.is_block |= each.written.is_fan_out and (is_open or Act.PLOTS in each.effects.own_acts)
        previous = each


def _join_draws(flow: Flow) -> None:
    """After a seed, the numbers that a statement draws depend on all draws before it."""
    users = [each for each in flow.steps if each.effects.acts & {Act.SEEDS, Act.DRAWS}]
    # A function that seeds before it draws needs no other statement.
    open_ended = [
        each for each in users if Act.SEEDS in each.effects.own_acts or not each.effects.acts >= {Act.SEEDS, Act.DRAWS}
    ]
    if not open_ended:
        return
    seeded = flow.rules.seeded
    if any(Act.SEEDS in each.effects.acts for each in flow.here):
        seeded = tuple(GLOBAL_GENERATORS)
    if not any(Act.SEEDS in each.effects.acts for each in users):
        # As one step, the lines would share their options. If one does draw after a seed, its node reports that.
        has_options = any(each.written.options for each in users)
        if not seeded or (has_options and (len(users) > 1 or _has_own_seed(users[0]) or _draws_early(users[0]))):
            return
    apart = _kept_apart([each for each in users if Act.SEEDS not in each.effects.own_acts])
    users = [each for each in users if each not in apart]
    if not users:
        return
    first = users[0]
    first.is_block = True
    first.joined.update(users[1:])
    # A seed in a branch, a loop or a function may not be reached.
    is_certain = isinstance(first.node, ast.Expr) and isinstance(first.node.value, ast.Call)
    first.seeded = tuple(name for name in seeded if not (is_certain and name in first.effects.seeds))


def _draws_early(statement: Statement) -> bool:
    """Whether the notebook makes all draws of a statement, as in `pd.Series(np.random.rand(3))`.

    If the line ends up on a node as a whole, that node notices the draw.
    """
    calls = statement.effects.drawing
    if not calls or statement.is_block or not isinstance(statement.node, ast.Assign | ast.Expr):
        return False
    top = getattr(*call_place(statement.node))
    if not isinstance(top, ast.Call) or statement.uses_result(top.func):
        return False
    return calls.isdisjoint((top, *ast.walk(top.func))) and not any(map(statement.uses_result, calls))


def _kept_apart(statements: Sequence[Statement]) -> list[Statement]:
    """Return those of some statements whose options would not hold if they were all one step."""
    lines = [each for each in statements if each.written.options and not each.written.is_fan_out]
    written = {(kind_of_option(*option), ast.dump(option[1])) for each in lines for option in each.written.options}
    do_contradict = len(written) > len({kind for kind, _ in written})
    return [each for each in statements if _has_options_for_items(each) or (do_contradict and each in lines)]


def _has_options_for_items(statement: Statement) -> bool:
    return statement.written.is_fan_out and bool(statement.written.options) and not statement.is_block


def _has_own_seed(statement: Statement) -> bool:
    return any(ast.unparse(option).startswith("seed(") for _, option in statement.written.options)


class Groups:
    """The statements of a cell, in groups that can each be a step.

    Attributes:
        ordered: The groups. Each follows those that it needs.
    """

    def __init__(self, flow: Flow) -> None:
        self._flow = flow
        self._groups = {each: [each] for each in flow.steps}
        for each in flow.steps:
            self._merge([each, *each.joined])
        while any([self._merge(statements) for statements in list(self._conflicts())]):  # noqa: C419  # merges all
            pass
        self.ordered: list[list[Statement]] = []
        done: set[Statement] = set()
        todo = [self.of(each)[0] for each in reversed(flow.steps)]
        while todo:
            first = todo.pop()
            if first in done:
                continue
            if missing := self._needs(first) - done:
                todo += first, *sorted(missing, key=lambda each: -each.position)
            else:
                done.add(first)
                self.ordered.append(self.of(first))

    def of(self, statement: Statement) -> list[Statement]:
        """Return the group of a statement, in the order of the cell."""
        return self._groups[statement]

    def outside(self, version: Version | None, group: Sequence[Statement]) -> list[Version | None]:
        """Return the version from outside that a group needs in order to have this one. Empty: it needs none."""
        while version is not None and self.of(version.maker) is group:
            if version.is_certain:
                return []
            version = version.previous
        return [version]

    def _merge(self, statements: Iterable[Statement]) -> bool:
        firsts = {self.of(each)[0] for each in statements}
        if len(firsts) > 1:
            merged = sorted((each for first in firsts for each in self.of(first)), key=lambda each: each.position)
            self._groups.update(dict.fromkeys(merged, merged))
        return len(firsts) > 1

    def _needs(self, first: Statement) -> set[Statement]:
        needed: set[Statement] = set()
        for each in self.of(first):
            needed.update(each.waits)
            for version in filter(None, (*each.inputs.values(), *each.outputs.values())):
                needed.update(candidate.maker for candidate in version.candidates())
        return {self.of(each)[0] for each in needed} - {first}

    def _conflicts(self) -> Iterator[Iterable[Statement]]:
        """Yield statements that must be joined because others are."""
        steps = self._flow.steps
        firsts = [each for each in steps if self.of(each)[0] is each]
        for group in map(self.of, firsts):
            yield from self._conflicts_of_versions(group)
            # The output of a step is shown in one piece.
            shown = [each.position for each in group if shows(each)]
            if len(shown) > 1:
                yield group[0], *(each for each in steps if shown[0] < each.position < shown[-1] and shows(each))
        try:
            TopologicalSorter(
                {first: sorted(self._needs(first), key=lambda each: each.position) for first in firsts}
            ).prepare()
        except CycleError as error:
            yield error.args[1]

    def _conflicts_of_versions(self, group: list[Statement]) -> Iterator[Iterable[Statement]]:
        """A step receives one version of each variable, before its first statement, and returns one."""
        seen: dict[str, Version | None] = {}
        for each in group:
            kept = [(name, version.previous) for name, version in each.outputs.items() if not version.is_certain]
            for name, version in (*each.inputs.items(), *kept):
                current = seen.setdefault(name, version)
                if version is not None:
                    last = next(other for other in reversed(self.of(version.maker)) if name in other.outputs)
                    if current is not version or last is not version.maker:
                        yield each, version.maker
            seen |= each.outputs


def shows(statement: Statement) -> bool:
    """Whether a statement adds to the output of the cell at once."""
    return bool(statement.effects.acts & {Act.PRINTS, Act.CLOSES_FIGURE})
