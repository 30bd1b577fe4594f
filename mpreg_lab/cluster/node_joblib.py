"""joblib's backends in a node process, where `n_jobs=-1` means the processors of the step.

Worker processes are in the process group of the node, and end with it. joblib ends them when a step is interrupted.
They read files unseen and do not continue a seed. Where either matters, they get only the share of the node.
If that leaves no workers, the tasks get no copies: see `uncopied_tasks`.
"""

from __future__ import annotations

import contextvars
import os
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from mpreg_lab.engine.calling.generators import seeded_by_running_steps
from mpreg_lab.engine.calling.seed_watch import set_under_open_watches
from mpreg_lab.engine.output import current_output
from mpreg_lab.engine.settings.seeds import is_any_step_seeded
from mpreg_lab.engine.settings.thread_pools import JOBLIB, VARIABLES, count_in
from mpreg_lab.engine.tracking.step_files import are_noted
from mpreg_lab.libraries.catalog import draws_before_threads
from mpreg_lab.node.execution.step_threads import StepThreads
from mpreg_lab.step_context import current_step, enter_step, is_in_step
from mpreg_lab.support.patches import after_import
from mpreg_lab.support.worker_output import Output, WithOutput, call_with_output, take_output_of
from mpreg_lab.system import interrupts
from mpreg_lab.system.environment import usual_variables

from .uncopied_tasks import watch_tasks

Task = Callable[[], Any]
"""A batch of joblib. It returns the results of its calls."""


class JoblibWorkers:
    """Registers the backends as soon as joblib is imported. Their classes keep the names that joblib prints."""

    def __init__(self, threads: StepThreads) -> None:
        self._threads = threads
        self._reloads = 0
        after_import("joblib", self._register)

    def outdate(self) -> None:
        """Let the next loop start new workers, because the present ones have old versions of the user's modules."""
        self._reloads += 1

    def _register(self, joblib: Any) -> None:
        makers = {"loky": self._of_processes, "threading": self._of_threads, "multiprocessing": self._of_forks}
        if not hasattr(joblib.parallel.ThreadingBackend, "retrieve_result_callback"):  # joblib before 1.3
            makers["loky"] = self._of_forks
        for name, make in makers.items():
            if name in joblib.parallel.BACKENDS:  # JOBLIB_MULTIPROCESSING=0 leaves only threads.
                joblib.register_parallel_backend(name, make(joblib.parallel.BACKENDS[name]))

    def _within_node(self, n_jobs: int | None) -> int | None:
        """Return what `n_jobs` means with the share of the node."""
        usual = self._threads.usual(JOBLIB)
        if n_jobs is None or n_jobs >= 0 or usual is None:
            return n_jobs
        return max(1, min(usual, _cpu_count()) + 1 + n_jobs)

    def _watch_if_reduced(self, backend: Any, n_jobs: int | None, parallel: Any) -> None:
        """Watch the tasks of a loop that has no workers here, and would have some in plain Python."""
        if n_jobs is None or n_jobs >= 0 or parallel is None or not is_in_step():
            return
        if self._threads.plain_count(JOBLIB) + 1 + n_jobs > 1 and backend.effective_n_jobs(n_jobs) == 1:
            watch_tasks(parallel, n_jobs)

    def _limits(self, n_jobs: int) -> dict[str, str]:
        """Return the variables with which the workers divide the share. joblib would give each of them all of it."""
        processors = _cpu_count() // n_jobs
        limits = {}
        for name in VARIABLES:
            usual = self._threads.usual(name)
            present = count_in(os.environ.get(name, ""))
            if usual is not None and present is not None:
                limits[name] = str(min(present, max(usual, processors)))
        return limits

    def _surroundings(self) -> str:
        """Return a text that changes with all that workers take from this process when they start."""
        directory = os.path.realpath(os.curdir)
        return str(hash((self._reloads, directory, *sys.path, frozenset(usual_variables().items()))))

    def _of_processes(self, original: Any) -> type:
        workers = self

        class LokyBackend(_InStep, original):  # type: ignore[misc]
            joblib_class = original

            def configure(self, n_jobs: int | None = 1, parallel: Any = None, **kwargs: Any) -> Any:
                workers._watch_if_reduced(self, n_jobs, parallel)
                with interrupts.blocked():  # A pool that grows starts its workers here, and a new one in `send`.
                    count = super().configure(n_jobs, parallel, **kwargs)
                interrupts.start_resource_tracker()
                return count

            def effective_n_jobs(self, n_jobs: int | None) -> Any:
                if _is_seeded() or are_noted():
                    n_jobs = workers._within_node(n_jobs)
                return super().effective_n_jobs(n_jobs)

            def _prepare_worker_env(self, n_jobs: int) -> Any:
                variables = super()._prepare_worker_env(n_jobs)
                if self.inner_max_num_threads is None:
                    variables |= workers._limits(n_jobs)
                # joblib keeps its workers until one of their variables changes.
                return variables | {"MPREG_WORKERS": workers._surroundings()}

            def send(self, submit: Callable[..., Any], task: Task, callback: Any) -> Any:
                with interrupts.blocked():
                    future = submit(partial(call_with_output, _entry_of_step(), task))
                future.mpreg_task = task
                future.add_done_callback(callback)
                return future

            def retrieve_result_callback(self, out: Any) -> Any:
                task = vars(out).pop("mpreg_task")
                try:
                    result: WithOutput = super().retrieve_result_callback(out)
                except Exception as error:  # The task's error is raised again, with its output.
                    output = take_output_of(error)
                    if output is None and "Could not pickle the task" in str(error):
                        return _when_read(task)
                    _show(output or [])
                    raise
                _show(result.output)
                return result.value

        return LokyBackend

    def _of_threads(self, original: Any) -> type:
        workers = self

        class ThreadingBackend(_InStep, original):  # type: ignore[misc]
            joblib_class = original

            def configure(self, n_jobs: int | None = 1, parallel: Any = None, **kwargs: Any) -> Any:
                # Threads would draw in any order. scikit-learn's forests draw their seeds before they use threads.
                draws_before = kwargs.get("prefer") == "threads" and draws_before_threads(type(parallel).__module__)
                if _is_seeded() and not draws_before:
                    n_jobs = workers._within_node(n_jobs)
                elif n_jobs is not None and n_jobs < 0 and (count := workers._threads.hidden_from_joblib()):
                    n_jobs = max(1, count + 1 + n_jobs)
                return super().configure(n_jobs, parallel, **kwargs)

            def send(self, submit: Callable[..., Any], task: Task, callback: Any) -> Any:
                return submit(self.in_step(task), callback)

        return ThreadingBackend

    def _of_forks(self, original: Any) -> type:
        workers = self

        class MultiprocessingBackend(original):  # type: ignore[misc]
            def configure(self, n_jobs: int | None = 1, parallel: Any = None, **kwargs: Any) -> Any:
                workers._watch_if_reduced(self, n_jobs, parallel)
                return super().configure(n_jobs, parallel, **kwargs)

            def effective_n_jobs(self, n_jobs: int | None) -> Any:
                # It cannot send lambdas or return their output, and so would fail where a smaller share works.
                return super().effective_n_jobs(workers._within_node(n_jobs))

        return MultiprocessingBackend


