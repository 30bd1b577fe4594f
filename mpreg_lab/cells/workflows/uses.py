"""Which statements of a cell use which values. This decides what nodes watch, and which of their findings matter."""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.cells.reading.library_calls import FILE_ACTS, Act
from mpreg_lab.cells.reading.objects import Place, Trait
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.effects import POLICY, Effect
from mpreg_lab.libraries import conventions
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.comparing.snapshots import CONSTANTS
from mpreg_lab.workflow.steps.findings import ARGUMENTS, FILES, LOOKS, PROCESS, STAMP
from mpreg_lab.workflow.steps.names import line_of

from .argument_draws import ArgumentDraws
from .brief_code import is_brief
from .flow import Flow, Statement
from .rewriting import call_place, has_work

Holder = tuple[str, str]
"""A value of a cell: ("step", the name of a step or fan-out), or ("variable", a name of the notebook)."""
_NOT_DATA = (FunctionType, BuiltinFunctionType, ModuleType, type)


@dataclass(frozen=True)
class Use:
    """A statement that runs on a node.

    Attributes:
        lines: All lines of its text.
        group: The number of the statements that are one step or fan-out with it.
        reads: The values that it or its functions use, except constants and code.
        wholes: The steps and fan-outs that it uses as a whole, and not only as in `x[0]` or `*x`.
        names: All variables of the notebook that it or its functions name.
        mentions: All variables that it or its functions read or assign.
        outputs: The step for each variable that it assigns or changes.
        foreseen: See `Statement`, as for `with_callbacks`.
        late_bound: The variables that it assigns, and that the functions which it defines read when they are called.
        keeps_seed: Whether its step continues the seeded generators, and returns their states.
        shares_values: Whether it is a fan-out whose items have a value in common.
        needs_figure: Whether it draws in the current figure of pyplot, or saves that.
        is_serial: Whether it has a loop or an `apply` whose items are not steps.
        is_brief: Whether its code usually takes little time.
        has_writing_items: Whether it is a `for` statement whose items run in parallel, and may write files.
        can_repeat: Whether `POLICY` allows a second run of it.
        needs_step: Whether the notebook cannot run it, as with options or a function that only the cluster has.
        calls_registered: Whether it calls a function that only the cluster has, so that plain Python cannot run it.
        may_hide_change: Whether it may change an input in a way that the cell does not follow.
        only_saves_figure: Whether that input is a figure which it saves. Saving lays a figure out, and loses nothing.
        has_local_items: Whether it is a fan-out whose code makes values that cannot be sent.
        is_assignment: Whether it only assigns variables.
        lasting: The variables that it assigns for later cells. The rest of the cell does not close or replace them.
        accumulates: See the function.
        given_files: See `Effects`.
    """

    line: int
    lines: frozenset[int]
    group: int
    reads: frozenset[Holder]
    wholes: frozenset[str]
    names: frozenset[str]
    mentions: frozenset[str]
    outputs: dict[str, str]
    foreseen: frozenset[str]
    with_callbacks: frozenset[str]
    late_bound: frozenset[str]
    defines_functions: bool
    acts: frozenset[Act]
    calls_own_code: bool
    has_options: bool
    is_expression: bool
    is_fan_out: bool
    keeps_seed: bool
    shares_values: bool
    needs_figure: bool
    is_serial: bool
    is_brief: bool
    has_writing_items: bool
    can_repeat: bool
    needs_step: bool
    calls_registered: bool
    may_hide_change: bool
    only_saves_figure: bool
    has_local_items: bool
    is_assignment: bool
    lasting: frozenset[str]
    accumulates: bool
    given_files: dict[str, bool]


class LookUp(NamedTuple):
    """A statement such as `last = rows[-1]`, which the notebook runs before the steps above it."""

    line: int
    lines: frozenset[int]
    reads: frozenset[str]
    assigns: frozenset[str]


