"""The notation of %%mpreg_workflow cells: `parse` reads a text, and `Draft.build` evaluates it to create the steps.

`translation.py` turns Python into lines of the notation, `statements.py` turns these into assignments, and
`syntax.py` parses each assignment.
"""

from __future__ import annotations

import ast
import dataclasses
import difflib
import operator
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property, partial
from itertools import chain, islice
from pkgutil import resolve_name
from types import CodeType, MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import msgspec

from mpreg_lab.cells.reading.process_uses import ProcessUse
from mpreg_lab.cells.reading.scopes import free_names, root_of
from mpreg_lab.cells.reading.seeds import seeded_in
from mpreg_lab.cells.reading.trees import at, copied_tree, load
from mpreg_lab.errors import InvalidStepError, NotationError, RunError, UnserialisableArgumentError
from mpreg_lab.types import ATOMS, FunctionName, StepName
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.values.packing.blame import is_serialisable
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.growth import step_after
from mpreg_lab.workflow.model import (
    EACH,
    FanOut,
    Group,
    GrowingWorkflow,
    Ref,
    ReferenceKeyError,
    Step,
    Workflow,
    substitute,
    wrong_field,
)
from mpreg_lab.workflow.parameters import parameters_of, step_with
from mpreg_lab.workflow.plan import SENT_FUNCTION, is_expression, named_function, with_sent_function
from mpreg_lab.workflow.steps.attributes import look_up
from mpreg_lab.workflow.steps.blocks import VALUE, Missing, body_of, with_globals
from mpreg_lab.workflow.steps.containers import TemporaryList, find
from mpreg_lab.workflow.steps.limits import MAX_STEPS
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.stand_ins import TooManyStepsError, failing_with
from mpreg_lab.workflow.steps.step_options import STEP_OPTIONS

from .advice import advice_for
from .captions import Evaluated, captions
from .early_values import EarlyValues, Replacements
from .export import GATE, described_cell
from .export import to_notation as to_notation
from .joined_items import joined_items
from .outcome import Outcome
from .passing import is_only_passed
from .resuming import OF_ITEMS, can_leave_to_notebook
from .set_orders import SetOrders
from .statements import free_name, items_of
from .syntax import (
    EARLY,
    INNER_STEP,
    ITEM,
    ITEMS,
    KNOWN,
    ONCE,
    PART,
    PLACED_STEP,
    WITH_ITEMS,
    ZIP,
    Line,
    Source,
    show_source,
)
from .syntax import format_error as format_error
from .translation import Cell, translate
from .views import views_of

MAX_FAN_OUT = MAX_STEPS
"""The maximum number of steps of a fan-out. An infinite iterable causes an error instead of an endless loop."""
MOST_ITEMS = 50 * MAX_STEPS
"""The maximum number of items that the notebook reads for a comprehension which then becomes one step."""

BUILT_INTO_NODES = ("echo", "echos")
_ALL_VARIABLES = compile("(lambda: 0).__globals__", "<variables>", "eval")

Evaluate = Callable[[CodeType, Mapping[str, object]], object]
"""Evaluates code in the notebook. The names in the mapping take precedence, also in nested functions.

The code also uses the function WITH_ITEMS, which returns the variable itself, or references to its items."""

Prepare = Callable[[Line, Callable[[], dict[str, Any]]], Mapping[str, object]]
"""May change a line just before it is evaluated, and returns further names for its code.

It receives a function that returns the variables of the line, with references in place of results."""

Around = Callable[[ast.stmt], AbstractContextManager[object]]
"""Returns the context in which the notebook runs a statement that needs it, or a statement above such a one."""

OUTERMOST, INNER = "<outermost>", "<inner>"


class ItemReader(Protocol):
    """Reads the items of one fan-out, so that each has the state of its turn. See `engine.items.fan_outs`."""

    def outermost(self, items: Iterable[Any]) -> Iterable[Any]: ...
    def inner(self, items: Iterable[Any]) -> Iterable[Any]: ...
    def calls(self, calls: Iterator[Any], most: int, *, may_stop: bool) -> list[Any] | str: ...
    def from_the_start(self, error: Exception | None = None) -> Iterator[Any] | None: ...


NewReader = Callable[[Any, Iterable[Any]], ItemReader]
"""Receives the function of a fan-out, and the values of the variables in its call."""


class Script(msgspec.Struct, frozen=True):
    """A workflow and the lines on which its steps are defined.

    Attributes:
        workflow: The workflow. It is a GrowingWorkflow if a fan-out iterates over a result.
        lines: The line of each step, from 1. Members of a fan-out have the line of the fan-out.
        outcome: Where the final values of the variables are.
        evaluated: The lines of the notation.
        scope: The variables with which the notebook has run its statements.
    """

    workflow: Workflow
    lines: dict[StepName, int]
    outcome: Outcome = msgspec.field(default_factory=Outcome)
    evaluated: tuple[Evaluated, ...] = ()
    scope: dict[str, Any] = {}


class Nested(NamedTuple):
    """A call inside the arguments of a step.

    Attributes:
        function: The name of the function, such as `score` or `pkg.score`.
        root: The first part of the name, which must exist in the notebook.
        line: The line number, from 1.
        text: The source code of the call.
        node: Its syntax tree.
    """

    function: str
    root: str
    line: int
    text: str
    node: ast.Call


