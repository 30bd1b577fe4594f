"""Lets moved calls run on nodes although the notebook has a seed, as long as they draw nothing. See `lifting`.

No code shows that a library draws, so each call is watched. After a draw, the notebook makes all calls itself, from
the states that its generators had before the run.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Mapping

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.survey import Surveyor
from mpreg_lab.cells.reading.trees import at
from mpreg_lab.cells.workflows.flow import Flow, Statement
from mpreg_lab.cells.workflows.syntax import Line
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS

_USES = frozenset((Act.SEEDS, Act.DRAWS))


def seeded_in_notebook(flow: Flow) -> tuple[str, ...]:
    """Return the global generators that may have a seed while the notebook evaluates the arguments of a cell."""
    if any(Act.SEEDS in each.effects.acts for each in flow.here):
        return tuple(GLOBAL_GENERATORS)
    return flow.rules.seeded


def has_draws_beside(statement: Statement, flow: Flow) -> bool:
    """Whether a step uses a generator without waiting for a statement, so that they could not take turns."""
    waiting = {statement}
    for each in flow.steps:
        makers = {version.maker for version in each.inputs.values() if version is not None}
        if each in waiting or not waiting.isdisjoint((*makers, *each.waits)):
            waiting.add(each)
        elif each.seeded or (each.position < statement.position and each.effects.acts & _USES):
            return True
    return False


def may_be_overtaken(
    statement: Statement, flow: Flow, unsplit: Collection[Line], variables: Mapping[str, object]
) -> bool:
    """Whether the notebook may draw for a later line before the nodes have shown that a statement draws nothing.

    Args:
        unsplit: The lines whose arguments the notebook evaluates.
    """
    later = [each for each in flow.here if each.position > statement.position]
    if any(each.effects.acts & _USES or each.effects.called for each in later):
        return True
    calls = [call for line in unsplit for call in line.local_calls if call.lineno > statement.node.lineno]
    if not calls:
        return False
    effects = Surveyor(variables).peek(at(calls[0], ast.Expr(ast.Tuple([*calls], ast.Load())))).effects
    return bool(effects.called or effects.acts & _USES)