@dataclass
class Uses:
    """The statements of a cell that run on nodes, in order.

    Attributes:
        groups: The group of each step and fan-out.
        variables: The variable of which each step or fan-out is a version.
        addresses: The variables of the notebook that the statements name, by the addresses of their values.
        last_line: That of the last statement of the cell.
        seeded: The global generators that have a seed.
        drawn_here: The lines that have used a global generator in the notebook, before any step ran.
        followed: For each group, a bit for each one that it needs or waits for, directly or not. With `after()`, all.
        collected: The steps with the variables in which `for` statements collect results.
        with_files: The groups whose code may use files, each with whether it may change them.
        placed: The groups that the notebook must not run, because they call functions with resources or nodes.
        is_read_afterwards: Whether the user can read all variables afterwards, in the notebook or in the run.
        are_independent: Whether the user has declared that for all lines, as with `--threads`.
        inner_calls: The steps of the calls inside arguments.
        ordered_stages: The stages of the loops whose authors have not declared the items independent.
    """

    statements: list[Use] = field(default_factory=list)
    groups: dict[str, int] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    addresses: dict[int, str] = field(default_factory=dict)
    assigns: bool = False
    last_line: int = 0
    seeded: tuple[str, ...] = ()
    drawn_here: ArgumentDraws = field(default_factory=ArgumentDraws)
    followed: dict[int, int] = field(default_factory=dict)
    with_files: dict[int, bool] = field(default_factory=dict)
    collected: list[str] = field(default_factory=list)
    ordered_stages: set[str] = field(default_factory=set)
    placed: set[int] = field(default_factory=set)
    inner_calls: set[str] = field(default_factory=set)
    look_ups: list[LookUp] = field(default_factory=list)
    is_read_afterwards: bool = False
    are_independent: bool = False

    def is_declared(self, group: int) -> bool:
        """Whether the user has asked for the steps of a group, and so for independent calls, as with an option."""
        members = (use for use in self.statements if use.group == group)
        return self.are_independent or group in self.placed or any(use.needs_step for use in members)

    def may_overtake(self, later: int, earlier: int) -> bool:
        """Whether a group can start before an earlier one has ended, without its author having asked for that."""
        return not self.followed[later] >> earlier & 1

    def note_addresses(self, values: Mapping[str, object]) -> None:
        """Note the values of those variables that statements name."""
        names = {name for use in self.statements for name in use.names} & values.keys()
        self.addresses |= {id(values[name]): name for name in sorted(names) if _is_data(values[name])}

    def watched(self) -> dict[str, tuple[str, ...]]:
        """Return what a node must watch during each step or fan-out. Comparing large arguments takes time."""
        needed = {use.group for use in self.statements if self.assigns or use.shares_values} | self.seen_later()
        needed |= {use.group for use in self.statements if self.is_read_afterwards and use.may_hide_change}
        sharing = self._racing() | {use.group for use in self.statements if use.has_writing_items}
        of_files = {group: self.file_watch(group) for group in sharing}
        return {
            name: ((PROCESS, ARGUMENTS) if group in needed else (PROCESS,)) + of_files.get(group, ())
            for name, group in self.groups.items()
        }

    def replaced(self) -> dict[int, str]:
        """Return the step of the version that each group replaces, as `df = f(df)` does, if no other group reads it.

        A group with several variables is left out, because these can share objects through that version.
        """
        readers: dict[str, set[int]] = {}
        assigned: dict[int, set[str]] = {}
        for use in self.statements:
            assigned.setdefault(use.group, set()).update(use.outputs)
            for kind, step in use.reads:
                if kind == "step" and self.groups.get(step) != use.group:
                    readers.setdefault(step, set()).add(use.group)
        return {
            group: step
            for step, (group, *others) in readers.items()
            if not others and assigned[group] == {self.variables[step]}
        }

    def unread_assignments(self) -> list[Use]:
        """Return the assignments that print nothing and are steps of their own, if no later line uses them."""
        sizes = Counter(use.group for use in self.statements)
        found = []
        later: set[str] = set()
        for use in reversed(self.statements):
            is_alone = sizes[use.group] == 1 and Act.PRINTS not in use.acts
            if use.is_assignment and is_alone and later.isdisjoint(use.outputs):
                found.append(use)
            later |= use.mentions
        return found

    def file_watch(self, group: int) -> tuple[str, ...]:
        """Return what a node must watch to find the files of a group."""
        members = [use for use in self.statements if use.group == group]
        looks = [LOOKS] if any(Act.LISTS_FILES in use.acts for use in members) else []
        return FILES, *looks, *sorted({STAMP + path for use in members for path in use.given_files})

    def _racing(self) -> set[int]:
        """Return the groups that may use files at the same time as another one."""
        users = writers = racing = 0
        for group, writes in sorted(self.with_files.items()):
            if overtaken := (users if writes else writers) & ~self.followed[group]:
                racing |= overtaken | 1 << group
            users |= 1 << group
            writers |= writes << group
        return {group for group in self.with_files if racing >> group & 1}

    def group_of(self, step: str) -> int | None:
        """Return the group of a step, which can be an item of a fan-out."""
        return self.groups.get(step, self.groups.get(line_of(step)))

    def seen_later(self) -> set[int]:
        """Return the groups after which another statement uses one of their inputs, or what may share parts with it."""
        last_use = {holder: use for use in self.statements for holder in use.reads}
        positions = {id(use): position for position, use in enumerate(self.statements)}
        made: dict[int, list[Holder]] = {}
        for step in self.variables.keys() & self.groups.keys():
            made.setdefault(self.groups[step], []).append(("step", step))
        # Values that have met in a statement are a family. Its head has the last use of all members.
        heads: dict[Holder, Holder] = {}

        def head_of(holder: Holder) -> Holder:
            while heads.get(holder, holder) != holder:
                heads[holder] = heads.get(heads[holder], heads[holder])
                holder = heads[holder]
            return holder

        def end_of(holder: Holder) -> int:
            return positions[id(last_use[holder])] if holder in last_use else -1

        found = set()
        for position, use in enumerate(self.statements):
            families = set(map(head_of, use.reads))
            if any(end_of(head) > position for head in families):
                found.add(use.group)
            families.update(map(head_of, made.get(use.group, ())))
            if families:
                heads |= dict.fromkeys(families, max(families, key=end_of))
        return found