class Draft:
    """A parsed and validated text whose expressions have not been evaluated.

    Attributes:
        names: The steps and fan-outs in the order of the text, with their lines, from 1.
        free_names: All other names except functions. They must exist in the notebook or be built-in.
        taken: The names that the latest build has given to steps. Those of stages join them.
        undefined: The names that its plain Python uses and the notebook does not have.
        doubts: The advice and the notes about its lines.
    """

    def __init__(self, source: Source, cell: Cell) -> None:
        self.names = {name: line.statement.lineno for name, line in cell.lines.items()}
        self.free_names, self.doubts = frozenset(cell.free_names - {ZIP}), tuple(dict.fromkeys(source.doubts))
        self.undefined = frozenset(cell.undefined)
        self.taken: set[str] = set()
        self._source, self._cell, self._lines = source, cell, cell.lines

    def build(
        self,
        evaluate: Evaluate,
        *,
        retries: int = 0,
        backoff_s: float = 0.0,
        scope: dict[str, Any] | None = None,
        is_dry: bool = False,
        prepare: Prepare | None = None,
        around: Around = nullcontext,
        early: EarlyValues | None = None,
        new_reader: NewReader | None = None,
    ) -> Script:
        """Return the workflow. Evaluates each expression once, in the order of the lines.

        Args:
            evaluate: Evaluates expressions in the notebook.
            retries: The number of retries for steps without `retries(n)`.
            backoff_s: The backoff for these steps.
            scope: Where imports, definitions and constants run. None: in a copy of the notebook's variables.
            is_dry: Whether to refuse a cell that would do its work in the notebook.
            prepare: For `mpreg_lab.stages`.
            around: See `Around`.
            early: Receives what the notebook evaluates. None: the cell cannot go on after its run.
            new_reader: None: the items of fan-outs are listed as they are.

        Raises:
            NotationError: If an expression raises an exception, or its value is invalid.
        """
        defaults = {"retries": retries, "backoff_s": backoff_s} if retries else {}
        evaluation = _Evaluation(self._source, self._cell, evaluate, defaults, prepare, early, new_reader)
        self.taken = evaluation.names
        evaluation.run_first(scope, around, is_dry=is_dry)
        evaluation.order_sets()
        evaluation.add_all()
        return evaluation.script()

    def results_before(self, line: int) -> list[str]:
        """Return the variables that steps assign, and that plain Python may have assigned before an error in a line."""
        names: list[str] = []
        for each in self._cell.flow.steps:
            node = each.written.loop or each.node
            is_compound = hasattr(node, "body")
            if (node.lineno <= line) if is_compound else ((node.end_lineno or node.lineno) < line):
                names += filter(str.isidentifier, [*each.effects.assigns, *each.changed])
        return list(dict.fromkeys(names))

    def translation(self) -> tuple[Source, Cell]:
        """Return the text and its lines."""
        return self._source, self._cell

    @property
    def is_notation(self) -> bool:
        """See `Cell`."""
        return self._cell.is_notation

    def only_passes(self, name: str, *, is_list: bool) -> bool:
        """See `is_only_passed`."""
        return is_only_passed(self._cell, name, is_list=is_list)

    def captions(self, script: Script, namespace: Mapping[str, object]) -> dict[str, CellLine]:
        """Return what each step and fan-out from `build` is in the text."""
        return captions(self._source, namespace, self._cell.flow, script.evaluated)

    @property
    def is_empty(self) -> bool:
        """Whether the text has no statement."""
        return not (self._lines or self._cell.first or self._cell.returned)

    def nested(self, *, repeated: bool = False) -> Iterator[Nested]:
        """Yield the calls inside arguments, which run in the notebook, in the order of the lines.

        Args:
            repeated: Whether to yield only those that are made for each step of a fan-out.
        """
        for line in self._lines.values():
            for call in line.local_calls if line.is_group or not repeated else ():
                function = ast.unparse(call.func)
                root = ast.unparse(root_of(call.func))
                yield Nested(function, root, call.lineno, self._source.segment(call), call)

    def code_in_notebook(self) -> str:
        """Return the code that `build` runs: its statements, the calls in arguments, and the loops of fan-outs."""
        return "\n".join(map(ast.unparse, self.nodes_in_notebook()))

    def nodes_in_notebook(self) -> list[ast.AST]:
        """Return the syntax of that code."""
        nodes: list[ast.AST] = [statement.node for statement, _ in self._cell.first]
        for line in self._lines.values():
            loops = [part for part in ast.walk(line.statement) if line.is_group and isinstance(part, ast.comprehension)]
            nodes += [*line.local_calls, *loops]
        return nodes

    def advice(self, call: Nested, namespace: Mapping[str, object] = MappingProxyType({})) -> tuple[str, ...]:
        """Return the lines to write so that a call becomes a separate step. Empty: none would give the same result."""
        lines = advice_for(self._source, call.node, namespace)
        return lines if _is_valid("\n".join(lines)) else ()

    def __repr__(self) -> str:
        return f"Draft({', '.join(self.names)})"


