"""Words why a comprehension, or a loop that only appends, is one step although its author expects a fan-out."""

from __future__ import annotations

import ast
from collections.abc import Collection

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Trait, has
from mpreg_lab.cells.reading.scopes import assigned_names

from .flow import Statement
from .rewriting import is_fan_out_with_work


def why_not_apart(statement: Statement, group: Collection[Statement]) -> str:
    """Return what the items of a comprehension do that makes them one step. Empty: there is nothing to report.

    Args:
        group: The statements of its step, with itself.
    """
    written, effects = statement.written, statement.effects
    if not written.is_fan_out:
        return ""
    if statement.changed and effects.compared:
        return f"compare objects of {statement.changed[0]!r} by identity"
    if statement.dependence:
        return statement.dependence
    is_stored = isinstance(written.node, ast.Assign) and not effects.assigns  # That is the change, as in `df["a"] =`.
    if statement.changed and (effects.called or (has(effects.changes, Trait.INSTANCE) and not is_stored)):
        return f"may change {statement.changed[0]!r}"
    if not (written.options or is_fan_out_with_work(written)):
        return ""
    # Only draws, as in `[random.random() for _ in range(3)]`, are no work that a user expects in parallel.
    if Act.DRAWS in effects.acts and any(each.seeded is not None for each in group):
        return "draw from one seeded generator" if effects.called or written.options else ""
    if Act.PLOTS in effects.acts:
        return "draw in one figure" if effects.called or written.options else ""
    if len(group) > 1:
        return _why_joined(statement, group)
    return "depend on each other" if written.options else ""


def why_loop_stays(statement: Statement, group: Collection[Statement]) -> str:
    """Like `why_not_apart`, for a statement that cannot replace its loop."""
    if statement.changed_globals and not (statement.dependence or statement.effects.compared):
        return f"may change {statement.changed_globals[0]!r}"
    if reason := why_not_apart(statement, group):
        return reason
    if statement.changed and not statement.written.is_fan_out:
        return f"may change {statement.changed[0]!r}"
    assert statement.written.loop is not None
    if seen := sorted(statement.late.intersection(assigned_names(statement.written.loop))):
        return f"call a function that reads the loop variable {seen[0]!r} as a global variable"
    return ""


def _why_joined(statement: Statement, group: Collection[Statement]) -> str:
    others = [each for each in group if each is not statement]
    for other in others:
        if statement in other.joined and (names := [name for name in other.changed if name in statement.inputs]):
            return f"may share objects with {names[0]!r}, which line {other.node.lineno} may change"
    for name, version in statement.inputs.items():
        if version is not None and version.maker in statement.joined:
            return f"need the original {name!r} of line {version.maker.node.lineno}, and not a copy"
    for other in others:
        if statement in other.joined or other in statement.joined:
            return f"share objects with line {other.node.lineno} that cannot be copied"
    first, last = others[0].node.lineno, others[-1].node.lineno
    changed = [name for other in others for name in other.changed]
    shared = repr(changed[0]) if changed else "a figure, a seed or an object"
    return f"must run between lines {first} and {last}, which share {shared}"
