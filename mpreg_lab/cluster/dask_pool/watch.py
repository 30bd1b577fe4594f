"""The status of the workers of Dask, for the cluster view."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.watch import StatusWatch
from mpreg_lab.protocol.messages import Member
from mpreg_lab.view.cluster_status import ClusterStatus, FunctionStatus, Life, NodeStatus

from .launcher import DaskLauncher
from .members import Usage, WorkerHandle

_EVERY_S = 1.0


class PoolWatch(StatusWatch):
    """The steps of this program on each worker. While there are listeners, it asks the scheduler for their usage."""

    def __init__(self, name: str, launcher: DaskLauncher) -> None:
        super().__init__(launcher.look)
        self._name, self._launcher = name, launcher
        self._measuring: asyncio.Future[None] | None = None
        launcher.on_load = self.changed

    def add(self, listener: Callable[[ClusterStatus], object]) -> None:
        super().add(listener)
        if not self.closed and (self._measuring is None or self._measuring.done()):
            self._measuring = asyncio.ensure_future(self._measure_while_watched())

    def close(self) -> None:
        if self._measuring is not None:
            self._measuring.cancel()
        super().close()

    async def _measure_while_watched(self) -> None:
        while self._listeners:
            await self.measure()
            await asyncio.sleep(_EVERY_S)

    async def measure(self) -> None:
        """Update the usage of the workers, unless the scheduler takes longer than a second."""
        launcher, found = self._launcher, {}
        if launcher.connection is not None and launcher.all_workers:
            with suppress(OSError, RuntimeError):  # The latter: the connection has just been closed.
                async with asyncio.timeout(_EVERY_S):
                    found = await launcher.connection.usage()
        for address, worker in launcher.all_workers.items():
            worker.usage = Usage(*found[address]) if address in found else worker.usage
            rates = worker.gauge.rates(runtime.monotonic(), 0.0, worker.ended, is_busy=bool(worker.running))
            worker.steps_per_s = rates.steps_per_s
        self.changed()

    def members(self) -> Iterable[Member]:
        """Return no nodes, because the pool knows the status of all workers."""
        return ()

    def status(self) -> ClusterStatus:
        workers = {worker.address: worker for worker in tuple(self._launcher.all_workers.values())}
        members = [member for member in self._launcher.members if member.url in workers]
        names = frozenset(member.name for member in members)
        own = self._launcher.own
        lives = {} if own is None else dict(own.lives)
        nodes = [
            replace(
                self._status_of(workers[member.url], member),
                life=lives.get(member.name, Life.ALIVE),
                connected=names - {member.name},
            )
            for member in members
        ]
        specs = [] if own is None else [own.specs[name] for name in lives if name not in names]
        nodes += [NodeStatus(s.name, lives[s.name], resources=tuple(sorted(s.resources)), slots=s.slots) for s in specs]
        can_change = own is not None and not self.closed
        can_pause = can_change and own is not None and own.processes
        status = ClusterStatus(self._name, "DaskCluster", not self.closed, tuple(nodes), (), can_change, can_pause)
        return replace(status, notice=self._launcher.pool.notice)

    def _status_of(self, worker: WorkerHandle, member: Member) -> NodeStatus:
        usage, is_here = worker.usage or Usage(0.0, 0, 0, 0, 0), self._launcher.by_reference
        return NodeStatus(
            member.name,
            heard=not worker.problem,
            resources=member.resources,
            functions=tuple(FunctionStatus(info.name, info.signature) for info in member.functions),
            slots=member.slots,
            running=worker.running,
            in_use=self._launcher.pool.in_use(worker),
            ended=worker.ended,
            memory_bytes=usage.results_bytes if is_here else usage.memory_bytes,
            memory_limit_bytes=0 if is_here else usage.memory_limit_bytes,
            results_bytes=usage.results_bytes,
            spilled_bytes=usage.spilled_bytes,
            cpu_share=None if worker.usage is None else round(usage.cpu_percent / 100, 2),
            steps_per_s=worker.steps_per_s,
            shares_process=is_here,
        )
