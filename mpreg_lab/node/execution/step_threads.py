"""Gives the libraries of a step as many threads as its share of the processors allows, in a node process.

Libraries that are loaded are told. Those that the step imports, and the programs that it starts, read environment
variables. Both stay as they are until a step has another share, so that a step usually pays for one comparison.

The variables and BLAS belong to the whole process. With several slots, they follow the largest share that is running.
polars and numba fix the sizes of their pools when they are imported. On the home of lone steps, that is the full size.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping

from mpreg_lab import runtime
from mpreg_lab.engine.set_ups.per_node_values import Attempt
from mpreg_lab.engine.settings import thread_pools
from mpreg_lab.engine.settings.thread_pools import JOBLIB, NUMBA, POLARS, VARIABLES, count_in, limits_in
from mpreg_lab.engine.tracking import hooks
from mpreg_lab.support.patches import after_import
from mpreg_lab.system import after_fork
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.workflow.shares import Share

from .process_state import ProcessState

_FIXED_ON_IMPORT = {"numba": NUMBA, "polars": POLARS}


class _OfThread(runtime.local):
    """What the libraries were last set to for a thread."""

    def __init__(self) -> None:
        self.share: Share | None = None
        self.run = ""
        self.version = 0


class StepThreads:
    """The threads of the steps of this process, of which there must be only one. Thread-safe.

    Args:
        least: The share of a step that has none of its own.
        given: The limits that the user has set for this process, as environment variables.
        is_home: Whether lone steps prefer this node.
    """

    def __init__(self, state: ProcessState, least: int, given: Mapping[str, str], *, is_home: bool) -> None:
        self._state = state
        self._least = least
        self._most = usable_processors()
        self._given = dict(given)
        self._of_caller: Mapping[str, int] = {}
        """The limits that the user has set in the program. They also lower the share of the node."""
        self._is_home = is_home
        self._lock = runtime.RLock()
        self._running: dict[Attempt, Share] = {}
        """The steps that have more than the least share."""
        self._largest: Share | None = None
        """The share that the process is set to."""
        self._version = 0
        """Counts the changes of the process. A library that was loaded meanwhile has the share of another step."""
        self._fixed: dict[str, int | None] = {}
        self._is_watched = False
        """Whether the cache or a parallel cell depends on the files of a step. `joblib.cpu_count()` then stays at the
        share of the node, because the processes that it leads to would read files unseen."""
        self._thread = _OfThread()
        # A spare process has imported libraries before it became this node. polars makes its pool on the first use.
        if "numba" in sys.modules:
            self._fixed[NUMBA] = None
        if "polars" in sys.modules:
            self.find_spec("polars")
        sys.meta_path = [self, *sys.meta_path]
        after_import("numba", lambda numba: thread_pools.limit_new_pool(numba, self._threads_of_new_pool))
        hooks.on_begin.append(self._note_watch)
        after_fork(self._limit_fork)

    def processors_of(self, share: Share | None) -> int:
        """Return how many processors a step has."""
        return self._least if share is None else max(self._least, share.processors)

    def usual(self, name: str) -> int | None:
        """Return the number that a variable has for a step without a share. None: it is no number."""
        value = self._state.usual_variable(name)
        return self._least if value is None else count_in(value)

    def plain_count(self, name: str) -> int:
        """Return the number that a variable stands for outside of steps: all processors, or the user's limit."""
        return min(self._most, limits_in(self._given).get(name, self._most))

    def hidden_from_joblib(self) -> int | None:
        """Return how many threads joblib may use for this thread's step, if `joblib.cpu_count()` does not show it."""
        share = self._thread.share
        return self._counts(share).get(JOBLIB) if self._is_watched and share is not None else None

    def begin(self, step: Attempt, share: Share | None) -> None:
        """Set the threads for a step, on the thread that calls its function."""
        if share is not None and share.processors <= self._least:
            share = None
        if share is not None or self._largest is not None:
            self._set_process(step, share)
        thread = self._thread
        # A limit that a step sets holds for the later lines of its cell, as in plain Python.
        run = "" if share is None else step[0]
        if share != thread.share or run != thread.run or self._version != thread.version:
            thread.share = share
            thread.run = run
            thread.version = self._version
            thread_pools.use_threads(self._counts(share), self._counts(self._largest))

    def end(self, step: Attempt) -> None:
        """Note that a step has ended."""
        self._running.pop(step, None)

    def follow(self, changed: Mapping[bytes, bytes | None]) -> None:
        """Take note of the environment variables that the program has changed."""
        with self._lock:
            names = [name for name in VARIABLES if name.encode() in changed]
            for name in names:
                value = changed[name.encode()]
                if value is None:
                    self._given.pop(name, None)
                else:
                    self._given[name] = os.fsdecode(value)
            if names:
                self._version += 1
                self._set_variables()

    def limit(self, of_caller: Mapping[str, int]) -> None:
        """Take note of the limits of `threadpool_limits` and PyTorch in the program."""
        with self._lock:
            if of_caller != self._of_caller:
                self._of_caller = of_caller
                self._version += 1
                self._set_variables()

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Fix the variable of a library that is about to be imported. numba raises if its variable changes later."""
        variable = _FIXED_ON_IMPORT.get(name)
        if variable is not None and variable not in self._fixed:
            with self._lock:
                share = Share(self._most) if self._is_home else self._largest
                self._fixed[variable] = self._counts(share).get(variable)
                self._set_variables()

    def _set_process(self, step: Attempt, share: Share | None) -> None:
        with self._lock:
            if share is not None:
                self._running[step] = share
            largest = max(self._running.copy().values(), key=self.processors_of, default=None)
            is_watched = hooks.is_watched()
            if largest != self._largest:
                self._version += 1
            elif is_watched == self._is_watched:
                return
            self._largest = largest
            self._is_watched = is_watched
            self._set_variables()

    def _set_variables(self) -> None:
        counts = self._counts(self._largest) | self._fixed
        if self._is_watched:
            counts.pop(JOBLIB, None)
        wanted = {name: str(count) for name, count in counts.items() if count is not None}
        self._state.override({name: text for name, text in wanted.items() if text != self._state.usual_variable(name)})

    def _counts(self, share: Share | None) -> dict[str, int]:
        """Return the threads of the libraries, by their variables."""
        processors = 1 if share is None else share.processors
        of_program = {} if share is None else dict(share.limits)
        of_node = limits_in(self._given)
        counts = {}
        for name in VARIABLES:
            if (usual := self.usual(name)) is not None:
                allowed = min(processors, of_program.get(name, processors), of_node.get(name, processors))
                count = max(usual, allowed)
                counts[name] = min(count, self._of_caller.get(name, count))
        return counts

    def _threads_of_new_pool(self) -> int | None:
        self._version += 1  # Only a thread itself can set its number, so the others follow with their next steps.
        return self._counts(self._thread.share).get(NUMBA)

    def _note_watch(self) -> None:
        if self._largest is not None and not self._is_watched:
            with self._lock:
                self._is_watched = True
                self._set_variables()

    def _limit_fork(self) -> None:
        """The workers of a pool divide the share. Also, GNU OpenMP would wait for threads that a fork does not have."""
        self._lock = runtime.RLock()
        self._is_home = False
        self._running = {}
        if self._largest is not None:
            self._largest = self._thread.share = None
            self._set_variables()
            counts = self._counts(None)
            counts.pop(NUMBA, None)  # Its pool is not safe to use in a fork.
            thread_pools.use_threads(counts, counts)
