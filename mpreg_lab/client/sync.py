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
from mpreg_lab.errors import ConnectionLostError
from mpreg_lab.loop_thread import LoopThread
from mpreg_lab.protocol.messages import Member
from mpreg_lab.protocol.mpreg import RPCCommand, workflow_of
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import StepName
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.workflow.attributes import name_of
from mpreg_lab.workflow.limits import mapped_arguments
from mpreg_lab.workflow.model import Group, GrowingWorkflow, Step, Workflow, substitute
from mpreg_lab.workflow.plan import MAX_STEPS, SENT_FUNCTION, Plan

from .aio import AsyncClient, is_small, result_of_call, with_saved_results
from .blocking import async_variant, hide_internal_frames, in_a_thread, wait, wait_async
from .frontend import frontend
from .futures import CallFuture, close_after, copied_except_futures, futures_in, results_of
from .history import Runs
from .open_run import GrowingRun, OpenRun, open_run_of, start_growing
from .run import Run, in_coroutine, results_in_order, started_run
from .session import Session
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
        self._loop = LoopThread("mpreg-client")
        self._owns_loop = True
        self._watch: RemoteWatch | None = None
        self.calls: set[CallFuture | Run] = set()
        """The submitted calls that have not ended. A run contains those of `map`."""
        self._aio = AsyncClient(url, token=token, tls=tls)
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
        blocking._loop, blocking._owns_loop, blocking._aio = loop, False, client
        blocking._watch, blocking.calls = None, set()
        return blocking

    @hide_internal_frames
    def run(self, workflow: Workflow, *, timeout: float | None = None, check: bool = True) -> Run:
        """Run a workflow and wait until it has ended. An interrupt cancels the run. See AsyncClient.run."""
        with program, _CancelledByInterrupt(self._loop) as started:
            run = self._submit(workflow, timeout, started, "run()", waits=True)
            run.join()
        return run.wait() if check else run

    @overload
    def submit(self, workflow: Workflow, /, *, timeout: float | None = None) -> Run: ...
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
        needs = futures_in((*args, *kwargs.values()))
        waits = not all(need.done() for need in needs)
        work = self._offered(work, waits=waits)
        if isinstance(work, str):
            name = function = work
        else:
            name = name_of(work)
            function, args = SENT_FUNCTION, (work, *args)
        if waits:
            # The caller may modify them before the call starts.
            if (functions := self._aio._functions) is not None:
                first = int(function == SENT_FUNCTION)
                args = (*args[:first], *map(functions.kept_argument, args[first:]))
                kwargs = {key: functions.kept_argument(value) for key, value in kwargs.items()}
            args, kwargs = copied_except_futures(args, kwargs, needs)
        future, context = CallFuture(), CallerContext()
        open_run, part = open_run_of(self), None

        def start() -> Run:
            given = substitute((args, kwargs), self._argument, CallFuture) if needs else (args, kwargs)
            workflow = Workflow((self._by_name(Step(name, function, *given)),))
            with _CancelledByInterrupt(self._loop) as started:
                run = self._submit(workflow, None, started, "submit()", context, listed=False, lazy=True)
            if open_run is not None and part is not None:
                open_run.started(part, run)
            return run

        try:
            future.on_end(partial(self.calls.discard, future))
            self.calls.add(future)
            if open_run is not None:
                part = open_run.add_call(Step(name, function, args, kwargs), needs, future)
            future.start(start, [*needs])
        except KeyboardInterrupt:
            future.cancel()
            raise
        return future

    def _offered(self, function: str | Callable[..., Any], *, waits: bool = False) -> str | Callable[..., Any]:
        """Return the name of a function if the nodes have it. See LocalFunctions."""
        functions = self._aio._functions
        return function if functions is None or isinstance(function, str) else functions.offered(function, waits=waits)

    def _by_name(self, step: Step) -> Step:
        """Return a step without the function that it sends, if the nodes have it: its variables may be large."""
        functions = self._aio._functions
        if step.function != SENT_FUNCTION or functions is None:
            return step
        name = functions.name_of_kept(step.args[0])
        return step if name is None else replace(step, function=name, args=step.args[1:])

    def open_run(self, name: str = "") -> OpenRun:
        """Return a run that grows: `with cluster.open_run("grid") as run:`.

        Each call and workflow that is submitted in the block adds steps to it. See OpenRun.
        """
        run = OpenRun(self, name)
        self.runs.add(run)
        return run

    def _rerun(
        self,
        plan: Plan,
        timeout: float | None,
        context: CallerContext | None,
        *,
        listed: bool = True,
        lazy: bool = False,
    ) -> Run:
        """Run a workflow again, with the results in `plan.earlier`. See AsyncClient.begin."""
        plan, results = with_saved_results(plan)
        return self._call(self._aio.rerun(plan, timeout, results, context, listed=listed, lazy=lazy), "rerun()")

    def map(
        self,
        fn: str | Callable[..., Any],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
    ) -> Iterator[Any]:
        """Call a function for each item in parallel, and yield the results in order.

        All calls belong to one run, which `runs` contains. They start immediately. A large result is released when it
        has been yielded, unless the cluster has a store.

        Args:
            fn: The name of a registered function, or any callable.
            iterables: The arguments: the first call gets the first item of each.
            timeout: The maximum time until the last result, in seconds.
            chunksize: Not used, because all calls are sent together.

        Raises:
            WorkflowError: If the iterables are ranges or iterators with more than 5,000,000 items.
            TimeoutError: If the next result is not available within the timeout.
            Exception: The exception of the next call, if it failed. The other calls are cancelled.
        """
        calls = mapped_arguments(iterables)
        if futures_in([value for args in calls for value in args]):
            return results_of([self.submit(fn, *args) for args in calls], timeout)
        fn = self._offered(fn)
        name = fn if isinstance(fn, str) else name_of(fn)
        called, first = (fn, ()) if isinstance(fn, str) else (SENT_FUNCTION, (fn,))
        with _CancelledByInterrupt(self._loop) as runs:
            for start in range(0, len(calls), MAX_STEPS):
                steps = [
                    Step(f"{name}[{i}]", called, (*first, *args))
                    for i, args in enumerate(calls[start:][:MAX_STEPS], start)
                ]
                workflow = Workflow(steps, groups=[Group(name, [step.name for step in steps])], name=name)
                run = self._submit(workflow, None, runs, "map()")
                self.calls.add(run)
                run.at_end(partial(self.calls.discard, run))
        return results_in_order(runs, timeout, self._take)

    def _take(self, run: Run, step: StepName) -> Any:
        """Return a result, and release it if it is large. With a store, it may still have to be saved."""
        value = run._result(step)
        if self.runs.stored is not None or is_small(value):
            return run._noted(step, value)
        run._discard(step)
        self._loop.call_soon(self._aio._session.forget, run.id, step)
        return value

    def _argument(self, future: CallFuture) -> Any:
        """Return a reference to the result of a future that has ended, or the result if it is on another cluster."""
        return future.ref() if future.run is None or self.has_run(future.run) else future.result()

    def _submit_workflow(
        self, workflow: Workflow, context: CallerContext | None, /, *, timeout: float | None = None
    ) -> Run:
        with _CancelledByInterrupt(self._loop) as started:
            return self._submit(workflow, timeout, started, "submit()", context)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Close the connection after the submitted calls have ended.

        Args:
            wait: Whether to return only then.
            cancel_futures: Whether to cancel the calls instead of waiting for them.
        """
        close_after(self.calls, self.close, blocks=wait, cancel=cancel_futures)

    def has_run(self, run: Run) -> bool:
        """Whether workflows of this client can use results of a run by reference: see `run.ref`."""
        return run._client is self if isinstance(run, OpenRun) else self._aio.has_run(run)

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
        if isinstance(workflow, GrowingWorkflow):
            started.append(GrowingRun(self, workflow, timeout, context=context))
            self.runs.add(started[-1])
            return started[-1]
        # The steps of a future are added by `submit`, as it may start later.
        open_run = None if options.get("lazy") else open_run_of(self)
        options["listed"] = options.get("listed", True) and open_run is None
        if not (self._loop.alive and self._aio.begin_now(workflow, timeout, started, context, **options)):
            self._call(self._aio.begin(workflow, timeout, started, context, **options), doing)
        if open_run is not None:
            open_run.add_run(started[-1])
        return started[-1]

    @hide_internal_frames
    def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a function on any node that has it, and return its result. See AsyncClient.call."""
        self._loop.check_not_here("call()", waits=True)
        step = Step(function, function, args, kwargs)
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
        can_call = self._loop.alive and open_run_of(self) is None
        return self._aio.call_now(step, waits=waits) if can_call else None

    @hide_internal_frames
    def request(self, commands: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Run commands in the format of MPREG, and return the results of the last ones. See AsyncClient.request."""
        return self.run(workflow_of(commands), timeout=timeout).results

    @hide_internal_frames
    def members(self) -> tuple[Member, ...]:
        """Return the nodes of the cluster, with their resources and functions."""
        return self._call(self._aio.members(), "members()")

    # --- cluster status ---

    @hide_internal_frames
    def status(self) -> ClusterStatus:
        """Return the status of all nodes, including which nodes they suspect or have lost.

        If a node does not answer within a second, its last known status is returned.
        """

        async def status() -> ClusterStatus:
            return await when_heard(await self._watching(), _ANSWER_S)

        return self._call(status(), "status()")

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

        watch = self._call(add(), "watch()")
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
        self._call(self._aio.clear_cache(), "clear_cache()")

    # --- async variants, for any event loop ---

    async def run_async(self, workflow: Workflow, *, timeout: float | None = None, check: bool = True) -> Run:
        """Async variant of `run`. Works on any event loop. Cancelling the awaiting task cancels the run."""
        with program:
            run = await self.submit_async(workflow, timeout=timeout)
            return await (run if check else run.ended())

    async def submit_async(self, workflow: Workflow, *, timeout: float | None = None) -> Run:
        """Async variant of `submit`. Works on any event loop."""
        if isinstance(workflow, GrowingWorkflow):
            return await started_run(start_growing(self, workflow, timeout))
        return await self._submit_async(workflow, timeout)

    async def _submit_async(self, workflow: Workflow, timeout: float | None = None, **options: bool) -> Run:
        open_run = open_run_of(self)
        options["listed"] = options.get("listed", True) and open_run is None
        started: list[Run] = []
        context = CallerContext()
        try:
            if not (self._loop.alive and self._aio.begin_now(workflow, timeout, started, context, **options)):
                await self._awaited(self._aio.begin(workflow, timeout, started, context, **options))
            if open_run is not None:
                open_run.add_run(started[0])
            return started[0]
        except asyncio.CancelledError:
            # The run may have started although its submission was still awaited.
            self._loop.call_soon(_cancel_all, started)
            raise

    async def call_async(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Async variant of `call`. Works on any event loop. Cancelling the awaiting task cancels the call."""
        step = Step(function, function, args, kwargs)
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
            if self._owns_loop:
                self._loop.stop()
                # Other threads may have started runs in the meantime.
                self._aio._session._lose_all("the client was closed")

    close_async = async_variant(close)

    def _check_open(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        if self._owns_loop and not self._loop.alive:
            coroutine.close()
            raise ConnectionLostError("the client was closed. Create another one: Client(url, token=...)")

    async def _awaited(self, coroutine: Coroutine[Any, Any, T]) -> T:
        self._check_open(coroutine)
        return await asyncio.wrap_future(self._loop.spawn(coroutine))

    def _call(self, coroutine: Coroutine[Any, Any, T], doing: str) -> T:
        self._check_open(coroutine)
        return self._loop.call(coroutine, doing=doing)

    def __exit__(self, error: object, *_: object) -> None:
        self.shutdown(cancel_futures=error is not None)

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
