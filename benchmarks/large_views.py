"""Measures what each tab of a large loop costs the kernel: processor time, peak memory and the size of its messages.

    python benchmarks/large_views.py            1,000,000 items on two node processes
    python benchmarks/large_views.py 200000

It fails if a tab takes more than two seconds or 100 MB. tests/browser/test_large_loops.py counts the elements.
"""

from __future__ import annotations

import sys
import time
import tracemalloc
from collections.abc import Callable
from functools import partial

from mpreg_lab import LocalCluster, Run
from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.view.drawing.bars import Window
from mpreg_lab.view.reports.state import Wanted
from mpreg_lab.view.summaries.step_pages import StepQuery

MOST_S = 2.0
MOST_MB = 100


def open_view(run: Run) -> RunView:
    display = RunDisplay(run)
    display.wait(600)
    return display.view


def open_tab(view: RunView, wanted: Wanted) -> RunView:
    view.look("page", Wanted())
    view.look("page", wanted)
    return view


def measure(name: str, show: Callable[[], RunView]) -> bool:
    """Print the costs, and return whether they are within the limits."""
    began_s = time.process_time()
    sent = show().get_state(("scene", "state", "detail"))
    took_s = time.process_time() - began_s
    tracemalloc.start()  # In a second round, because it slows each allocation down.
    show()
    peak_mb = tracemalloc.get_traced_memory()[1] / 1e6
    tracemalloc.stop()
    print(f"| {name} | {took_s:.2f} s | {peak_mb:.0f} MB | {len(str(sent)) / 1e3:.0f} kB |", flush=True)
    return took_s <= MOST_S and peak_mb <= MOST_MB


def main(count: int) -> bool:
    with LocalCluster(2, processes=True) as cluster:
        results = cluster.map(len, [f"text {number}" for number in range(count)])
        run = cluster.runs[-1]
        assert isinstance(run, Run)
        list(results)
        run.join()
        middle_s = run.record.now_s / 2
        tabs = {name: Wanted(frozenset([name])) for name in ("Results", "Timeline", "Latency", "Steps", "Events")}
        tabs["Timeline, zoomed"] = Wanted(frozenset(["Timeline"]), window=Window(middle_s, middle_s + 0.001))
        tabs["Steps, sorted"] = Wanted(frozenset(["Steps"]), query=StepQuery(order="Ran", descending=True))
        tabs["Steps, filtered"] = Wanted(frozenset(["Steps"]), query=StepQuery("777"))
        tabs["one step"] = Wanted(steps=frozenset([count // 2]))
        print("| tab | processor time | memory | sent |\n| --- | --- | --- | --- |")
        are_cheap = [measure("Graph", partial(open_view, run))]
        view = open_view(run)
        are_cheap += [measure(name, partial(open_tab, view, wanted)) for name, wanted in tabs.items()]
        return all(are_cheap)


if __name__ == "__main__":
    sys.exit(not main(int(sys.argv[1]) if sys.argv[1:] else 1_000_000))
