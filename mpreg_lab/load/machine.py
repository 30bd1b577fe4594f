"""Measures what the account of requests cannot show: whether threads wait for a processor, or for the GIL."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.system.machine import has_gil, processor_times_s, queued_s, usable_processors
from mpreg_lab.system.run_queues import queued_by_thread_s

from .account import MachineUse

_PROBE_S = 0.05
_GIL_WAIT_S = 0.001
"""A thread that computes hands over the GIL 5 ms after another has asked for it, which need not be the probe."""
_FEWEST_PROBES = 3


class Reading(NamedTuple):
    """The counters at one moment."""

    cpu_s: float
    queued_s: dict[int, float]
    probes: int
    waits: int
    busy_s: float
    stolen_s: float


class MachineGauge:
    """The machine of a cluster that this program has started.

    Args:
        processes: Returns the ids of the node processes. Without any, the nodes run on threads of this process.
    """

    def __init__(self, processes: Callable[[], Iterable[int]]) -> None:
        self._processes = processes
        self._probes = self._waits = 0

    def follow(self, cleanup: ExitStack) -> None:
        """Probe the GIL until the clean-up, if nodes need it, and its delay can be told from that of a processor."""
        if not list(self._processes()) and has_gil() and queued_by_thread_s(os.getpid()):
            is_over = runtime.Event()
            thread = runtime.Thread(target=self._probe, args=(is_over,), name="mpreg-load-gil", daemon=True)
            thread.start()
            cleanup.callback(thread.join)
            cleanup.callback(is_over.set)

    def _probe(self, is_over: runtime.Event) -> None:
        """Sleep again and again. What delays the end of a sleep is the wait for a processor, or else for the GIL."""
        before_s = runtime.monotonic() - queued_s()
        while not is_over.wait(_PROBE_S):
            now_s = -queued_s() + runtime.monotonic()
            self._probes += 1
            self._waits += now_s - before_s > _PROBE_S + _GIL_WAIT_S
            before_s = now_s

    def read(self, *, is_idle: bool) -> Reading:
        """Read the counters. Those of threads are files, each of which would wait for the GIL under load."""
        processes = (list(self._processes()) or [os.getpid()]) if is_idle else []
        threads = {thread: each_s for process in processes for thread, each_s in queued_by_thread_s(process).items()}
        busy_s, stolen_s = processor_times_s() if is_idle else (0.0, 0.0)
        return Reading(runtime.process_time(), threads, self._probes, self._waits, busy_s, stolen_s)

    def use_since(self, first: Reading, *, is_idle: bool) -> MachineUse:
        last = self.read(is_idle=is_idle and bool(first.queued_s))
        waited_s = sum(each_s - first.queued_s.get(thread, 0.0) for thread, each_s in last.queued_s.items())
        probes = last.probes - first.probes
        gil_share = (last.waits - first.waits) / probes if probes >= _FEWEST_PROBES else None
        busy_s = last.busy_s - first.busy_s
        stolen_share = (last.stolen_s - first.stolen_s) / busy_s if busy_s > 0 else 0.0
        return MachineUse(usable_processors(), last.cpu_s - first.cpu_s, waited_s, gil_share, stolen_share)
