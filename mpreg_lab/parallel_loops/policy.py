"""Decides from measured costs where the iterations of a loop run, and how they are sent.

All functions are pure. The runtime measures, fills in `RemainingCosts`, and asks again when it knows more.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from enum import Enum, auto

ITERATION_OVERHEAD_S = 40e-6
"""What an iteration with small inputs and results costs the notebook, and also a node, until that is measured."""
ENTRY_OVERHEAD_S = 3e-6
"""The same for each value that the work hands to a line in the notebook, as an inner loop does many times."""
_BATCH_OVERHEAD_S = 0.003
"""What sending a batch and receiving its result costs the notebook."""
_RUN_OVERHEAD_S = 0.03
"""What the first and the last message of a loop cost, during which no node works."""
_START_OVERHEAD_S = 0.45
"""What starting a cluster costs the notebook itself. It runs iterations during the rest of the start."""
_PREPARED_START_S = 0.15
"""The same if a template is ready, and the notebook has imported the code of clusters."""
_MARGIN = 2
"""On a slow or busy machine, our costs are this many times their estimates."""
LEAST_GAIN = 0.15
"""The share of its time that a loop must be expected to save. Work runs slower when all processors are busy."""
_INVESTMENT = 0.1
"""The share of a cell's time that we may spend beside its gains. A slow loop may use its share in advance."""
BLIND_BUDGET_S = 0.2
"""The budget of a cell at its start, and the most that one preparation may cost before anything is measured."""
RESERVE_S = 0.15
"""A further part of the budget that repeated loops cannot spend, so that a later slow loop is still found."""
LONG_ITERATION_S = 0.1
"""From this duration on, nodes that become ready do not wait for the end of the notebook's current iteration."""

_ALWAYS_CACHED = 1000
"""With the cache, a loop of up to so many iterations runs on nodes, however brief they are."""
_CACHED_SAMPLE = 200
"""So many iterations of a longer loop show whether it is worth the cache."""
_HIT_S = 0.0005
"""What it costs to take one iteration from the cache. Adding one costs several times as much."""

BATCH_S = 0.5
"""The duration of a batch. Its overhead in both processes is then a few percent, and the progress still moves."""
_QUEUED_S = 0.25
"""The work that a slot has at hand, so that it outlasts the notebook's other duties."""
_BATCHES_IN_SHARE = 25
"""Splitting a slot's share of the loop into more batches costs more than the uneven end that it avoids."""
FIRST_BATCH_S = 0.04
"""The first batches are shorter, because they show whether the loop gains at all."""
_WORK_PER_CHECK = 10
"""A batch works so many times as long as its check takes, if the loop has enough iterations for that."""
_GROWTH = 8
"""A batch has at most so many times the iterations that were measured, because a few brief ones prove little."""
BATCH_BYTES = 2 << 20
"""The limit for the inputs and results of a batch with several iterations."""
AHEAD_BYTES = 64 << 20
"""The limit for the inputs and results that wait for their turn. Each slot gets a batch in any case."""
BATCHES_PER_SLOT = 16
"""How many batches may wait for their turn, so that one slow iteration does not leave the other slots idle."""
_MEMORY_SHARE = 0.8
"""The share of the free memory that copies of the variables may fill. The work needs the rest."""


class NodeState(Enum):
    """How far the nodes for a loop are."""

    ABSENT = auto()
    STARTING = auto()  # They may also be running, and only lack the libraries of the loop.
    READY = auto()


class Decision(Enum):
    """What to do with the next iterations."""

    STAY = auto()
    START = auto()  # Let the nodes get ready, and go on in the notebook meanwhile.
    SEND = auto()


class Bottleneck(Enum):
    """Why a loop does not gain."""

    PROCESSORS = auto()
    ITERATIONS = auto()  # Their overhead.
    VARIABLES = auto()  # Sending and checking them.
    IMPORTS = auto()  # Each node must first import a framework such as PyTorch.


