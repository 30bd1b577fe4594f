"""The one budget of a cell for our own time: watching loops, rewriting functions, preparing, and runs that lose.

It only decides where iterations run. It never shortens a check on which a result depends.

A cell starts with a small budget, and earns a share of its running time and what its parallel runs save: see
`policy.spare_s`. Imports are not charged, because a kernel needs them only once. While the budget is spent:

- Brief inner loops run as they were written, until it has recovered or their outermost loop has ended.
- A loop is measured before it is prepared, and must be expected to save as much as the start of a cluster costs.
- A reserve pays for rewriting new functions, and for preparing outermost loops with few items. A function that the cell
  itself calls is always rewritten.
"""

from __future__ import annotations

import math

from mpreg_lab.parallel_loops import policy

from .meter import Stopwatch


class Budget:
    """Begins when it is created. All time in `Stopwatch.all_paused` is charged to it.

    Args:
        is_limited: False: the flags of the cell ask for nodes, and must hold whatever that costs.
    """

    def __init__(self, *, is_limited: bool = True) -> None:
        self._is_limited = is_limited
        self._stopwatch = Stopwatch()
        self._gained_s = 0.0
        self._reserve_s = policy.RESERVE_S

    @property
    def spare_s(self) -> float:
        """What is left of it. It is negative after a loss."""
        if not self._is_limited:
            return math.inf
        stopwatch = self._stopwatch
        return policy.spare_s(cell_s=stopwatch.undelayed_s(), own_s=stopwatch.own_s, gained_s=self._gained_s)

    @property
    def is_spent(self) -> bool:
        """Whether nothing is left but the reserve."""
        return self.spare_s <= 0

    @property
    def with_reserve_s(self) -> float:
        """What a loop or a function that the cell has not seen yet may cost."""
        return max(self.spare_s, self._reserve_s)

    def draw(self, cost_s: float) -> None:
        """Note what such a loop or function costs. The reserve pays if the rest of the budget cannot."""
        if cost_s > self.spare_s:
            self._reserve_s -= cost_s

    def add(self, gained_s: float) -> None:
        """Note what a parallel run has saved. A loss is negative."""
        self._gained_s += gained_s
