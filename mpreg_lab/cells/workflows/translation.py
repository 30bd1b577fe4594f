"""Translates the statements of a cell into lines of the notation.

A statement that is such a line stays one. Any other, and each group of joined statements, calls `run_block`.
"""

from __future__ import annotations
import __future__

import ast
import builtins
import dataclasses
from collections import ChainMap, Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.cells.reading.effects import position_of
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.process_uses import ProcessUse
from mpreg_lab.cells.reading.scopes import free_names, names_in, root_of
from mpreg_lab.cells.reading.trees import all_names, assignment, at, copied_tree, load
from mpreg_lab.errors import NotationError
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.support.parsing import parse_expression
from mpreg_lab.support.remarks import Advice, Note
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref
from mpreg_lab.workflow.steps.blocks import (
    ALIASES,
    GENERATORS,
    UNLESS_SEEDED,
    VALUE,
    Missing,
    detached,
    generator_states,
    run_block,
    variable,
)
from mpreg_lab.workflow.steps.step_options import option_name

from .early_calls import keep_needed_items, keep_unsendable_calls, refuse_if_stale
from .export import GATE
from .flow import Flow, Rules, Statement, Version
from .join_reasons import why_not_apart
from .joining import Groups, linked_flow, shows
from .loops.collecting import flow_with_fan_outs
from .ordering import lists_late, too_early, waits_of
from .outcome import Outcome
from .rewriting import (
    Options,
    call_place,
    has_work,
    is_too_long,
    kind_of_option,
    note_functions,
    statements_of,
    with_calls_apart,
    with_options,
)
from .stated_waits import refuse_later_names
from .statements import Statements, free_name, is_call
from .syntax import ITEMS, Assignment, Kind, Line, PlainPython, Source, Wait, are_strings
from .uses import uses_of

Scope = Mapping[str, Any]


class Cell:
    """The lines of a cell, and what it runs in the notebook.

    Attributes:
        lines: The line of each step and fan-out.
        returned: The last line, if it names the results to return.
        free_names: The names that it needs from the notebook.
        undefined: Those that blocks use and the notebook does not have.
        first: The statements that run in the notebook, with their code.
        helpers: Make the values of the names that the translation has added, from the variables of the notebook.
        is_notation: Whether each statement is a line of the notation, so that the steps can be written as text again.
        groups: The statements for each value of `Line.group`.
        with_whole: Returns the cell whose later lines use the `whole` of a fan-out. The lines up to it are the same.
    """

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self.lines: dict[StepName, Line] = {}
        self.returned: Line | None = None
        self.free_names: set[str] = set()
        self.undefined: set[str] = set()
        self.first: list[tuple[Statement, CodeType]] = []
        self.helpers: dict[str, Callable[[Scope], object]] = {}
        self.outcome = Outcome()
        self.is_notation = False
        self.groups: list[list[Statement]] = []
        self.with_whole: Callable[..., Cell] | None = None


def translate(
    source: Source,
    namespace: Scope,
    *,
    assigns: bool,
    earlier: Collection[str],
    unsendable: Callable[[object, bool], bool] | None = None,
    process_needs: Callable[[Cell], dict[int, ProcessUse]] | None = None,
    stays: str = "",
    ignores_options: bool = False,
) -> Cell:
    """Return the lines of a text. See `parse` for the arguments.

    Raises:
        NotationError: If it misuses the notation.
        SyntaxError: If it is not valid Python.
    """
    written = statements_of(source, namespace)
    if ignores_options:
        written = [dataclasses.replace(each, options=[], inner_options={}) for each in written]
    stated = [each.after for each in written if each.after]
    for options in () if source.has_stages else (line for each in written for line in each.inner_options.values()):
        message = (
            "options belong to a step, and this line is only a part of one. Loops get stages only under "
            "%%mpreg_workflow and in parse_workflow. Here, write [function(x) | ... for x in xs]"
        )
        raise source.error(options[0][1], message)
    refuse_later_names(source, [each.node for each in written], stated)
    rules = Rules(assigns, unsendable, source.seeded, stated=stated, may_be_cached=source.may_be_cached)
    rules.is_placed, rules.ignores_options = source.is_placed, ignores_options
    rules.on_threads, rules.are_independent = source.on_threads, source.are_independent
    if stays:
        rules.here, rules.reason = len(written), stays
        return _cell_of(source, namespace, linked_flow(written, namespace, rules), earlier)
    note_functions(written, namespace)
    written = list(with_calls_apart(written, namespace))
    while True:
        before = len(rules.never_early), len(rules.unmovable)
        cell = _cell_of(source, namespace, flow_with_fan_outs(source, written, namespace, rules), earlier)
        if process_needs is not None and not (needs := process_needs(cell)).keys() <= rules.of_process.keys():
            rules.of_process |= needs
        elif (len(rules.never_early), len(rules.unmovable)) == before:
            for statement, message in cell.flow.obstacles.items():
                raise source.error(statement.node, message)
            return cell


