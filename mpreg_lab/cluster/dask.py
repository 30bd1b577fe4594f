"""DaskCluster: run workflows on the workers of Dask distributed."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import AsyncExitStack
from itertools import count
from typing import Any, TypeVar, overload

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.aio import check_timeout, result_of_call, single_call
from mpreg_lab.client.arguments import check_arguments
from mpreg_lab.client.blocking import async_variant, hide_internal_frames
from mpreg_lab.client.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.errors import (
    ClusterStoppedError,
    FunctionError,
    RunCancelledError,
    RunTimeoutError,
    WorkflowError,
    require,
)
from mpreg_lab.loop_thread import LoopThread
from mpreg_lab.node.executor import INTERNAL
from mpreg_lab.node.functions import BUILTINS, describe, function_name
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.copying import Memo, copied_arguments
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.protocol.payload import CannotTravelError, Payload
from mpreg_lab.types import FunctionName, RunId, StepName
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.names import normal_name
from mpreg_lab.workflow.plan import DEFINE, SENT_FUNCTION, Plan, validate

from .base_cluster import BaseCluster
from .spec import node_specs, resource_names
from .versions import FunctionVersions

F = TypeVar("F", bound=Callable[..., Any])

_numbers = count(1)


class DaskCluster(BaseCluster):
    """A cluster that runs workflows on Dask distributed. Unlike LocalCluster, it has no futures, store or faults.

    A step runs on a worker that has its resources, matched by the names in `dask worker --resources "gpu=1"`. Steps do
    not consume resources. Results stay on the workers until they are requested. Workers need this package and the
    libraries that the functions import. The functions themselves are sent as code.

    Args:
        where: The address of a scheduler (`"tcp://host:8786"`), or an object with a `scheduler_address`, such as
            `distributed.LocalCluster`. To launch local workers, their number, or the resources of each by name, as for
            LocalCluster.
        processes: Whether each launched worker runs in its own process.
        slots: The number of threads of each launched worker. None: 4, or the number of processors if that is larger.
        security: A `distributed.security.Security`, for addresses that start with `tls://`.
        name: A running cluster of the same name is stopped and replaced. None: a unique name is generated.

    Raises:
        ConnectError: If nothing answers at the address.
        ClusterSpecError: If the specification is invalid.

    Use it in a `with` statement, or call `stop()`. Both only end the workers that this cluster has launched.
    """

    @hide_internal_frames
    def __init__(
        self,
        where: Any = 3,
        *,
        processes: bool = False,
        slots: int | None = None,
        security: Any = None,
        name: str | None = None,
    ) -> None:
        require("dask", "distributed", what="a DaskCluster")
        from mpreg_lab.engine.dask import DaskEngine, launch

        super().__init__(name if name is not None else f"dask-{next(_numbers)}")
        address = where if isinstance(where, str) else getattr(where, "scheduler_address", None)
        specs = () if address is not None else node_specs(where, slots)
        workers = [Member(spec.name, resources=tuple(sorted(spec.resources)), slots=spec.slots) for spec in specs]
        self._functions: dict[FunctionName, FunctionInfo] = {}
        self._router = Router(queues=True, undefined=DEFINE)
        closing = AsyncExitStack()

        async def begin() -> None:
            scheduler = address
            if scheduler is None:
                own = await launch(workers, processes=processes)
                closing.push_async_callback(own.close)
                scheduler = own.scheduler_address
            self._engine = DaskEngine(str(scheduler), self._router, security=security, on_change=self._update_router)
            closing.push_async_callback(self._engine.close)
            await self._engine.connect()

        self._finalizer = weakref.finalize(self, _shut_down, self._loop, closing)
        try:
            self._loop.call(begin())
        except BaseException:
            self._finalizer()
            raise
        self._versions = FunctionVersions(by_code=not self._engine.here)
        self._engine.register(SENT_FUNCTION, INTERNAL[SENT_FUNCTION])
        for builtin in BUILTINS:
            self.register(builtin)
        self._clusters[self.name] = self
        self._client = Client.__new__(Client)

    status = _max_workers = _check_placement = _ipython_display_ = None  # type: ignore[assignment]

    # --- the verbs of a client ---

    @hide_internal_frames
    def run(self, workflow: Workflow, *, timeout: float | None = None, check: bool = True) -> Run:
        run = self.submit(workflow, timeout=timeout)
        run.join()
        return run.wait() if check else run

    @hide_internal_frames
    def submit(self, workflow: Workflow, *, timeout: float | None = None) -> Run:
        """Start a workflow and return its run immediately. Use `run.wait()` or `await run` to wait for it.

        Raises:
            WorkflowError: If the workflow is invalid. Nothing was sent.
        """
        self._check_running()
        return self._loop.call(self._submit(workflow, timeout), doing="submit()")

    async def submit_async(self, workflow: Workflow, *, timeout: float | None = None) -> Run:
        self._check_running()
        return await asyncio.wrap_future(self._loop.spawn(self._submit(workflow, timeout)))

    @hide_internal_frames
    def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        run = self.run(single_call(function, args, kwargs), check=False)
        run.print_output()
        return run.wait().results[function]

    async def call_async(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        return await result_of_call(await self.submit_async(single_call(function, args, kwargs)))

    # --- functions ---

    @overload
    def function(self, function: F, /) -> F: ...
    @overload
    def function(self, /, *, resources: Iterable[str] | str = (), name: str | None = None) -> Callable[[F], F]: ...
    def function(
        self, function: F | None = None, /, *, resources: Iterable[str] | str = (), name: str | None = None
    ) -> F | Callable[[F], F]:
        """Decorator that registers a function on the workers that hold all these resources. See `register`."""

        def decorate(function: F) -> F:
            self.register(function, resources=resources, name=name)
            return function

        return decorate if function is None else decorate(function)

    @hide_internal_frames
    def register(
        self, function: Callable[..., Any], *, resources: Iterable[str] | str = (), name: str | None = None
    ) -> None:
        """Register a function on the workers that hold all these resources, or on all workers.

        It replaces a function of the same name. Workers that join later offer it too.

        Raises:
            FunctionError: If the object is not callable, has no name, or cannot be sent.
        """
        self._check_running()
        info = describe(function, function_name(function, name), resource_names(resources, "a function"))
        self._versions.forget(info.name)
        self._loop.call(self._register(info, function), doing="register()")

    @hide_internal_frames
    def unregister(self, name: str) -> None:
        """Remove a function from all workers. Does nothing if no worker has it."""
        self._check_running()
        self._loop.call(self._unregister(FunctionName(normal_name(name))), doing="unregister()")

    # --- life ---

    def __exit__(self, error: object, *_: object) -> None:
        self.stop()

    @property
    def nodes(self) -> dict[str, Member]:
        """The workers by name."""
        found = {}
        for name, worker in self._engine.workers.items():
            held = frozenset(worker.resources)
            offered = tuple(info for info in tuple(self._functions.values()) if held.issuperset(info.resources))
            found[str(name)] = replace(worker, functions=offered)
        return found

    # --- awaitable on any loop ---

    register_async = async_variant(register)
    unregister_async = async_variant(unregister)

    # --- on the loop ---

    async def _submit(self, workflow: Workflow, timeout: float | None) -> Run:
        plan = validate(workflow)
        check_arguments(workflow.steps)
        return await self._start(plan, timeout)

    async def _start(
        self,
        plan: Plan,
        timeout: float | None,
        source: Run | None = None,
        work: Any = None,
        keep: tuple[StepName, ...] = (),
    ) -> Run:
        from mpreg_lab.engine.dask import DaskRun

        check_timeout(timeout)
        if plan.earlier:
            raise WorkflowError(
                "DaskCluster cannot use results of other runs by reference. Pass the value: run['step']"
            )
        names = {step.function for step in plan.workflow.steps}
        for name, function in self._versions.missing(names).items():
            await self._register(describe(function, name), function)
            self._versions.follow(name)
        for known, function in self._versions.changed(names).items():
            await self._register(describe(function, known, self._functions[known].resources), function)
        for step in plan.workflow.steps:
            if step.wait_for_s is None and step.name not in keep:
                self._router.check(step, len(step.args), tuple(step.kwargs))
        run_id = RunId(runtime.token_hex(8))
        # Capture the arguments now, because the caller may modify them before a worker receives them.
        memo: Memo = {}
        now = [
            replace(s, args=args, kwargs=kwargs)
            for s in plan.workflow.steps
            for args, kwargs in [copied_arguments(s.args, s.kwargs, memo)]
        ]
        owner = _Owner(self, self._loop)
        run = Run(run_id, plan, owner, timeout=timeout)
        owner.work = DaskRun(
            self._engine,
            replace(plan, workflow=replace(plan.workflow, steps=tuple(now))),
            run_id,
            run.record,
            ended=run.finish,
            source=work,
            keep=keep,
        )
        owner.work.start()
        if timeout is not None:
            owner.work.driver.limit(timeout, lambda: RunTimeoutError(f"the run took longer than {timeout:g} s"))
        return run

    async def _register(self, info: FunctionInfo, function: Callable[..., Any]) -> None:
        try:
            self._engine.register(info.name, function)
        except CannotTravelError as exc:
            raise FunctionError(
                f"function {info.name!r} cannot be sent to the workers: it uses {exc.culprit}. "
                "Create it inside the function"
            ) from None
        self._functions[info.name] = info
        self._versions.note(info.name, function)
        self._update_router()

    async def _unregister(self, name: FunctionName) -> None:
        self._engine.unregister(name)
        self._functions.pop(name, None)
        self._versions.forget(name)
        self._update_router()

    def _update_router(self) -> None:
        nodes = self.nodes
        for name in self._router.nodes:
            if name not in nodes:
                self._router.remove(name)
        for member in nodes.values():
            self._router.update(member)

    def _check_running(self) -> None:
        if not self.running:
            raise ClusterStoppedError(f"cluster {self.name!r} was stopped. Create another one: DaskCluster(...)")


def running_dask_clusters() -> tuple[DaskCluster, ...]:
    """Return the running Dask clusters of this process, newest last."""
    return tuple(cluster for cluster in list(DaskCluster._clusters.values()) if cluster.running)


class _Owner:
    """Connects a Run with its execution on Dask. Implements Owner.

    Attributes:
        work: The DaskRun.
    """

    work: Any

    def __init__(self, cluster: DaskCluster, loop: LoopThread) -> None:
        self._cluster = weakref.ref(cluster)
        self._loop = loop

    @property
    def here(self) -> bool:
        return self._loop.here

    def call_soon(self, function: Callable[[], object]) -> None:
        self._loop.call_soon(function)

    def cancel(self, run: RunId) -> None:
        self._loop.call_soon(self.work.driver.cancel, RunCancelledError("the run was cancelled"))

    def fetch(self, run: RunId, step: StepName) -> Future[Payload]:
        if not self._loop.alive:
            raise ClusterStoppedError(f"the result of {step!r} is no longer available, because the cluster was stopped")
        return self._loop.spawn(self.work.fetch(step))

    def function(self, name: FunctionName) -> Callable[..., Any] | None:
        cluster = self._cluster()
        return None if cluster is None else cluster._versions.latest(name)

    def rerun(self, plan: Plan, timeout: float | None) -> Future[Run]:
        cluster = self._cluster()
        if cluster is None or not cluster.running:
            raise ClusterStoppedError("the cluster of this run was stopped. Run the workflow on another cluster")
        source = next((run for run, _ in plan.earlier.values()), None)
        again = cluster._start(replace(plan, earlier={}), timeout, source, self.work, tuple(plan.earlier))
        return self._loop.spawn(again)


def _shut_down(loop: LoopThread, closing: AsyncExitStack) -> None:
    if loop.alive:
        loop.call(closing.aclose())
        loop.stop()
