"""Turns the text of a workflow cell into a workflow outside of a notebook, as for a job.

Only loops with options on their lines get stages here. Others stay one step, whose name and cache key jobs rely on.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from functools import partial
from types import CodeType

from msgspec.structs import replace

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.workflows.argument_draws import ArgumentDraws
from mpreg_lab.cells.workflows.export import with_needs_first
from mpreg_lab.cells.workflows.notation import Draft, Script, parse
from mpreg_lab.cells.workflows.rewriting import Options
from mpreg_lab.cells.workflows.syntax import WITH_ITEMS
from mpreg_lab.earlier_cells import observed_seeds
from mpreg_lab.engine.items.fan_outs import FanOutReader
from mpreg_lab.workflow.review import NO_LINKS, WARNS, with_review
from mpreg_lab.workflow.steps.names import normal_name

from .review import review_of, watched_lines
from .splitter import Nodes, Splitter

_NODES = Nodes(cannot_receive=lambda _: False, places=lambda _: False, share_files=lambda: True)
"""No cluster is known yet. Like a fan-out, a loop lists its files where the text is parsed."""


def parse_workflow(text: str, namespace: Mapping[str, object]) -> Script:
    """Parse a text and evaluate it. Names that are not steps are looked up in `namespace`.

    Raises:
        NotationError: If a line is invalid, or an expression in it raises an exception.
    """
    variables = {normal_name(name): value for name, value in namespace.items()} | dict(namespace)
    draws = ArgumentDraws()

    def evaluate(code: CodeType, local: Mapping[str, object]) -> object:
        # A single dict, because nested lambdas and comprehensions cannot access the locals of eval.
        names = {**variables, WITH_ITEMS: lambda variable, *_keys: variable, **local}
        draws.before(code)
        return eval(code, names)  # noqa: S307 expressions that the caller wrote

    # Exports of 1.x list the steps in any order.
    ordered = with_needs_first(text, variables)
    if ordered != text:
        warnings.warn("a line uses a step that is defined further down. Move that step above it", stacklevel=2)
    draft = parse(ordered, variables, has_stages=True)
    splitter = Splitter(draft, variables, _NODES, needs_options=True) if any(_options_in_loops(draft)) else None
    for message in draft.doubts if splitter is None else splitter.doubts:
        warnings.warn(message, stacklevel=2)
    prepare = None if splitter is None else partial(splitter.prepare, keep="all")
    script = draft.build(evaluate, prepare=prepare, new_reader=FanOutReader)
    lines = watched_lines(draft, script, variables)
    if splitter is not None:
        script, lines = splitter.finish(script, lines).build()
    uses = script.outcome.uses
    uses.drawn_here = draws.ended()
    # After the draws of steps on threads, a generator no longer shows its seed.
    uses.seeded = tuple(sorted(observed_seeds().union(uses.seeded)))
    # Not `variables`: that copy would keep the values that the program deletes.
    review = review_of(script.outcome, namespace, [*script.outcome.doubts], lines)
    # No variables are assigned from such a run, so only later lines can tell whether results share objects.
    seen_later = uses.seen_later()
    watched = {
        name: line.watched + ((WARNS,) if uses.groups.get(name) in seen_later else (WARNS, NO_LINKS))
        for name, line in lines.items()
        if line.watched
    }
    watch = with_review(review, watched)
    watch.brief = frozenset(name for name, line in lines.items() if line.is_brief)
    return replace(script, workflow=replace(script.workflow, watch=watch))


def names_needed_by(text: str, namespace: Mapping[str, object]) -> set[str]:
    """Return the names that `parse_workflow` would look up for a text.

    Raises:
        NotationError: If a line is invalid.
    """
    draft = parse(with_needs_first(text, namespace), namespace, has_stages=True)
    operands = [operand for options in _options_in_loops(draft) for _, operand in options]
    return {*draft.free_names, *(name.id for operand in operands for name in free_names(operand))}


def _options_in_loops(draft: Draft) -> Iterator[Options]:
    flow = draft.translation()[1].flow
    for statement in (*flow.here, *flow.steps):
        yield from statement.written.inner_options.values()
