"""Decides which statements a rerun repeats, and whether their variables still allow that.

Steps work on copies, so any of them can run again. A statement in the notebook may have replaced or changed what it
needs, and one that has failed may have done so halfway:

    rows = []                      # repeated too: it makes the list anew
    for path in paths:
        rows.append(path)          # has run for the failed item
        rows.append(size(path))    # fails

So a rerun goes back to the line that has made such a value. If the cell has no such line, it is refused. A loop that
has failed before its iteration changed anything continues at that item instead.
"""

from __future__ import annotations

import ast
import dis
import traceback
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from io import IOBase
from itertools import islice
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Trait, reach
from mpreg_lab.cells.reading.survey import FILES, Facts, Surveyor
from mpreg_lab.cells.reading.trees import Comprehension, assignment, at, load
from mpreg_lab.errors import WorkflowError
from mpreg_lab.libraries import conventions
from mpreg_lab.parallel_loops.analysis.accesses import AccessReader
from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop, levels_of
from mpreg_lab.parallel_loops.runtime.loop import LoopExecution
from mpreg_lab.parallel_loops.runtime.reading.items import repeatable
from mpreg_lab.parallel_loops.runtime.reporting.logbook import MOST_ENTRIES
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.view.summaries.statements import Statement
from mpreg_lab.workflow.loop_log import LoopLog
from mpreg_lab.workflow.steps.blocks import VALUE

_OUTSIDE = frozenset((Trait.CONSTANT, Trait.LOCAL, Trait.FIGURE, Trait.WIDGET))
"""Like a file, a connection or a figure keeps what a failed line has done to it."""


@dataclass
class FinishedItems:
    """The first items of a loop that has failed.

    Attributes:
        loop: The loop, or the statements that its comprehension stands for.
        collected: Their results, if it is a comprehension.
        digest: That of the items.
    """

    loop: ast.For
    count: int
    collected: Any
    log: LoopLog
    digest: bytes | None = None

    @classmethod
    def of(cls, written: WrittenLoop, execution: LoopExecution) -> FinishedItems | None:
        """Return those of a sweep that has just ended. None: their number is not known."""
        log, collected = execution.logbook.log, execution.collected
        if len(levels_of(written.node)) > 1:
            return None
        if written.kind == "for":  # Beyond the entries of the log, only whole stretches are counted.
            return cls(written.node, log.done, None, log) if log.done < MOST_ENTRIES else None
        if collected is None or not isinstance(written.node.body[0], ast.Expr):
            return None
        # Equal keys make a dict shorter. The items that are then repeated give it the same entries again.
        execution.logbook.add_results(collected, is_beginning=isinstance(collected, list))
        return cls(written.node, len(collected), collected, log)

    def digest_of_items(self, variables: dict[str, Any]) -> bytes | None:
        """Return the digest of the first items, as the loop would get them now. None: it may get others."""
        items = repeatable(self.loop.iter, variables)
        if items is None:
            return None
        try:
            first = list(islice(eval(compile_expression(items, Origin("<items>", 0)), variables), self.count))  # noqa: S307
            found = fingerprint(first)
        except Exception:  # noqa: BLE001  # The loop raises it again.
            return None
        return None if found.unknown else found.digest


def can_continue(node: ast.stmt, items: FinishedItems, failed_line: int | None, variables: dict[str, Any]) -> bool:
    """Whether a failed statement can go on after some items, given the line of the cell that has raised."""
    if not items.count or items.digest is None or items.digest_of_items(variables) != items.digest:
        return False
    if items.collected is not None:
        return not half_changed(node, variables)
    body = items.loop.body
    failed = next((each for each in body if each.lineno <= (failed_line or 0) <= (each.end_lineno or 0)), None)
    if failed is None:
        return False
    before = body[: body.index(failed)]
    begun = at(failed, ast.If(ast.Constant(True), [*before, _until_store(failed)], []))
    with closing(_Reading(variables)) as reading:
        # The iteration makes its temporaries anew, but not what it has from the one before.
        if reading.lasting_changes(begun) - bound_by(items.loop.target):
            return False
        return not reading.writes(at(failed, ast.If(ast.Constant(True), [*before, ast.Pass()], [])))


def half_changed(node: ast.stmt, variables: dict[str, Any]) -> set[str]:
    """Return the variables that a statement needs, and may have changed before it failed."""
    with closing(_Reading(variables)) as reading:
        return reading.lasting_changes(_until_store(node))


def repeats_writes(node: ast.stmt, variables: dict[str, Any]) -> bool:
    """Whether a second run of a statement may add to a file or a database, or send a request again."""
    with closing(_Reading(variables)) as reading:
        return reading.writes(node)


def used_iterators(node: ast.stmt, statement: Statement, variables: dict[str, Any]) -> set[str]:
    """Return the variables that a statement may have read to some point, such as a file or a cursor."""
    restarted = {
        each.value.id
        for each in ast.walk(node)
        if isinstance(each, ast.Attribute) and isinstance(each.value, ast.Name) and each.attr.startswith("execute")
    }
    values = {name: variables[name] for name in (statement.reads - restarted) & variables.keys()}
    found = {name for name, value in values.items() if issubclass(type(value), Iterator)}
    files = {name for name in found if isinstance(values[name], IOBase)}
    return found - {name for name in files if "r" not in str(getattr(values[name], "mode", "r"))}


