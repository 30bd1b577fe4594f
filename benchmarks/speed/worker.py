"""Measures one contender in a process of its own.

It reads a JSON object from stdin, `{"contender": name, "loads": [name, ...]}`, and writes a line of JSON for each load.
"""

from __future__ import annotations

import gc
import json
import os
import statistics
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from benchmarks.speed.contenders import CONTENDERS
from benchmarks.speed.loads import LOADS, NODES, Contender, Load, increment

MARK = "MPREG_LAB_BENCH"
"""An environment variable that all processes of a contender inherit, so that they can be found."""
LEAST_S = 0.4
"""A load is repeated until it has run for this long."""


def processes(mark: str) -> Iterator[int]:
    """The ids of all processes that were started with this value of `MARK`."""
    wanted = f"{MARK}={mark}".encode()
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # It has ended, or belongs to another user.
            if wanted in (folder / "environ").read_bytes().split(b"\0"):
                yield int(folder.name)


def start(contender: Contender, load: Load, least_s: float = LEAST_S) -> float:
    """The median time to start nodes and get a first answer, in milliseconds."""
    times_s: list[float] = []
    while len(times_s) < 2 or sum(times_s[1:]) < least_s:
        begun_s = time.perf_counter()
        with contender.cluster(load.size):
            contender.call(1)
            times_s.append(time.perf_counter() - begun_s)
    return statistics.median(times_s[1:]) * 1e3  # The first start also imports modules.


def measure(contender: Contender, load: Load, least_s: float = LEAST_S) -> float:
    """The median time of a load, in its unit.

    Raises:
        NotImplementedError: If the contender leaves out this load.
        ValueError: If a result is wrong.
    """
    size = min(load.size, contender.most_steps) if load.unit == "µs" else load.size
    assert load.prepare is not None
    action, expected = load.prepare(contender, size)
    result = action()  # Not measured: workers may start now, or import modules.
    if result != expected:
        raise ValueError(f"returned {result!r:.60}, not {expected!r:.60}")
    times_s: list[float] = []
    while not times_s or sum(times_s) < least_s:
        begun_s = time.perf_counter()
        action()
        times_s.append(time.perf_counter() - begun_s)
    return statistics.median(times_s) * (1e6 / size if load.unit == "µs" else 1e3)


def main() -> None:
    """Measure what stdin asks for. If a load fails, the others still run."""
    request = json.load(sys.stdin)
    contender = CONTENDERS[request["contender"]]()
    replies = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # Libraries print to stdout.

    def report(name: str, function: Callable[[Contender, Load], float]) -> None:
        gc.collect()
        try:
            reply: dict[str, Any] = {"load": name, "value": function(contender, LOADS[name])}
        except NotImplementedError:
            return
        except Exception as error:  # noqa: BLE001  Peers fail in any way.
            traceback.print_exc()
            reply = {"load": name, "error": f"{type(error).__name__}: {error}".splitlines()[0][:200]}
        print(json.dumps(reply), file=replies)

    starts = [name for name in request["loads"] if LOADS[name].prepare is None]
    for name in starts:
        report(name, start)
    with contender.cluster(NODES):
        # Some workers start with the first call, which would otherwise slow down the first load.
        with suppress(NotImplementedError):
            contender.map(increment, range(4 * NODES))
        time.sleep(2)
        for name in request["loads"]:
            if name not in starts:
                report(name, measure)


if __name__ == "__main__":
    main()
