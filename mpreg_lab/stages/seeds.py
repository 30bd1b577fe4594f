"""Lets moved calls run on nodes although the notebook has a seed, as long as they draw nothing. See `lifting`.

No code shows that a library draws, so each call is watched. After a draw, the notebook makes all calls itself, from
the states that its generators had before the run.
"""

from __future__ import annotations

import ast
import builtins
import datetime
import glob
import math
import os
from collections.abc import Collection, Mapping
from pathlib import Path

from msgspec.structs import replace

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.survey import Surveyor
from mpreg_lab.cells.reading.trees import at
from mpreg_lab.cells.workflows.flow import Flow, Statement
from mpreg_lab.cells.workflows.notation import Script
from mpreg_lab.cells.workflows.syntax import Line
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import map_steps

_USES = frozenset((Act.SEEDS, Act.DRAWS))
_DRAWING = frozenset(("sample", "random", "next", "eval", "exec", "apply", "map", "pipe", "agg", "transform"))
"""The basic calls that draw, or that run other code."""


def seeded_in_notebook(flow: Flow) -> tuple[str, ...]:
    """Return the global generators that may have a seed while the notebook evaluates the arguments of a cell."""
    if any(Act.SEEDS in each.effects.acts for each in flow.here):
        return tuple(GLOBAL_GENERATORS)
    return flow.rules.seeded


def has_draws_beside(statement: Statement, flow: Flow, ordered: Collection[Statement]) -> bool:
    """Whether a step uses a generator without waiting for a statement, so that they could not take turns.

    Args:
        ordered: The statements that wait for it only because of their draws.
    """
    waiting = {statement, *ordered}
    for each in flow.steps:
        makers = {version.maker for version in each.inputs.values() if version is not None}
        if each in waiting or not waiting.isdisjoint((*makers, *each.waits)):
            waiting.add(each)
        elif each.seeded or (each.position < statement.position and each.effects.acts & _USES):
            return True
    return False


def waiting_for_draws(script: Script, line: Line, later: str) -> Script:
    """Return a script in which the step of a later line waits for a line with moved calls."""
    workflow = script.workflow
    awaited = next((group.steps for group in workflow.groups if group.name == line.name), (line.name,))

    def waiting(step: Step) -> Step:
        if step.name != later:
            return step
        # The states of the generators are in its cache key, so the wait need not outdate it.
        outdates = bool(step.after) and step.outdated_by_after
        return replace(step, after=(*step.after, *awaited), outdated_by_after=outdates)

    return replace(script, workflow=map_steps(workflow, waiting))


def may_be_overtaken(
    statement: Statement, flow: Flow, calls: Collection[ast.Call], variables: Mapping[str, object]
) -> bool:
    """Whether the notebook may draw for a later line before the nodes have shown that a statement draws nothing.

    Args:
        calls: The calls inside the arguments of the cell that stay in the notebook.
    """
    later = [each for each in flow.here if each.position > statement.position]
    if any(each.effects.acts & _USES or each.effects.called for each in later):
        return True
    following = [call for call in calls if call.lineno >= statement.node.lineno]
    assignments = [each.node for each in later if isinstance(each.node, ast.Assign | ast.AnnAssign)]
    if any(map(_may_draw, (*following, *assignments))):
        return True
    if not following:
        return False
    effects = Surveyor(variables).peek(at(following[0], ast.Expr(ast.Tuple([*following], ast.Load())))).effects
    return bool(effects.called or effects.acts & _USES)


def _may_draw(code: ast.AST) -> bool:
    """Whether some code calls more than the basics of Python, NumPy and pandas, as `nx.spring_layout(graph)` does."""
    owners: list[object] = [builtins, math, os, os.path, glob, Path, str, list, dict, datetime, datetime.datetime]
    if (numpy := imported("numpy")) is not None:
        owners += numpy, numpy.ndarray
    if (pandas := imported("pandas")) is not None:
        owners += pandas, pandas.DataFrame, pandas.Series
    known = {"Path", *(name for owner in owners for name in dir(owner))} - _DRAWING
    called = [ast.unparse(node.func) for node in ast.walk(code) if isinstance(node, ast.Call)]
    return any(name.rpartition(".")[2] not in known for name in called)