def has_written_in_loop(node: ast.stmt, error: BaseException, variables: dict[str, Any]) -> bool:
    """Whether a statement has failed in the middle of a loop that writes, its own or that of a function."""
    if any(isinstance(each, ast.For | ast.While | Comprehension) for each in ast.walk(node)):
        return repeats_writes(node, variables)
    # By name, because the engine of loops runs a rewritten copy of a function.
    running = {frame.f_code.co_name for frame, _ in traceback.walk_tb(error.__traceback__)}
    for name, value in list(variables.items()):
        if type(value) is FunctionType and value.__name__ in running:
            has_loop = any(each.opname == "JUMP_BACKWARD" for each in dis.get_instructions(value))
            if has_loop and repeats_writes(at(node, ast.Expr(ast.Call(load(name), [], []))), variables):
                return True
    return False


def lines_from_seed(nodes: Sequence[ast.stmt], repeated: Collection[int], variables: dict[str, Any]) -> set[int]:
    """Return the statements that must run too, so that some draw the numbers which follow a seed of the cell."""
    with closing(_Reading(variables)) as reading:
        acts = [reading.acts(node) for node in nodes]
    drawing = [position for position, each in enumerate(acts) if Act.DRAWS in each or Act.SEEDS in each]
    first = min((position for position in repeated if Act.DRAWS in acts[position]), default=0)
    seeds = [position for position in range(first) if Act.SEEDS in acts[position]]
    return {position for position in drawing if seeds and position >= seeds[0]}


def digest_of_inputs(statements: Sequence[Statement], variables: dict[str, Any]) -> bytes | None:
    """Return the digest of the data that some statements read. None: it is not known."""
    names = sorted({name for each in statements for name in each.reads} & variables.keys())
    data = {
        name: variables[name] for name in names if not isinstance(variables[name], FunctionType | ModuleType | type)
    }
    try:
        found = fingerprint(data)
    except Exception:  # noqa: BLE001  # It runs code of the values' classes.
        return None
    return None if found.unknown else found.digest


class _Reading:
    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables
        self._surveyor = Surveyor(variables, may_be_cached=False)

    def close(self) -> None:
        self._surveyor.release()

    def _facts(self, node: ast.stmt) -> Facts:
        try:
            return self._surveyor.peek(node)
        except Exception as error:  # It looks at the user's values, and knows only some code.
            raise WorkflowError(f"line {node.lineno} cannot be examined for a rerun. Run the cell again") from error

    def lasting_changes(self, node: ast.stmt) -> set[str]:
        """Return the variables that a statement reads first, and then assigns or changes. A model is fitted anew."""
        facts = self._facts(node)
        changes = {each for each in facts.effects.changes if _OUTSIDE.isdisjoint(each.traits)}
        names = facts.reads & self._variables.keys()
        changed = {name for name in names if not changes.isdisjoint(reach(self._surveyor.variable(name)))}
        changed -= AccessReader(self._variables, self._variables, [node]).of(node).fits
        return changed | (names & {*facts.effects.assigns, *facts.effects.unmentioned})

    def acts(self, node: ast.stmt) -> Collection[Act]:
        try:
            return self._surveyor.survey(node).effects.acts
        except Exception:  # noqa: BLE001  # It looks at the user's values, and knows only some code.
            return (Act.DRAWS, Act.SEEDS)  # It may do either, and a seed that is left out changes the numbers.

    def writes(self, node: ast.stmt) -> bool:
        facts = self._facts(node)
        appends = FILES in facts.side_effects and (facts.effects.may_append or facts.effects.may_remove_files())
        return appends or any(access.writes for access in facts.effects.accesses)


def _until_store(node: ast.stmt) -> ast.stmt:
    """Return what a statement does before it stores its value, which either happens whole or not at all."""
    match node:
        case ast.Assign(value=value) | ast.AugAssign(value=value) | ast.AnnAssign(value=ast.expr() as value):
            return assignment(VALUE, value)
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(), name), [value], [])) if conventions.stores_arguments(name):
            return node if isinstance(value, ast.GeneratorExp) else assignment(VALUE, value)
    return node


def positions_to_repeat(
    nodes: Sequence[ast.stmt],
    statements: Sequence[Statement],
    first: Collection[int],
    written: Mapping[int, Collection[str]],
) -> list[int]:
    """Return the statements that must run so that some statements can, and so that all variables are right afterwards.

    Args:
        written: The variables that each statement has assigned or changed so far.

    Raises:
        WorkflowError: If a statement needs a value that is gone, and that no line of the cell makes.
    """
    repeated = set(first)
    todo = sorted(first)
    for position in todo:
        more = {*_makers(position, nodes, statements, written), *_users(position, statements)} - repeated
        repeated |= more
        todo += sorted(more)
    return sorted(repeated)


def _makers(
    position: int, nodes: Sequence[ast.stmt], statements: Sequence[Statement], written: Mapping[int, Collection[str]]
) -> Iterator[int]:
    """Yield the statements that must make the inputs of one again, because it or a later one has destroyed them."""
    if isinstance(nodes[position], ast.FunctionDef | ast.AsyncFunctionDef):
        return  # Its variables are read when it is called.
    for name in sorted(statements[position].reads):
        destroyer = min((at for at, names in written.items() if at >= position and name in names), default=None)
        if destroyer is None:
            continue
        maker = next((at for at in reversed(range(position)) if name in statements[at].writes), None)
        if maker is None:
            raise WorkflowError(
                f"line {nodes[position].lineno} cannot run again, because it needs {name!r} as it was before line "
                f"{nodes[destroyer].lineno} changed it. Run the cell that makes {name!r}, and then this one"
            )
        yield maker


def _users(position: int, statements: Sequence[Statement]) -> Iterator[int]:
    """Yield the later statements that read or replace what one writes."""
    writes = set(statements[position].writes)
    for later, each in enumerate(statements[position + 1 :], position + 1) if writes else ():
        if not (writes.isdisjoint(each.reads) and writes.isdisjoint(each.writes)):
            yield later
