"""Decides whether a later call is worth a node. All functions are pure, and no result depends on them."""

from __future__ import annotations

from collections.abc import Sequence

from mpreg_lab.parallel_loops.policy import BLIND_BUDGET_S, Decision, NodeState
from mpreg_lab.view.summaries.statements import BRIEF_S

LEAST_S = BRIEF_S
START_S = 0.2
"""The expected gain from which a cluster starts. The start costs the notebook about this much processor time."""
_COPY_SHARE = 0.25
"""The share of a call's time that its copies and checks may cost."""
_SLOW_BUDGET_S = 1.0
"""What they may cost for a call such as `fit`, which reads its data many times, before its time is known."""
_INVESTMENT = 0.1


def is_brief(expected_s: float | None) -> bool:
    """Whether code is known to take too little time for a node. None: it has not been measured."""
    return expected_s is not None and expected_s < LEAST_S


def spare_s(*, cell_s: float, spent_s: float) -> float:
    """Return what a cell may still spend on calls that have not been measured."""
    return BLIND_BUDGET_S + _INVESTMENT * cell_s - spent_s


def budget_s(expected_s: float | None, spare_s: float, *, is_known_slow: bool) -> float:
    """Return what the copies and checks of a call may cost."""
    if expected_s is not None:
        return _COPY_SHARE * expected_s
    return max(spare_s, _SLOW_BUDGET_S) if is_known_slow and spare_s > 0 else spare_s


def decide(notebook_s: float, calls_s: Sequence[float | None], nodes: NodeState) -> Decision:
    """Return what to do with the calls that are prepared.

    Args:
        notebook_s: How long the current line is expected to take. If that is not known, its time so far.
        calls_s: The expected time of each call. One that has not been measured counts like the current line.
    """
    gain_s = min(notebook_s, sum(notebook_s if each is None else each for each in calls_s))
    if gain_s < (START_S if nodes is NodeState.ABSENT else LEAST_S):
        return Decision.STAY
    return Decision.SEND if nodes is NodeState.READY else Decision.START


def has_room(*, slots: int, running: int, unsent: int, is_notebook_busy: bool) -> bool:
    """Whether a further call can start now.

    A busy notebook needs a processor too. The last call starts all the same: otherwise, it would run alone at the end.
    """
    return running < slots - (is_notebook_busy and unsent > 1)
