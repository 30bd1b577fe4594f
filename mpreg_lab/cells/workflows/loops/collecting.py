"""Offers each loop that only appends as a comprehension, and keeps that if the verdict is a fan-out."""

from __future__ import annotations

import ast
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from mpreg_lab.cells.loop_reasons import Cause, Reason
from mpreg_lab.cells.reading.scopes import assigned_names, names_in
from mpreg_lab.cells.reading.trees import as_loops, at, load, target_of
from mpreg_lab.cells.workflows.flow import Flow, Rules
from mpreg_lab.cells.workflows.join_reasons import why_loop_stays
from mpreg_lab.cells.workflows.joining import Groups, linked_flow
from mpreg_lab.cells.workflows.rewriting import Written, has_work, is_too_long, levels_of, read_by, size_of, without_bar
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.libraries import conventions
from mpreg_lab.support.remarks import Advice

from .verdicts import verdicts_of


def flow_with_fan_outs(
    source: Source, written: Sequence[Written], namespace: Mapping[str, object], rules: Rules
) -> Flow:
    """Return the flow in which each loop that only collects is a fan-out, if that does the same."""
    kept: dict[ast.For, Reason] = {}
    listed: set[ast.For] = set()
    watched: set[ast.For] = set()
    advice: list[Advice] = []
    while True:
        statements = _with_fan_outs(written, namespace, kept, listed, watched, assigns=rules.assigns)
        flow = linked_flow(statements, namespace, replace(rules, on_nodes=set()))
        if seen := _seen_by_functions(flow) - watched:
            watched |= seen
            continue
        decided = len(kept), len(listed)
        for verdict in verdicts_of(flow, namespace):
            statement, reason = verdict.statement, verdict.reason
            loop = statement.written.loop
            if loop is None or reason is None:
                continue
            if reason.cause is Cause.REPEATS_CALL:
                listed.add(loop)
                continue
            kept[loop] = reason
            if reason.cause is Cause.LAST_ITEM:
                advice.append(Advice(f"line {loop.lineno}: the loop is one step, because {reason.text}"))
            elif not statement.is_here and (words := why_loop_stays(statement, Groups(flow).of(statement))):
                advice.append(Advice(f"line {loop.lineno}: the items {words}, so they are one step"))
        if decided == (len(kept), len(listed)):
            _refuse_options_of_loops(source, statements, kept)
            flow.remarks += advice
            return flow


def _seen_by_functions(flow: Flow) -> set[ast.For]:
    """Return the loops whose variables are global ones of a function that a later statement may call."""
    found = set()
    read_later: set[str] = set()
    for statement in sorted((*flow.here, *flow.steps), key=lambda each: -each.position):
        loop = statement.written.loop
        if loop is not None and not read_later.isdisjoint(assigned_names(loop)):
            found.add(loop)
        read_later |= statement.late
    return found


def _refuse_options_of_loops(source: Source, statements: Sequence[Written], reasons: Mapping[ast.For, Reason]) -> None:
    """Refuse the options of a loop that is one step. They would hold for all of it, and not for each item."""
    for written in statements:
        if isinstance(written.node, ast.For) and written.options:
            reason = reasons.get(written.node, Reason(Cause.NO_ITEMS))
            message = f"options apply to each item of a fan-out, but this loop is one step, because {reason.text}"
            raise source.error(written.options[0][1], message)


def _with_fan_outs(
    statements: Sequence[Written],
    namespace: Mapping[str, object],
    kept: Collection[ast.For],
    listed: Collection[ast.For],
    watched: Collection[ast.For],
    *,
    assigns: bool,
) -> list[Written]:
    """Replace each `for x in xs: out.append(f(x))` with a comprehension.

    Args:
        kept: The loops that stay as they are.
        listed: The loops whose iterable gets a line of its own, so that it is evaluated only once.
        watched: The loops whose variables a function reads after them.
    """
    found: list[Written] = []
    sizes = dict(namespace)
    for position, each in enumerate(statements):
        match each.node:
            case ast.Assign([ast.Name(name)], value):
                sizes[name] = size_of(value, sizes)
        loop = each.node
        if not isinstance(loop, ast.For) or (collected := _collected(loop, sizes)) is None:
            found.append(each)
            continue
        name, items = collected
        last = next((other for other in reversed(found) if name in names_in(other.node)), None)
        begins_empty = last is not None and ast.unparse(last.node) == f"{name} = []"
        if loop in kept:
            found.append(replace(each, collects=collected if begins_empty else None))
            continue
        if loop in listed:
            iterable = items.generators[0].iter
            step = ast.unparse(iterable)
            as_list = ast.List([ast.Starred(iterable, ast.Load())], ast.Load())
            found.append(Written(at(loop, ast.Assign([target_of([step])], as_list)), loop=loop))
            items.generators[0].iter = at(loop.iter, load(step))
        targets = set(assigned_names(loop))
        is_read_later = any(targets & read_by(later.node) for later in statements[position + 1 :])
        start = None
        if last is not None and begins_empty:
            found.remove(last)
            start = last.node
            made: list[ast.stmt] = [ast.Assign([target_of([name])], items)]
        else:
            part = ast.unparse(items.elt)
            append = ast.Call(ast.Attribute(load(name), "append", ast.Load()), [load("_")], [])
            each_item = ast.comprehension(target_of(["_"]), load(part), [], 0)
            appends = ast.If(ast.Constant(True), [ast.Expr(ast.ListComp(append, [each_item]))], [])
            made = [ast.Assign([target_of([part])], items), appends]
        found.append(Written(at(loop, made[0]), each.options, loop=loop, start=start))
        found += [Written(at(loop, node), loop=loop) for node in made[1:]]
        if assigns or is_read_later or loop in watched:  # A loop leaves its last item in its variable.
            *outer, inner = items.generators
            empty = as_loops([*outer, ast.comprehension(inner.target, inner.iter, [], 0)], ast.Pass())
            found.append(Written(at(loop, empty), loop=loop))
    return found


def _collected(loop: ast.For, namespace: Mapping[str, object]) -> tuple[str, ast.ListComp] | None:
    """Return the list to which a loop only appends, and the comprehension for what it appends."""
    levels, node = levels_of(loop)
    for level in levels:
        level.iter = without_bar(level.iter, namespace)
    calls = [each.func for level in levels for each in ast.walk(level.iter) if isinstance(each, ast.Call)]
    if any(conventions.has_local_items(ast.unparse(each).rpartition(".")[2]) for each in calls):
        return None
    match node:
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(id=name), "append"), [item], [])):
            items = ast.copy_location(ast.ListComp(item, levels), loop)
            if name not in read_by(items) and has_work(item) and not is_too_long(items, namespace):
                return name, items
    return None