def _cell_of(source: Source, namespace: Scope, flow: Flow, earlier: Collection[str]) -> Cell:
    keep_unsendable_calls(flow, namespace)
    while True:
        source.doubts[:] = flow.remarks
        try:
            # A copy, because statements of the cell can assign variables before `with_whole` is called.
            return _translated(source, dict(namespace), flow, earlier)
        except NotationError as error:
            if not keep_needed_items(flow, error.line):
                raise


def _translated(source: Source, namespace: Scope, flow: Flow, earlier: Collection[str], *wholes: StepName) -> Cell:
    cell = _Translation(source, namespace, flow, earlier, wholes).cell
    cell.with_whole = partial(_translated, source, namespace, flow, earlier, *wholes)
    return cell


def _is_too_long(statement: Statement, source: Source, namespace: Scope) -> bool:
    """Whether a statement is a comprehension that is known to have too many items for a fan-out."""
    value = vars(statement.node).get("value")
    if not isinstance(value, ast.ListComp | ast.DictComp):
        return False
    return statement.node.lineno in source.whole_lines or is_too_long(value, namespace)


def _is_misread(statement: Statement, flow: Flow) -> bool:
    """Whether the notation would take a statement apart, or look up its functions, differently from Python."""
    node, effects = statement.node, statement.effects
    if not isinstance(node, ast.Assign | ast.Expr) or statement.detached or Act.NEEDS_NAMESPACE in effects.own_acts:
        return True
    named = {name.id for name in free_names(node)}
    if any(version or name in flow.made_here for name, version in statement.inputs.items() if name not in named):
        return True
    if effects.assigns.keys() - effects.certain:
        return True
    of_modules = (
        each for each in ast.walk(node) if isinstance(each, ast.Attribute) and isinstance(each.value, ast.Name)
    )
    if any(catalog.of_streams(ast.unparse(each)) for each in of_modules):
        return True  # It means the stream of its step. That of the notebook cannot be sent.
    prints_twice = isinstance(node, ast.Expr) and Act.PRINTS in effects.own_acts and len(effects.printing) > 1
    if prints_twice and not (flow.has_single_assignments and effects.called):
        # As in `print(table.info())`, an argument would print before its turn. `print(train(a))` keeps its steps.
        return True

    has_placed = flow.rules.is_placed is not None and any(map(flow.rules.is_placed, effects.reads))

    def is_misread(call: ast.expr) -> bool:
        if isinstance(call, ast.BinOp) and isinstance(call.op, ast.MatMult | ast.BitOr):
            is_mistake = any(option_name(name.id) for name in free_names(call.right)) or are_strings(call.right)
            return _is_named_call(call.left, statement) and not is_mistake
        if isinstance(call, ast.Attribute):
            return call.attr.startswith("_") and call is not top
        if _has_invalid_step(call, statement, has_placed):
            return True
        if not isinstance(call, ast.Call) or not _is_named_call(call, statement):
            return False
        if call in effects.with_formulas:
            return True
        for each in (*call.args, *(keyword.value for keyword in call.keywords)):
            if isinstance(each, ast.GeneratorExp) and not statement.uses_result(each):
                return True
            if each in effects.local or (
                statement.uses_result(each) and not isinstance(each, ast.BinOp) and is_misread(each)
            ):
                return True
        return False

    top = getattr(*call_place(node))
    if top in effects.local:
        return True
    return any(map(is_misread, top.elts if isinstance(top, ast.Tuple) else [top]))


def _has_invalid_step(part: ast.AST, statement: Statement, has_placed: bool) -> bool:
    """Whether the notation would make a step that cannot work, such as one whose function is a result."""
    match part:
        case ast.Set():  # It cannot hold a step.
            return any(isinstance(each, ast.Call) and statement.uses_result(each) for each in ast.walk(part))
        case ast.Call() if not _is_named_call(part, statement):
            return False
        case ast.Call(func) if statement.uses_result(func) and ast.unparse(func) not in statement.written.by_name:
            return True
        # Its step would get a list of all items. But as one step, the line would take placed functions off their nodes.
        case ast.Call(func) if _may_stop_early(part, statement) and (not has_placed or ast.unparse(func) == "next"):
            return True
        case ast.Attribute() | ast.Subscript():
            return _reads_private_field(part, statement)
        case ast.Call() | ast.keyword() | ast.Starred() | ast.List() | ast.Tuple() | ast.Dict():
            return any(_has_invalid_step(each, statement, has_placed) for each in ast.iter_child_nodes(part))
    return False


def _reads_private_field(part: ast.expr, statement: Statement) -> bool:
    """Whether attributes and items lead from a result through a private name, which no reference can have."""
    is_private = False
    while isinstance(part, ast.Attribute | ast.Subscript):
        is_private |= isinstance(part, ast.Attribute) and part.attr.startswith("_")
        part = part.value
    return is_private and isinstance(part, ast.Name) and statement.uses_result(part)