def parse(
    text: str,
    namespace: Mapping[str, object] = MappingProxyType({}),
    *,
    assigns: bool = False,
    earlier: Collection[str] = (),
    unsendable: Callable[[object, bool], bool] | None = None,
    process_needs: Callable[[Cell], dict[int, ProcessUse]] | None = None,
    stays: str = "",
    defers_annotations: bool = False,
    seeded: tuple[str, ...] | None = None,
    has_stages: bool = False,
    may_be_cached: bool = True,
    is_placed: Callable[[str], bool] | None = None,
    needs_notebook: Callable[[str], bool] | None = None,
    ignores_options: bool = False,
    replacements: Replacements = Replacements(),  # noqa: B008  # A tuple.
    whole_lines: Collection[int] = (),
    on_threads: bool = False,
    are_independent: bool = False,
) -> Draft:
    """Parse the text of a cell without evaluating it.

    Args:
        namespace: The variables of the notebook.
        assigns: Whether the variables of the cell are used after it, so that each change in place counts.
        earlier: The names in `namespace` that are from earlier workflow cells, so that no cluster finds them by name.
        unsendable: See `Rules`. Lines that use such a value run in the notebook.
        process_needs: Returns why the lines of a translation must run in the notebook after all.
        stays: Why all statements must run in the notebook. Empty: they need not.
        defers_annotations, has_stages, may_be_cached, is_placed, needs_notebook: See `Source`.
        replacements, whole_lines, on_threads, are_independent: See `Source` too.
        ignores_options: Whether to find out what needs the notebook if no line has options. Do not build the result.
        seeded: See `Source`. None: no magic has observed them, so the history in `namespace` is the hint.

    Raises:
        NotationError: If a line is invalid. Reports the first invalid line.
    """
    source = Source(text, namespace)
    source.defers_annotations, source.has_stages = defers_annotations, has_stages
    source.may_be_cached, source.is_placed = may_be_cached, is_placed
    source.needs_notebook = needs_notebook
    source.replacements = replacements
    source.whole_lines = whole_lines
    source.on_threads, source.are_independent = on_threads, are_independent
    if seeded is None and type(history := namespace.get("In")) is list:
        seeded = seeded_in(history, namespace)
    source.seeded = seeded or ()
    try:
        cell = translate(
            source,
            namespace,
            assigns=assigns,
            earlier=earlier,
            unsendable=unsendable,
            process_needs=process_needs,
            stays=stays,
            ignores_options=ignores_options,
        )
        return Draft(source, cell)
    except SyntaxError as exc:
        raise source.syntax_error(exc) from exc
    except (RecursionError, MemoryError) as exc:
        raise source.too_deep() from exc


def _is_valid(text: str) -> bool:
    try:
        return parse(text).is_notation
    except NotationError:
        return False


if not TYPE_CHECKING:  # Type checkers would accept any name of a module with `__getattr__`.

    def __getattr__(name: str) -> Any:
        """Find `parse_workflow`, which stored pickles name here. It is of a higher level, so only they may do so."""
        if name != "parse_workflow":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return resolve_name(f"mpreg_lab:{name}")


# --- evaluation ---


class _InnerStep(NamedTuple):
    """An expression in an argument that uses results, so that it is a step of its own.

    Attributes:
        text: The source code.
        function: The name of the function to call, or a function that evaluates the expression.
        args, kwargs: Its arguments.
        here: If it calls a placed function and uses no result: returns the function, so that the notebook can call it.
    """

    text: str
    function: str | Callable[..., object]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    here: Callable[[], Any] | None = None


class _UnknownValueError(Exception):
    """An expression uses a result, but must be known before the run. The message is complete."""


def _inner_step(text: str, function: str | Callable[..., object], /, *args: Any, **kwargs: Any) -> object:
    """Return a step, or the value of the expression if no loop variable in it represents a result."""
    if not isinstance(function, str) and not _uses_results(args):
        return function(*args)
    return _InnerStep(text, function, args, kwargs)


def _placed_step(
    stays: dict[int, tuple[object, bool]],
    here: Callable[[], Any] | None,
    text: str,
    function: str | Callable[..., object],
    /,
    *args: Any,
    **kwargs: Any,
) -> object:
    """Return a step, or the value of the expression if one of its arguments must stay in the notebook.

    Args:
        stays: The arguments that were examined, by their addresses. The steps of a fan-out share their large values.
    """
    values = (*args, *kwargs.values())
    if _uses_results(values) or not all(inner.here for inner in find((values,), _InnerStep)):
        return _InnerStep(text, function, args, kwargs)
    step = _InnerStep(text, function, args, kwargs, here or (lambda: function))
    stays.update({id(value): (value, _must_stay(value)) for value in values if id(value) not in stays})
    return _called_here(step) if any(stays[id(value)][1] for value in values) else step


def _called_here(step: _InnerStep) -> object:
    assert step.here is not None
    args, kwargs = substitute((step.args, step.kwargs), _called_here, _InnerStep)
    return step.here()(*args, **kwargs)


def _must_stay(value: object) -> bool:
    """Whether a value cannot be sent, or is used up by its use, so that a copy is no substitute."""
    kind = type(value)
    if kind in ATOMS or find(((value,),), _InnerStep):
        return False
    if issubclass(kind, Iterator) or is_generator_class(kind):
        return True
    return not is_serialisable(value)