def lines_of_step(statements: Sequence[Use]) -> str:
    """Return the place of what a node has observed in a step. It cannot tell which of several lines is the cause."""
    numbers = list(dict.fromkeys(str(use.line) for use in statements))
    return f"line {numbers[0]}" if len(numbers) == 1 else f"lines {', '.join(numbers)}"


def subject_for(statements: Sequence[Use]) -> str:
    """Return `lines_of_step` for a sentence that goes on with "has"."""
    place = lines_of_step(statements)
    return f"{place} are one step, which" if place.startswith("lines") else place


def uses_of(
    flow: Flow, namespace: Mapping[str, object], groups: Mapping[Statement, int], steps: Mapping[Any, str]
) -> Uses:
    """Return the uses of a cell, without their `groups`.

    Args:
        groups: The group of each statement.
        steps: The step of each version, except those that are replaced within their group.
    """
    uses = Uses(assigns=flow.rules.assigns, are_independent=flow.rules.are_independent)
    uses.last_line = max((each.node.lineno for each in (*flow.here, *flow.steps)), default=0)
    uses.variables = {step: version.name for version, step in steps.items()}
    # A function that seeds before it draws does not concern the other lines.
    has_seed = any(Act.SEEDS in each.effects.own_acts for each in (*flow.here, *flow.steps))
    uses.seeded = tuple(GLOBAL_GENERATORS) if has_seed else flow.rules.seeded
    opaque = _opaque_statements(flow, namespace)
    for statement in flow.steps:
        names = {name for name in (*statement.inputs, *statement.late) if not statement.inputs.get(name)}
        data = {name for name in names if name in flow.made_here or _is_data(namespace.get(name))}
        reads: dict[str, Holder] = {name: ("variable", name) for name in data}
        reads |= {name: ("step", steps[version]) for name, version in statement.inputs.items() if version in steps}
        use = Use(
            line=statement.node.lineno,
            lines=_lines_of(statement),
            group=groups[statement],
            reads=frozenset(reads.values()),
            wholes=frozenset(reads[name][1] for name in _whole_names(statement.node) & reads.keys()),
            names=frozenset(names),
            mentions=frozenset((*statement.inputs, *statement.late, *statement.outputs)),
            outputs={name: steps[version] for name, version in statement.outputs.items() if version in steps},
            foreseen=frozenset(statement.foreseen),
            with_callbacks=frozenset(statement.with_callbacks),
            late_bound=_late_bound(statement),
            defines_functions=any(isinstance(each, ast.Lambda | ast.FunctionDef) for each in ast.walk(statement.node)),
            acts=frozenset(statement.effects.acts),
            calls_own_code=bool(statement.effects.called),
            has_options=bool(statement.written.options),
            is_expression=isinstance(statement.node, ast.Expr),
            is_fan_out=statement.written.is_fan_out,
            keeps_seed=statement.seeded is not None,
            shares_values=_shares_values(statement, list(reads)),
            needs_figure=_needs_figure(statement),
            is_serial=_is_serial(statement),
            is_brief=_only_seeds(statement) or is_brief([statement.node], namespace),
            has_writing_items=statement.expects_order and (statement in opaque or _writes_files(statement)),
            can_repeat=all(POLICY[effect].can_repeat for effect in _effects_of(statement)),
            needs_step=_needs_step(statement, flow),
            calls_registered=flow.calls_registered(statement),
            may_hide_change=_may_hide_change(statement, namespace),
            only_saves_figure=_only_saves_figure(statement),
            has_local_items=statement.written.is_fan_out and bool(statement.effects.local),
            is_assignment=isinstance(statement.node, ast.Assign) and not statement.changed,
            lasting=frozenset(name for name in statement.assigned if not flow.is_temporary(name, statement)),
            accumulates=accumulates(statement),
            given_files=statement.effects.given_files,
        )
        uses.statements.append(use)
        for name in _collectors(statement):
            uses.collected += [steps[flow.latest[name]]] if flow.latest.get(name) in steps else []
    uses.look_ups = [
        LookUp(each.node.lineno, _lines_of(each), frozenset(each.effects.reads), frozenset(_assigned(each)))
        for each in flow.here
        if _assigned(each) and each.effects.reads
    ]
    uses.note_addresses(namespace)
    uses.followed = _followed(groups)
    for statement, group in groups.items():
        effects = statement.effects
        writes = statement in opaque or Act.WRITES_FILE in effects.acts
        of_databases = [access.writes for access in effects.accesses if access.place is Place.DATABASE]
        if writes or of_databases or effects.acts & FILE_ACTS:
            uses.with_files[group] = writes or any(of_databases) or uses.with_files.get(group, False)
    return uses


