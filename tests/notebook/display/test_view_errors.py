"""In a real kernel, cells draw their live views, and an error in a view costs nothing but that view."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from jupyter_client.blocking.client import BlockingKernelClient

from tests.notebook.real_kernel import WAIT_S, real_kernel, run_cell

FAILED = "The view of this run failed"
WIDGET = "application/vnd.jupyter.widget-view+json"
SETUP = """
%load_ext mpreg_lab
%env MPREG_STORE=
import os, sys, threading, time
from pathlib import Path
import pandas as pd
from mpreg_lab import LocalCluster
from mpreg_lab.client.calls import progress
from mpreg_lab.notebook.display import run_display
from mpreg_lab.notebook.widgets.progress_view import ProgressView
from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.parallel_loops.runtime.reporting import progress as loop_progress
from mpreg_lab.view.reports import html, text
cluster = LocalCluster(2, slots=1)
originals = []

def square(x):
    return x * x

def table(n):
    return pd.DataFrame({"n": [n]})

def save(path, value):
    Path(path).write_text(str(value))

def load(path, factor):
    return factor * int(Path(path).read_text())

def after_failure(x):
    while not os.path.exists(HAS_FAILED):
        time.sleep(0.01)
    print("item", x)
    return x * x

def put(owner, name, value):
    originals.append((owner, name, getattr(owner, name)))
    setattr(owner, name, value)

def spoil(owner, name, on_thread=""):
    original = getattr(owner, name)

    def spoiled(*args, **kwargs):
        if on_thread not in repr(threading.current_thread()):
            return original(*args, **kwargs)
        Path(HAS_FAILED).touch()
        raise OSError("out of ink")

    put(owner, name, spoiled)

def reset():
    for thread in threading.enumerate():
        if thread.name in ("mpreg-progress", "mpreg-feed", "mpreg-shown"):
            thread.join()
    while originals:
        setattr(*originals.pop())
    Path(HAS_FAILED).unlink(missing_ok=True)
    os.environ.update(MPREG_LAB_STRICT_VIEWS="1", MPREG_PROGRESS="off")
"""
AS_USER = "reset()\ndel os.environ['MPREG_LAB_STRICT_VIEWS']\nos.environ['MPREG_PROGRESS'] = 'on'\n"
SLOW_SUBMIT = """
submit = LocalCluster.submit
def slow_submit(*args, **kwargs):
    while not os.path.exists(HAS_FAILED):
        time.sleep(0.01)
    return submit(*args, **kwargs)
