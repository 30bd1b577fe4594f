"""Runs one load of one contender, in a process that `measuring` observes. Its argument is the descriptor of a pipe."""

from __future__ import annotations

import sys
import time
from contextlib import closing
from importlib import import_module
from multiprocessing.connection import Connection

from benchmarks.memory import steps
from benchmarks.memory.engines import CONTENDERS, LOOP, WORKERS, Engine
from benchmarks.memory.loads import LOADS


def _warm_up(engine: Engine, modules: tuple[str, ...], workers: int) -> None:
    """Import modules in this process and in each worker."""
    for module in modules:
        import_module(module)
    seen: set[int] = set()
    for _ in range(50):
        seen.update(engine.map(steps.warm_up, [modules] * 2 * workers, range(2 * workers)))
        if len(seen) >= workers:
            return
    raise RuntimeError(f"only {len(seen)} of {workers} workers have run a call")


def main(parent: Connection) -> None:
    """After each message, wait until the parent has read the figures of all processes."""
    contender, name, size = parent.recv()
    load = LOADS[name]
    with closing(CONTENDERS[contender][load.form]()) as engine:
        _warm_up(engine, load.modules, 1 if contender == LOOP else WORKERS)
        parent.send(None)
        parent.recv()
        began_s = time.perf_counter()
        value = load.run(engine, size)
        parent.send((value, time.perf_counter() - began_s))
        parent.recv()


if __name__ == "__main__":
    main(Connection(int(sys.argv[1])))
