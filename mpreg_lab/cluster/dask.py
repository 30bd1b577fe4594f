"""DaskCluster: run workflows on the workers of Dask distributed."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from functools import partial
from itertools import count
from os import PathLike
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from mpreg_lab.client.blocking import async_variant, hide_internal_frames
from mpreg_lab.errors import ClusterError, ClusterSpecError, ClusterStoppedError, UnknownNodeError, require
from mpreg_lab.protocol.messages import Member
from mpreg_lab.types import FunctionName, NodeName, Resource, StepName
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.steps.resources import GivenResources, common_to

from .base_cluster import BaseCluster, open_store
from .draining import check_count, check_timeout, new_names, own_node, surplus
from .faults import Action, FaultLog, Faults, Kill, Pause, Restart, Resume
from .launcher import CLIENT, ListenConfig, cluster_token
from .sending.functions import FunctionRegistry
from .spec import MAX_NODES, NodeSpec, check_name, memory_limit_bytes, node_spec, node_specs

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run
    from mpreg_lab.node.node import Node
    from mpreg_lab.store import Store

    from .dask_pool.launcher import DaskLauncher
    from .dask_pool.local_workers import LocalWorkers
    from .dask_pool.watch import PoolWatch

_numbers = count(1)
_WITHOUT_WORKERS = 16
"""The number of calls that libraries submit at once before there are workers. With one, joblib would call it itself."""
_BEFORE_ADAPTING = 500
"""The number of workers that libraries assume for an adaptive cluster, which grows by the calls that they submit."""


class DaskCluster(BaseCluster):
    """A cluster whose steps run on Dask distributed. It is used like LocalCluster. See docs/reference/dask.md.

    A step runs on a worker that has its resources, as in `dask worker --resources "gpu=2"`. Dask counts the amounts
    that steps ask for. Workers need the same version of Python, and the libraries that the functions import. They
    receive this package if they lack it, and run the steps in a child process.

    Args:
        where: The address of a scheduler (`"tcp://host:8786"`), a `distributed.Client`, or an object with a
            `scheduler_address`, such as a `SLURMCluster`. To launch local workers, their number, or the resources of
            each by name, as for LocalCluster.
        processes: Whether each launched worker runs in its own process.
        slots: The number of threads of each launched worker. None: 4, or the number of processors if that is larger.
        security: A `distributed.Security`, for addresses that start with `tls://`. None: that of the object.
        name: A running cluster of the same name is stopped and replaced. None: a unique name is generated.
        store: The folder in which runs are saved, as for LocalCluster. Workers need no access to it.
        cache: Whether only outdated steps and calls run, as for LocalCluster. Their files are those of the workers.
        memory_limit: The memory of each launched worker, in bytes or as text such as "600MB". None: Dask chooses it.
        directory: Where steps begin. "here": in the working directory of this program, and only on workers that have
            it. "job": the same, but the other workers run steps too, which fail if they use a relative path. "worker":
            in that of their worker, until this program changes its own. None: the same, with a warning if the two are
            different folders.
        in_worker: Whether all steps run in the process of their worker, as plain tasks do, and not in a child. They
            then see what `client.run` or a plugin has set up there.
        environment: The names of environment variables that steps get from this program. Other variables are only
            sent if the program changes them later, because they can be secrets.

    Raises:
        ConnectError: If nothing answers at the address.
        ClusterSpecError: If the specification is invalid.

    Use it in a `with` statement, or call `stop()`. Both only end the workers that this cluster has launched.
    """

    _registry: FunctionRegistry
    _launcher: DaskLauncher
    _watch: PoolWatch

    @hide_internal_frames
    def __init__(
        self,
        where: Any = 3,
        *,
        processes: bool = False,
        slots: int | None = None,
        security: Any = None,
        name: str | None = None,
        store: str | PathLike[str] | Store | None = None,
        cache: bool = False,
        memory_limit: int | float | str | None = None,
        directory: Literal["here", "job", "worker"] | None = None,
        in_worker: bool = False,
        environment: Iterable[str] | str = (),
    ) -> None:
        require("dask", "distributed", what="a DaskCluster")
        from .dask_pool.connection import internals, scheduler_of
        from .dask_pool.launcher import DaskLauncher
        from .dask_pool.local_workers import LocalWorkers
        from .dask_pool.watch import PoolWatch

        if directory not in ("here", "job", "worker", None):
            raise ClusterSpecError(
                f'directory must be "here", "job" or "worker", not {directory!r:.60}. For another one, call os.chdir'
            )
        variables = _names_of_variables(environment, in_worker=in_worker)
        address, own_security = scheduler_of(where)
        limit_bytes = None if memory_limit is None else memory_limit_bytes(memory_limit)
        if address is not None and limit_bytes is not None:
            raise ClusterSpecError("these workers were started elsewhere. Set their limit there: --memory-limit 4GB")
        specs = () if address is not None else node_specs(where, slots)
        specs = tuple(msgspec.structs.replace(spec, memory_limit_bytes=limit_bytes) for spec in specs)
        if name is not None:
            check_name(name, "the name of a cluster")
        stored_runs = open_store(store)
        super().__init__(name if name is not None else f"dask-{next(_numbers)}", stored_runs)
        self._default_stores.are_allowed = store is None and stored_runs is None
        entry = NodeSpec(
            NodeName(CLIENT),
            slots=0,
            cache=None if self.store is None else (str(self.store.cache.folder), self.store.max_bytes),
            memory_limit_bytes=limit_bytes * len(specs) if limit_bytes and not processes else memory_limit_bytes(None),
            store=None if self.store is None else str(self.store.folder),
        )
        listen = ListenConfig(cluster_token())
        self._launcher = launcher = DaskLauncher(
            self.cluster_id,
            LocalWorkers(specs, processes=processes) if address is None else address,
            entry,
            listen=listen,
            security=own_security if security is None else security,
            directory=directory,
            in_worker=in_worker,
            environment=variables,
            is_adaptive=partial(internals.is_adaptive, where),
        )
        self._fault_log = FaultLog(launcher)
        self._scaling = asyncio.Lock()
        self._where = where  # Dask closes a cluster object that is no longer referred to.
        self._open(
            self._launch(), PoolWatch(self.name, launcher), listen, by_code=not launcher.by_reference, cache=cache
        )
        self._client.submitter.needs_rows = launcher.inspect_items

    async def _launch(self) -> None:
        self._launcher.registry = self._registry
        await self._launcher.open()

    @property
    def nodes(self) -> dict[str, Member]:
        """The present workers by name."""

        async def present() -> list[Member]:
            return self._launcher.members

        members = self._launcher.members
        if self.running and not self._loop.here:
            # The loop reports a lost step in the middle of a change of its workers.
            with suppress(ClusterStoppedError, CancelledError):
                members = self._loop.call(present())
        return {str(member.name): member for member in members}

    def status(self) -> ClusterStatus:
        """Return the state of the workers. Steps are those of this cluster, processor and memory those of all programs.

        If the scheduler does not answer within a second, the last known usage is returned.
        """
        if self.running and not self._loop.here:
            self._loop.call(self._watch.measure(), doing="status()")
        return self._watch.status()

    @hide_internal_frames
    def release_results(self) -> None:
        """Discard the large results on the workers, so that an adaptive cluster can shrink.

        They count as lost, and a rerun computes them again. Runs, views and the values that you have read remain.

        Raises:
            ClusterError: If steps are running or waiting for a worker.
        """
        self._check_running()
        self._loop.call(self._launcher.pool.release_results(), doing="release_results()")

    @hide_internal_frames
    def __call__(self, graph: Any, keys: Any, **_: Any) -> Any:
        """Compute a graph for `dask.compute(..., scheduler=cluster)`. Intermediate results stay on the workers.

        Raises:
            ClusterError: If the graph shuffles through files, and the workers may be on several machines.
        """
        from .dask_pool.graphs import compute

        machines = {worker.machine for worker in tuple(self._launcher.all_workers.values())}
        return compute(self, graph, keys, on_one_machine=self._launcher.own is not None or len(machines) == 1)

    # --- workers that this cluster has launched ---

    @hide_internal_frames
    def add(self, name: str, resources: GivenResources = (), *, slots: int | None = None) -> None:
        """Add a worker, with the functions that its resources allow.

        Args:
            slots: The number of its threads. None: as many as the first workers have.

        Raises:
            ClusterError: If the workers were started elsewhere. This also holds for the following methods.
            ClusterSpecError: If there is a worker of that name.
        """
        own = self._own()
        if name in own.specs:
            raise ClusterSpecError(
                f"there is already a worker {name!r}. If it has ended, restart it: cluster.restart({name!r})"
            )
        like = own.like
        named = node_spec(name, resources, like.slots if slots is None else slots)
        spec = msgspec.structs.replace(like, name=named.name, resources=named.resources, slots=named.slots)
        self._change(name, partial(own.start, spec), is_present=True, doing="add()")

    @hide_internal_frames
    def stop_node(self, name: str, *, timeout: float | None = None) -> None:
        """Retire a worker after its running steps have ended. Its results move to others. `restart` starts it again.

        Args:
            timeout: How many seconds to wait for its steps, which are then lost. None: until they have ended.
        """
        check_timeout(timeout)
        self._own(name)
        self._loop.call(self._retire((name,), 0.0 if name == own_node() else timeout), doing="stop_node()")

    @hide_internal_frames
    def scale(self, nodes: int) -> None:
        """Add or remove workers, so that there are this many.

        Launched workers are added and removed as by `LocalCluster.scale`. Otherwise, this calls the method `scale` of
        the Dask cluster, which waits neither for new workers nor for the steps of those that it removes.

        Raises:
            ClusterSpecError: If the number is invalid, or too few workers can be removed.
            ClusterError: If there is no Dask cluster that can scale, as with an address.
        """
        self._check_running()
        if (own := self._launcher.own) is not None:
            check_count(nodes, 0, MAX_NODES)
            self._loop.call(self._scale(own, nodes, own_node()), doing="scale()")
            return
        check_count(nodes, 0, sys.maxsize)
        owner: Any = self._where if hasattr(self._where, "scale") else getattr(self._where, "cluster", None)
        if not hasattr(owner, "scale") or getattr(owner, "asynchronous", False):
            raise ClusterError(
                "this DaskCluster cannot start workers. Create it from a blocking cluster object of Dask, such as "
                "DaskCluster(SLURMCluster(...)), or start workers with `dask worker`"
            )
        owner.scale(nodes)

    async def _scale(self, own: LocalWorkers, nodes: int, of_caller: str | None) -> None:
        async with self._scaling:
            specs = [spec for name, spec in own.specs.items() if not own.has_ended(name)]
            if nodes >= len(specs):
                every = [*own.specs.values()] or [own.like]
                common = common_to([spec.resources for spec in every])
                new = new_names(own.specs, nodes - len(specs))
                await own.start(*[msgspec.structs.replace(own.like, name=name, resources=common) for name in new])
                for name in new:
                    await self._launcher.settled(name, is_present=True)
                return
            members = sorted(self._launcher.members, key=lambda member: member.name != of_caller)
            names = surplus(members, max(0, len(members) - nodes)) if nodes else [spec.name for spec in specs]
            await self._retire(names, 0.0 if of_caller in names else None)
            for name in names:
                own.forget(name)
            self._launcher.on_load()

    async def _retire(self, names: Sequence[str], timeout_s: float | None) -> None:
        own = self._launcher.own
        assert own is not None
        async with own.drained(names, timeout_s):
            if all(member.name in names for member in self._launcher.members):
                await self._launcher.save_results()
            await asyncio.shield(own.stop(*names))
        for name in names:
            await self._launcher.settled(name, is_present=False)

    @hide_internal_frames
    def kill(self, name: str) -> None:
        """Stop a worker as a crash would. `restart` starts it again."""
        self._change(name, partial(self._own(name).kill, name), Kill(name), is_present=False, doing="kill()")

    @hide_internal_frames
    def restart(self, name: str) -> None:
        """Start a worker again, with its resources and functions. A running worker is stopped first."""
        own = self._own(name, has_to_live=False)
        if not own.has_ended(name):
            self.stop_node(name, timeout=0)
        self._change(name, partial(own.start, own.specs[name]), Restart(name), is_present=True, doing="restart()")

    @hide_internal_frames
    def pause(self, name: str) -> None:
        """Suspend a worker that has a process of its own (SIGSTOP). Dask gives it up after five minutes."""
        self._own(name).pause(name)
        self._change(name, None, Pause(name), is_present=True, doing="pause()")

    @hide_internal_frames
    def resume(self, name: str) -> None:
        """Resume a paused worker. Nothing happens if it was not paused."""
        self._own(name).resume(name)
        self._change(name, None, Resume(name), is_present=True, doing="resume()")

    @hide_internal_frames
    def log(self, name: str) -> str:
        """The last lines that Dask has logged on a worker. Raises UnknownNodeError if it is not present."""
        self._check_running()
        if (worker := self._launcher.worker(name)) is None:
            raise _unknown(name, self.nodes)
        return self._loop.call(self._launcher.log(worker), doing="log()")

    @property
    def faults(self) -> Faults:
        """Kills, pauses and restarts workers: `cluster.faults.kill("a")`. Faults on links need a LocalCluster."""
        return _WorkerFaults(self, self._loop, self._fault_log)

    release_results_async = async_variant(release_results)
    add_async = async_variant(add)
    stop_node_async = async_variant(stop_node)
    kill_async = async_variant(kill)
    restart_async = async_variant(restart)
    pause_async = async_variant(pause)
    resume_async = async_variant(resume)
    log_async = async_variant(log)

    def _own(self, name: str | None = None, *, has_to_live: bool = True) -> LocalWorkers:
        """Return the launched workers, after checking that one of them has this name."""
        self._check_running()
        own = self._launcher.own
        if own is None:
            raise ClusterError(
                "the workers of this DaskCluster were started elsewhere. Change them there, such as with the `scale` "
                "method of their Dask cluster"
            )
        if name is not None and name not in own.specs:
            raise _unknown(name, own.specs)
        if name is not None and has_to_live and own.has_ended(name):
            raise UnknownNodeError(f"worker {name!r} has ended. Restart it: cluster.restart({name!r})")
        return own

    def _change(
        self,
        name: str,
        act: Callable[[], Awaitable[None]] | None,
        fault: Action | None = None,
        *,
        is_present: bool,
        doing: str,
    ) -> None:
        async def change() -> None:
            if fault is not None:
                await self._fault_log.record(fault)
            if act is not None:
                await act()
            await self._launcher.settled(name, is_present=is_present)

        self._loop.call(change(), doing=doing)

    # --- for BaseCluster ---

    @property
    def _max_workers(self) -> int:
        if slots := sum(member.slots for member in self._launcher.members):
            return slots
        return _BEFORE_ADAPTING if self._launcher.is_adaptive() else _WITHOUT_WORKERS

    @property
    def _is_far(self) -> bool:
        return self._launcher.is_far

    @property
    def _shares_files(self) -> bool:
        """Whether a path means the same file in a step as in this program."""
        workers = tuple(self._launcher.all_workers.values())
        return not self._is_far or (bool(workers) and all(worker.has_our_files for worker in workers))

    def _empty_copies(self, run: Run, steps: Sequence[StepName]) -> list[Any] | None:
        """See `DaskPool.empty_copies`. None also if the results are cheap to fetch."""
        if not self._is_far or not self.running or not self.has_run(run):
            return None
        return self._loop.call(self._launcher.pool.empty_copies(run.id, steps), doing="a cell")

    def _nodes_here(self) -> Sequence[Node]:
        return self._launcher._here.nodes_here

    def _check_placement(self, function: FunctionName, held: frozenset[Resource], only: frozenset[str] | None) -> None:
        """Accept all resources, because workers that hold them may join later."""
        present = self.nodes
        for name in sorted((only or frozenset()) - present.keys()) if present else ():
            raise _unknown(name, present)


class _WorkerFaults(Faults):
    """Faults on workers, but not on links."""

    def do(self, action: Action) -> None:
        if not isinstance(action, Kill | Restart | Pause | Resume):
            raise ClusterError("faults on links need a LocalCluster, because Dask makes its own connections")
        super().do(action)

    do_async = async_variant(do)  # type: ignore[arg-type]  # mypy expects the type of the base class


def _names_of_variables(given: Any, *, in_worker: bool) -> list[str]:
    """Check the argument `environment`. Errors do not quote it, because it may contain a value by mistake."""
    names: list[Any] = [*given] if isinstance(given, Iterable) and not isinstance(given, str | Mapping) else [given]
    if not all(isinstance(name, str) and name and "=" not in name and "\0" not in name for name in names):
        raise ClusterSpecError('environment must list names of variables, such as ["SCALE"]. Set values in os.environ')
    if names and in_worker:
        raise ClusterSpecError("with in_worker=True, steps have the environment of their worker. Set variables there")
    return names


def _unknown(name: str, known: Collection[str]) -> UnknownNodeError:
    return UnknownNodeError(f"there is no worker {name!r}. " + did_you_mean(str(name), known, "Workers: "))
