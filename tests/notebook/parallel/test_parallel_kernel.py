"""`%%mpreg_parallel` in a real kernel: figures, displays, the progress line, Stop, Dask and nbval."""

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import nbformat
import pytest
from jupyter_client.manager import start_new_kernel
from nbformat.v4 import new_code_cell, new_notebook, new_output

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SETUP = """
%load_ext mpreg_lab
import os, time
import matplotlib.pyplot as plt, pandas as pd
os.environ["MPREG_PROGRESS"] = "on"
def report(k):
    print("before", k)
    plt.figure(figsize=(2, 1))
    plt.plot([0, k, 1])
    plt.show()
    display(pd.DataFrame({"k": [k]}))
    print("after", k)
def waiting(k):
    time.sleep(600 if k == 2 else 0)
    return k
def where(k):
    time.sleep(0.3)
    return getattr(os, "get" + "pid")()
"""


@pytest.fixture(scope="module")
def kernel(tmp_path_factory):
    manager, client = start_new_kernel(kernel_name="python3", cwd=tmp_path_factory.mktemp("kernel"))
    try:
        outputs_of(client, SETUP)
        yield manager, client
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
        manager.cleanup_resources()
        client.context.destroy()


def outputs_of(client, cell, on_message=lambda message: None):
    """Return the texts and the displayed values of a cell in their order, without the progress line."""
    outputs = []
    last_state = {}

    def take(message):
        on_message(message)
        content = message["content"]
        last_state.update(content.get("data", {}).get("state", {}))
        data = content.get("data", {}) if message["msg_type"] in ("display_data", "execute_result") else {}
        if message["msg_type"] == "stream" and outputs and isinstance(outputs[-1], str):
            outputs[-1] += content["text"]
        elif message["msg_type"] == "stream":
            outputs.append(content["text"])
        elif message["msg_type"] == "error":
            outputs.append((content["ename"], "\n".join(content["traceback"])))
        elif data.get("text/plain") and not re.match(r"line |\d+ iterations|The items of", data["text/plain"]):
            outputs.append(data)

    try:
        client.execute_interactive(textwrap.dedent(cell), output_hook=take, timeout=120, stop_on_error=False)
    except TimeoutError:
        client.parent.interrupt_kernel()  # The later tests need the kernel.
        pytest.fail(f"the cell has not ended. Its progress line: {last_state.get('line')}")
    return outputs


def test_the_figures_and_tables_of_a_function_appear_as_in_python(kernel):
    _, client = kernel
    loop = "for k in range(3):\n    report(k)"

    plain = outputs_of(client, loop)
    parallel = outputs_of(client, f"%%mpreg_parallel --always\n{loop}")

    assert parallel == plain
    assert sum("image/png" in output for output in plain) == 3
    assert outputs_of(
        client, "import mpreg_lab\nprint(len(mpreg_lab.running_clusters()[-1].runs[-1].record.steps))"
    ) == ["3\n"]


def test_the_line_names_a_stuck_item_and_stop_keeps_the_items_before_it(kernel):
    manager, client = kernel
    stuck = []

    def stop_when_stuck(message):
        line = (
            message["content"].get("data", {}).get("state", {}).get("line", {}) if "comm" in message["msg_type"] else {}
        )
        if line.get("stuck") and not stuck:
            stuck.append(line)
            manager.interrupt_kernel()

    # With the flag, no other iteration shares a batch with the stuck one.
    cell = "%%mpreg_parallel --retries 0\nout = []\nfor k in range(6):\n    out.append(waiting(k))"
    [(name, traceback)] = outputs_of(client, cell, stop_when_stuck)

    assert stuck[0]["headline"] == "line 3: for k: 5 of 6 done"
    assert "k=2" in stuck[0]["stuck"]
    assert name == "KeyboardInterrupt"
    assert "mpreg_lab/" not in traceback
    assert outputs_of(client, "print(out)") == ["[0, 1]\n"]


def test_the_line_appears_while_the_notebook_runs_the_first_iteration(kernel):
    manager, client = kernel
    lines = []

    def stop_at_the_line(message):
        line = message["content"].get("data", {}).get("state", {}).get("line", {})
        if "for k: 3 of 4 done" in line.get("headline", ""):
            lines.append(line)
            # After two updates at most, a thread is started for the others. On Linux, the thread that starts it can
            # take a signal of that moment, and Python then does not wake the main thread from its sleep.
            if len(lines) == 3:
                manager.interrupt_kernel()

    # Without a cluster, a loop begins in the notebook.
    outputs_of(client, "import mpreg_lab\nfor each in mpreg_lab.running_clusters():\n    each.stop()")
    [(name, _)] = outputs_of(client, "%%mpreg_parallel\nout = [waiting(k) for k in (2, 3, 4, 5)]", stop_at_the_line)

    assert name == "KeyboardInterrupt"
    assert outputs_of(client, "print(mpreg_lab.running_clusters()[-1].runs[-1].frame().node.iloc[0])") == ["notebook\n"]


@pytest.mark.weekly
@pytest.mark.dask
def test_a_loop_runs_on_dask(kernel):
    _, client = kernel
    cell = """%%mpreg_parallel --always
pids = []
for k in range(4):
    pids.append(where(k))
    print(k)
print(os.getpid() in pids)"""
    outputs_of(client, "from mpreg_lab import DaskCluster\ndask = DaskCluster(2, processes=True)")

    outputs = outputs_of(client, cell)
    steps = outputs_of(client, "print(len(dask.runs[-1].record.steps))\ndask.stop()")

    assert (outputs, steps) == (["0\n1\n2\n3\nFalse\n"], ["4\n"])


def test_a_notebook_with_the_magic_passes_nbval(tmp_path):
    setup = "%load_ext mpreg_lab\nimport time\ndef slow(k):\n    time.sleep(0.4)\n    return k * k"
    loop = new_code_cell("%%mpreg_parallel\nfor k in range(4):\n    print(slow(k))", execution_count=2)
    loop.outputs = [new_output("stream", text="0\n1\n4\n9\n")]
    nbformat.write(new_notebook(cells=[new_code_cell(setup, execution_count=1), loop]), tmp_path / "loop.ipynb")
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    del environment["MPREG_PROGRESS"]
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert "2 passed" in ran.stdout, ran.stdout
