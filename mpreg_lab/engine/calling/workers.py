"""The threads that run the sync functions of the nodes that one cluster has in this process."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Protocol

from mpreg_lab import runtime
from mpreg_lab.engine.output import Printed, capture_with
from mpreg_lab.engine.set_ups.per_node_values import WorkerValues
from mpreg_lab.support.loop_thread import uninterrupted

from .step_loops import StepLoop

_MOST_IDLE = 16
"""The maximum number of idle threads. Any further thread ends when it becomes idle."""
_logger = logging.getLogger("mpreg_lab.engine.workers")


class Task(Protocol):
    """Work for a thread."""

    def execute(self, printed: Printed) -> Callable[[], object]:
        """Do the work. Return a function that reports it. If it adds tasks, the first one runs next on this thread.

        Args:
            printed: Captures the output of this thread.
        """


class WorkerThreads:
    """A pool of daemon threads, in which no task waits for a thread. All methods are thread-safe.

    The pool has no limit. Each node limits the number of its tasks by its slots.

    Attributes:
        has_one_slot: Whether tasks mostly follow each other. They then stay on one thread, and so keep what belongs to
            it, such as a connection of sqlite3. For this, a task can wait for the report of the previous one.
    """

    def __init__(self) -> None:
        self.has_one_slot = False
        self._lock = runtime.Lock()
        self._threads: dict[runtime.Thread, _Inbox] = {}
        self._idle: list[_Inbox] = []
        """The inboxes of idle threads. Each thread has its own: a shared queue would wake two threads for each task."""
        self._ending: list[runtime.Thread] = []
        self._started = 0
        self._users = 0
        self._local = runtime.local()

    def open(self) -> None:
        """Add a node that uses the pool."""
        with self._lock:
            self._users += 1

    def close(self) -> None:
        """Remove a node. After the last one, the threads end as soon as their current tasks have ended."""
        with self._lock:
            self._users -= 1
            if not self._users:
                for inbox in self._threads.values():
                    inbox.put(None)
                self._ending += self._threads
                self._threads, self._idle = {}, []

    def join(self, timeout_s: float) -> None:
        """Wait until the threads have ended after `close`, or until the timeout. Further calls do not wait for them."""
        deadline_s = runtime.monotonic() + timeout_s
        with self._lock:
            ending, self._ending = self._ending, []
        for thread in ending:
            # A function may stop its own cluster, and a thread cannot join itself.
            if thread is not runtime.current_thread():
                thread.join(max(0.0, deadline_s - runtime.monotonic()))

    def put(self, task: Task) -> bool:
        """Run a task as soon as possible. Return False if the pool was closed."""
        following: list[Task] | None = getattr(self._local, "following", None)
        if following is not None:
            following.append(task)
            return True
        with self._lock:
            if not self._users:
                return False
            self._keep_one_idle()
            # The thread that became idle last, as its data is still in the cache of a processor.
            self._idle.pop().put(task)
        return True

    def _keep_one_idle(self) -> None:
        if not self._idle and self._users:
            self._add_thread()

    @uninterrupted  # A thread that was added but not started would never run its task.
    def _add_thread(self) -> None:
        self._started += 1
        inbox: _Inbox = runtime.SimpleQueue()
        thread = runtime.Thread(target=self._work, args=(inbox,), name=f"mpreg-worker-{self._started}", daemon=True)
        self._threads[thread] = inbox
        self._idle.append(inbox)
        thread.start()

    def _work(self, inbox: _Inbox) -> None:
        values = WorkerValues(inbox.put)
        loop = StepLoop()
        try:
            self._run_tasks(inbox, loop)
        finally:
            values.end()
            loop.close()

    def _run_tasks(self, inbox: _Inbox, loop: StepLoop) -> None:
        printed = Printed()
        while (task := inbox.get()) is not None:
            if isinstance(task, partial):
                _call(task)
                del task  # as below
                continue
            with self._lock:
                # This thread has time to start another one, but the next caller of `put` may not.
                self._keep_one_idle()
            if self.has_one_slot:
                report = _execute(task, printed, loop)
                stays = self._become_idle(inbox)  # Before the report frees the slot.
                _call(report)
                del task, report  # An idle thread must not keep a node alive.
            else:
                while task is not None:
                    task = self._finish(task, printed, loop)
                stays = self._become_idle(inbox)
            if not stays:
                return

    def _become_idle(self, inbox: _Inbox) -> bool:
        """Offer the current thread for the next task. Return False if it must end, because enough others are idle."""
        thread = runtime.current_thread()
        with self._lock:
            if thread in self._threads:
                if len(self._idle) >= _MOST_IDLE:
                    del self._threads[thread]
                    return False
                self._idle.append(inbox)
        return True

    def _finish(self, task: Task, printed: Printed, loop: StepLoop) -> Task | None:
        """Run a task and report it. Return the next one for this thread."""
        report = _execute(task, printed, loop)
        added: list[Task] = []
        self._local.following = added
        _call(report)
        self._local.following = None
        for other in added[1:]:
            left: Task | None = other
            while left is not None and not self.put(left):  # The pool was closed in the meantime.
                left = self._finish(left, printed, loop)
        return added[0] if added else None


_Inbox = runtime.SimpleQueue[Task | partial[None] | None]
"""Receives the tasks of one thread, the clean-ups of its values, and None if the thread must end."""


def _execute(task: Task, printed: Printed, loop: StepLoop) -> Callable[[], object]:
    loop.provide()
    capture_with(printed)
    report = task.execute(printed)
    # A report can schedule callbacks of users, whose output does not belong to a step.
    capture_with(None)
    return report


def _call(function: Callable[[], object]) -> None:
    try:
        function()
    except Exception:
        # The thread must go on.
        _logger.exception("a worker thread could not report a task")
