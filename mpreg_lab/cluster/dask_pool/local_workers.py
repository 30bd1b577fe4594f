"""A Dask scheduler and workers that a DaskCluster launches on this machine."""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import distributed

from mpreg_lab import runtime
from mpreg_lab.cluster.node_start import MATPLOTLIB_BACKEND, abandon, late_start, start_limit_s, starts_in_time
from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.errors import ClusterError
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.system import interrupts
from mpreg_lab.system import processes as system
from mpreg_lab.system.bare_children import without_debugger
from mpreg_lab.system.machine import allow_open_files
from mpreg_lab.view.cluster_status import Life

from .agent.internals import NO_PROFILER, LocalNanny, LocalWorker, set_status
from .resources import for_worker

_CHECK_S = 0.01
_FILES_PER_WORKER = 16


class LocalWorkers:
    """Starts and ends workers. Must be used on one loop, on which the scheduler runs.

    Args:
        processes: Whether to start a process for each worker, which communicate over the loopback interface. If not,
            only this process can use the workers.

    Attributes:
        specs: The workers by name, including those that have ended.
        like: The first worker, whose slots and memory limit further ones have.
        lives: The states of those that were stopped, killed or paused.
    """

    def __init__(self, specs: Iterable[NodeSpec], *, processes: bool) -> None:
        self.specs: dict[str, NodeSpec] = {spec.name: spec for spec in specs}
        self.like = next(iter(self.specs.values()))
        self.lives: dict[str, Life] = {}
        self.processes = processes
        self._place: dict[str, Any] = {"dashboard_address": "127.0.0.1:0", "dashboard": False}
        self._place |= {"protocol": "tcp", "host": "127.0.0.1"} if processes else {"protocol": "inproc"}
        self._cluster: Any = None

    async def open(self) -> str:
        """Start the scheduler and the workers, and return the address of the scheduler."""
        self._cluster = distributed.SpecCluster(  # type: ignore[no-untyped-call]  # it has no hints
            {name: self._for_dask(spec) for name, spec in self.specs.items()},
            {"cls": distributed.Scheduler, "options": self._place},
            asynchronous=True,
            silence_logs=logging.WARNING,
        )
        await self._start_missing()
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

    async def start(self, *specs: NodeSpec) -> None:
        """Start new workers, or some that have ended."""
        for spec in specs:
            self.specs[spec.name] = spec
            self._cluster.worker_spec[spec.name] = self._for_dask(spec)
        await self._start_missing()
        for spec in specs:
            self.lives.pop(spec.name, None)

    @asynccontextmanager
    async def drained(self, names: Collection[str], timeout_s: float | None) -> AsyncIterator[None]:
        """Wait until workers have no tasks. They start none within the context, as the scheduler refuses the claims.

        Args:
            timeout_s: None: there is no limit.
        """
        scheduler = self._cluster.scheduler
        until_s = math.inf if timeout_s is None else runtime.monotonic() + timeout_s

        for name in names:
            self.resume(name)
        try:
            # Each time, because a worker reports itself as running after it has paused for lack of memory.
            while set_status(scheduler, names, "closing_gracefully"):
                if runtime.monotonic() >= until_s:
                    break
                await asyncio.sleep(_CHECK_S)
            yield
        finally:
            set_status(scheduler, names, "running")  # After an interrupt.

    async def stop(self, *names: str) -> None:
        """End workers after Dask has moved their results to others, if there are any."""
        await self._cluster.scheduler.retire_workers(names=[*names], remove=False)
        await asyncio.gather(*(self._end(name, Life.STOPPED) for name in names))

    def forget(self, name: str) -> None:
        """Remove a worker that has ended from `specs`."""
        if self.has_ended(name):
            del self.specs[name], self.lives[name]

    async def kill(self, name: str) -> None:
        """End a worker with its results."""
        if self.processes:
            self._control(name, system.kill)
        await self._end(name, Life.DEAD)

    def pause(self, name: str) -> None:
        """Suspend the process of a worker. Raises ClusterError if it has none."""
        if not self.processes:
            raise ClusterError(
                f"worker {name!r} runs in this process and cannot be paused separately. "
                "Use separate processes: DaskCluster(3, processes=True)"
            )
        if self.lives.get(name) is not Life.PAUSED:
            self._control(name, system.pause)
        self.lives[name] = Life.PAUSED

    def resume(self, name: str) -> None:
        """Let a worker continue if it was paused."""
        if self.lives.get(name) is Life.PAUSED:
            del self.lives[name]
            self._control(name, system.resume)

    async def _start_missing(self) -> None:
        try:
            await self._cluster
        except RuntimeError as error:  # Dask only says that a start has failed.
            if isinstance(error.__cause__, ClusterError):
                raise error.__cause__ from None
            raise

    async def _end(self, name: str, life: Life) -> None:
        self.lives[name] = life
        self._cluster.worker_spec.pop(name, None)
        if (worker := self._cluster.workers.pop(name, None)) is not None:
            await worker.close()

    def _control(self, name: str, action: Callable[[int], None]) -> None:
        if (pid := self._cluster.workers[name].pid) is not None:  # Otherwise, Dask is restarting it.
            for each in (pid, *system.descendants(pid)):  # Steps run in its children.
                with suppress(ProcessLookupError):
                    action(each)

    def _for_dask(self, spec: NodeSpec) -> dict[str, Any]:
        options = {**self._place, "nthreads": spec.slots, "resources": for_worker(spec.resources)}
        if self.processes:
            allow_open_files(len(self.specs) * _FILES_PER_WORKER)
            options["limit_s"] = start_limit_s(len(self.specs))
            # Dask limits the other numerical libraries like this.
            variables = MATPLOTLIB_BACKEND | {"NUMBA_NUM_THREADS": os.environ.get("NUMBA_NUM_THREADS", "1")}
            options |= {"silence_logs": logging.WARNING, "env": variables, "config": NO_PROFILER}
            options["memory_limit"] = spec.memory_limit_bytes or "auto"
        return {"cls": _Nanny if self.processes else LocalWorker, "options": options}


