"""Turns the text of a cell into the work of a load test, in which each request is an execution of its own."""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, redirect_stdout, suppress
from functools import partial
from io import StringIO
from types import CodeType
from typing import Any, Self

from mpreg_lab import terminal
from mpreg_lab.cells.reading.carried_state import CarriedState
from mpreg_lab.errors import InvalidLoadError, MagicError, MpregError, NotationError
from mpreg_lab.load.each import Turns
from mpreg_lab.load.plan import LoadPlan
from mpreg_lab.load.requests import Place, Rebuilt, Varied
from mpreg_lab.notebook.clusters import AnyCluster, Notebook
from mpreg_lab.notebook.workflow.building import BuiltWorkflow, build
from mpreg_lab.notebook.workflow.options import WorkflowOptions
from mpreg_lab.notebook.workflow.reading import WorkflowCell, read_quietly, say_doubts
from mpreg_lab.support.global_generators import seeded_by_name
from mpreg_lab.workflow.model import Workflow

from .load_data import MAGIC, arguments_with, names_in
from .load_state import advanced, assigned_by, check_order, counted_inside, first_lines, only_takes

CellWork = Workflow | Varied | Rebuilt

_ASSIGN = re.compile(r",? or remove --no-assign\b[^.\n]*|\. Remove --no-assign\b[^.\n]*")
"""The advice of workflow cells about an option that a load test does not have."""
_STEADY = re.compile(
    r"range|len|zip|enumerate|sorted|reversed|list|tuple|set|dict|int|float|str|\w+\.(items|keys|values)"
)
"""Calls that give the same value for the same arguments."""
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def work_of_text(cluster: AnyCluster, text: str, names: Mapping[str, object], turns: Turns, plan: LoadPlan) -> CellWork:
    """Return the work for a text outside of a magic. It has a copy of the variables."""
    text = textwrap.dedent(text).strip("\n")
    if text.startswith("%%"):
        raise InvalidLoadError("the text begins with a magic. Remove that line, and give its options as arguments")
    notebook = Notebook({"cluster": cluster}, terminal.say)
    options = WorkflowOptions(notebook, cluster="cluster", no_assign=True, keep="returned")
    try:
        return Executions(options, text, dict(names), turns).work(plan)[1]
    except NotationError as error:
        if not names:
            error.add_note("To let the text use your functions and variables, add names=globals().")
        raise


