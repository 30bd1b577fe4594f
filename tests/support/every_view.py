"""Cells that show each kind of view, and update its copy for saved notebooks."""

from __future__ import annotations

from tests.support.editor import Editor

__all__ = ["CELLS", "run_every_view"]

SETUP = """
%load_ext mpreg_lab
import threading, time, pandas as pd
cluster = %mpreg start 2
go = threading.Event()

def work(n, seconds=0.01):
    time.sleep(seconds)
    return n
def table(rows): return pd.DataFrame({"row": rows})
def parse(rows): raise ValueError("no number")
def late(): return go.wait(60)
"""
CELLS = {
    "cluster": "cluster",
    "quick": "%%mpreg_workflow --assign\nsize = work(3)\nrows = [work(size * n) for n in range(30)]\ndf = table(rows)",
    "slow": "%%mpreg_workflow --assign\nsquares = [work(n * size, 0.8) for n in range(3)]",
    "failed": "%%mpreg_workflow\nfirst = work(1)\nprice = parse(first)\nlast = work(price)",
    "detached": "%%mpreg_workflow --detach -o detached\nword = late()",
    "progress": "found = list(cluster.map(work, range(3), [0.8] * 3))",
    "parallel": "%%mpreg_parallel --always\nfor n in range(6):\n    print(work(n, 0.5))",
    "lines": "%%mpreg_parallel --graph\nbase = work(2)\nmore = [work(n + base) for n in range(4)]",
    "load": "%%mpreg_load --callers 1 2 --seconds 0.5\nanswer = work(1)",
    "notebook": "%mpreg graph",
}
END = """
go.set()
detached.wait()
cluster.add("extra")
for thread in threading.enumerate():
    if thread.name == "mpreg-shown": thread.join()
"""


def run_every_view(editor: Editor) -> dict[str, str]:
    """Run the cells, and return the ids of their requests by their names."""
    editor.run(SETUP)
    requests = {}
    for name, code in CELLS.items():
        requests[name] = editor.start(code)
        editor.finish(requests[name])
    editor.run(END)
    editor.run("%%mpreg_workflow\nfurther = work(size);")
    return requests