class _InStep:
    """Lets the threads of a backend print, use files and report progress as their step.

    Callbacks need that too: they take the next tasks from the user's generator.
    """

    joblib_class: Any
    send: Callable[..., Any]
    _variables: tuple[tuple[contextvars.ContextVar[Any], Any], ...] = ()

    def start_call(self) -> None:
        # The variables of libraries, such as the precision of decimals, do not reach threads in plain Python.
        context = contextvars.copy_context()
        self._variables = tuple(each for each in context.items() if each[0].name.startswith("mpreg_"))

    def submit(self, func: Task, callback: Any = None) -> Any:
        original = getattr(self.joblib_class, "submit", None) or self.joblib_class.apply_async
        return self.send(partial(original, self), func, self.in_step(callback))

    apply_async = submit  # The name before joblib 1.5.

    def in_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that runs with the context variables of the step, on any thread."""
        variables = self._variables

        def call(*args: Any) -> Any:
            tokens = [variable.set(value) for variable, value in variables]
            try:
                return function(*args)
            finally:
                for token in tokens:
                    token.var.reset(token)

        return call


def _cpu_count() -> int:
    return int(sys.modules["joblib"].cpu_count())


def _is_seeded() -> bool:
    return bool(is_any_step_seeded() or seeded_by_running_steps() or set_under_open_watches())


def _entry_of_step() -> Callable[[], None] | None:
    """Return what makes `current_step()` work in another process."""
    if not is_in_step():
        return None
    step = current_step()
    return partial(enter_step, step.run, step.step, step.attempt, step.node)


def _when_read(task: Task) -> Iterator[Any]:
    """Run a task that cannot be sent, on the thread of the step. That is where it runs with a smaller share."""
    yield from task()


def _show(output: Output) -> None:
    printed = current_output()
    for text, is_error in output:
        if printed is None:
            sys.stderr.write(text)
        else:
            printed.write(text, is_error=is_error)