class _Nanny(LocalNanny):
    """Starts its process as those of nodes start: without a debugger, within a time limit, and safe from interrupts."""

    def __init__(self, *args: Any, limit_s: float, **options: Any) -> None:
        super().__init__(*args, **options)
        self._limit_s = limit_s
        self.preload = [*([self.preload] if isinstance(self.preload, str) else self.preload), interrupts.SHIELD]
        if self.preload_argv and not isinstance(self.preload_argv[0], str):  # Each script has its own arguments.
            self.preload_argv = [*self.preload_argv, []]

    async def instantiate(self) -> Any:
        _starting_thread.hold(self)
        try:
            with without_debugger():  # for the resource tracker of multiprocessing
                start = asyncio.ensure_future(super().instantiate())
                if await starts_in_time(start, self._limit_s):
                    return start.result()
        finally:
            _starting_thread.release(self)
        await abandon(start)
        if self.process is not None and self.pid is not None:
            system.kill(self.pid)
            await self.process.stopped.wait()
        raise late_start(str(self.name), self._limit_s)


def _start_processes(watch: Callable[..., None], *args: Any) -> None:
    with without_debugger():
        interrupts.start_resource_tracker()
        with interrupts.blocked():
            watch(*args)


def _patch_starting_thread(module: Any) -> list[Patch]:
    """Dask starts each process on a thread that does nothing else."""

    def wrap(watch: Callable[..., None]) -> object:
        return staticmethod(partial(_start_processes, watch))

    return [Patch(module.AsyncProcess, "_watch_message_queue", wrap)]


_starting_thread = Patches({"distributed.process": _patch_starting_thread})
