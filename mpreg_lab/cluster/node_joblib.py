"""joblib's default backend in a node process, where `n_jobs=-1` starts a process for each processor of the step.

The workers are in the process group of the node, and end with it. joblib itself ends them when a step is interrupted.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from mpreg_lab.engine.calling.generators import seeded_by_running_steps
from mpreg_lab.engine.calling.seed_watch import set_under_open_watches
from mpreg_lab.engine.output import Printed, current_output
from mpreg_lab.engine.settings.seeds import is_any_step_seeded
from mpreg_lab.engine.settings.thread_pools import JOBLIB, VARIABLES, count_in
from mpreg_lab.engine.tracking.hooks import is_watched
from mpreg_lab.node.execution.step_threads import StepThreads
from mpreg_lab.support.patches import after_import
from mpreg_lab.support.worker_output import WithOutput, call_with_output, take_output_of
from mpreg_lab.system.environment import usual_variables


class JoblibWorkers:
    """Registers the backend as soon as joblib is imported."""

    def __init__(self, threads: StepThreads) -> None:
        self._threads = threads
        self._reloads = 0
        after_import("joblib", self._register)

    def outdate(self) -> None:
        """Let the next loop start new workers, because the present ones have old versions of the user's modules."""
        self._reloads += 1

    def _jobs(self, n_jobs: int | None) -> int | None:
        """Return how many processes a loop may use.

        Other processes read files unseen and do not continue a seed. Where either matters, the share does not count.
        """
        if n_jobs is None or n_jobs >= 0:
            return n_jobs
        is_seeded = is_any_step_seeded() or seeded_by_running_steps() or set_under_open_watches()
        usual = self._threads.usual(JOBLIB)
        if usual is None or not (is_seeded or is_watched()):
            return n_jobs
        return max(1, min(usual, int(sys.modules["joblib"].cpu_count())) + 1 + n_jobs)

    def _limits(self, n_jobs: int) -> dict[str, str]:
        """Return the variables with which the workers divide the share. joblib would give each of them all of it."""
        processors = sys.modules["joblib"].cpu_count() // n_jobs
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

    def _register(self, joblib: Any) -> None:
        original: Any = joblib.parallel.BACKENDS.get("loky")
        if original is None:  # JOBLIB_MULTIPROCESSING=0
            return
        workers = self

        class LokyBackend(original):  # type: ignore[misc]  # joblib prints this name.
            _printed: Printed | None = None

            def effective_n_jobs(self, n_jobs: int | None) -> Any:
                return super().effective_n_jobs(workers._jobs(n_jobs))

            def _prepare_worker_env(self, n_jobs: int) -> Any:
                self._printed = current_output()
                variables = super()._prepare_worker_env(n_jobs)
                if self.inner_max_num_threads is None:
                    variables |= workers._limits(n_jobs)
                # joblib keeps its workers until one of their variables changes.
                return variables | {"MPREG_WORKERS": workers._surroundings()}

            def submit(self, func: Callable[[], Any], callback: Any = None) -> Any:
                return super().submit(partial(call_with_output, func), callback)

            def retrieve_result_callback(self, out: Any) -> Any:
                try:
                    result = super().retrieve_result_callback(out)
                except Exception as error:  # That of the user's function, which is raised again.
                    self._show(take_output_of(error))
                    raise
                if type(result) is not WithOutput:  # joblib before 1.5 does not call `submit`.
                    return result
                self._show(result.output)
                return result.value

            def _show(self, output: list[tuple[str, bool]]) -> None:
                for text, is_error in output:
                    if self._printed is None:
                        sys.stderr.write(text)
                    else:
                        self._printed.write(text, is_error=is_error)

        joblib.register_parallel_backend("loky", LokyBackend)
