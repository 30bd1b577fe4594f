"""How many brief steps a node receives as one batch. The size follows from the measured time of earlier steps."""

from __future__ import annotations

from mpreg_lab.types import FunctionName
from mpreg_lab.workflow.model import Step

BATCH_S = 0.15
"""The duration of a batch. Sending it and its results takes about a millisecond."""
MOST_STEPS = 16_384
_SHORTEST_S = 0.02
"""A slot gets a share that is as brief as this at once. More messages would take longer than the wait for it."""
_GROWTH = 8
_LONGEST_STEP_S = 0.03
_LONGEST_IN_CHAIN_S = 0.0005
"""Longer steps gain more from a chain, in which their results do not travel."""
_WINDOW_S = 0.3
_FADING = 0.5
"""How much earlier calls still count when a batch has been measured."""


def can_be_batched(step: Step) -> bool:
    """Whether a step needs no decision of the entry node for its single call."""
    return step.limit is None and step.rate is None


class BatchSizes:
    """The mean duration of the latest calls of each function, and the sizes of its batches."""

    def __init__(self) -> None:
        self._measured: dict[FunctionName, tuple[float, float]] = {}
        """The total duration of the latest calls, and their number."""

    def measured(self, function: FunctionName, total_s: float, count: int) -> float:
        """Note how long calls have taken. Return the mean duration of the latest ones."""
        sum_s, calls = self._measured.get(function, (0.0, 0.0))
        if count > 1:
            # The first calls import and set up. Their time would keep many further batches small.
            sum_s *= _FADING
            calls *= _FADING
        if sum_s > _WINDOW_S:
            sum_s, calls = _WINDOW_S, calls * _WINDOW_S / sum_s
        sum_s, calls = self._measured[function] = sum_s + total_s, calls + count
        return sum_s / calls

    def forget(self, function: FunctionName) -> None:
        """Measure a function anew. Its next calls are sent singly."""
        self._measured.pop(function, None)

    def size(self, function: FunctionName, share: int, *, in_chain: bool = False, is_ahead: bool = False) -> int:
        """Return the size of the next batch. 1: the steps are sent singly.

        Args:
            share: The number of waiting steps for each slot. Batches shrink at the end, so that all slots end together.
            in_chain: Whether the steps would otherwise be sent together with their dependents.
            is_ahead: Whether the nodes are busy with batches that have proved brief. Sharing the rest gains nothing.
        """
        sum_s, calls = self._measured.get(function, (1.0, 1.0))
        mean_s = sum_s / calls
        if mean_s > (_LONGEST_IN_CHAIN_S if in_chain else _LONGEST_STEP_S):
            return 1
        per_s = 1 / (mean_s or 1e-9)
        fewest = _SHORTEST_S * per_s
        if not is_ahead:
            fewest = min(fewest, share)
        of_share = max(share / 2, fewest)
        # They grow with the number of calls that were measured, because a few brief ones prove little.
        return max(1, int(min(BATCH_S * per_s, MOST_STEPS, _GROWTH * calls, of_share)))