@dataclass(frozen=True)
class RemainingCosts:
    """What the rest of a loop would cost. Time that is already spent does not count.

    Attributes:
        left: The number of iterations.
        slots: How many of them the nodes would run at once.
        processors: Those that the notebook and the nodes share.
        work_s: The work of one iteration.
        busy: The share of that time in which it computes, and does not wait.
        notebook_s: Reading one iteration ahead, sending it and replaying it.
        node_s: Loading its inputs on a node, checking them, and packing its results.
        prepare_s: Analysing the loop and packing its variables, in the notebook.
        load_s: Loading the variables on one node.
        check_s: Checking them after one batch.
        spare_s: What is left of the cell's budget.
        is_prepared: Whether a cluster could start without imports.
        import_s: What each node needs to import a framework such as PyTorch, unless that has begun.
        used: The processors that the work uses in the notebook, which these imports compete for.
        earlier_s: How long earlier executions of the loop have run in the notebook.
        is_confirmed: Whether `work_s` rests on more than the first iteration.
    """

    left: int
    slots: int
    processors: int
    work_s: float
    busy: float = 1.0
    notebook_s: float = 0.0
    node_s: float = 0.0
    prepare_s: float = 0.0
    load_s: float = 0.0
    check_s: float = 0.0
    spare_s: float = BLIND_BUDGET_S
    is_prepared: bool = False
    import_s: float = 0.0
    used: float = 1.0
    earlier_s: float = 0.0
    is_confirmed: bool = True

    @property
    def in_order_s(self) -> float:
        """The expected time in the notebook."""
        return self.left * self.work_s

    @property
    def parallel_s(self) -> float:
        """The expected time on nodes that are ready: that of the busiest node, the notebook, or the processors."""
        workers = max(1, min(self.slots, self.left))
        share = math.ceil(self.left / workers)
        batches = math.ceil(share / _full_batch(self))
        fixed_s = self.load_s + batches * self.check_s
        of_node_s = fixed_s + share * (self.work_s + self.node_s)
        of_notebook_s = self.left * self.notebook_s + workers * batches * _BATCH_OVERHEAD_S
        computed_s = of_notebook_s + workers * fixed_s + self.left * (self.busy * self.work_s + self.node_s)
        return self.prepare_s + _RUN_OVERHEAD_S + max(of_node_s, of_notebook_s, computed_s / self.processors)


def decide(costs: RemainingCosts, nodes: NodeState) -> Decision:
    """Return what to do with the rest of a loop that runs in the notebook."""
    if not _gains(costs) or costs.prepare_s > budget_s(costs.in_order_s, costs.spare_s):
        return Decision.STAY
    if costs.spare_s <= 0 and costs.prepare_s and not _is_worth_start(costs):
        return Decision.STAY  # The estimates have been wrong in this cell, so a small gain is not worth the risk.
    if nodes is NodeState.READY:
        return Decision.SEND
    if nodes is NodeState.ABSENT and not _is_worth_start(costs):
        return Decision.STAY
    if _lost_to_imports_s(costs) and not costs.is_confirmed and _MARGIN * costs.work_s < costs.import_s:
        return Decision.STAY  # The first call of a model reads its weights, and can take many times as long.
    return Decision.START if _is_worth_imports(costs) else Decision.STAY


def _lost_to_imports_s(costs: RemainingCosts) -> float:
    """Return how much the imports of the nodes would delay the iterations in the notebook, if that is noticeable."""
    share = (costs.slots + costs.used - costs.processors) / costs.processors
    return costs.import_s * share if share > _INVESTMENT else 0.0


def _is_worth_imports(costs: RemainingCosts) -> bool:
    if not (lost_s := _lost_to_imports_s(costs)):
        return True
    # A loop is likely to be executed as often again. Only its idle processors certainly gain then.
    later_s = costs.earlier_s * max(0.0, 1 - costs.used / costs.processors)
    gain_s = (costs.in_order_s - costs.import_s) * (1 - costs.parallel_s / costs.in_order_s) + later_s
    # Threads of a library wait for each other, so they lose more than their share of the processors.
    return gain_s >= _MARGIN * lost_s


def _is_worth_start(costs: RemainingCosts) -> bool:
    if _INVESTMENT * costs.in_order_s < _MARGIN * _START_OVERHEAD_S:
        # A loop this brief would notice a start in vain, and no batch has confirmed the cost of its data yet.
        notebook_s, node_s, load_s = map(_with_margin, (costs.notebook_s, costs.node_s, costs.load_s))
        costs = replace(costs, notebook_s=notebook_s, node_s=node_s, load_s=load_s)
    return costs.in_order_s - costs.parallel_s >= (_PREPARED_START_S if costs.is_prepared else _START_OVERHEAD_S)


def _with_margin(cost_s: float) -> float:
    of_data_s = max(0.0, cost_s - ITERATION_OVERHEAD_S)
    return cost_s + (_MARGIN - 1) * of_data_s


def should_return(costs: RemainingCosts) -> bool:
    """Whether the rest of a loop that runs on nodes would be faster in the notebook."""
    # The last iterations never gain, and their number says nothing about the loop.
    endless = replace(costs, left=max(costs.left, costs.slots * BATCHES_PER_SLOT * _full_batch(costs)))
    return endless.parallel_s > endless.in_order_s


def is_too_brief_for_cache(*, done: int, work_s: float, total: int | None) -> bool:
    """Whether the notebook would compute the rest of a long loop faster than it reads hits.

    Args:
        work_s: The work of the iterations that are done.
        total: The number of all iterations. None: it is not known.
    """
    return max(done, total or 0) > _ALWAYS_CACHED and done >= _CACHED_SAMPLE and work_s < done * _HIT_S