def _may_stop_early(call: ast.Call, statement: Statement) -> bool:
    """Whether a call gets a generator over a result, and is not known to read all of it."""
    arguments = (*call.args, *(keyword.value for keyword in call.keywords))
    has_generator = any(isinstance(each, ast.GeneratorExp) and statement.uses_result(each) for each in arguments)
    return has_generator and not conventions.reads_all(ast.unparse(call.func).rpartition(".")[2])


def _is_named_call(call: ast.expr, statement: Statement) -> bool:
    while isinstance(call, ast.BinOp) and isinstance(call.op, ast.MatMult | ast.BitOr):
        call = call.left
    if not isinstance(call, ast.Call) or not isinstance(root := root_of(call.func), ast.Name):
        return False
    return root is call.func or not statement.inputs.get(root.id)


class _Block(NamedTuple):
    """Statements for `run_block`.

    Attributes:
        definitions: The modules, and the functions and classes of the cell, that they use.
    """

    name: str
    code: CodeType
    outputs: str | tuple[str, ...]
    definitions: Collection[str]
    detached: Collection[str]

    def function(self, scope: Scope) -> Callable[..., Any]:
        """Return the function of the step."""
        names = {name: scope[name] for name in self.definitions if name in scope}
        names |= {name: detached(names[name]) for name in self.detached if name in names}
        # A node imports the submodules whose names the code has, such as `request` of `urllib`.
        attributes = {each for name in self.detached for each in scope[name].__code__.co_names}
        code = self.code.replace(co_names=(*self.code.co_names, *sorted(attributes)))
        body = FunctionType(code, {"__name__": "__main__", "__builtins__": builtins, **names})
        function = partial(run_block, body, self.outputs)
        vars(function)["__name__"] = self.name
        return function


