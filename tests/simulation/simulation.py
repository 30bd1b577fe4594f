"""Runs blocking code, including clusters, in a single thread and in virtual time. A seed determines all random numbers.

    simulation = Simulation(seed=7)
    simulation.run(lambda: LocalCluster(3).run(workflow))   # an hour of backoff takes a millisecond

It replaces the runtime of the package: see mpreg_lab/runtime.py.
"""

from __future__ import annotations

import asyncio
import gc
import random
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace
from typing import Any

from mpreg_lab import runtime

from .network import SimulatedNetwork
from .threads import SimulatedThreading
from .virtual_time import VirtualTimeLoop

__all__ = ["Simulation"]

_EPOCH_S = 1_800_000_000


class Simulation:
    """One history of everything that happens in `run`.

    Attributes:
        errors: Unhandled errors that the event loop reported.
        now_s: Seconds since the simulation started.
    """

    def __init__(self, seed: int) -> None:
        self.loop = VirtualTimeLoop()
        self.threading = SimulatedThreading(self.loop)
        self.network = SimulatedNetwork(self.loop, seed)
        self.errors: list[dict[str, Any]] = []
        self.loop.set_exception_handler(lambda _, context: self.errors.append(context))
        self._began_s = self.loop.time()
        self._seed = seed

    @property
    def now_s(self) -> float:
        return self.loop.time() - self._began_s

    def sleep(self, seconds: float) -> None:
        """Let virtual time pass. Use this in `run` and in functions of nodes."""
        self.threading.sleep(seconds)

    def run(self, function: Callable[[], object]) -> None:
        """Call a function that may block in a simulated thread. Exceptions are passed on."""
        replaced = runtime.use(self._runtime())
        with replaced, self._futures_wait_in_virtual_time(), _numbered_objects(), _without_collector():
            try:
                self.threading.run(function)
            finally:
                self._end()

    def _end(self) -> None:
        self.loop.set_exception_handler(lambda *_: None)
        self.threading.end_all()
        tasks = asyncio.all_tasks(self.loop)
        for task in tasks:
            task.cancel()
        if tasks:
            self.loop.run_until_complete(asyncio.wait(tasks, timeout=60))
        self.loop.close()

    def _runtime(self) -> SimpleNamespace:
        chance, ids = random.Random(f"{self._seed} chance"), random.Random(f"{self._seed} ids")
        now, calls, threading = self.loop.time, count(1), self.threading
        return SimpleNamespace(
            loop=self.loop,
            network=self.network,
            monotonic=now,
            thread_time=now,
            process_time=now,
            time=lambda: _EPOCH_S + now(),
            # Each call returns a later time, so that a restarted node has a later generation.
            time_ns=lambda: int((_EPOCH_S + now()) * 1e9) + 1000 * next(calls),
            sleep=threading.sleep,
            Thread=threading.Thread,
            Event=threading.Event,
            Lock=threading.Lock,
            RLock=threading.RLock,
            SimpleQueue=threading.SimpleQueue,
            local=threading.local,
            current_thread=threading.current_thread,
            main_thread=threading.main_thread,
            Random=lambda seed=None: random.Random(chance.random() if seed is None else seed),
            random=chance.random,
            uniform=chance.uniform,
            token_hex=lambda size=32: f"{ids.getrandbits(8 * size):0{2 * size}x}",
            token_urlsafe=lambda size=32: f"{ids.getrandbits(6 * size):x}",
        )

    @contextmanager
    def _futures_wait_in_virtual_time(self) -> Iterator[None]:
        """Replace Future.result, which would block the only real thread.

        The package calls it directly. A test could not distinguish that call from one on an asyncio future.
        """
        original = Future.result

        def result(future: Future[Any], timeout: float | None = None) -> Any:
            if not future.done():
                done = self.threading.Event()
                future.add_done_callback(lambda _: done.set())
                done.wait(timeout)
            return original(future, 0)

        Future.result = result  # type: ignore[method-assign,assignment]
        try:
            yield
        finally:
            Future.result = original  # type: ignore[method-assign]


@contextmanager
def _numbered_objects() -> Iterator[None]:
    """Hash objects of the package by a number instead of their address, which differs between processes.

    The order of a set depends on the hashes of its items.
    """
    numbers = count(1)

    def number(self: Any) -> int:
        values = vars(self)
        if "_simulated_hash" not in values:
            values["_simulated_hash"] = next(numbers)
        return int(values["_simulated_hash"])

    modules = [module for name, module in sys.modules.items() if name.startswith("mpreg_lab.")]
    found: set[Any] = {value for module in modules for value in vars(module).values() if isinstance(value, type)}
    ours = (cls for cls in found if cls.__module__.startswith("mpreg_lab.") and cls.__dictoffset__)
    classes = [cls for cls in ours if cls.__hash__ is object.__hash__]
    for cls in classes:
        cls.__hash__ = number
    try:
        yield
    finally:
        for cls in classes:
            cls.__hash__ = object.__hash__


@contextmanager
def _without_collector() -> Iterator[None]:
    """Disable the garbage collector. Finalizers send messages, which must not depend on when it runs."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
