"""The outputs that a cell of a real kernel gets while it waits. The page is tested in tests/browser."""

from typing import Any

import pytest

from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
%load_ext mpreg_lab
%env MPREG_PROGRESS=on
import json, sys, time
from mpreg_lab import LocalCluster
from mpreg_lab.notebook.display import progress_display
cluster = LocalCluster(1)

def slow(i):
    while not any(line._saved.is_shown for line in sys.modules[progress_display.__name__]._current):
        time.sleep(0.01)
    time.sleep(0.6 * i)
    return i

def fail(text):
    return json.loads(text)
"""


def test_the_waits_of_a_cell_share_one_line_and_an_error_leads_with_the_own_cell():
    shown: list[dict[str, Any]] = []
    with real_kernel(SETUP) as kernel:
        cell = "list(cluster.map(slow, [0, 0])), cluster.submit(slow, 2).result()"
        kernel.execute_interactive(cell, output_hook=shown.append, timeout=WAIT_S)
        failed = kernel.execute("%%mpreg_workflow\nx = fail('{')", reply=True, timeout=WAIT_S)
        kernel.execute("def refuse():\n    raise KeyError(1)", reply=True, timeout=WAIT_S)
        raised = kernel.execute("%%mpreg_workflow\nx = refuse()", reply=True, timeout=WAIT_S)

    kinds = [message["msg_type"] for message in shown]
    texts = [message["content"]["data"]["text/plain"] for message in shown if "display_data" in message["msg_type"]]
    assert kinds.count("display_data") == 2, "the widget, and its text for saved notebooks"
    assert texts[1].startswith("slow: 0 of 2 done. This was the state on ")
    assert texts[-1].startswith("slow: 1 of 1 done · ")
    lines = failed["content"]["traceback"]
    assert lines[1] == "  Cell In[1], line 15, in fail: return json.loads(text)"
    assert "  [3 frames in json]" in lines
    own = [line for line in raised["content"]["traceback"] if "Cell In" in line or "raise" in line]
    assert own == ["  Cell In[4], line 2, in refuse", "    raise KeyError(1)"]


@pytest.mark.weekly
def test_loops_with_other_names_keep_their_counts_up_to_a_number():
    shown: list[dict[str, Any]] = []
    cell = """
from mpreg_lab.client.calls import progress
progress.MOMENT_S = 0
def until_shown(name):
    while not any(line._progress.name == name for line in progress_display._current):
        time.sleep(0.01)
for name in "abcdeeff":
    list(cluster.options(desc=name).map(until_shown, [name]))
"""
    with real_kernel(SETUP) as kernel:
        kernel.execute_interactive(cell, output_hook=shown.append, timeout=WAIT_S)

    texts = [message["content"]["data"]["text/plain"] for message in shown if "display_data" in message["msg_type"]]
    assert [line.partition(" · ")[0] for line in texts[-1].splitlines()] == [f"{name}: 1 of 1 done" for name in "bcdef"]
