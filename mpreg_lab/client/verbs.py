"""The verbs that clients and clusters share: `run`, `submit`, `map`, `call` and their async variants."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Executor
from functools import partial
from typing import Any, Literal, Never, ParamSpec, Self, TypeVar, Unpack, overload

from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings import unfinished_imports
from mpreg_lab.support.public import public_dir
from mpreg_lab.types import Fallback
from mpreg_lab.workflow.model import GrowingWorkflow, Keep, Step, Workflow
from mpreg_lab.workflow.steps.limits import length_of_shortest

from .aio import result_in_coroutine, result_of_call
from .arguments import keeping
from .blocking import async_variant, checking_arguments, hide_internal_frames, in_a_thread, wait, wait_async
from .cache.cache_check import CacheCheck, check_cache
from .cache.outdated import mark_when_awaited, predict
from .cache.prediction import Prediction
from .calls.advice import advise
from .calls.futures import CallFuture
from .calls.growing_run import start_growing
from .calls.open_run import OpenRun
from .calls.shutdown import cancel_calls, shut_down
from .calls.starter import CancelledByInterrupt, Starter
from .history import Runs
from .keywords import MapArguments, NoResult, Options, lists_options
from .loop.mapping import MapLoop, MapResults
from .loop.settings import jobs_among
from .options import CallOptions
from .runs.rerun import started_run
from .runs.run import Run

P = ParamSpec("P")
T = TypeVar("T")
Item = TypeVar("Item")


class Verbs(Executor, ABC):
    """Runs workflows and calls on a cluster. It is also an executor, as in `concurrent.futures`."""

    submitter: Starter
    """For this package. Runs refer to it instead of this object, so that they do not keep a cluster alive."""

    __dir__ = public_dir

    @abstractmethod
    def _end(self) -> None:
        """Stop the cluster, or close the client."""

    @property
    def _is_running(self) -> bool:
        return True

    def _check_running(self) -> None:
        """Prepare for a use by this thread. Raise ClusterStoppedError if this is a cluster that was stopped."""
        if unfinished_imports.running_imports:
            unfinished_imports.note()

    def _jobs_for(self, function: str | Callable[..., Any], n_jobs: int | None, calls: int | None) -> int | None:
        """Prepare for calls of a function. Return how many may run at once. None: as many as the cluster takes.

        Args:
            calls: Their number. None: it is unknown.
        """
        if n_jobs is None or n_jobs == -1:
            return None
        slots: int | None = getattr(self, "_max_workers", None)
        with checking_arguments():
            if n_jobs < 0 and slots is None:
                raise ValueError(f"n_jobs={n_jobs} needs the size of the cluster. A Client takes -1 or more")
        return jobs_among(n_jobs, slots or 0)

    def _on_threads(self, function: str | Callable[..., Any]) -> tuple[Starter, str | Callable[..., Any]]:
        """Return what submits the calls that have `threads=True`, and the function to give it."""
        with checking_arguments():
            raise TypeError(
                "threads=True runs calls in this process, but a Client sends them to its cluster. "
                "Use mpreg_lab.options(threads=True) or mpreg_lab.parallel_map(..., threads=True)"
            )

    def _submitters(self) -> list[Starter]:
        """Return its own submitter, and that of its threads if they have started."""
        return [self.submitter]

    @hide_internal_frames
    def run(
        self, workflow: Workflow, *, timeout: float | None = None, check: bool = True, keep: Keep | None = None
    ) -> Run:
        """Run a workflow and wait for its end. An interrupt (Ctrl-C, the Stop button) cancels it.

        Args:
            timeout: The time limit in seconds, after which the run is cancelled.
            check: Whether to raise an exception if the run fails. Otherwise, see `run.exception`.
            keep: Replaces `Workflow.keep`. "returned" discards intermediate results.

        Raises:
            WorkflowError: If the workflow is invalid. Nothing was sent.
            RoutingError: If no node can run one of the steps. No step was started.
            Exception: With `check`, the exception of a failed step, or a RunFailedError if several steps failed.
        """
        self._check_running()
        with program, CancelledByInterrupt(self.submitter.loop) as started:
            run = self.submitter.start(keeping(workflow, keep), timeout, started, "run()", waits=True)
            run.join()
        mark_when_awaited(self.submitter, workflow, run).join()
        run.show_figures()
        advise(run.record)
        return run.wait() if check else run

    @overload
    def submit(self, workflow: Workflow, /, *, timeout: float | None = None, keep: Keep | None = None) -> Run: ...
    @overload
    def submit(self, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T]: ...
    @overload
    def submit(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T]: ...
    @overload
    def submit(self, function: Callable[..., Awaitable[T]], /, *args: Any, **kwargs: Any) -> CallFuture[T]: ...  # type: ignore[overload-cannot-match]
    @overload
    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> CallFuture[T]: ...  # type: ignore[overload-cannot-match]
    @overload
    def submit(self, function: str, /, *args: Any, **kwargs: Any) -> CallFuture[Any]: ...
    @hide_internal_frames
    def submit(
        self, work: Workflow | str | Callable[..., Any] | None = None, /, *args: Any, **kwargs: Any
    ) -> Run | CallFuture:
        """Start a workflow or call a function, without waiting for it.

        `submit(workflow, timeout=...)` returns its run. Use `run.wait()` or `await run` to wait for it.

        `submit(function, *args, **kwargs)` returns a future, which can be an argument of further calls. The function is
        the name of a registered one, or any callable. See docs/reference/futures.md.

        Raises:
            WorkflowError: If the workflow is invalid. Nothing was sent.
        """
        self._check_running()
        if work is None:
            raise TypeError("submit() needs a workflow or a function as its first argument, without a keyword")
        if isinstance(work, Workflow):
            return self._submit_workflow(work, *args, **kwargs)
        self.submitter.check_accepts_calls()
        self._jobs_for(work, None, 1)
        return self.submitter.submit_call(work, args, kwargs)

    def open_run(self, name: str = "") -> OpenRun:
        """Return a run that grows: `with cluster.open_run("grid") as run:`.

        Each call and workflow that is submitted in the block adds steps to it. A notebook shows the run live. See
        OpenRun and docs/reference/futures.md.
        """
        self._check_running()
        run = OpenRun(self.submitter, name)
        self.runs.add(run)
        return run

    # `client/keywords.py` explains the overloads.
    @overload
    def map(
        self,
        fn: Callable[[Item], Awaitable[T]],
        items: Iterable[Item],
        /,
        *,
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T]: ...
    @overload
    def map(
        self,
        fn: Callable[[Item], T],
        items: Iterable[Item],
        /,
        *,
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T]: ...
    @overload
    def map(
        self,
        fn: Callable[..., Awaitable[T]],
        *iterables: Iterable[Any],
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T]: ...
    @overload
    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T]: ...
    @overload
    def map(
        self,
        fn: Callable[[Item], Awaitable[T]],
        items: Iterable[Item],
        /,
        *,
        return_exceptions: bool,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Exception]: ...
    @overload
    def map(
        self, fn: Callable[[Item], T], items: Iterable[Item], /, *, return_exceptions: bool, **how: Unpack[MapArguments]
    ) -> MapResults[T | Exception]: ...
    @overload
    def map(
        self,
        fn: Callable[..., Awaitable[T]],
        *iterables: Iterable[Any],
        return_exceptions: bool,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Exception]: ...
    @overload
    def map(
        self, fn: Callable[..., T], *iterables: Iterable[Any], return_exceptions: bool, **how: Unpack[MapArguments]
    ) -> MapResults[T | Exception]: ...
    @overload
    def map(
        self, fn: str, *iterables: Iterable[Any], return_exceptions: bool = False, **how: Unpack[MapArguments]
    ) -> MapResults[Any]: ...
    def map(
        self,
        fn: str | Callable[..., Any],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        return_exceptions: bool = False,
    ) -> MapResults[Any]:
        """Call a function for each item in parallel, and yield the results in order.

        The calls belong to one run, which `runs` contains. They start immediately. A large result is released when it
        has been yielded, unless the cluster has a store. `close()` of the iterator cancels the remaining calls.

        Args:
            fn: The name of a registered function, or any callable.
            iterables: The arguments: the first call gets the first item of each.
            timeout: Seconds for all items together. For a time limit per item, as in `parallel_map`, write
                `options(timeout=...).map(...)`.
            chunksize: How many calls a node receives together, each as a step. 1: it follows from their durations.
            buffersize: At most so many items, times `chunksize`, have results that were not yielded. The iterables are
                then read as the results are used, and can be endless. None: they are read at once.
            return_exceptions: Whether to yield the exception of a failed call in place of its result, and go on.

        Raises:
            WorkflowError: Without `buffersize`, if iterables without a length have more than 5,000,000 items.
            TimeoutError: If the next result is not available within the timeout.
            Exception: The exception of the next call, if it failed. The other calls are cancelled.
        """
        self._check_running()
        self.submitter.check_accepts_calls()
        self._jobs_for(fn, None, length_of_shortest(iterables))
        return MapLoop(
            self.submitter,
            fn,
            iterables,
            timeout=timeout,
            chunksize=chunksize,
            buffersize=buffersize,
            return_exceptions=return_exceptions,
        ).start()

    @overload
    def options(self, *, on_error: NoResult = "raise", **options: Unpack[Options]) -> CallOptions[Never]: ...
    @overload
    def options(self, *, on_error: Fallback, **options: Unpack[Options]) -> CallOptions[Fallback]: ...
    @lists_options
    @hide_internal_frames
    def options(self, **options: Any) -> CallOptions:
        """Return an executor whose calls have options: `options(limit=5, retries=3).map(fetch, urls)`.

        They hold for each call of its `call`, `submit`, `map` and `apply`. See docs/reference/options.md.

        Raises:
            TypeError: If there is no such option.
            InvalidStepError: If a value is invalid.
        """
        self._check_running()
        return CallOptions(self, options, self._check_running)

    def _submit_workflow(self, workflow: Workflow, /, *, timeout: float | None = None, keep: Keep | None = None) -> Run:
        with CancelledByInterrupt(self.submitter.loop) as started:
            run = self.submitter.start(keeping(workflow, keep), timeout, started, "submit()")
        return mark_when_awaited(self.submitter, workflow, run)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and stop the cluster or close the client after the submitted ones have ended.

        The results of futures remain available.

        Args:
            wait: Whether to return only then.
            cancel_futures: Whether to cancel the calls that have not started.
        """
        if self._is_running:
            shut_down(self.submitter, self._end, blocks=wait, cancel_waiting=cancel_futures)

    def has_run(self, run: Run) -> bool:
        """Whether workflows on this cluster can use results of a run by reference: see `run.ref`."""
        return self.submitter.aio.has_run(run)

    @property
    def runs(self) -> Runs:
        """The last runs of this cluster or client, newest last. Single calls are not included."""
        return self.submitter.aio.runs

    @hide_internal_frames
    def outdated(self, workflow: Workflow) -> Prediction:
        """Return which steps of a workflow would run now, why, and for how long. No function is called.

        Raises:
            WorkflowError: If the workflow is invalid.
            RoutingError: If no node can run one of the steps that use the cache.
        """
        self._check_running()
        return predict(self.submitter, self.submitter.cached(workflow))

    @hide_internal_frames
    def check_cache(
        self, workflow: Workflow, *, sample: float | None = None, timeout: float | None = None
    ) -> CacheCheck:
        """Compute the cached steps of a workflow again, and return which results differ although their inputs do not.

        The functions really run, with all their effects. A line on standard output says so beforehand. Steps that are
        exempt from the cache or outdated do not run, and the cache keeps its results.

        Args:
            workflow: If none of its steps has `cache`, all count as cached, as with `--cache`.
            sample: How many steps to check, chosen at random from all lines. Below 1, it is a share. None: all.
            timeout: The time limit for computing them, in seconds.

        Raises:
            WorkflowError: If the workflow or the sample is invalid.
            RoutingError: If no node can run one of the steps that use the cache.
        """
        self._check_running()
        return check_cache(self.submitter, self.submitter.cached(workflow), sample, timeout)

    @hide_internal_frames
    def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call one function on a suitable node and return its result.

        All keyword arguments go to the function. For resources or a timeout, write `options(...).call(...)`.

        Raises:
            RoutingError: If no node has the function.
            Exception: The exception of the function.
        """
        return self._call_step(Step(function, function, args, kwargs, cache=self.submitter.caches))

    def _call_step(self, step: Step) -> Any:
        self._check_running()
        self.submitter.loop.check_not_here("call()", waits=True)
        with CancelledByInterrupt(self.submitter.loop) as started:
            if (call := self.submitter.call_now(step, waits=True, started=started)) is not None:
                wait(call, call.new_event(), None)
                if call.answer is not None:
                    return call.result()
                started.clear()
            run = self.submitter.start(Workflow((step,)), None, started, "call()", waits=True, listed=False)
            run.join()
        try:
            return run.wait().single_result()
        finally:
            run.print_output()

    @hide_internal_frames
    def clear_cache(self) -> None:
        """Delete the results that nodes store for steps with `cache`."""
        self._check_running()
        for submitter in self._submitters():
            submitter.cache_clearings += 1
            submitter.call(submitter.aio.clear_cache(), "clear_cache()")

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
        self._check_running()
        workflow = self.submitter.cached(keeping(workflow, keep))
        if isinstance(workflow, GrowingWorkflow):
            return mark_when_awaited(
                self.submitter, workflow, await started_run(start_growing(self.submitter, workflow, timeout))
            )
        return mark_when_awaited(self.submitter, workflow, await self.submitter.start_async(workflow, timeout))

    async def call_async(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Async variant of `call`. Works on any event loop. Cancelling the awaiting task cancels the call."""
        self._check_running()
        step = Step(function, function, args, kwargs, cache=self.submitter.caches)
        if (call := self.submitter.call_now(step, waits=False)) is not None:
            await wait_async(call, call.on_end)
            if call.answer is not None:
                return result_in_coroutine(call)
        return await result_of_call(await self.submitter.start_async(Workflow((step,)), listed=False))

    outdated_async = async_variant(outdated)
    check_cache_async = async_variant(check_cache)
    clear_cache_async = async_variant(clear_cache)

    def __exit__(self, error: object, *_: object) -> None:
        if error is not None:
            cancel_calls(self.submitter)
        self.shutdown()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await in_a_thread(partial(self.__exit__, *error))