class Executions:
    """The executions of a cell, one for each request. As a context, it restores the variables that they assign.

    The notebook evaluates arguments when a request is due, on the thread of the load generator. So requests share
    counters and generators as executions of the cell would.
    """

    def __init__(self, options: WorkflowOptions, text: str, variables: dict[str, Any], turns: Turns) -> None:
        self._options, self._variables, self._turns = options, variables, turns
        self._statements: list[ast.stmt] = []
        with suppress(SyntaxError):  # The reader reports it. As there, the first line is that of the magic.
            self._statements = ast.parse("\n" + text).body
        self._first = first_lines(self._statements, {**variables, **dict.fromkeys(turns.values)})
        check_order(self._statements, self._first, {**variables, **dict.fromkeys(turns.values)})
        self._first_code = compile(ast.Module(self._first, []), "<request>", "exec")
        moved = {line for each in self._first for line in range(each.lineno, (each.end_lineno or 0) + 1)}
        self._text = "\n".join("" if line in moved else each for line, each in enumerate(text.split("\n"), 2))
        self._varied = {*turns.values, *assigned_by(self._first)}
        self._taken_from = {name for each in self._first for name in advanced(each, variables)}
        self._before = {name: variables[name] for name in self._varied if name in variables}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for name in self._varied:
            self._variables.pop(name, None)
        self._variables.update(self._before)

    def work(self, plan: LoadPlan) -> tuple[AnyCluster, CellWork]:
        """Build the first request. Return its cluster, and the work of all."""
        with _failing(0, can_end=False):
            self._begin(0)
        with redirect_stdout(StringIO()) as messages:
            built = self._build(is_first=True)
        used = built.read.mentioned.read.union(*map(names_in, self._first))
        if unused := sorted(self._turns.values.keys() - used):
            raise MagicError(f"{MAGIC}: --each varies {unused[0]!r}, but the cell does not use that name")
        self._refuse_copied_state(built)
        if said := "\n".join([*_ASSIGN.sub("", messages.getvalue()).splitlines(), *self._repeated_seeds()]):
            self._options.notebook.say(said)
        assert built.cluster is not None
        return built.cluster, self._work_like(built, plan)

    def _work_like(self, built: BuiltWorkflow, plan: LoadPlan) -> CellWork:
        draft = built.read.draft
        nodes = [node for node in draft.nodes_in_notebook() if not isinstance(node, _DEFINITIONS)]
        calls = {part for node in nodes for part in ast.walk(node) if isinstance(part, ast.Call)}
        calls = {
            call for call in calls if not _STEADY.fullmatch(ast.unparse(call.func)) or advanced(call, self._variables)
        }
        if not calls and not self._varied:
            return built.workflow
        in_arguments = {part for call in draft.nested() for part in ast.walk(call.node)}
        if calls <= in_arguments and (arguments := arguments_with(self._varied | self._taken_from, built)) is not None:
            whole = ast.Expression(ast.Tuple([each.node for each in arguments], ast.Load()))
            code = compile(ast.fix_missing_locations(whole), "<request>", "eval")
            places = [Place(each.step, each.slot) for each in arguments]
            return Varied(built.workflow, places, partial(self._arguments_for, code))
        period = None if calls or self._first else int(min(self._turns.period, plan.most_requests))
        return Rebuilt(built.workflow, self._workflow_for, period)

    def _begin(self, number: int) -> None:
        # Not as locals, because the functions that arguments call can read these variables too.
        self._variables.update(self._turns.at(number))
        if self._first:
            exec(self._first_code, self._variables)  # noqa: S102  # The user's own lines.

    def _arguments_for(self, code: CodeType, number: int) -> tuple[object, ...]:
        with _failing(number):
            self._begin(number)
            values: tuple[object, ...] = eval(code, self._variables)  # noqa: S307  # The user's own expressions.
        return values

    def _workflow_for(self, number: int) -> Workflow:
        with _failing(number):
            self._begin(number)
            try:
                return self._build(is_first=False).workflow
            except NotationError as error:
                raise error.__cause__ or error from None

    def _build(self, *, is_first: bool) -> BuiltWorkflow:
        cell = WorkflowCell(self._options, self._text)
        cell.variables = self._variables
        cell.follows_seeds = False  # Each request would draw the same numbers.
        cell.are_independent = True  # Its requests overlap anyway.
        with cell.without_traceback():
            try:
                read = read_quietly(cell)
            except NotationError as error:
                error.args = tuple([_ASSIGN.sub("", each) if isinstance(each, str) else each for each in error.args])
                raise
            if read is not None and is_first:
                say_doubts(read)
            if read is not None and (flow := read.flow).rules.here:
                raise MagicError(
                    f"{MAGIC}: the cell cannot be repeated on the cluster, because {flow.rules.reason}. Create such a "
                    "value inside a function, or move the line to an earlier cell"
                )
            built = None if read is None else build(read)
        if built is None or built.cluster is None or not built.workflow.steps:
            raise MagicError(f"{MAGIC}: the cell has no steps to repeat. Write at least one, such as: echo('hi')")
        return built

    def _refuse_copied_state(self, built: BuiltWorkflow) -> None:
        """Raise MagicError if a step would take its value from a copy, which is the same in all requests."""
        parts = (part for node in built.read.draft.nodes_in_notebook() for part in ast.walk(node))
        here = {(part.lineno, part.id) for part in parts if isinstance(part, ast.Name)}
        own, inside = set(self._varied), CarriedState()
        for index, statement in enumerate(self._statements):
            is_unused = statement is self._statements[-1] and only_takes(statement, self._variables)
            if is_unused or statement in self._first or isinstance(statement, _DEFINITIONS):
                continue
            lines, targets = range(statement.lineno, (statement.end_lineno or 0) + 1), assigned_by([statement])
            later = {name for each in self._statements[index + 1 :] for name in names_in(each)}
            counted = counted_inside(self._statements, index) & self._variables.keys() - targets
            for name in sorted((advanced(statement, self._variables) - (targets - later) | counted) - own):
                if name in counted or not any((line, name) in here for line in lines):
                    raise MagicError(
                        f"{MAGIC}: in line {statement.lineno}, each request would have the same copy of {name!r}. "
                        "Take the value in a line of its own, as in `key = next(ids)`, or give values with --each"
                    )
            copied = {name for name in names_in(statement) if not any((line, name) in here for line in lines)} - own
            given = {name: self._variables[name] for name in copied & self._variables.keys()}
            places = inside.read_statement(statement, given)
            if missed := sorted(name for name in self._varied if (id(self._variables), name) in places):
                raise MagicError(
                    f"{MAGIC}: in line {statement.lineno}, a function reads {missed[0]!r} as a global variable, so it "
                    "would not get the value of its request. Pass it as an argument"
                )
            for state in inside.found().values():
                # Functions often add to a list that they are given, and the cell does not mean to keep that.
                if state.variable and state.function and state.kind != "grows":
                    raise MagicError(
                        f"{MAGIC}: in line {statement.lineno}, each request would have the same copy of "
                        f"{state.variable!r}, so {state.function}() would repeat its values of {state.name}. Take the "
                        "value in a line of its own, as in `key = next(ids)`, or give values with --each"
                    )
            own |= targets

    def _repeated_seeds(self) -> Iterator[str]:
        for call in (part for each in self._statements for part in ast.walk(each) if isinstance(part, ast.Call)):
            name = ast.unparse(call.func)
            is_fixed = bool(call.args) and all(isinstance(each, ast.Constant) for each in call.args)
            if is_fixed and (seeded_by_name(name) or name.endswith(("default_rng", "Random"))):
                yield (
                    f"line {call.lineno}: each request repeats this seed, and draws the same values. "
                    "To give each request another value, use --each"
                )


@contextmanager
def _failing(number: int, *, can_end: bool = True) -> Iterator[None]:
    """Name the request in an error of the user's code. An iterator or a list that is used up ends the test."""
    try:
        yield
    except Exception as error:
        if isinstance(error, MpregError) or (can_end and isinstance(error, StopIteration | IndexError)):
            raise
        cause = f"{type(error).__name__}: {error}"
        raise MagicError(f"{MAGIC}: the arguments fail for request {number + 1:,}: {cause}") from None
