"""The router of an entry node whose steps Dask places."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager

from mpreg_lab.errors import RoutingError
from mpreg_lab.node.router import Router, function_in_words
from mpreg_lab.protocol.messages import Chain, FunctionInfo, Member
from mpreg_lab.types import POOL, FunctionName, NodeName, Resource
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import DEFINE
from mpreg_lab.workflow.scheduling.batch_sizes import can_be_batched
from mpreg_lab.workflow.steps.names import functions_among
from mpreg_lab.workflow.steps.resources import UNITS_IN_ONE, amount_text, covers, enough_for, split, units_in

_AHEAD, _AHEAD_PER_SLOT, _AHEAD_PER_S = 32, 4, 100
"""How many steps of one kind Dask has at most: in any case, for each slot, and for each second that the last one took.

The others wait here, where they can become batches. An adaptive cluster grows with the work that Dask knows of.
"""
_DEMAND = 1000
"""Dask has this many while there are no workers, or while the steps of an adaptive cluster take longer than SLOW_S."""
SLOW_S = 1.0

_Kind = tuple[FunctionName, frozenset[Resource], NodeName | None]


class PoolRouter(Router):
    """Gives ready steps to the pool. It knows the workers only to reject steps that none of them could run.

    Without workers, all resources are accepted, because Dask starts workers for tasks. The same holds for those that
    only workers had which have left.
    """

    def __init__(self, lock: AbstractContextManager[None]) -> None:
        super().__init__(lock=lock, undefined=DEFINE)
        self._functions: Mapping[FunctionName, FunctionInfo] = {}
        self._on_named: Collection[str] = ()
        self._present: tuple[NodeName, ...] = ()
        self._turn = self._slots = 0
        self._sent = Counter[_Kind]()
        self._slow: set[_Kind] = set()
        self._last_s: dict[FunctionName, float] = {}
        self.can_start: Callable[[NodeName, FunctionName], bool] = lambda *_: True
        """Returns whether a worker has neither a problem with a function nor a backlog."""
        self._first: _Kind = FunctionName(""), frozenset(), None
        """What the first step of the chain that is being placed needs."""

    def update(self, member: Member) -> None:
        """Ignore nodes that join the entry node, because steps only run on Dask."""

    def _count_amounts_of(self, member: Member) -> None:
        """Count nothing, because Dask does."""

    def set_workers(
        self,
        present: Collection[Member],
        left: Iterable[Member],
        functions: Mapping[FunctionName, FunctionInfo],
        on_named: Collection[str],
    ) -> None:
        """Replace all workers and functions.

        Args:
            on_named: The functions that are registered on named workers.
        """
        with self._lock:
            self._functions, self._on_named = functions, on_named
            self._present = tuple([member.name for member in present])
            self._slots = sum(member.slots for member in present)
            self._nodes.clear()
            for member in (*present, *left) if present else (Member(POOL, functions=tuple(functions.values())),):
                super().update(member)
            self._free()

    @property
    def nodes(self) -> tuple[NodeName, ...]:
        return self._present

    def capable(self, step: Step) -> tuple[NodeName, ...]:
        with self._lock:
            if POOL in self._nodes:
                return (POOL,) if step.function in self._nodes[POOL].functions else ()
            return super().capable(step)

    def choose(
        self, step: Step, near: Collection[NodeName] = (), avoid: Collection[NodeName] = (), is_full: object = None
    ) -> NodeName | None:
        self._accept(step)
        function, slots = step.function, self._slots
        most = _AHEAD + _AHEAD_PER_SLOT * slots + _AHEAD_PER_S * self._last_s.get(function, 0.0)
        if not slots or self._first in self._slow:
            most = max(most, _DEMAND)
        if self._sent[self._first] >= max(most, 3 * slots * self._batched.get(function, 0)) and self._may_batch(step):
            self._refused = True
            return None
        return POOL

    def holder(self, step: Step, near: Mapping[NodeName, int], instant: Mapping[NodeName, int]) -> None:
        """Name no worker, because Dask knows where the inputs are."""

    def takes_long(self, chain: Chain) -> None:
        """Let Dask see the steps that wait behind a slow one, without waiting for its end."""
        kind = chain.calls[0].function, frozenset(chain.resources), chain.node
        with self._lock:
            if kind in self._sent:
                self._slow.add(kind)
                self._free()

    def _accept(self, step: Step) -> None:
        # A step that was accepted waits for a worker. `wait_for` limits that time if there are other workers.
        # An amount that none of them has is more likely a mistake than meant for a worker that is yet to come.
        may_fail = step.wait_for_s is not None or step.function not in self._functions or units_in(step.resources)
        if may_fail and not self.capable(step):
            raise self.explain(step)
        self._first = step.function, step.resources, step.node

    def _may_batch(self, step: Step) -> bool:
        info = self._functions.get(step.function)
        return (info is None or info.takes_slot) and can_be_batched(step)

    def pin(
        self, step: Step, near: Mapping[NodeName, int], avoid: Collection[NodeName], is_full: Callable[[NodeName], bool]
    ) -> NodeName | None:
        """Choose the worker here, because Dask knows no limit per worker. Without a suitable one, return the pool."""
        self._accept(step)
        capable = [name for name in self.capable(step) if name in self._present] or [POOL]
        capable = [name for name in capable if self.can_start(name, step.function)] or capable
        if not (free := [name for name in capable if not is_full(name)]):
            self._refused = True
            return None
        self._turn += 1
        return free[self._turn % len(free)]

    def can_run(self, step: Step, node: NodeName) -> bool:
        """Whether each worker that can run the step that was chosen last can run this one, too."""
        function, resources, named = self._first
        if step.node not in (None, named) or not self.capable(step):
            return False
        if step.function in self._on_named and step.function != function:
            return False
        own, of_first = self._resources(step.function, step.resources), self._resources(function, resources)
        return own <= of_first and units_in(own) == units_in(of_first)  # A task holds its amounts to its end.

    def _resources(self, function: FunctionName, of_step: frozenset[Resource]) -> frozenset[Resource]:
        info = self._functions.get(function)
        return of_step if info is None or not info.resources else of_step.union(info.resources)

    def batch_size(self, step: Step, node: NodeName | None, waiting: int, *, in_chain: bool, given: int) -> int:
        size = given or self._sizes.size(step.function, waiting // (self._slots or 1), in_chain=in_chain)
        size = self._batched[step.function] = size if self._may_batch(step) else 1
        return size

    def began(self, node: NodeName, step: Step) -> None:
        self._sent[step.function, step.resources, step.node] += 1

    def began_many(self, node: NodeName, step: Step, keys: Sequence[int]) -> None:
        self._sent[step.function, step.resources, step.node] += len(keys)

    def ended(self, node: NodeName, step: Step, ran_s: float | None) -> None:
        self._count_ends(step, 1, ran_s)

    def ended_many(self, node: NodeName, step: Step, keys: Sequence[int], total_s: float | None) -> None:
        self._count_ends(step, len(keys), None if node == POOL else total_s)  # They only move to their worker.

    def _count_ends(self, step: Step, count: int, ran_s: float | None) -> None:
        if ran_s is not None:
            self._sizes.measured(step.function, ran_s, count)
            self._last_s[step.function] = ran_s / count
        kind = step.function, step.resources, step.node
        self._sent[kind] -= count
        if self._sent[kind] <= 0:
            del self._sent[kind]
        if kind not in self._sent or (ran_s is not None and ran_s < SLOW_S):
            self._slow.discard(kind)
        self._free()

    def overtaxed(self, node: NodeName) -> None:
        """Do nothing, because Dask chooses the worker."""

    def explain(self, step: Step) -> RoutingError:
        needed = sorted(self._resources(step.function, step.resources) - functions_among(step.resources).keys())
        if step.function not in self._functions or any(covers(n.resources, needed) for n in self._nodes.values()):
            return super().explain(step)
        having = "; ".join(
            f"{name}: {', '.join(self._nodes[name].member.resources) or 'none'}" for name in self._present
        )
        flag = " ".join(
            f"{name}={amount_text(units or UNITS_IN_ONE)}" for name, units in map(split, enough_for(needed))
        )
        return RoutingError(
            f"step {step.name!r}: no worker can run {function_in_words(step)} with the resources {needed}. "
            f"They hold: {having}. "
            f"Start one with `dask worker --resources {flag!r}`, or let the step wait: wait_for(seconds)",
            step=step.name,
        )