def _assigned(statement: Statement) -> list[str]:
    """Return the variables of a statement that is an assignment."""
    return statement.assigned if isinstance(statement.node, ast.Assign | ast.AnnAssign) else []


def _opaque_statements(flow: Flow, namespace: Mapping[str, object]) -> set[Statement]:
    """Return the statements that may run code of a library, which can write any file.

    That needs no call: `store[key] = value` and `report.html` run code of their objects.
    """
    found: set[Statement] = set()
    for statement in flow.steps:
        makers = [version.maker for version in statement.inputs.values() if version]
        values = [
            namespace.get(name) for name in (*statement.inputs, *statement.late) if not statement.inputs.get(name)
        ]
        has_objects = any(_is_data(value) and type(value) not in (list, tuple, dict, set, range) for value in values)
        if statement.effects.is_opaque or flow.calls_registered(statement) or has_objects or found.intersection(makers):
            found.add(statement)
    return found


def accumulates(statement: Statement) -> bool:
    """Whether a statement must not run twice, because it may append to a file, remove one or change a database."""
    effects = statement.effects
    writes_database = any(each.writes and each.place is Place.DATABASE for each in effects.accesses)
    return effects.may_append or writes_database or Act.REMOVES_FILE in effects.acts


def _effects_of(statement: Statement) -> Iterator[Effect]:
    """Yield what the code of a statement shows that it may change outside of Python."""
    effects = statement.effects
    of_acts = {Act.WRITES_FILE: Effect.REPLACED, Act.MAKES_FOLDER: Effect.MADE, Act.REMOVES_FILE: Effect.REMOVED}
    of_places = {Place.DATABASE: Effect.DATABASE, Place.SERVICE: Effect.SERVICE, Place.PROGRAMS: Effect.PROGRAM}
    yield from (effect for act, effect in of_acts.items() if act in effects.acts)
    yield from (of_places[each.place] for each in effects.accesses if each.writes and each.place in of_places)
    if effects.may_append:
        yield Effect.APPENDED


def _may_hide_change(statement: Statement, namespace: Mapping[str, object]) -> bool:
    """Comparing the inputs of each item would slow down brief fan-outs, so for these the code must give a hint."""
    if statement.effects.hidden:
        return True
    return not statement.written.is_fan_out and not is_brief([statement.node], namespace)


