"""Keeps the calls of a waiting line in the notebook if they cannot move to a node.

    version = tool_version()
    totals = [total(shop) for shop in shop_ids()]

The notation calls `shop_ids()` in the notebook, before the run. Here, line 1 may change what that returns, so a step
calls it later. If that is impossible, the line runs in the notebook, after those above it. If a line needs a step, the
cell is refused where a line above writes what the call reads. Other waits are guesses, which refuse no cell.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping

from mpreg_lab.cells.reading.effects import Effects
from mpreg_lab.cells.reading.library_calls import FILE_ACTS
from mpreg_lab.cells.reading.objects import Place
from mpreg_lab.cells.reading.places import WITHOUT_ROWS
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.support.remarks import Note

from .flow import Flow, Statement
from .ordering import lists_late, too_early
from .rewriting import call_place


def keep_unsendable_calls(flow: Flow, namespace: Mapping[str, object]) -> None:
    """Keep the calls that may use a value which no node can have, such as a connection."""
    unsendable = flow.rules.unsendable
    if unsendable is None:
        return
    on_nodes: set[str] = set()
    for statement in flow.steps:
        calls = _moved_calls(statement)
        arguments = {name.id for call in calls for name in free_names(call)}
        for name in sorted((arguments | statement.late) & namespace.keys()) if calls else ():
            value = namespace[name]
            # Threads share global variables, but SQLite refuses other threads unless the user has allowed them.
            needs_thread = type(value).__module__ == "sqlite3" and name not in on_nodes
            if unsendable(value, name in arguments or needs_thread):
                _keep(flow, statement, f"{name!r} cannot be sent to a node")
                break
        if not statement.is_early:
            on_nodes |= statement.late


def keep_needed_items(flow: Flow, line: int) -> bool:
    """Keep the items of the last fan-out up to a line that was refused. Return whether a step was to list any."""
    for statement in reversed(flow.steps):
        if statement.node.lineno <= line and lists_late(statement) and _moved_calls(statement):
            _keep(flow, statement, f"line {line} needs its items before the run")
            return True
    return False


def _moved_calls(statement: Statement) -> list[ast.AST]:
    """Return the calls that only an inferred wait moves from the notebook to a node."""
    node = statement.node
    if statement.stated or statement.is_block or not isinstance(node, ast.Assign | ast.Expr):
        return []
    return [call for call in too_early(statement, [node.value]) if call is not getattr(*call_place(node))]


def _keep(flow: Flow, statement: Statement, cause: str) -> None:
    call = _moved_calls(statement)[0]
    statement.is_early = True
    if flow.can_run_here(statement):
        flow.rules.unmovable[statement.node.lineno] = f"must call {ast.unparse(call)} after the lines above it"
    else:
        refuse_if_stale(flow, statement, call, f"because {cause}. Begin a new cell with this line")


def refuse_if_stale(flow: Flow, statement: Statement, call: ast.AST, words: str) -> None:
    """Refuse a call that the notebook makes before the run, if a step above is known to change what it uses."""
    places = _places(statement.effects, only_writes=False)
    for other in flow.steps[: flow.steps.index(statement)]:
        if not places.isdisjoint(_places(other.effects, only_writes=True)):
            message = f"{ast.unparse(call)} would run before line {other.node.lineno} has written, {words}"
            flow.obstacles.setdefault(statement, f"{message}. If it needs no wait, add | after()")
    flow.remarks.append(
        Note(f"line {statement.node.lineno}: {ast.unparse(call)} runs before the lines above it, {words}")
    )


def _places(effects: Effects, *, only_writes: bool) -> set[Place]:
    accesses = [each for each in effects.accesses if not only_writes or (each.writes and each.verb not in WITHOUT_ROWS)]
    uses_files = bool(effects.file_changes) if only_writes else not effects.acts.isdisjoint(FILE_ACTS)
    return {each.place for each in accesses if not each.only_reports} | ({Place.FILES} if uses_files else set())