def _part(text: str, reference: Callable[[], object], function: Callable[..., object], /, *args: Any) -> object:
    """Return a reference to a part of a result. If its key is a list or slice, return a step that evaluates it."""
    try:
        return reference()
    except ReferenceKeyError:
        return _InnerStep(text, function, args, {})


def _once() -> Callable[[object, Callable[[], object]], object]:
    """Return a function that returns the same value for each call with the same key."""
    known: dict[object, object] = {}

    def value(key: object, function: Callable[[], object]) -> object:
        if key not in known:
            known[key] = function()
        return known[key]

    return value


def _as_it_is(_span: object, value: object) -> object:
    return value


def _known_value(text: str, function: Callable[..., object], /, *args: Any) -> object:
    """Return the value of an expression that must be known before the run."""
    if _uses_results(args):
        raise _UnknownValueError(
            f"{text} uses the result of a step, which exists only when the workflow runs, "
            "but this value is needed earlier"
        )
    return function(*args)


def _uses_results(values: tuple[Any, ...]) -> bool:
    return bool(find((values,), Ref))


class _Evaluation:
    """Evaluates each line once, and collects the steps.

    Args:
        source: The text.
        cell: Its lines.
        evaluate: Evaluates expressions in the notebook.
        defaults: Options of the steps that do not have the option `retry`.
        prepare, early, new_reader: See `Draft.build`.
    """

    def __init__(
        self,
        source: Source,
        cell: Cell,
        evaluate: Evaluate,
        defaults: Mapping[str, Any],
        prepare: Prepare | None,
        early: EarlyValues | None,
        new_reader: NewReader | None,
    ) -> None:
        self._new_reader = new_reader
        self._left: Ref | None = None
        """The step in place of a loop that the notebook must run. The lines below it wait for their turns too."""
        self._early = early
        self._own_scope: dict[str, Any] = {}
        lines = cell.lines
        self._cell, self._prepare = cell, prepare
        self._outcome = dataclasses.replace(cell.outcome, ran_here=bool(cell.first), doubts=[])
        self._values: dict[str, object] = {}
        self._scope: dict[str, Any] = {}
        self._described = ""
        self._source, self._evaluate, self._defaults = source, evaluate, defaults
        self._known: dict[StepName, object] = {name: Ref(name) for name in lines}
        self._groups: dict[StepName, Group] = {}
        self._sets: SetOrders | None = None
        self._calls = 0
        self.names: set[str] = set(lines)
        self._made = {name: _LineSteps(line) for name, line in lines.items()}

    def run_first(self, scope: dict[str, Any] | None, around: Around, *, is_dry: bool) -> None:
        """Run the statements that belong in the notebook. See `Draft.build`."""
        flow = self._cell.flow
        if is_dry and flow.rules.here:
            message = f"{flow.rules.reason}, so the lines up to this one would really run. Move them to another cell"
            raise self._source.error(flow.here[flow.rules.here - 1].node, message)
        notebook: Any = self._evaluate(_ALL_VARIABLES, {})
        # Functions keep their scope alive. With all variables of the notebook, it would have all earlier runs.
        needed = notebook.keys() - {WITH_ITEMS} if flow.rules.here else flow.needed & notebook.keys()
        names = {"__name__": "__main__"} | {name: notebook[name] for name in needed}
        if scope is None:
            scope = self._own_scope = names
            for name in {name for statement in flow.here for name in statement.detached} - flow.made_here.keys():
                scope[name] = with_globals(scope[name], scope)
        else:
            # A rerun looks for functions, and for their global variables, in the notebook.
            kept = {*flow.latest, *(name for each in flow.steps for name in each.late)}
            kept.update(name for each in flow.here if each.effects.defined for name in each.effects.assigns)
            self._outcome.replaced = {name: scope.get(name, Missing()) for name in flow.made_here.keys() - kept}
            started = flow.made_here.keys() & flow.latest.keys()
            self._outcome.started = {name: scope.get(name, Missing()) for name in started}
            self._outcome.started_at = {name: flow.made_here[name].node.lineno for name in started}
        for statement, code in self._cell.first:
            context = around(statement.node) if statement.position < flow.rules.here else nullcontext()
            with self._blaming(statement.node), context:
                exec(code, scope)  # noqa: S102  # statements that the caller wrote
        self._outcome.last = scope.pop(VALUE, self._outcome.last)
        self._values = {name: scope[name] for name in flow.made_here if name in scope}
        for name in self._values:
            if not name.isidentifier():  # The call in `scores.append(f(x))` has had a line of its own.
                del scope[name]
        self._outcome.values = {name: value for name, value in self._values.items() if name not in flow.latest}
        self._outcome.imported = {
            name for name in self._outcome.values if isinstance(flow.made_here[name].node, ast.Import | ast.ImportFrom)
        }
        names = names | self._values
        if not self._cell.is_notation or any(line.after for line in self._cell.lines.values()):
            used = sorted(self._cell.free_names & names.keys())
            self._described = described_cell(self._source.text, {name: names[name] for name in used})
        self._outcome.views = views_of(flow)
        for view in self._outcome.views:
            view.constants = {name: names[name] for name in view.reads if name in names and name not in flow.latest}
        self._outcome.uses.note_addresses(self._values)
        self._outcome.joined_items = joined_items(flow, names)
        self._scope = names
        self._make_helpers()

    def _make_helpers(self) -> None:
        for name, make in self._cell.helpers.items():
            self._values[name] = make(self._scope)
            if body := body_of(self._values[name]):
                body.__doc__ = self._described

    def order_sets(self) -> None:
        """Choose what the lines receive for sets, and refuse one that would pair results with the wrong members."""
        variables: Any = self._evaluate(_ALL_VARIABLES, self._values)
        self._sets = SetOrders(self._cell.groups, self._cell.lines.values(), variables)
        for use in self._sets.of_copies:
            if use.remedy:
                raise self._source.error_at(self._sets.line_of(use), 0, None, f"this line {use.reason}. {use.remedy}")

    def _local(self, line: Line) -> dict[str, object]:
        members = {} if self._sets is None else self._sets.members_for(line)
        return self._values | members | {name: self._known[step] for name, step in line.uses.items()}

    def _variables(self, line: Line) -> dict[str, Any]:
        found: Any = self._evaluate(_ALL_VARIABLES, self._local(line))
        return dict(found)

    def add_all(self) -> None:
        """Evaluate the lines.

        Raises:
            NotationError: If an expression raises an exception, or its value is invalid.
        """
        done: dict[StepName, _LineSteps] = {}
        todo = list(reversed(self._cell.lines.values()))
        while todo:
            line = todo.pop()
            made = done[line.name] = self._add_line(self._made[line.name])
            if made.line is line.whole:
                # The later lines were compiled for a list of steps, and it has become one step.
                assert self._cell.with_whole is not None
                self._cell = self._cell.with_whole(line.name)
                todo = [each for each in reversed(self._cell.lines.values()) if each.name not in done]
                self._made = done | {each.name: _LineSteps(each) for each in reversed(todo)}
                self._known |= {each.name: Ref(each.name) for each in todo}
                self.names.update(self._made)
                self._outcome.results = self._cell.outcome.results
                self._make_helpers()

    def _add_line(self, made: _LineSteps, all_items: object = None) -> _LineSteps:
        """Evaluate a line, and return its steps or those of its `whole`."""
        line = made.line
        if self._left is not None:
            return self._leave(made, "")
        local: dict[str, object] = {
            INNER_STEP: _inner_step,
            PLACED_STEP: partial(_placed_step, {}),
            PART: _part,
            KNOWN: _known_value,
            ONCE: _once(),
            EARLY: _as_it_is if self._early is None else self._early.note_argument,
            ZIP: zip,
        }
        local |= self._local(line) | {ITEMS: all_items}
        if self._prepare is not None:
            local |= self._prepare(line, partial(self._variables, line))
        with self._blaming(line.statement, line.options):
            if line.items is not None:
                made.items = line.items if isinstance(line.items, str) else self._items(made, line.items, local)
                item, count = Ref(made.items, (EACH,)), len(line.variables)
                local[ITEM] = (item,) if count == 1 else tuple([item[i] for i in range(count)])
            value, calls = self._calls_of(line, local)
            if isinstance(calls, str):
                return self._leave(made, calls)
            total = self._calls + len(self._made) + len(calls) * (1 + line.inner_steps)
            if line.whole is not None and line.is_group and total > MAX_STEPS:
                all_items = [values[0] if len(values) == 1 else values for values, _ in chain(calls, value)]
            elif self._early is not None and len(calls) > MAX_FAN_OUT and not line.options:
                calls += islice(value, MOST_ITEMS)
        if line.whole is not None and all_items is not None:
            return self._add_line(_LineSteps(line.whole), all_items)
        if line.whole is not None and made.items is not None:
            made.whole = self._add_line(_LineSteps(line.whole), Ref(made.items)).steps[0]
        if self._early is not None and line.is_group:
            self._early.note_items(line.statement.value, list(line.variables), [values for values, _ in calls])
        count = len(calls) if line.items is None else 0
        if len(calls) > MAX_FAN_OUT or self._calls + count > MAX_STEPS:
            return self._add_stand_in(made, len(calls))
        self._calls += count
        if line.is_group:
            made.groups[line.name] = []
        for position, (_, (args, mappings, options)) in enumerate(calls):
            made.position = position if line.is_group else None
            made.seen.clear()
            kwargs = self._merged(line, mappings)
            if line.inner_steps:
                args, kwargs = substitute((args, kwargs), partial(self._inner, made), _InnerStep)
            if line.is_expression:
                self._describe(args[0], line.text, line)
            self._add(made, line.name, line.function, args, kwargs, options)
        if line.is_group:
            columns = dict(zip(line.variables, zip(*(values for values, _ in calls), strict=True), strict=False))
            parameters = parameters_of(columns, self._groups.values())
            for name, steps in made.groups.items():
                self._groups[name] = Group(name, steps, parameters if len(steps) == len(calls) else {})
            self._known[line.name] = _Members(self._groups[line.name])
        if line.key_variables is not None:
            items = Ref(made.items) if made.items is not None else [_item(line, values) for values, _ in calls]
            self._known[items_of(line.name)] = items
        return made

    def _calls_of(self, line: Line, local: Mapping[str, object]) -> tuple[Any, list[Any] | str]:
        """Return the value of a line, and its first calls. Or else why the notebook must run its loop."""
        if not line.is_group or self._new_reader is None or not isinstance(line.expression, ast.GeneratorExp):
            value: Any = self._evaluate(line.code, local)
            return value, list(islice(value, MAX_FAN_OUT + 1)) if line.is_group else [((), value)]
        variables = self._variables(line)
        used = {name.id for name in free_names(line.expression.elt)} - line.variables.keys()
        reader = self._new_reader(look_up(line.function, variables), [variables.get(name) for name in used])
        del variables
        iterables = [loop.iter for loop in line.expression.generators]
        read: dict[ast.AST, ast.AST] = {
            each: at(each, ast.Call(load(INNER if position else OUTERMOST), [each], []))
            for position, each in enumerate(iterables)
        }
        expression = ast.fix_missing_locations(ast.Expression(copied_tree(line.expression, read)))
        code = compile(expression, line.code.co_filename, "eval", dont_inherit=True)
        value = self._evaluate(code, {**local, OUTERMOST: reader.outermost, INNER: reader.inner})
        groups = () if line.group is None else (line.group,)
        may_stop = bool(self._early and groups and not line.options)
        may_stop = may_stop and not any(name.id in line.uses for name in free_names(iterables[0]))
        may_stop = may_stop and can_leave_to_notebook(self._outcome.uses, groups)
        try:
            calls = reader.calls(value, MAX_FAN_OUT + 1, may_stop=may_stop)
            again = reader.from_the_start() if isinstance(calls, str) else None
        except Exception as error:
            # As in Python, the items before the exception have their work done.
            is_of_user = not isinstance(error, RunError)
            if not (may_stop and is_of_user and not line.local_calls and (again := reader.from_the_start(error))):
                raise
            calls = f"raises {type(error).__name__}"
        if again is not None and self._early is not None:
            self._early.note_loop(line.statement.value, iterables[0], again)
        return value, calls

    def _leave(self, made: _LineSteps, cause: str) -> _LineSteps:
        """Add a failing step for a loop that the notebook must run, or for a line below it."""
        line = made.line
        error = UnserialisableArgumentError(f"{OF_ITEMS} {cause}", step=line.name)
        function = failing_with(error, line.text)
        needs = () if self._left is None else (self._left,)
        step = self._add(made, line.name, SENT_FUNCTION, (function, *needs), {}, {"cache": False})
        self._left = self._left or step
        return made

    def _add_stand_in(self, made: _LineSteps, count: int) -> _LineSteps:
        """Add a failing step for a fan-out with too many items. The cell makes it one step of its next run.

        Raises:
            NotationError: If the cell cannot do that.
        """
        line = made.line
        if count > MAX_FAN_OUT:
            message = f"{line.name!r} would have more than {MAX_FAN_OUT:,} steps. Do more work in each step"
        else:
            message = f"with {line.name!r}, the workflow has more than {MAX_STEPS:,} steps. Split it into several"
        if self._early is None or line.options or not line.is_group or count > MOST_ITEMS:
            raise self._source.error(line.statement.value, message, step=line.name)
        made.position = 0
        function = failing_with(TooManyStepsError(message, step=line.name), line.text)
        step = self._add(made, line.name, SENT_FUNCTION, (function,), {}, {"cache": False}).step
        self._groups[line.name] = Group(line.name, [step], {})
        self._known[line.name] = _Members(Group(line.name, [step], {}), count)
        self._known[items_of(line.name)] = []
        return made

    def script(self) -> Script:
        """Return the workflow with the steps of all lines, in the order of the text."""
        lines = self._made.values()
        steps = tuple([step for made in lines for step in made.steps])
        groups = tuple([self._groups[name] for made in lines for name in made.groups])
        fan_outs = tuple([fan_out for made in lines for fan_out in made.fan_outs])
        self._outcome.uses.groups = {
            name: made.line.group
            for made in lines
            for name in (made.line.name, *made.inner.values(), *([made.items] if made.has_own_items else []))
            if made.line.group is not None and name is not None
        }
        returned = self._cell.returned
        returns = self._unused() if returned is None else self._returns(returned)
        numbers = {
            step.name: made.line.statement.lineno
            for made in lines
            for step in (*made.steps, *(fan_out.step for fan_out in made.fan_outs))
        }
        workflow = Workflow(steps, returns, groups)
        if fan_outs:
            workflow = GrowingWorkflow(steps, returns, groups, fan_outs=fan_outs)
        return Script(workflow, numbers, self._outcome, tuple([made.evaluated() for made in lines]), self._own_scope)

    # --- steps ---

    def _items(self, made: _LineSteps, code: CodeType, local: Mapping[str, object]) -> StepName:
        """Add the step whose result is the list of items of a fan-out, and return its name."""
        values: Any = self._evaluate(code, local)
        self._describe(values[0], made.line.loops, made.line)
        name = self._free_name(made.line.loops)
        self._add(made, name, SENT_FUNCTION, values, {}, {})
        return name

    def _inner(self, made: _LineSteps, inner: _InnerStep) -> Ref:
        """Add the step for an expression in an argument, and return a reference to it."""
        made.seen[inner.text] += 1
        key = inner.text, made.seen[inner.text]
        if key not in made.inner:
            made.inner[key] = self._free_name(inner.text)
        args, kwargs = substitute((inner.args, inner.kwargs), partial(self._inner, made), _InnerStep)
        function = inner.function
        if not isinstance(function, str):
            self._describe(function, inner.text, made.line)
            function, args = SENT_FUNCTION, (function, *args)
        return self._add(made, made.inner[key], FunctionName(function), args, kwargs, {})

    def _describe(self, function: Callable[..., object], text: str, line: Line) -> None:
        """Store the source code of an expression in its function, which is sent to nodes."""
        function.__name__, function.__doc__ = text, self._described or self._source.only(line.statement)
        show_source(function)

    def _free_name(self, text: str) -> StepName:
        name = free_name(text, self.names)
        self.names.add(name)
        return name

    def _merged(self, line: Line, mappings: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
        kwargs: dict[str, Any] = {}
        for mapping in mappings:
            for key in mapping.keys() & kwargs.keys():
                raise self._source.error(line.statement.value, f"the argument {key!r} is given twice", step=line.name)
            kwargs |= mapping
        return kwargs

    @cached_property
    def _namesakes(self) -> dict[str, Callable[..., Any]]:
        """The user's functions that steps cannot call by name, because each node has a function of that name."""
        names: Any = self._evaluate(_ALL_VARIABLES, self._values)
        return {name: named_function(name, names[name]) for name in BUILT_INTO_NODES if callable(names.get(name))}

    def _add(
        self,
        made: _LineSteps,
        name: StepName,
        function: FunctionName,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        options: dict[str, Any],
    ) -> Ref:
        """Add a step, and return a reference to it."""
        line = made.line
        if made.position is not None:
            group = made.groups.setdefault(name, [])
            name = StepName(f"{name}[{made.position}]")
            group.append(name)
        defaults = {} if "retries" in line.options else self._defaults
        if line.after:
            outdates = any(wait.outdates for wait in line.waits)
            options = {**options, "after": self._ends(line.after), "outdated_by_after": outdates}
        is_output = line.always_runs and "cache" not in options and line_of(name) == line_of(line.name)
        if options.get("cache") is False or is_output:
            options = {**options, "always_run": True}
        try:
            step = Step(name, function, args, kwargs, **{**defaults, **options})
        except (InvalidStepError, TypeError) as exc:  # TypeError: resources that cannot be iterated
            invalid = isinstance(exc, InvalidStepError)
            message = str(exc) if invalid else f"step {name!r}: resources must be names of resources"
            field, demand = wrong_field(exc) or ("", "")
            if field in line.options:
                message = f"step {name!r}: {line.written.get(field, field)} takes {demand}"
            raise self._source.error(line.options.get(field, line.statement.value), message, step=name) from exc
        if function in BUILT_INTO_NODES and function in self._namesakes:
            step = with_sent_function(step, self._namesakes[function])
        is_in_turn = line.in_turn and line_of(name) == line.name
        if made.items is None:
            if is_in_turn and made.position:
                step = step_after(step, StepName(f"{line.name}[{made.position - 1}]"))
            made.steps.append(step)
            return Ref(name)
        made.fan_outs.append(FanOut(step, made.items, line.loops, made.whole, name if is_in_turn else None))
        return Ref(name, (EACH,))

    def _ends(self, names: Sequence[StepName]) -> list[StepName]:
        """Return the names with those of its steps in place of each fan-out whose length is known."""
        return [step for name in names for step in (self._groups[name].steps if name in self._groups else [name])]

    def _unused(self) -> tuple[StepName, ...] | None:
        """Return the results that no line uses, if they are not simply those of the last steps."""
        lines = self._cell.lines
        if not any(line.after for line in lines.values()):
            return None
        used = {step for line in lines.values() for step in line.uses.values()}
        return tuple([name for name in lines if name not in used and not name.startswith(("assert ", GATE))])

    def _returns(self, returned: Line) -> tuple[StepName, ...]:
        with self._blaming(returned.statement):
            found: Any = self._evaluate(returned.code, self._local(returned))
            names = [each.name if isinstance(each, _Members) else each.step for each in found]
        last, value = list(map(Ref, names)), returned.statement.value
        if isinstance(value, ast.Tuple):
            self._outcome.last = tuple(last)
        else:
            self._outcome.last = last if isinstance(value, ast.List) else last[0]
        return tuple(dict.fromkeys(names))

    # --- errors ---

    @contextmanager
    def _blaming(self, node: ast.stmt | ast.expr, options: Mapping[str, ast.expr] | None = None) -> Iterator[None]:
        """Convert exceptions of the notebook's code to a NotationError at the expression that raised them."""
        try:
            yield
        except Exception as exc:  # The notebook's code may raise any exception.
            raise self._raised(exc, node, options or {}) from exc

    def _raised(self, exc: Exception, node: ast.stmt | ast.expr, options: Mapping[str, ast.expr]) -> NotationError:
        place, frames = None, exc.__traceback__
        while frames:
            # A lambda from another cell has different globals.
            frame = frames.tb_frame
            is_of_text = is_expression(frame.f_code) or frame.f_code.co_filename.startswith("<cell ")
            if is_of_text and (not place or frame.f_globals is place.tb_frame.f_globals):
                place = frames
            frames = frames.tb_next
        text = " ".join(str(exc).split())
        if isinstance(exc, _UnknownValueError):
            return self._source.error(node, str(exc))
        message = f"this raised {type(exc).__name__}{': ' if text else ''}{text:.300}"
        if not place:
            return self._source.error(node, message)
        step = None
        name = exc.name if isinstance(exc, NameError) and not place.tb_next else None
        assigned_in = self._outcome.names.get(name or "", 0)
        if assigned_in == node.lineno:
            step = name
            message = f"step {step!r} refers to itself: neither the notebook nor a line above assigns {step!r}"
        elif assigned_in > node.lineno:
            message += f". Line {assigned_in} assigns it: move that line above this one"
        elif name:
            near = self._near(name, [*place.tb_frame.f_globals, *place.tb_frame.f_locals])
            message = " ".join(filter(None, [f"{message}.", near, _quotes(name, options)])).removesuffix(".")
        positions = list(place.tb_frame.f_code.co_positions())[place.tb_lasti // 2]
        error = self._source.error_inside(node, positions, message)
        error.step = step
        return error

    def _near(self, name: str, known: Sequence[str]) -> str:
        """Return a hint for a name that does not exist in the notebook."""
        near = difflib.get_close_matches(
            name, [*(n for n in self._made if n != name), *(n for n in known if not n.startswith("_"))], 1
        )
        return f"Did you mean {'the step ' if near[0] in self._made else ''}{near[0]!r}?" if near else ""


class _LineSteps:
    """The steps of a line.

    Attributes:
        line: The line.
        steps: The steps, in order. They follow the steps for expressions in their arguments.
        fan_outs: The templates of steps, if the line is a fan-out over a result.
        groups: The names of the members, by the name of the fan-out.
        items: The step whose result is the list of items, for a fan-out over a result.
        whole: See `FanOut`.
        inner: The names of the steps for expressions in arguments, by the expression and its number.
        position: The position of the current call in a fan-out whose number of steps is known. None: there is none.
        seen: How often each expression has occurred in the arguments of the current call.
    """

    def __init__(self, line: Line) -> None:
        self.line = line
        self.steps: list[Step] = []
        self.fan_outs: list[FanOut] = []
        self.groups: dict[StepName, list[StepName]] = {}
        self.items: StepName | None = None
        self.whole: Step | None = None
        self.inner: dict[tuple[str, int], StepName] = {}
        self.position: int | None = None
        self.seen = Counter[str]()

    @property
    def has_own_items(self) -> bool:
        """Whether `items` is a step of this line, and not another fan-out."""
        return not isinstance(self.line.items, str)

    def evaluated(self) -> Evaluated:
        """Return what views need to know about the line."""
        steps = [fan_out.step for fan_out in self.fan_outs] or self.steps
        arguments = {str(name): code for (code, _), name in self.inner.items()}
        items = self.items if self.has_own_items else None
        return Evaluated(self.line, steps[-1] if steps else None, arguments, items)


def _item(line: Line, values: Sequence[object]) -> object:
    """Return the values of the loop variables for one entry of a dict. Those that its key does not use are None."""
    used = line.key_variables or ()
    item = tuple([value if name in used else None for name, value in zip(line.variables, values, strict=True)])
    return item[0] if len(item) == 1 else item


def _quotes(name: str, options: Mapping[str, ast.expr]) -> str:
    """Return a hint for missing quotation marks, as in `@ gpu` and `| node(worker)`."""
    strings = {option.value.field: option.value.placeholder for option in STEP_OPTIONS.values() if option.takes_string}
    for option, placeholder in strings.items():
        if any(isinstance(part, ast.Name) and part.id == name for part in _names_in(options.get(option))):
            kind = placeholder.strip('"')
            return f'A {kind} is a string: "{name}"'
    return ""


def _names_in(option: ast.expr | None) -> Sequence[ast.AST]:
    """Return the direct values of an option, without the operands of expressions."""
    return option.elts if isinstance(option, (ast.Tuple, ast.List, ast.Set)) else [option] if option else []


class _Members(TemporaryList):
    """The value of the name of a fan-out while expressions are evaluated."""

    def __init__(self, group: Group, repeats: int = 1) -> None:
        super().__init__([*map(Ref, group.steps)] * repeats)
        self._group, self.name = group, group.name

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return list(self)[index]
        if isinstance(index, (str, tuple)):
            return Ref(step_with(self._group, index if isinstance(index, tuple) else (index,)))
        count = len(self)
        if not hasattr(index, "__index__"):
            raise TypeError(f"{self.name!r} is a list of steps: the index must be an int, not {type(index).__name__}")
        position = operator.index(index)
        if not -count <= position < count:
            raise IndexError(f"{self.name!r} has {count} step{'' if count == 1 else 's'}, but no index {position}")
        return super().__getitem__(position)
