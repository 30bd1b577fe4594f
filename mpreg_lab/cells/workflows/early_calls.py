"""Keeps the calls of a waiting line in the notebook if they cannot move to a node.

    version = tool_version()
    totals = [total(shop) for shop in shop_ids()]

The notation calls `shop_ids()` in the notebook, before the run. Here, line 1 may change what that returns, so a step
calls it later. If that is impossible, the notebook still calls it, and a warning says so: most such waits are guesses.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping

from mpreg_lab.cells.reading.scopes import free_names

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
    call = ast.unparse(_moved_calls(statement)[0])
    statement.is_early = True
    flow.doubts.append(
        f"line {statement.node.lineno}: {call} runs before the lines above it, because {cause}. If they change its "
        "result, begin a new cell with this line. Otherwise, add | after()"
    )