def _only_saves_figure(statement: Statement) -> bool:
    hidden = statement.effects.hidden
    return statement.effects.writes_file and bool(hidden) and all(Trait.FIGURE in each.traits for each in hidden)


def _needs_step(statement: Statement, flow: Flow) -> bool:
    has_options = bool(statement.written.options or statement.written.inner_options)
    return has_options or flow.calls_registered(statement) or flow.calls_async(statement)


def _writes_files(statement: Statement) -> bool:
    effects = statement.effects
    writes_sqlite = any(each.writes and each.system == "sqlite" for each in effects.accesses)
    return writes_sqlite or Act.WRITES_FILE in effects.acts


def _followed(groups: Mapping[Statement, int]) -> dict[int, int]:
    followed = dict.fromkeys(groups.values(), 0)
    for statement, group in sorted(groups.items(), key=lambda item: item[1]):
        for other in (*statement.waits, *(version.maker for version in statement.inputs.values() if version)):
            followed[group] |= followed[groups[other]] | 1 << groups[other]
    return followed | {group: -1 for statement, group in groups.items() if statement.stated == ()}


def _collectors(statement: Statement) -> list[str]:
    """Return the variables that a loop fills, as in `rows.append(row)`, `best[name] = score` or `total += score`."""
    found: list[ast.expr] = []
    for node in ast.walk(statement.node) if isinstance(statement.node, ast.For) else ():
        match node:
            case ast.Call(func=ast.Attribute(owner, method)) if conventions.stores_arguments(method):
                found.append(owner)
            case ast.Subscript(ctx=ast.Store()) as target:
                found.append(target)
            case ast.AugAssign(target=target):
                found.append(target)
    # In `groups[key].append(row)`, the variable is the first name.
    names = [ast.unparse(each).partition("[")[0].partition(".")[0] for each in found]
    return [name for name in names if name in statement.inputs]


def _late_bound(statement: Statement) -> frozenset[str]:
    names = {name for each in statement.effects.defined if each.code for name in each.code.names}
    # A function may call itself.
    return frozenset(names.intersection(statement.effects.assigns) - {getattr(statement.node, "name", "")})


def _whole_names(statement: ast.stmt) -> set[str]:
    taken_apart = {node.value for node in ast.walk(statement) if isinstance(node, ast.Subscript | ast.Starred)}
    return {name.id for name in free_names(statement) if name not in taken_apart}


def _lines_of(statement: Statement) -> frozenset[int]:
    nodes = filter(None, (statement.node, statement.written.start, *getattr(statement.node, "decorator_list", ())))
    return frozenset(line for node in nodes for line in range(node.lineno, (node.end_lineno or node.lineno) + 1))


def _is_data(value: object) -> bool:
    return type(value) not in CONSTANTS and not issubclass(type(value), _NOT_DATA)


def _shares_values(statement: Statement, data: Sequence[str]) -> bool:
    node = statement.node
    if not isinstance(node, ast.Assign | ast.Expr) or not isinstance(node.value, ast.ListComp | ast.DictComp):
        return False
    in_item = {name.id for name in free_names(getattr(*call_place(node)))}
    return len(node.value.generators) > 1 or not in_item.isdisjoint(data)


def _needs_figure(statement: Statement) -> bool:
    acts = statement.effects.acts
    if Act.PLOTS not in acts or Act.OPENS_FIGURE in acts or statement.figures:
        return False
    # `plt.show()` shows the figures of all earlier lines.
    return not (Act.CLOSES_FIGURE in statement.effects.own_acts and isinstance(statement.node, ast.Expr))


def _only_seeds(statement: Statement) -> bool:
    return isinstance(statement.node, ast.Expr) and Act.SEEDS in statement.effects.own_acts


def _is_serial(statement: Statement) -> bool:
    if statement.written.loop is not None and not statement.written.is_fan_out:
        return False  # It only appends the results of a fan-out, or assigns the last item.
    for node in ast.walk(statement.node):
        match node:
            case ast.For():
                return True
            case ast.ListComp(item) | ast.SetComp(item) | ast.GeneratorExp(item) | ast.DictComp(_, item) if has_work(
                item
            ):
                return True
            case ast.Call(ast.Attribute(attr="apply" | "map"), [_, *_]):
                return True
    return False
