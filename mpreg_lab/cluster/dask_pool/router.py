"""The router of an entry node whose steps Dask places."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AbstractContextManager

from mpreg_lab.errors import RoutingError
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.types import POOL, FunctionName, NodeName, Resource
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import DEFINE


class PoolRouter(Router):
    """Gives each ready step to the pool. It knows the workers only to reject steps that none of them could run.

    Without workers, all resources are accepted, because Dask starts workers for tasks. The same holds for those that
    only workers had which have left.
    """

    def __init__(self, lock: AbstractContextManager[None]) -> None:
        super().__init__(lock=lock, undefined=DEFINE)
        self._functions: Mapping[FunctionName, FunctionInfo] = {}
        self._on_named: Collection[str] = ()
        self._present: tuple[NodeName, ...] = ()
        self._turn = 0
        self.can_start: Callable[[NodeName, FunctionName], bool] = lambda *_: True
        """Returns whether a worker has neither a problem with a function nor a backlog."""
        self._first: tuple[FunctionName, frozenset[Resource], NodeName | None] = FunctionName(""), frozenset(), None
        """What the first step of the chain that is being placed needs."""

    def update(self, member: Member) -> None:
        """Ignore nodes that join the entry node, because steps only run on Dask."""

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
            self._nodes.clear()
            for member in (*present, *left) if present else (Member(POOL, functions=tuple(functions.values())),):
                super().update(member)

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
    ) -> NodeName:
        # A step that was accepted waits for a worker. `wait_for` limits that time if there are other workers.
        if (step.wait_for_s is not None or step.function not in self._functions) and not self.capable(step):
            raise self.explain(step)
        self._first = step.function, step.resources, step.node
        return POOL

    def pin(
        self, step: Step, near: Mapping[NodeName, int], avoid: Collection[NodeName], is_full: Callable[[NodeName], bool]
    ) -> NodeName | None:
        """Choose the worker here, because Dask knows no limit per worker. Without a suitable one, return the pool."""
        self.choose(step)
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
        return self._resources(step.function, step.resources) <= self._resources(function, resources)

    def _resources(self, function: FunctionName, of_step: frozenset[Resource]) -> frozenset[Resource]:
        info = self._functions.get(function)
        return of_step if info is None or not info.resources else of_step.union(info.resources)

    def batch_size(self, step: Step, node: NodeName | None, waiting: int, *, in_chain: bool, given: int) -> int:
        """Return 1, because each chain is a task of Dask."""
        return 1

    def began(self, node: NodeName, step: Step) -> None:
        """Do nothing, because Dask counts the slots."""

    def ended(self, node: NodeName, step: Step, ran_s: float | None) -> None:
        """Do nothing, as for `began`."""

    def explain(self, step: Step) -> RoutingError:
        needed = sorted(self._resources(step.function, step.resources))
        if step.function not in self._functions or any(set(needed) <= n.resources for n in self._nodes.values()):
            return super().explain(step)
        having = "; ".join(
            f"{name}: {', '.join(self._nodes[name].member.resources) or 'none'}" for name in self._present
        )
        flag = " ".join(f"{name}=1" for name in needed)
        return RoutingError(
            f"step {step.name!r}: no worker can run function {step.function!r} with the resources {needed}. They hold: "
            f"{having}. Start one with `dask worker --resources {flag!r}`, or let the step wait: wait_for(seconds)",
            step=step.name,
        )