class _Translation:
    """Makes the lines for the groups of statements, each after those that it needs."""

    def __init__(
        self, source: Source, namespace: Scope, flow: Flow, earlier: Collection[str], wholes: Collection[StepName]
    ) -> None:
        self._unknown_to_cluster = {*flow.made_here, *earlier}
        self._source, self._namespace, self._flow = source, namespace, flow
        self._groups = Groups(flow)
        self._kinds: dict[str, Kind] = {}
        self._steps: dict[Version, StepName] = {}
        self._ends: dict[Statement, list[StepName]] = {}
        self._counts = Counter[str]()
        self._last = max([*flow.here, *flow.steps], key=lambda each: each.position, default=None)
        self._read_later = {
            version
            for each in flow.steps
            for version in each.inputs.values()
            if version and self._groups.of(version.maker) is not self._groups.of(each) and _is_straight(each.node)
        }
        self._changing_early = [each for each in flow.steps if each.changed_early]
        self.cell = Cell(flow)
        self.cell.groups = self._groups.ordered
        outcome = self.cell.outcome
        outcome.has_value = self._last is not None and self._last.written.has_value
        named: set[str] = set()
        for each in sorted([*flow.here, *flow.steps], key=lambda each: each.position):
            names = filter(str.isidentifier, [*each.effects.assigns, *each.changed])
            outcome.names |= dict.fromkeys(names, each.node.lineno)
            outcome.deleted |= each.effects.deletes
            of_cell = each.late if each.is_here else ()
            needed = {*each.effects.reads, *each.inputs, *of_cell} - {*filter(each.inputs.get, each.inputs)}
            named |= needed - (flow.latest.keys() & of_cell)
        self._add_first()
        for number, group in enumerate(self._groups.ordered):
            self._add_group(group, number)
            for name in self._kinds.keys() & wholes:
                self._kinds[name] = "step"
        numbers = {each: number for number, group in enumerate(self._groups.ordered) for each in group}
        outcome.uses = uses_of(flow, namespace, numbers, self._steps)
        self.cell.is_notation = flow.has_single_assignments and not flow.here and not self.cell.helpers
        if not self.cell.is_notation:  # Lines note their own names, and find their functions on the cluster.
            self.cell.free_names |= named
        self.cell.free_names -= {*flow.made_here, *self.cell.helpers, ITEMS}

    def _add_first(self) -> None:
        rules = self._flow.rules
        for each in self._flow.here:
            if each.written.options:
                message = f"this line has options, but must run in the notebook, because {rules.reason}. Split the cell"
                raise self._source.error(each.node, message)
            node = each.node
            if each is self._last and isinstance(node, ast.Expr):
                node = assignment(VALUE, node.value)
            is_magic = "get_ipython" in each.effects.reads and not each.written.is_setup
            if (
                is_magic
                and not rules.assigns
                and self._source.words(node) & self._flow.made_here.keys() - each.effects.certain
            ):
                raise self._source.error(node, "a magic only sees the variables of the notebook. Remove --no-assign")
            self.cell.first.append((each, self._compiled([node], "cell")))
        if rules.here:
            last = self._flow.here[rules.here - 1].node.end_lineno
            self._source.doubts.append(Note(f"{rules.reason}, so the cell runs in the notebook up to line {last}"))

    def _add_group(self, group: list[Statement], number: int) -> None:
        before = len(self.cell.lines)
        outputs = {name: version for each in group for name, version in each.outputs.items()}
        for name, version in outputs.items():
            self._counts[name] += 1
            is_deleted = isinstance(version.maker.node, ast.Delete) and name in version.maker.effects.deletes
            is_last = self._flow.latest[name] is version and not is_deleted
            self._steps[version] = StepName(name if is_last else f"{name} ({self._counts[name]})")
            if self._flow.latest[name] is version and name.isidentifier():
                self.cell.outcome.results[name] = [Ref(self._steps[version])]
        if len(group) > 1 or group[0].is_block or not self._add_line(group[0]):
            self._add_block(group, outputs)
        added = [name for name, _ in zip(reversed(self.cell.lines), range(len(self.cell.lines) - before), strict=False)]
        for name in added:
            for line in filter(None, (self.cell.lines[name], self.cell.lines[name].whole)):
                line.group = number
        if len(group) == 1 and group[0].in_turn:
            for name in added:
                self.cell.lines[name].in_turn = self._kinds[name] != "step"
        after, waits = waits_of(group, self._ends_of)
        outdating, _ = waits_of(group, self._ends_of, outdating=True)
        if outdating and (others := [name for name in after if name not in outdating]):
            # All that a step waits for outdate it, or none does.
            _, reasons = waits_of(group, self._ends_of, outdating=False)
            after = [*outdating, self._add_gate(group[0].node, others, reasons)]
        # Others, such as the parts of a result, follow these.
        self._ends[group[0]] = [name for name in added if not {*self.cell.lines[name].uses.values()} & {*added}]
        are_fan_outs = all(any(self._kinds[name] != "step" for name in names) for names in (added, after))
        # A step cannot both use a result and only wait for it, which the cache must know.
        used = {step for name in added for step in self.cell.lines[name].uses.values()}
        if are_fan_outs or (not used.isdisjoint(after) and any(wait.outdates for wait in waits)):
            after = [self._add_gate(group[0].node, after, waits)]
        for name in self._ends[group[0]]:
            for line in filter(None, (self.cell.lines[name], self.cell.lines[name].whole)):
                line.after, line.waits = after, waits
                line.always_runs = _is_for_output(group)

    def _ends_of(self, statement: Statement) -> list[StepName]:
        return self._ends[self._groups.of(statement)[0]]

    def _add_gate(self, node: ast.stmt, after: list[StepName], waits: tuple[Wait, ...]) -> StepName:
        """Add a step between two fan-outs. Otherwise, each step of one would refer to each step of the other."""
        args = [self._helper(lambda _: variable), ast.Constant(""), ast.Constant(False), ast.Constant(None)]
        call = at(node, ast.Call(load(SENT_FUNCTION), args, []))
        name = self._add(assignment(VALUE, call), {}, {VALUE: self._free_name(GATE + after[-1], ())})
        self.cell.lines[name].after = after
        self.cell.lines[name].waits = waits
        return name

    # --- lines of the notation ---

    def _add_line(self, statement: Statement) -> bool:
        """Add a statement as a line of the notation, if it can be one."""
        if not isinstance(statement.node, ast.Assign | ast.Expr):
            return False
        written, node = statement.written, copied_tree(statement.node)
        if _is_too_long(statement, self._source, self._namespace):
            if written.loop is None and has_work(getattr(*call_place(node))):
                note = f"line {node.lineno} has more items than a workflow can have steps, so it is one step"
                self._source.doubts.append(Note(note))
            return False
        if not self._needs_python(statement) and self._try_line(statement, node):
            return True
        node = copied_tree(statement.node)
        if (
            not isinstance(node.value, ast.ListComp | ast.DictComp)
            or statement.effects.assigns.keys() - statement.effects.certain
        ):
            return False
        # Each item is a block, and the notation evaluates the loops.
        owner, place = call_place(node)
        item = getattr(owner, place)
        setattr(owner, place, ast.Constant(None))
        variables = all_names(*(loop.target for loop in node.value.generators))
        in_loops = {name.id for name in free_names(node)}
        if in_loops & statement.detached or (statement.detached and variables & statement.late):
            return False
        if not (has_work(item) or written.options):
            return False
        if not statement.only_advances:  # In `[f(row.pop()) for row in rows]`, each block would change a copy.
            self._flow.rules.never_early.add(statement.node.lineno)
        named = {name.id for name in free_names(item)}
        inputs = _inputs_of_item(statement, item)
        text = self._source.segment(item)
        given = variables if Act.NEEDS_NAMESPACE in statement.effects.acts or "@" in text else variables & named
        call = self._block_call([statement], text, [assignment(VALUE, item)], inputs, VALUE, given)
        setattr(owner, place, at(item, call))
        return self._try_line(statement, node)

    def _needs_python(self, statement: Statement) -> bool:
        """Whether the calls of a line must be made by Python on a node, and not by name or before the run."""
        assert isinstance(statement.node, ast.Assign | ast.Expr)
        top = getattr(*call_place(statement.node))
        early = [node for node in too_early(statement, [top]) if node is not top]
        is_registered = self._flow.calls_registered(statement)
        is_awaited = statement.is_ordered and self._flow.calls_async(statement)
        if early and (is_registered or is_awaited):
            refuse_if_stale(self._flow, statement, early[0], "because it is an argument. Give it a line of its own")
        if is_registered:
            return False
        if _is_misread(statement, self._flow) or (early and not is_awaited):
            return True
        if statement.in_turn and any(call in statement.effects.writing and call is not top for call in ast.walk(top)):
            return True  # The write in its argument must wait for the item before, too.
        calls = [each for each in ast.walk(statement.node) if isinstance(each, ast.Call)]
        roots = {root.id for call in calls if isinstance(root := root_of(call.func), ast.Name)}
        if any(not statement.inputs.get(name) for name in roots & self._unknown_to_cluster) or any(
            map(self._is_of_cell, statement.inputs)
        ):
            return True
        acts = statement.effects.acts
        is_ordered = bool(statement.waits) and bool(acts - {Act.PRINTS, Act.FORMATS, Act.ASSERTS, Act.DRAWS})
        is_ordered &= not (is_awaited or statement.is_early or statement.only_call_waits)
        is_early = any(
            call is not top and not statement.uses_result(call)
            for call in (calls if is_ordered else ast.walk(top))
            if isinstance(call, ast.Call)
        )
        if is_early and (is_ordered or statement.written.loop is not None):
            return True
        if not is_early or len(calls) < 2 or Act.PRINTS not in acts:
            return False
        return not self._flow.has_single_assignments or self._prints_too_early(statement, top)

    def _prints_too_early(self, statement: Statement, top: ast.expr) -> bool:
        """Whether the notebook would print for an argument before a step does that precedes it in Python."""
        inner = statement.effects.printing - {top}
        early = [call for call in inner if not statement.uses_result(call)]
        if not early:
            return False
        above = (each for each in self._flow.steps if each.position < statement.position)
        return len(early) < len(inner) or any(Act.PRINTS in each.effects.acts for each in above)

    def _try_line(self, statement: Statement, node: ast.Assign | ast.Expr) -> bool:
        written = statement.written
        owner, place = (node, "value") if written.has_outer_options else call_place(node)
        setattr(owner, place, with_options(getattr(owner, place), copied_tree(written.options)))
        targets = {name: self._steps[version] for name, version in statement.outputs.items()}
        doubts = len(self._source.doubts)
        seen = self._seen([statement], statement.inputs)
        try:
            is_last, whole = statement is self._last, self._whole(statement)
            name = self._add(node, seen, targets, is_last=is_last, whole=whole, lists_late=lists_late(statement))
        except PlainPython:
            del self._source.doubts[doubts:]
            return False
        if statement is self._last:
            self.cell.outcome.last = Ref(name)
        return True

    def _whole(self, statement: Statement) -> Line | None:
        """Return the line that makes all calls of a `for` statement in one step. None for other statements."""
        if statement.written.loop is None or statement.written.options or self._flow.calls_registered(statement):
            return None
        node = copied_tree(statement.node)
        assert isinstance(node, ast.Assign)
        assert isinstance(node.value, ast.ListComp)
        item = node.value.elt
        parts = [each for loop in node.value.generators for each in ast.walk(loop.target)]
        variables: dict[str, ast.expr] = {each.id: each for each in parts if isinstance(each, ast.Name)}
        first, *others = variables.values()
        target = ast.Tuple([first, *others], ast.Store()) if others else first
        calls = at(node, ast.ListComp(item, [ast.comprehension(target, load(ITEMS), [], 0)]))
        inputs = _inputs_of_item(statement, item)
        call = self._block_call(
            [statement], self._source.segment(item), [assignment(VALUE, calls)], inputs, VALUE, [ITEMS]
        )
        seen = self._seen([statement], inputs)
        kinds = {name: self._kinds[step] for name, step in seen.items()}
        name = self._steps[statement.outputs[ast.unparse(node.targets[0])]]
        line = Line(self._source, kinds, self.cell.free_names, seen)
        return line.read(name, Assignment(assignment(VALUE, at(node, call))), "step")

    def _seen(self, group: Sequence[Statement], inputs: Mapping[str, Version | None]) -> dict[str, StepName]:
        """Return the step for each name that means one. Options cannot use results, which `Line` reports."""
        in_options = [name.id for each in group for _, option in each.written.options for name in free_names(option)]
        steps = {name: StepName(name) for name in in_options if name in self._kinds and name not in inputs}
        return steps | {name: self._steps[version] for name, version in inputs.items() if version}

    def _add(
        self,
        node: ast.stmt,
        seen: Mapping[str, StepName],
        targets: Mapping[str, StepName],
        *,
        is_last: bool = False,
        whole: Line | None = None,
        lists_late: bool = False,
    ) -> StepName:
        """Add the lines for a statement in the notation, and return the name of the last one."""
        read = Statements(self._source, self._namespace, lists_late=lists_late)
        read.read_one(
            node, {name: self._kinds[step] for name, step in seen.items()}, targets, self._kinds, is_last=is_last
        )
        lines = {}
        for name, assigned in read.assigned.items():
            line = Line(self._source, read.visible, self.cell.free_names, seen)
            line.whole = whole
            lines[name] = line.read(name, assigned, read.kinds[name])
        if read.last is not None:
            line = Line(self._source, read.visible, self.cell.free_names, seen)
            self.cell.returned = line.read_returned(read.last, read.returned)
        self.cell.lines |= lines
        self._kinds |= read.kinds
        return next(reversed(lines), StepName(""))

    # --- blocks ---

    def _add_block(self, group: list[Statement], outputs: dict[str, Version]) -> None:
        inputs: dict[str, Version | None] = {}
        body: list[ast.stmt] = []
        values: dict[str, Statement] = {}
        for each in group:
            for name, version in each.inputs.items():
                inputs.update((name, outside) for outside in self._groups.outside(version, group))
            # A call without a name is a step of the notation, so it keeps its name and its result.
            if isinstance(each.node, ast.Expr) and (len(group) == 1 or (each is self._last and each.written.has_value)):
                key = f"<value {len(values)}>"
                values[key] = each
                body.append(assignment(key, each.node.value))
            else:
                body.append(each.node)
        names = {name: self._steps[version] for name, version in outputs.items()}
        for key, each in values.items():
            names[key] = self._free_name(self._source.segment(each.node.value), names.values())  # type: ignore[attr-defined]  # It is an expression.
        keys = [*names, *(GENERATORS for each in group if each.seeded is not None)]
        is_single = len(keys) <= 1 and GENERATORS not in keys and all(each.is_certain for each in outputs.values())
        title = self._title(group)
        step = names[keys[0]] if is_single and keys else self._free_name(title, names.values())
        if len(group) == 1 and isinstance(node := group[0].node, ast.Assign | ast.Expr):
            title = free_name(self._source.segment(node if group[0].changed else node.value), ())
        call = self._block_call(group, title, body, inputs, next(iter(keys), VALUE) if is_single else tuple(keys))
        anchor = next(filter(shows, group), group[0]).node
        options = self._options(group)
        for each in group:
            if reason := why_not_apart(each, group):
                self._source.doubts.append(Advice(f"line {each.node.lineno}: the items {reason}, so they are one step"))
        value = with_options(at(anchor, call), options)
        self._add(at(anchor, assignment(VALUE, value)), self._seen(group, inputs), {VALUE: step})
        self.cell.lines[step].body = body
        if not is_single:
            for key, name in names.items():
                self._add_part(step, key, name, outputs.get(key) or values[key])
        if GENERATORS in keys:
            self.cell.outcome.generators = Ref(step)[GENERATORS]
        for key, each in values.items():
            if each is self._last:
                self.cell.outcome.last = Ref(names[key])
                if isinstance(each.node, ast.Expr) and not is_call(each.node.value):
                    last = at(each.node, ast.Expr(load(VALUE)))
                    self._add(last, {VALUE: names[key]}, {}, is_last=True)

    def _options(self, group: Sequence[Statement]) -> Options:
        """Return the options of joined statements. They may repeat an option, but not contradict it."""
        found: dict[str, tuple[ast.operator, ast.expr]] = {}
        for operator, operand in (option for each in group for option in each.written.options):
            kind = kind_of_option(operator, operand)
            first = found.setdefault(kind, (operator, operand))[1]
            if ast.dump(first) != ast.dump(operand):
                shared = ", ".join(sorted({repr(name) for each in group for name in each.changed}))
                reason = f"they may change {shared} in place" if shared else "they share a figure, a seed or an object"
                message = f"lines {first.lineno} and {operand.lineno} are one step, because {reason}"
                raise self._source.error(operand, f"{message}. Give them the same {kind}, or split the cell")
        return list(found.values())

    def _add_part(self, block: StepName, key: str, step: StepName, source: Version | Statement) -> None:
        """Add the step for one variable of a block, or for the value of one of its expressions."""
        statement = source.maker if isinstance(source, Version) else source
        seen = {VALUE: block}
        args = [self._helper(lambda _: variable), ast.Constant(key), ast.Constant(source in self._read_later)]
        args.append(ast.Subscript(load(VALUE), ast.Constant(key), ast.Load()))
        if isinstance(source, Version):
            for previous in self._groups.outside(source, self._groups.of(statement)):
                if previous is not None:
                    seen[key] = self._steps[previous]
                if (
                    previous is not None
                    or key in self._flow.made_here
                    or (key in self._namespace and self._is_read(source))
                ):
                    args.append(load(key) if previous else self._argument(key, []))
            if self._flow.latest[key] is source and key.isidentifier():
                self.cell.outcome.results[key].insert(0, Ref(block)[key])
        call = at(statement.node, ast.Call(load(SENT_FUNCTION), args, []))
        self._add(assignment(key, call), seen, {key: step})

    def _is_read(self, version: Version) -> bool:
        inputs = (each.inputs.get(version.name) for each in self._flow.steps)
        return any(version in each.candidates() for each in inputs if each)

    def _block_call(
        self,
        group: Sequence[Statement],
        title: str,
        body: list[ast.stmt],
        inputs: Mapping[str, Version | None],
        outputs: str | tuple[str, ...],
        variables: Collection[str] = (),
    ) -> ast.expr:
        """Return the call in the notation that runs statements. The variables are those of a fan-out."""
        received = set(inputs).union(*(each.late for each in group))
        for each in self._changing_early:
            if each.position >= group[0].position and not received.isdisjoint(each.changed_early):
                self._flow.rules.never_early.add(each.node.lineno)
        functions = {name for each in group for name in each.detached}
        names = sorted(inputs.keys() - {*variables})
        definitions = [name for name in names if inputs[name] is None and self._is_definition(name)]
        keywords = [ast.keyword(name, load(name)) for name in sorted(variables)]
        for name in names:
            if inputs[name] is not None:
                keywords.append(ast.keyword(name, load(name)))
            elif name not in definitions and (value := self._of_notebook(name, group, body)) is not None:
                keywords.append(ast.keyword(name, value))
        keywords = self._with_aliases(keywords, group, inputs)
        for each in group:
            if each.seeded:
                keyword = UNLESS_SEEDED if Act.SEEDS in each.effects.acts else GENERATORS
                keywords.append(ast.keyword(keyword, self._helper(partial(_states, each.seeded))))
        if definitions:  # A function is sent and compared with those of its global variables that it names.
            mention = parse_expression(f"lambda: [{', '.join(definitions)}]")
            for part in ast.walk(mention):
                ast.copy_location(part, body[0])
            body = [at(body[0], ast.Expr(mention)), *body]
        code = self._compiled(self._with_awaits(body, group), "workflow")
        block = _Block(title, code, outputs, definitions, functions)
        return ast.Call(load(SENT_FUNCTION), [self._helper(block.function)], keywords)

    def _with_awaits(self, body: list[ast.stmt], group: Sequence[Statement]) -> list[ast.stmt]:
        """Return the body of a block in which the call of an async function gives its result, as its step would."""
        lines = [each.node for each in group if self._flow.calls_async(each)]
        awaited = {position_of(getattr(*call_place(node))) for node in lines if isinstance(node, ast.Assign | ast.Expr)}
        calls = [each for node in body for each in ast.walk(node) if isinstance(each, ast.Call)] if awaited else []
        run = ast.Attribute(ast.Call(load("__import__"), [ast.Constant("asyncio")], []), "run", ast.Load())
        replaced: dict[ast.AST, ast.AST] = {
            call: at(call, ast.Call(copied_tree(run), [copied_tree(call)], []))
            for call in calls
            if position_of(call) in awaited
        }
        return copied_tree(body, replaced) if replaced else body

    def _is_definition(self, name: str) -> bool:
        """Whether a name is a module, or a function or class of the cell. These travel with the code of a block."""
        is_module = name not in self._flow.made_here and type(self._namespace.get(name)) is ModuleType
        return is_module or self._is_of_cell(name)

    def _of_notebook(self, name: str, group: Sequence[Statement], body: list[ast.stmt]) -> ast.expr | None:
        """Return the argument of a block for a name that is no result. None: the block needs none."""
        if any(name in each.detached for each in group):
            return self._helper(partial(_detached_variable, name))
        if name in self._flow.made_here:
            return self._argument(name, body)
        if name in self._namespace:
            is_builtin_display = name == "display" and self._namespace[name] is vars(builtins).get(name)
            return None if is_builtin_display else self._argument(name, body)
        if hasattr(builtins, name) or _may_assign_first(group, name):
            return None
        self.cell.undefined.add(name)
        # Its evaluation in the notebook reports it, before anything runs.
        uses = [each.effects.reads.get(name) for each in group if _is_straight(each.node)]
        return next((at(use, load(name)) for use in uses if isinstance(use, ast.Name)), None)

    def _with_aliases(
        self, keywords: list[ast.keyword], group: Sequence[Statement], inputs: Mapping[str, Version | None]
    ) -> list[ast.keyword]:
        """Put the variables of the notebook into one argument if a block changes one, as they may share objects."""
        given = [each for each in keywords if isinstance(each.value, ast.Name) and not inputs.get(each.value.id, True)]
        given = [each for each in given if type(self._namespace.get(each.arg or "")) not in (FunctionType, type)]
        if len(given) < 2 or not any(each.arg in statement.changed for each in given for statement in group):
            return keywords
        together = ast.Dict([ast.Constant(each.arg) for each in given], [each.value for each in given])
        return [*(each for each in keywords if each not in given), ast.keyword(ALIASES, together)]

    def _argument(self, name: str, body: list[ast.stmt]) -> ast.expr:
        """Return the expression for a variable of the notebook. Of an earlier run, only the results are sent."""
        if name in self._flow.made_here and name not in self._flow.made_here[name].effects.certain:
            return self._helper(lambda scope: scope.get(name, Missing()))  # Its branch may not have run.
        if not type(self._namespace.get(name)).__module__.startswith("mpreg_lab.") or name in self._flow.made_here:
            return load(name)
        items = [each for node in body for each in ast.walk(node) if isinstance(each, ast.Subscript)]
        items = [each for each in items if ast.unparse(each.value) == name and isinstance(each.slice, ast.Constant)]
        return ast.Dict([each.slice for each in items], [*copied_tree(items)]) if items else load(name)

    def _compiled(self, body: list[ast.stmt], kind: str) -> CodeType:
        futures = [each.node for each in self._flow.here if getattr(each.node, "module", "") == "__future__"]
        module = ast.Module([*futures, *body], [])
        # Flags are part of cache keys, so code without annotations does not get this one.
        is_deferred = self._source.defers_annotations and any(map(_has_annotation, ast.walk(module)))
        flags = __future__.annotations.compiler_flag if is_deferred else 0
        return self._source.compiled(module.body, kind, flags)

    def _helper(self, make: Callable[[Scope], object]) -> ast.expr:
        name = f"<helper {len(self.cell.helpers)}>"
        self.cell.helpers[name] = make
        return load(name)

    def _is_of_cell(self, name: str) -> bool:
        """Whether a name is an import, a function or a class of the cell."""
        maker = self._flow.made_here.get(name)
        if maker is None or isinstance(maker.node, ast.Assign):
            return maker is not None and isinstance(getattr(maker.node, "value", None), ast.Lambda)
        return isinstance(maker.node, ast.Import | ast.ImportFrom) or hasattr(maker.node, "decorator_list")

    def _title(self, group: Sequence[Statement]) -> str:
        first = group[0].node
        text = ast.unparse(first).partition("\n")[0]
        if hasattr(first, "body"):
            text = self._source.lines[first.lineno - 1].partition("  #")[0].strip()
        # The step that lists the items of a fan-out begins with "for", and a fan-out's member ends with an index.
        return f"({text} …)" if len(group) > 1 or not isinstance(first, ast.Assert) else text

    def _free_name(self, text: str, others: Iterable[str]) -> StepName:
        taken = ChainMap[str, Any](dict.fromkeys(others), self._kinds)
        return free_name(f"({text})" if text.isidentifier() else text, taken)


