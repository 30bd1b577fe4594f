"""Runs an iteration in the notebook, and lets the nodes take the later ones if it turns out to be long.

Its duration is not known in advance: it may be a millisecond, for which no node should start, or ten minutes. So the
later iterations are read and the variables are packed first. A thread then watches the clock, starts the nodes, and
sends those iterations. If the notebook is faster, nothing has been sent, and it simply goes on with the next one.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace

from mpreg_lab import runtime
from mpreg_lab.effects import Effects
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.tracking import hooks
from mpreg_lab.engine.tracking.observer import Observer
from mpreg_lab.engine.tracking.watch import observing
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.policy import Decision, RemainingCosts
from mpreg_lab.parallel_loops.runtime.preparing.nodes import POLL_S, LoopNodes, sharing_the_interpreter


class HeadStart:
    """One iteration in the notebook.

    Args:
        costs: Those of the loop from this iteration on.
        is_undisturbed: Tells whether all that the later iterations need is as it was before this one began.
        ledger: Observes the iteration once the nodes have begun.
        send: Sends more of them. It is never called after `run` has returned.
    """

    def __init__(
        self,
        nodes: LoopNodes,
        costs: RemainingCosts,
        context: CallerContext,
        is_undisturbed: Callable[[], bool],
        ledger: Observer,
        send: Callable[[], object],
    ) -> None:
        self._nodes = nodes
        self._costs = costs
        self._context = context
        self._is_undisturbed = is_undisturbed
        self._send = send
        self._ledger = ledger
        self._ended = runtime.Event()
        self._sending = runtime.Lock()
        self._began_s = runtime.monotonic()
        self._processor_s = runtime.process_time()

    def run(self, body: Callable[[], object]) -> Effects | None:
        """Run the iteration. Return what it has done to files since the nodes began."""
        __tracebackhide__ = True
        if self._costs.left > 1:
            in_cell = contextvars.copy_context().run
            runtime.Thread(target=in_cell, args=(self._watch,), name="mpreg-head-start", daemon=True).start()
        try:
            with hooks.reporting_once_watched(self._ledger):
                body()
        finally:
            self._ended.set()
            with self._sending:
                pass
        return self._ledger.take()

    def _watch(self) -> None:
        with ExitStack() as stack:
            # The dispatcher keeps its own errors. Without one, the notebook tries again, and reports what goes wrong.
            with suppress(Exception):
                self._send_during_iteration(stack)
            self._ended.wait()  # The files of the iteration are watched until its end.

    def _send_during_iteration(self, stack: ExitStack) -> None:
        if not self._wait_for_gain():
            return
        with sharing_the_interpreter():
            self._context.enter_thread()
            with self._sending:
                # Classes, modules and settings are sent as they are now, in the middle of the iteration.
                if self._ended.is_set() or not self._is_undisturbed():
                    return
                stack.enter_context(observing(self._ledger))
                self._send()
            while not self._ended.wait(POLL_S):
                with self._sending:
                    if not self._ended.is_set():
                        self._send()

    def _wait_for_gain(self) -> bool:
        """Return True when nodes are ready and worth using, and False when the iteration has ended."""
        while not self._ended.wait(POLL_S):
            # The others are expected to be as long as this one has been, and this one has not ended.
            elapsed_s = runtime.monotonic() - self._began_s
            work_s = max(self._costs.work_s, elapsed_s * (1 + 2 / self._costs.left))
            used = (runtime.process_time() - self._processor_s) / elapsed_s
            costs = replace(self._costs, work_s=work_s, used=used, import_s=self._nodes.import_s)
            decision = policy.decide(costs, self._nodes.state)
            if decision is Decision.SEND:
                return True
            if decision is Decision.START:
                with sharing_the_interpreter():
                    self._nodes.start()
        return False
