"""Client: the blocking client of a cluster. It runs the methods of AsyncClient on an event loop thread."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Executor
from contextlib import ExitStack
from functools import partial
from typing import Any, Self, TypeVar, overload

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.deprecation import warn_deprecated
from mpreg_lab.engine.caller_context import CallerContext
from mpreg_lab.engine.program import program
from mpreg_lab.loop_thread import LoopThread
from mpreg_lab.protocol.messages import Member
from mpreg_lab.protocol.mpreg import RPCCommand, workflow_of
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.workflow.cache_options import with_cache
from mpreg_lab.workflow.model import GrowingWorkflow, Keep, Step, Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.record import RunRecord

from .aio import AsyncClient, check_timeout, result_of_call
from .arguments import keeping
from .blocking import async_variant, hide_internal_frames, in_a_thread, wait, wait_async
from .call_runs import RunOfRows
from .frontend import frontend
from .futures import CallFuture
from .growing_run import GrowingRun, start_growing
from .history import Runs
from .mapping import Mapping
from .open_run import OpenRun
from .options import CallOptions
from .outdated import mark_when_awaited, predict
from .prediction import Prediction
from .rows import RowRun
from .run import Run, in_coroutine, started_run
from .session import Session
from .shutdown import cancel_calls, shut_down, wait_at_exit
from .submitter import Placed, Submitter, collecting
from .watch import RemoteWatch, StatusWatch, when_heard

T = TypeVar("T")

_ANSWER_S = 1.0


class Client(Executor):
    """A connection to one node of a cluster, through which workflows run on all nodes. Can be used from any thread.

    It is also an executor, as in `concurrent.futures`.

    Args:
        url: The address of the node: `ws://host:port`, or `wss://host:port` for an encrypted connection.
        token: The token of the cluster. None: for a cluster of the same user on this machine, the client finds the
            token by the address. Other clusters accept clients without a token only if they allow guests.
        tls: The trusted certificate authorities: `Tls(ca="ca.pem")` or an ssl.SSLContext. None: those of the system.

    Raises:
        ConnectError: If the node does not answer, or the token is wrong.
    """

    def __init__(self, url: str, *, token: str | None = None, tls: TlsLike | None = None) -> None:
        self._use(LoopThread("mpreg-client"), AsyncClient(url, token=token, tls=tls), owns_loop=True)
        with ExitStack() as cleanup:
            cleanup.callback(self._loop.stop)
            self._loop.call(self._aio.connect())
            cleanup.pop_all()
        # Attached to the inner client, because runs refer to it and may outlive this object.
        weakref.finalize(self._aio, _close_later, self._loop, self._aio._session).atexit = False

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process on this machine connects a client of its own, and finds the token by the address."""
        return Client, (self._aio.url,)

    @classmethod
    def on(cls, loop: LoopThread, client: AsyncClient) -> Self:
        """Return a blocking client for an AsyncClient on this loop thread. It does not stop the thread when closed."""
        blocking = cls.__new__(cls)
        blocking._use(loop, client, owns_loop=False)
        return blocking

    def _use(self, loop: LoopThread, client: AsyncClient, *, owns_loop: bool) -> None:
        self._loop, self._aio = loop, client
        self.submitter = Submitter(loop, client, owns_loop=owns_loop)
        self._watch: RemoteWatch | None = None
        wait_at_exit(self.submitter)

    @property
    def calls(self) -> set[CallFuture | Run]:
        """The submitted calls that have not ended, or whose callbacks run. A run contains those of `map`."""
        return self.submitter.calls

    @property
    def caches(self) -> bool:
        """Whether all steps and calls use the cache, except those with `always_run`."""
        return self.submitter.caches

    @caches.setter
    def caches(self, caches: bool) -> None:
        self.submitter.caches = caches

    @hide_internal_frames
    def run(
        self, workflow: Workflow, *, timeout: float | None = None, check: bool = True, keep: Keep | None = None
    ) -> Run:
        """Run a workflow and wait until it has ended. An interrupt cancels the run. See AsyncClient.run."""
        with program, _CancelledByInterrupt(self._loop) as started:
            run = self._submit(keeping(workflow, keep), timeout, started, "run()", waits=True)
            run.join()
        mark_when_awaited(self, workflow, run).join()
        return run.wait() if check else run

    @overload
    def submit(self, workflow: Workflow, /, *, timeout: float | None = None, keep: Keep | None = None) -> Run: ...
    @overload
    def submit(self, function: str | Callable[..., Any], /, *args: Any, **kwargs: Any) -> CallFuture: ...
    @hide_internal_frames
    def submit(
        self, work: Workflow | str | Callable[..., Any] | None = None, /, *args: Any, **kwargs: Any
    ) -> Run | CallFuture:
        """Start a workflow or call a function, without waiting for it.

        `submit(workflow, timeout=...)` returns its run, see AsyncClient.submit. `submit(function, *args, **kwargs)`
        returns a future. The function is the name of a registered one, or any callable, which is sent with the call.
        """
        if work is None:
            if "workflow" not in kwargs:
                raise TypeError("submit() needs a workflow or a function as its first argument")
            warn_deprecated("submit(workflow=...)", instead="submit(workflow), without the keyword,")
            work = kwargs.pop("workflow")
        if isinstance(work, Workflow):
            return self._submit_workflow(work, None, *args, **kwargs)
        self.submitter.check_accepts_calls()
        return self.submitter.submit_call(work, args, kwargs)

    def open_run(self, name: str = "") -> OpenRun:
        """Return a run that grows: `with cluster.open_run("grid") as run:`.

        Each call and workflow that is submitted in the block adds steps to it. See OpenRun.
        """
        run = OpenRun(self, name)
        self.runs.add(run)
        return run

    def map(
        self,
        fn: str | Callable[..., Any],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        return_exceptions: bool = False,
    ) -> Iterator[Any]:
        """Call a function for each item in parallel, and yield the results in order.

        The calls belong to one run, which `runs` contains. They start immediately. A large result is released when it
        has been yielded, unless the cluster has a store. `close()` of the iterator cancels the remaining calls.

        Args:
            fn: The name of a registered function, or any callable.
            iterables: The arguments: the first call gets the first item of each.
            timeout: The maximum time until the last result, in seconds.
            chunksize: The number of calls in each step. Thousands of short calls are faster in chunks.
            buffersize: The maximum number of steps whose results have not been yielded. The iterables are then read as
                the results are used, and can be endless. None: they are read at once.
            return_exceptions: Whether to yield the exception of a failed call in place of its result, and go on.

        Raises:
            WorkflowError: Without `buffersize`, if ranges or iterators have more than 5,000,000 items.
            TimeoutError: If the next result is not available within the timeout.
            Exception: The exception of the next call, if it failed. The other calls are cancelled.
        """
        self.submitter.check_accepts_calls()
        return Mapping(
            self.submitter,
            fn,
            iterables,
            timeout=timeout,
            chunksize=chunksize,
            buffersize=buffersize,
            return_exceptions=return_exceptions,
        ).start()

    def options(self, **options: Any) -> CallOptions:
        """Return an executor whose calls have options: `options(limit=5, retries=3).map(fetch, urls)`.

        The options are `resources` and the fields of Step after it. Their names in the notation work too, such as
        `timeout` for `timeout_s`. See docs/batches.md.

        Raises:
            TypeError: If there is no such option.
            InvalidStepError: If a value is invalid.
        """
        return CallOptions(self, options, lambda: None)

    def _submit_workflow(
        self,
        workflow: Workflow,
        context: CallerContext | None,
        /,
        *,
        timeout: float | None = None,
        keep: Keep | None = None,
    ) -> Run:
        with _CancelledByInterrupt(self._loop) as started:
            run = self._submit(keeping(workflow, keep), timeout, started, "submit()", context)
        return mark_when_awaited(self, workflow, run)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and close the connection after the submitted ones have ended.

        The results of futures remain available.

        Args:
            wait: Whether to return only then.
            cancel_futures: Whether to cancel the calls that have not started.
        """
        shut_down(self.submitter, self.close, blocks=wait, cancel_waiting=cancel_futures)

    def has_run(self, run: Run) -> bool:
        """Whether workflows of this client can use results of a run by reference: see `run.ref`."""
        return self._aio.has_run(run)

    @property
    def runs(self) -> Runs:
        """The last runs of this client, newest last. Single calls are not included."""
        return self._aio.runs

    def _submit(
        self,
        workflow: Workflow,
        timeout: float | None,
        started: list[Run],
        doing: str,
        context: CallerContext | None = None,
        **options: bool,
    ) -> Run:
        context = context or CallerContext()
        self._loop.check_not_here(doing, waits=options.get("waits", False))
        workflow = self._cached(workflow)
        if isinstance(workflow, GrowingWorkflow):
            started.append(GrowingRun(self, workflow, timeout, context=context))
            if options.get("listed", True):
                self.runs.add(started[-1])
            return started[-1]
        if (open_run := self.submitter.open_run()) is not None:
            added = self._add_workflow(open_run, workflow, timeout, context, doing, waits=options.get("waits", False))
            if added is not None:
                started.append(added)
                return added
        if not (self._loop.alive and self._aio.begin_now(workflow, timeout, started, context, **options)):
            self.submitter.call(self._aio.begin(workflow, timeout, started, context, **options), doing)
        return started[-1]

    def _cached(self, workflow: Workflow) -> Workflow:
        return with_cache(workflow) if self.caches and isinstance(workflow, Workflow) else workflow

    @hide_internal_frames
    def outdated(self, workflow: Workflow) -> Prediction:
        """Return which steps of a workflow would run now, why, and for how long. No function is called.

        Raises:
            WorkflowError: If the workflow is invalid.
            RoutingError: If no node can run one of the steps that use the cache.
        """
        return predict(self, self._cached(workflow))

    def _look_up(self, workflow: Workflow, timeout: float | None = None) -> RunRecord:
        """Run a workflow outside of the history and of open runs, and return its record."""
        token = collecting.set(None)
        try:
            with program, _CancelledByInterrupt(self._loop) as started:
                run = self._submit(workflow, timeout, started, "outdated()", waits=True, listed=False)
                run.join()
        finally:
            collecting.reset(token)
        if run._refused is not None:
            raise run._refused
        return run.record

    def _add_workflow(
        self,
        whole: RowRun,
        workflow: Workflow,
        timeout: float | None,
        context: CallerContext,
        doing: str,
        *,
        waits: bool,
    ) -> Run | None:
        """Add a workflow to an open run, and return a run of its steps. None: the open run has ended."""
        plan, runs = validate(workflow), []
        check_timeout(timeout)

        def listen(placed: Placed) -> Callable[[int], object]:
            runs.append(RunOfRows(whole, replace(plan, earlier={}), placed.keys, placed.own, timeout=timeout))
            return runs[0].row_ended

        if self.submitter.add_plan(whole, plan, context, doing, listen=listen, waits=waits) is None:
            return None
        whole.queue.flush()
        if timeout is not None:
            self._loop.call_soon(runs[0].limit, timeout)
        return runs[0]

    @hide_internal_frames
    def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a function on any node that has it, and return its result. See AsyncClient.call."""
        self._loop.check_not_here("call()", waits=True)
        step = Step(function, function, args, kwargs, cache=self.caches)
        with _CancelledByInterrupt(self._loop) as started:
            if (call := self._call_now(step, waits=True)) is not None:
                started.append(call)
                wait(call, call.ended, None)
                if call.answer is not None:
                    return call.result()
                started.clear()
            run = self._submit(Workflow((step,)), None, started, "call()", waits=True, listed=False)
            run.join()
        try:
            return run.wait().single_result()
        finally:
            run.print_output()

    def _call_now(self, step: Step, *, waits: bool) -> SingleCall | None:
        """Make a call without a run. Return None if that is not possible. See AsyncClient.call_now."""
        # After a fork, this process has no thread that would pass on the answer.
        can_call = self._loop.alive and not step.cache and self.submitter.open_run() is None
        return self._aio.call_now(step, waits=waits) if can_call else None

    @hide_internal_frames
    def request(self, commands: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Run commands in the format of MPREG, and return the results of the last ones. See AsyncClient.request."""
        return self.run(workflow_of(commands), timeout=timeout).results

    @hide_internal_frames
    def members(self) -> tuple[Member, ...]:
        """Return the nodes of the cluster, with their resources and functions."""
        return self.submitter.call(self._aio.members(), "members()")

    # --- cluster status ---

    @hide_internal_frames
    def status(self) -> ClusterStatus:
        """Return the status of all nodes, including which nodes they suspect or have lost.

        If a node does not answer within a second, its last known status is returned.
        """

        async def status() -> ClusterStatus:
            return await when_heard(await self._watching(), _ANSWER_S)

        return self.submitter.call(status(), "status()")

    @hide_internal_frames
    def watch(self, listener: Callable[[ClusterStatus], object]) -> Callable[[], None]:
        """Call a function with the status of the cluster: once soon, after each change, and when the client is closed.

        Args:
            listener: Called on the client's event loop at most ten times per second. It must not block.

        Returns:
            A function that removes the listener. It can be called from any thread.
        """

        async def add() -> StatusWatch:
            watch = await self._watching()
            watch.add(listener)
            return watch

        watch = self.submitter.call(add(), "watch()")
        return partial(self._loop.call_soon, watch.remove, listener)

    def view(self) -> object:
        """Return a live view of the nodes and links for a notebook. It is read-only, unlike that of LocalCluster."""
        return frontend().cluster_view(self)

    async def _watching(self) -> StatusWatch:
        if self._watch is None:
            watch = RemoteWatch(self._aio)
            await watch.find()
            self._watch = watch
        return self._watch

    @hide_internal_frames
    def clear_cache(self) -> None:
        """Delete the results that nodes store for steps with `cache`."""
        self.submitter.call(self._aio.clear_cache(), "clear_cache()")

    # --- async variants, for any event loop ---

    async def run_async(
        self, workflow: Workflow, *, timeout: float | None = None, check: bool = True, keep: Keep | None = None
    ) -> Run:
        """Async variant of `run`. Works on any event loop. Cancelling the awaiting task cancels the run."""
        with program:
            run = await self.submit_async(workflow, timeout=timeout, keep=keep)
            return await (run if check else run.ended())

    async def submit_async(self, workflow: Workflow, *, timeout: float | None = None, keep: Keep | None = None) -> Run:
        """Async variant of `submit`. Works on any event loop."""
        workflow = self._cached(keeping(workflow, keep))
        if isinstance(workflow, GrowingWorkflow):
            return mark_when_awaited(self, workflow, await started_run(start_growing(self, workflow, timeout)))
        return mark_when_awaited(self, workflow, await self._submit_async(workflow, timeout))

    async def _submit_async(self, workflow: Workflow, timeout: float | None = None, **options: bool) -> Run:
        if (open_run := self.submitter.open_run()) is not None:
            add = partial(self._add_workflow, open_run, workflow, timeout, CallerContext(), "submit()", waits=False)
            if (added := await in_a_thread(add)) is not None:
                return added
        started: list[Run] = []
        context = CallerContext()
        try:
            if not (self._loop.alive and self._aio.begin_now(workflow, timeout, started, context, **options)):
                await self._awaited(self._aio.begin(workflow, timeout, started, context, **options))
            return started[0]
        except asyncio.CancelledError:
            # The run may have started although its submission was still awaited.
            self._loop.call_soon(_cancel_all, started)
            raise

    async def call_async(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Async variant of `call`. Works on any event loop. Cancelling the awaiting task cancels the call."""
        step = Step(function, function, args, kwargs, cache=self.caches)
        if (call := self._call_now(step, waits=False)) is not None:
            await wait_async(call, call.on_end)
            if call.answer is not None:
                try:
                    return call.result()
                except StopIteration as stop:
                    raise in_coroutine(stop) from stop
        return await result_of_call(await self._submit_async(Workflow((step,)), listed=False))

    async def request_async(self, commands: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Async variant of `request`. Works on any event loop. Cancelling the awaiting task cancels the run."""
        return (await self.run_async(workflow_of(commands), timeout=timeout)).results

    members_async = async_variant(members)
    status_async = async_variant(status)
    watch_async = async_variant(watch)
    outdated_async = async_variant(outdated)
    clear_cache_async = async_variant(clear_cache)

    @classmethod
    async def connect_async(cls, url: str, *, token: str | None = None, tls: TlsLike | None = None) -> Self:
        """Async variant of the constructor: `async with await Client.connect_async(url) as client`."""
        return await in_a_thread(partial(cls, url, token=token, tls=tls))

    # --- closing ---

    def close(self) -> None:
        """Close the connection. May be called repeatedly."""
        if self._loop.alive:
            if self._watch is not None:
                self._loop.call_soon(self._watch.close)
            self._loop.call(self._aio.close(), doing="close()")
            if self.submitter.owns_loop:
                self._loop.stop()
                # Other threads may have started runs in the meantime.
                self._aio._session._lose_all("the client was closed")

    close_async = async_variant(close)

    async def _awaited(self, coroutine: Coroutine[Any, Any, T]) -> T:
        self.submitter.check_open(coroutine)
        return await asyncio.wrap_future(self._loop.spawn(coroutine))

    def __exit__(self, error: object, *_: object) -> None:
        if error is not None:
            cancel_calls(self.submitter)
        self.shutdown()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await in_a_thread(partial(self.__exit__, *error))


class _CancelledByInterrupt(list[Any]):
    """Cancels the runs and calls in this list on an interrupt, even if it arrives before a method has returned them."""

    def __init__(self, loop: LoopThread) -> None:
        self._loop = loop

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is KeyboardInterrupt:
            self._loop.call_soon(_cancel_all, self)


def _close_later(loop: LoopThread, session: Session) -> None:
    """Close a connection without waiting: the garbage collector may call this on any thread, even the loop's."""

    def end() -> None:
        loop.call(session.close())
        loop.stop()

    if loop.alive:
        runtime.Thread(target=end, name="mpreg-client-end", daemon=True).start()


def _cancel_all(runs: list[Run | SingleCall]) -> None:
    for run in runs:
        run.cancel()
