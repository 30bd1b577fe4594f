"""Measures how much longer a workflow cell takes with its live view, in a real kernel with two node processes.

    python benchmarks/view_cost.py                 1,000 steps of 5 ms and 20,000 of 0.5 ms, three rounds
    python benchmarks/view_cost.py 1000 0.02 1     steps, seconds per step, rounds

The cell without a view has `%mpreg config view none`. Times are medians, and include the output for saved notebooks.
`kernel` is the processor time of the kernel. `benchmarks.live_view` measures the load on the browser.
"""

from __future__ import annotations

import statistics
import sys
import time
from typing import Any

from jupyter_client.manager import start_new_kernel

SETUP = """
%load_ext mpreg_lab
import time
from mpreg_lab import LocalCluster
cluster = LocalCluster(2, processes=True, slots=1)
def work(i, seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass
    return i
"""
CELL = "%%mpreg_workflow\nresults = [work(i, {step_s}) for i in range({steps})]"


def execute(kernel: Any, code: str) -> tuple[float, float, int, int]:
    """Return the elapsed time, the processor time of the kernel, and the number and size of messages to widgets."""
    sizes: list[int] = []

    def note(message: dict[str, Any]) -> None:
        if message["msg_type"] == "comm_msg":
            sizes.append(len(str(message["content"])))

    def cpu_s() -> float:
        reply = kernel.execute("", user_expressions={"s": "__import__('time').process_time()"}, reply=True)
        return float(reply["content"]["user_expressions"]["s"]["data"]["text/plain"])

    before_s, start_s = cpu_s(), time.monotonic()
    reply = kernel.execute_interactive(code, output_hook=note)
    took_s = time.monotonic() - start_s
    assert reply["content"]["status"] == "ok", reply["content"]
    return took_s, cpu_s() - before_s, len(sizes), sum(sizes)


def measure(kernel: Any, steps: int, step_s: float, rounds: int) -> None:
    found: dict[str, list[tuple[float, float, int, int]]] = {"none": [], "live": []}
    for _ in range(rounds):
        for view, results in found.items():
            execute(kernel, f"%mpreg config view {view}")
            results.append(execute(kernel, CELL.format(steps=steps, step_s=step_s)))
    none, live = ([statistics.median(column) for column in zip(*results, strict=True)] for results in found.values())
    print(
        f"{steps:6,} steps of {step_s * 1000:g} ms: {none[0]:.2f} s, with view {live[0]:.2f} s, ratio "
        f"{live[0] / none[0]:.2f}; kernel {none[1]:.2f} s and {live[1]:.2f} s; "
        f"{live[2] / live[0]:.1f} updates per second, {live[3] / 1e6:.1f} MB",
        flush=True,
    )


if __name__ == "__main__":
    loads = [(1000, 0.005, 3), (20_000, 0.0005, 3)]
    if sys.argv[1:]:
        loads = [(int(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3]))]
    manager, client = start_new_kernel()
    try:
        execute(client, SETUP)
        execute(client, CELL.format(steps=10, step_s=0.01))
        for load in loads:
            measure(client, *load)
    finally:
        client.stop_channels()
        manager.shutdown_kernel()
