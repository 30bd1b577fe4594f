"""A loop of joblib that has workers only because other steps leave processors free.

Beside other steps, or with the cache, the same loop runs in its step. Its result must not depend on that. So a batch
that may need the step stays there, with all later ones. Results, errors and the prints of processes come in order,
and only the thread of the step takes tasks from the user's iterator.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.calling.task_checks import NeedsStepError, call_checked
from mpreg_lab.support.worker_output import call_with_filters, is_of_task, named_filters
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.notices import NoticeKind

from .task_needs import TaskNeeds, has_settings, reuses_objects

_WAKE_S = 0.05
"""A thread that waits cannot be interrupted."""


class SpareWorkers:
    """Extends a backend of `node_joblib.py`, for one `Parallel` object."""

    supports_retrieve_callback = False
    """joblib then calls `_Batch.get` on the thread of the step."""
    has_processes: bool
    parallel: Any
    _stays: bool
    retrieve_result_callback: Callable[[Any], Any]

    def effective_n_jobs(self, n_jobs: int | None) -> Any:
        # Only with one job does joblib run a task before it takes the next one. It passes their source to no backend.
        call = sys.modules["joblib"].Parallel.__call__.__code__
        tasks = next((frame.f_locals.get("iterable") for frame in _frames() if frame.f_code is call), None)
        return super().effective_n_jobs(1 if reuses_objects(tasks) else n_jobs)  # type: ignore[misc]

    def compute_batch_size(self) -> Any:
        return 1 if self._stays else super().compute_batch_size()  # type: ignore[misc]

    def start_call(self) -> None:
        super().start_call()  # type: ignore[misc]  # the next base class is a backend
        self.parallel.return_ordered = True
        self._is_of_library = is_loop_of_library(self.parallel)
        caller = type(self.parallel).__module__.partition(".")[0]
        self._stays = has_settings(caller, may_print=not self._is_of_library)
        self._is_outdated = False
        """Whether the batches that were sent may have missed a change."""
        self._filters = named_filters()
        self._ended: runtime.SimpleQueue[tuple[_Batch, Any]] = runtime.SimpleQueue()

    def submit(self, func: Any, callback: Any = None) -> _Batch:
        batch = _Batch(self, func, callback)
        ended = self._ended
        if not self._stays and (task := self._for_worker(func)) is not None:
            with suppress(BrokenProcessPool):  # The batch that has broken it reports that.
                super().submit(task, lambda outcome: ended.put((batch, outcome)))  # type: ignore[misc]
                batch.is_sent = True
        self._stays = not batch.is_sent
        return batch

    apply_async = submit  # The name before joblib 1.5.

    def results_of(self, batch: _Batch) -> Any:
        """Wait for the results of a batch, or compute them."""
        while batch.is_sent and batch.outcome is None:
            self._take_outcome()
        if batch.is_sent and not self._needs_step(batch.outcome):
            return self.retrieve_result_callback(batch.outcome)
        results = [function(*args, **kwargs) for function, args, kwargs in batch.task.items]
        if not batch.is_sent:
            batch.submit_next()
        return results

    def _for_worker(self, task: Any) -> Any:
        """Return what a worker calls for a batch. None: the batch stays in the step."""
        try:
            needs = TaskNeeds(task.items, is_of_library=self._is_of_library)
            if needs.needs_order() or (self.has_processes and needs.needs_process()):
                return None
        except Exception:  # noqa: BLE001  # It runs pickling methods of the user's classes.
            return None
        if not self.has_processes:
            return task
        if needs.functions or not self._is_of_library:
            task = partial(call_checked, task, needs.functions if self._is_of_library else None)
        return partial(call_with_filters, self._filters, task)

    def _take_outcome(self) -> None:
        try:
            batch, outcome = self._ended.get(timeout=_WAKE_S)
        except runtime.Empty:
            return
        batch.outcome = outcome
        if self.has_processes and outcome.exception() is not None:
            self._stays = True
        batch.submit_next()

    def _needs_step(self, outcome: Any) -> bool:
        """Whether the outcome of a worker cannot be used. The first such outcome gets a warning."""
        error = outcome.exception() if self.has_processes else None
        if error is None or self._is_outdated:
            return self._is_outdated
        if isinstance(error, NeedsStepError):
            cause = str(error)
        elif is_of_task(error) or not isinstance(error, Exception) or type(error).__name__ == "TerminatedWorkerError":
            return False
        elif "Could not pickle the task" in str(error):  # It has not run.
            return True
        else:
            cause = f"has a value that cannot be pickled ({error})"
        self._is_outdated = True
        text = (
            f"a task of joblib {cause}, which does not work in another process. The tasks that had started there "
            "run again in the step. With n_jobs=1, each runs once"
        )
        warn_of_step(NoticeKind.CHANGED_ARGUMENT, ("joblib", cause), text, RuntimeWarning)
        return True


class _Batch:
    """Some calls of the loop, as the job that joblib waits for."""

    def __init__(self, workers: SpareWorkers, task: Any, callback: Callable[[Any], None]) -> None:
        self._workers = workers
        self.task = task
        self.submit_next = partial(callback, None)
        self.is_sent = False
        self.outcome: Any = None

    def get(self, timeout: float | None = None) -> Any:
        """Return the results. joblib has no timeout for a loop in its step, so this one has none either."""
        try:
            return self._workers.results_of(self)
        finally:
            self.task = self.outcome = None  # A future refers to its batch, so the cycle would keep the data.


def is_loop_of_library(parallel: Any) -> bool:
    """Whether the code that is calling a `Parallel` object belongs to a library."""
    modules = [str(frame.f_globals.get("__name__")) for frame in _frames()]
    between = ("mpreg_lab.cluster.", "joblib.")
    of_classes = [kind.__module__ for kind in type(parallel).__mro__ if is_library(kind.__module__)]
    caller = next((name for name in modules if not name.startswith(between) and name not in of_classes), "")
    return is_library(caller) and not caller.startswith("mpreg_lab.")


def _frames() -> Iterator[FrameType]:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        yield frame
        frame = frame.f_back
