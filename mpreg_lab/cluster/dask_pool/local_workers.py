"""A Dask scheduler and workers that a DaskCluster launches on this machine."""

from __future__ import annotations

import logging
import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import distributed

from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.engine.output import MATPLOTLIB_BACKEND
from mpreg_lab.errors import ClusterError
from mpreg_lab.view.cluster_status import Life


class LocalWorkers:
    """Starts and ends workers. Must be used on one loop, on which the scheduler runs.

    Args:
        processes: Whether to start a process for each worker, which communicate over the loopback interface. If not,
            only this process can use the workers.

    Attributes:
        specs: The workers by name, including those that have ended.
        lives: The states of those that were stopped, killed or paused.
    """

    def __init__(self, specs: Iterable[NodeSpec], *, processes: bool) -> None:
        self.specs: dict[str, NodeSpec] = {spec.name: spec for spec in specs}
        self.lives: dict[str, Life] = {}
        self.processes = processes
        self._place: dict[str, Any] = {"dashboard_address": "127.0.0.1:0", "dashboard": False}
        self._place |= {"protocol": "tcp", "host": "127.0.0.1"} if processes else {"protocol": "inproc"}
        self._cluster: Any = None

    async def open(self) -> str:
        """Start the scheduler and the workers, and return the address of the scheduler."""
        self._cluster = await distributed.SpecCluster(  # type: ignore[no-untyped-call]  # it has no hints
            {name: self._for_dask(spec) for name, spec in self.specs.items()},
            {"cls": distributed.Scheduler, "options": self._place},
            asynchronous=True,
            silence_logs=logging.WARNING,
        )
        return str(self._cluster.scheduler_address)

    async def close(self) -> None:
        """End the workers and the scheduler."""
        for name in [name for name, life in self.lives.items() if life is Life.PAUSED]:
            self.resume(name)
        if self._cluster is not None:
            await self._cluster.close()

    def has_ended(self, name: str) -> bool:
        """Return whether a worker was stopped or killed."""
        return self.lives.get(name) in (Life.STOPPED, Life.DEAD)

    async def start(self, spec: NodeSpec) -> None:
        """Start a new worker, or one that has ended."""
        self.specs[spec.name] = spec
        self._cluster.worker_spec[spec.name] = self._for_dask(spec)
        await self._cluster
        self.lives.pop(spec.name, None)

    async def stop(self, name: str) -> None:
        """End a worker after Dask has moved its results to others, if there are any."""
        self.resume(name)
        await self._cluster.scheduler.retire_workers(names=[name], remove=False)
        await self._end(name, Life.STOPPED)

    async def kill(self, name: str) -> None:
        """End a worker with its results."""
        if self.processes:
            self._signal(name, signal.SIGKILL)
        await self._end(name, Life.DEAD)

    def pause(self, name: str) -> None:
        """Suspend the process of a worker. Raises ClusterError if it has none."""
        if not self.processes:
            raise ClusterError(
                f"worker {name!r} runs in this process and cannot be paused separately. "
                "Use separate processes: DaskCluster(3, processes=True)"
            )
        self._signal(name, signal.SIGSTOP)
        self.lives[name] = Life.PAUSED

    def resume(self, name: str) -> None:
        """Let a worker continue if it was paused."""
        if self.lives.get(name) is Life.PAUSED:
            del self.lives[name]
            self._signal(name, signal.SIGCONT)

    async def _end(self, name: str, life: Life) -> None:
        self.lives[name] = life
        self._cluster.worker_spec.pop(name, None)
        if (worker := self._cluster.workers.pop(name, None)) is not None:
            await worker.close()

    def _signal(self, name: str, number: signal.Signals) -> None:
        if (pid := self._cluster.workers[name].pid) is not None:  # Otherwise, Dask is restarting it.
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def _for_dask(self, spec: NodeSpec) -> dict[str, Any]:
        options = {**self._place, "nthreads": spec.slots, "resources": dict.fromkeys(spec.resources, 1)}
        if self.processes:
            options |= {"silence_logs": logging.WARNING, "env": MATPLOTLIB_BACKEND}
            options["memory_limit"] = spec.memory_limit_bytes or "auto"
        return {"cls": _LocalNanny if self.processes else _LocalWorker, "options": options}


class _LocalWorker(distributed.Worker):
    """A worker in this process. Its end does not wait for functions, which would take up to 30 s."""

    async def close(self, **options: Any) -> Any:  # type: ignore[override]  # all callers use keywords
        options["executor_wait"] = False
        return await super().close(**options)


class _LocalNanny(distributed.Nanny):
    """The process of a local worker. Its end does not wait for functions either, which would take 4 s."""

    async def kill(self, timeout: float = 5, reason: str = "nanny-kill") -> None:
        if self.process is not None:
            await self.process.kill(timeout, executor_wait=False, reason=reason)