put(LocalCluster, "submit", slow_submit)
"""
AT_THE_END = "Path(HAS_FAILED).touch()\n"
FAULTS = {
    "construction": "spoil(RunView, '__init__')",
    "first drawing": "spoil(RunView, '_place')",
    "display": "spoil(RunView, '_repr_mimebundle_')",
    "feed": "spoil(RunView, 'update', on_thread='mpreg-feed')",
    "last results": f"{AT_THE_END}spoil(run_display, '_final_results')",
    "slow submission": f"spoil(RunView, '_place', on_thread='Timer'){SLOW_SUBMIT}",
    "note": "spoil(run_display, 'in_progress')",
    "saved output": f"{AT_THE_END}spoil(html, 'run_html')",
}
LOOP = "squares = {}\nfor x in range(2):\n    squares[x] = after_failure(x)"


@dataclass
class Outputs:
    """What a cell shows at its end."""

    stdout: str = ""
    stderr: str = ""
    errors: list[str] = field(default_factory=list)
    bundles: dict[object, dict[str, Any]] = field(default_factory=dict)

    def add(self, message: dict[str, Any]) -> None:
        content = message["content"]
        if message["msg_type"] == "stream":
            setattr(self, content["name"], getattr(self, content["name"]) + content["text"])
        elif message["msg_type"] == "error":
            self.errors.append(f"{content['ename']}: {content['evalue']}")
        elif message["msg_type"] in ("display_data", "update_display_data", "execute_result"):
            self.bundles[content.get("transient", {}).get("display_id", object())] = content["data"]

    @property
    def text(self) -> str:
        """The outputs that are only text."""
        return "\n".join(data["text/plain"] for data in self.bundles.values() if list(data) == ["text/plain"])


def outputs_of(kernel: BlockingKernelClient, cell: str) -> Outputs:
    outputs = Outputs()
    kernel.execute_interactive(cell, output_hook=outputs.add, timeout=WAIT_S, stop_on_error=False)
    return outputs


@pytest.fixture(scope="module")
def kernel(tmp_path_factory) -> Iterator[BlockingKernelClient]:
    has_failed = str(tmp_path_factory.mktemp("views") / "has_failed")
    with real_kernel(f"{SETUP}HAS_FAILED = {has_failed!r}") as started:
        yield started


def test_split_statements_are_drawn_below_lines_that_they_wait_for(kernel, tmp_path):
    run_cell(kernel, f"reset()\npath = {str(tmp_path / 'n.txt')!r}\nsave(path, 2)")
    above = ["start = time.time()", "assert square(2) == 4", "save(path, 2)"]
    statements = {
        "found = {}\nfor k in range(3):\n    found[k] = load(path, k)\nprint(found)": "{0: 0, 1: 2, 2: 4}",
        "found = pd.concat([table(load(path, k)) for k in range(3)])\nprint(list(found.n))": "[0, 2, 4]",
        "found = [square(load(path, k)) for k in range(3)]\nprint(found)": "[0, 4, 16]",
    }
    waiting = 0
    for first in above:
        for statement, printed in statements.items():
            cell = f"%%mpreg_workflow --assign -o run\n{first}\n{statement}"

            shown = outputs_of(kernel, cell)

            assert (shown.errors, shown.stdout) == ([], f"{printed}\n"), cell
            assert any(WIDGET in data for data in shown.bundles.values()), cell
            code = "any(each.waits for name, each in run.record.cell.lines.items() if 'load(' in name)"
            waiting += outputs_of(kernel, code).text == "True"
    assert waiting >= len(above), "stages must wait, or else these cells show nothing"


@pytest.mark.parametrize("fault", FAULTS)
def test_a_cell_keeps_its_variables_and_prints_and_shows_its_run_as_text(kernel, fault):
    run_cell(kernel, f"{AS_USER}squares = None\n{FAULTS[fault]}")

    shown = outputs_of(kernel, f"%%mpreg_workflow --assign\n{LOOP}")

    assert (shown.errors, shown.stdout) == ([], "item 0\nitem 1\n")
    assert shown.stderr.count(FAILED) == 1
    assert "OSError: out of ink" in shown.stderr
    assert "✓  for x in range(2): …" in shown.text
    assert outputs_of(kernel, "squares").text == "{0: 0, 1: 1}"


@pytest.mark.parametrize("fault", FAULTS)
def test_with_strict_views_the_cell_fails(kernel, fault):
    run_cell(kernel, f"reset()\nos.environ['MPREG_PROGRESS'] = 'on'\n{FAULTS[fault]}")

    shown = outputs_of(kernel, f"%%mpreg_workflow --assign\n{LOOP}")

    assert set(shown.errors) == {"OSError: out of ink"}
    assert FAILED not in shown.stderr


def test_a_cell_that_fails_raises_its_own_error(kernel):
    run_cell(kernel, AS_USER + FAULTS["feed"])

    shown = outputs_of(kernel, "%%mpreg_workflow\na = after_failure(0)\nb = divmod(1, a)")

    assert [error.partition(":")[0] for error in shown.errors] == ["ZeroDivisionError"]
    assert "1 done, 1 failed" in shown.text


def test_a_run_whose_text_fails_too_shows_its_counts(kernel):
    run_cell(kernel, f"{AS_USER}spoil(RunView, '_place')\nspoil(text, 'run_text')")

    shown = outputs_of(kernel, "%%mpreg_workflow\na = square(2)")

    assert (shown.errors, shown.text, shown.stderr.count(FAILED)) == ([], "1 step: 1 done", 1)


def test_other_ways_to_show_a_run_go_on_as_text(kernel):
    run_cell(kernel, "reset()")
    run_cell(kernel, "%%mpreg_workflow -o run\na = square(2)")
    detached = "get_ipython().run_cell_magic('mpreg_workflow', '--detach -o run', 'a = after_failure(2)')"
    ended = "run.join()\nrun"
    cells = {
        "%mpreg rerun run --from a": "1 step: 1 done",
        "%%mpreg_workflow --dry-run\na = square(2)": "not run",
        "%%mpreg_workflow --dry-run --cache\na = square(2)": "1 of 1 step will run",
        f"display({detached})\n{ended}": "1 step: 1 done",
        "with cluster.open_run('calls'):\n    cluster.submit(square, 2)": "1 step: 1 done",
    }
    faults = "spoil(RunView, '_place')\nspoil(html, 'run_html')\nspoil(run_display, 'run_html')"
    for cell, text in cells.items():
        run_cell(kernel, AS_USER + faults)

        shown = outputs_of(kernel, cell)

        assert (shown.errors, shown.stderr.count(FAILED)) == ([], 1), cell
        assert text in shown.text, cell


MAP = "squares = dict(enumerate(cluster.map(after_failure, range(2))))"
PARALLEL = (
    "%%mpreg_parallel --always\nsquares = {}\nfor x in range(2):\n    squares[x] = square(x)\n    print('item', x)"
)


@pytest.mark.parametrize(
    ("cell", "fault"),
    [
        pytest.param(MAP, "spoil(ProgressView, '__init__')", id="map, construction"),
        pytest.param(MAP, "spoil(progress.Progress, 'line', on_thread='mpreg-progress')", id="map, thread"),
        pytest.param(PARALLEL, "spoil(ProgressView, '__init__')", id="parallel, construction"),
        pytest.param(PARALLEL, "spoil(ProgressView, 'offer_saved')", id="parallel, end"),
    ],
)
def test_a_loop_whose_progress_line_fails_gives_its_results(kernel, cell, fault):
    run_cell(kernel, f"{AS_USER}squares = None\nput(loop_progress, 'WORTH_WIDGETS_S', 0)\n{fault}")

    shown = outputs_of(kernel, cell)

    assert (shown.errors, shown.stdout, shown.stderr.count(FAILED)) == ([], "item 0\nitem 1\n", 1)
    assert "2 " in shown.text
    assert outputs_of(kernel, "squares").text == "{0: 0, 1: 1}"