def should_read_ahead(costs: RemainingCosts, nodes: NodeState) -> bool:
    """Whether to keep iterations ready for the nodes while the notebook runs one, which may prove long."""
    is_cheap = costs.notebook_s <= _INVESTMENT * costs.work_s
    return not should_return(costs) and (is_cheap or decide(costs, nodes) is not Decision.STAY)


def can_read_blindly(costs: RemainingCosts) -> bool:
    """The same before the first iteration. Large items are only worth their copies if the work is known to be long."""
    return costs.notebook_s < max(FIRST_BATCH_S, costs.work_s)


def bottleneck(costs: RemainingCosts) -> Bottleneck | None:
    """Return why a loop stays in the notebook. None: it has too little work left, or it need not stay."""
    ideal = RemainingCosts(costs.left, costs.slots, costs.processors, costs.work_s, costs.busy)
    if not _gains(ideal):
        has_one = min(costs.slots, costs.processors) == 1
        return Bottleneck.PROCESSORS if has_one and _gains(replace(ideal, slots=2, processors=2)) else None
    if not _gains(replace(ideal, notebook_s=costs.notebook_s, node_s=costs.node_s)):
        return Bottleneck.ITERATIONS
    if decide(costs, NodeState.READY) is Decision.STAY:
        return Bottleneck.VARIABLES
    return None if _is_worth_imports(costs) else Bottleneck.IMPORTS


def spare_s(*, cell_s: float, own_s: float, gained_s: float) -> float:
    """Return what is left of the budget of a cell.

    Args:
        cell_s: Its time so far, without ours.
        gained_s: What its parallel runs have saved. A loss is negative.
    """
    return BLIND_BUDGET_S + _INVESTMENT * cell_s + gained_s - own_s


def repaid_after_s(spare_s: float) -> float:
    """Return how long a cell must run as it was written until it has a budget again."""
    return max(0.0, -spare_s / _INVESTMENT)


def budget_s(in_order_s: float, spare_s: float = BLIND_BUDGET_S) -> float:
    """Return what the preparation of a loop with this expected time may cost."""
    return max(min(BLIND_BUDGET_S, spare_s), _INVESTMENT * in_order_s)


def is_few(left: int | None, slots: int) -> bool:
    """Whether the other slots would lose noticeably if one iteration ran alone. None: the number is not known."""
    return left is None or left <= BATCHES_PER_SLOT * slots


def _gains(costs: RemainingCosts) -> bool:
    return costs.left > 1 and costs.parallel_s <= (1 - LEAST_GAIN) * costs.in_order_s


# --- batches ---


def _full_batch(costs: RemainingCosts) -> int:
    return _iterations_in(max(BATCH_S, _WORK_PER_CHECK * costs.check_s), costs)


def _iterations_in(duration_s: float, costs: RemainingCosts) -> int:
    return max(1, int(duration_s / max(costs.work_s + costs.node_s, 1e-6)))


def batch_size(costs: RemainingCosts, *, returned: int, unsent: int | None, iteration_bytes: int) -> int:
    """Return the number of iterations for the next batch.

    Args:
        returned: How many iterations the nodes have finished.
        unsent: How many remain to be sent. None: that is not known.
        iteration_bytes: The size of the inputs and the results of one.
    """
    # The notebook must serve all slots within the time of one batch.
    shortest = _iterations_in(max(FIRST_BATCH_S, 2 * costs.check_s, costs.slots * _BATCH_OVERHEAD_S), costs)
    share = math.ceil((costs.left + returned) / costs.slots)
    shortest = max(shortest, share // _BATCHES_IN_SHARE)
    size = min(_full_batch(costs), max(shortest, _GROWTH * returned))
    if unsent is not None:  # Batches shrink towards the end, so that all slots end together.
        size = min(size, max(shortest, unsent // (2 * costs.slots)), share)
    return max(1, min(size, BATCH_BYTES // max(1, iteration_bytes)))


def batches_to_send(*, slots: int, running: int, waiting: int, batch_s: float | None, batch_bytes: int) -> int:
    """Return how many further batches to send now.

    Args:
        running: The batches that have been sent, and have not ended.
        waiting: Those that have not been replayed, including the running ones.
        batch_s: The duration of one. None: no batch has returned yet.
        batch_bytes: The size of the inputs and the results of one.
    """
    per_slot = 2 if batch_s is None else max(3, int(_QUEUED_S / max(batch_s, 1e-6)))
    most = min(slots * BATCHES_PER_SLOT, max(slots + 1, AHEAD_BYTES // max(1, batch_bytes)))
    wanted = min(slots * per_slot, most)
    room = min(wanted - running, most - waiting)
    # Sending several batches costs little more than sending one.
    return room if room >= max(1, wanted // 3) else 0


def copies_that_fit(copy_bytes: int, shared_bytes: int, free_bytes: int) -> int:
    """Return how many slots can have a copy of the variables, beside the part of them that all nodes share."""
    return max(0, int((_MEMORY_SHARE * free_bytes - shared_bytes) / max(1, copy_bytes)))