def _inputs_of_item(fan_out: Statement, item: ast.expr) -> dict[str, Version | None]:
    """Return the inputs of a fan-out, without those that only its loops use."""
    of_loops = {name.id for name in free_names(fan_out.node)}
    of_loops -= {name.id for name in free_names(item)} | fan_out.late
    return {name: version for name, version in fan_out.inputs.items() if name not in of_loops}


def _is_for_output(group: Sequence[Statement]) -> bool:
    """Whether statements are there for what they show. That can depend on settings that are not in the cache key."""
    if any(Act.PLOTS in each.effects.own_acts for each in group):
        return True
    if all(Act.RUNS_ALONE in each.effects.own_acts and not hasattr(each.node, "body") for each in group):
        return True  # It reads the clock.
    loops = [node for each in group for node in ast.walk(each.node) if isinstance(node, ast.For)]
    results = {name for each in group for name in each.outputs}.difference(*[names_in(loop.target) for loop in loops])
    return any(Act.PRINTS in each.effects.own_acts for each in group) and not results


def _may_assign_first(group: Sequence[Statement], name: str) -> bool:
    """Whether a statement such as `if` can give a name its value before others need it."""
    return any(name in each.effects.assigns and not _is_straight(each.node) for each in group)


def _is_straight(node: ast.stmt) -> bool:
    """Whether a statement evaluates all its names."""
    lazy = ast.IfExp | ast.BoolOp | ast.Lambda | ast.NamedExpr
    return isinstance(node, ast.Assign | ast.AugAssign | ast.Expr) and not any(
        isinstance(each, lazy) for each in ast.walk(node)
    )


def _has_annotation(node: ast.AST) -> bool:
    return bool(getattr(node, "annotation", None) or getattr(node, "returns", None))


def _detached_variable(name: str, scope: Scope) -> object:
    return detached(scope[name])


def _states(modules: Collection[str], _: Scope) -> object:
    return generator_states(modules)
