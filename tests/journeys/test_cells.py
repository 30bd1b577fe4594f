"""The cells of the README in a real kernel, compared with plain Python."""

import ast
import re
from contextlib import redirect_stdout
from io import StringIO

import pytest
from jupyter_client.manager import run_kernel

from tests.docs.pages import ROOT, blocks

CELLS = [block.text for block in blocks(ROOT / "README.md") if block.language == "python" and block.mark is None]
START, FIRST, SWEEP, CLUSTER, ROUTED, _, LOAD, STOP = CELLS
GUIDE = [block.text for block in blocks(ROOT / "docs/guide/workflows.md")]
SLOW_START, SLOW = (block.text for block in blocks(ROOT / "docs/guide/slow-cells.md"))


class Notebook:
    """A kernel, and the variables that its cells have in plain Python."""

    def __init__(self, kernel):
        self.kernel = kernel
        self.plain = {}
        self.messages = []

    def run(self, cell):
        """Run a cell, and return what it has printed."""
        self.messages = []
        reply = self.kernel.execute_interactive(cell, timeout=200, output_hook=self.messages.append)["content"]
        assert reply["status"] == "ok", "\n".join(reply["traceback"])
        contents = [message["content"] for message in self.messages]
        return "".join(content["text"] for content in contents if content.get("name") == "stdout")

    def run_plainly(self, cell):
        """Run a cell without its magic in this process, and return what it has printed."""
        with redirect_stdout(StringIO()) as printed:
            exec(cell.partition("\n")[2], self.plain)
        return printed.getvalue()

    def value(self, expression):
        return ast.literal_eval(self.run(f"print(repr({expression}))"))

    def shown(self, kind):
        """Return the outputs of the last cell that have this MIME type."""
        displays = [
            each["content"]["data"]
            for each in self.messages
            if not each["msg_type"].startswith("comm") and "data" in each["content"]
        ]
        return [forms[kind] for forms in displays if kind in forms]


@pytest.fixture(scope="module")
def notebook(environment_of_user, tmp_path_factory):
    with run_kernel(cwd=tmp_path_factory.mktemp("readme"), env=environment_of_user) as kernel:
        opened = Notebook(kernel)
        for cell in (START, FIRST):
            opened.run(cell)
            opened.run_plainly(cell)
        opened.run("import os, mpreg_lab\n[automatic] = mpreg_lab.running_clusters()\nfirst_run = run")
        yield opened


def test_the_first_workflow_starts_processes_and_has_a_step_for_each_score(notebook):
    assert notebook.value("float(first_run['best'])") == notebook.plain["best"]
    assert round(notebook.plain["best"], 2) == 0.99
    assert notebook.value("len(first_run.frame('scores'))") == 3
    assert notebook.value("automatic.submit(os.getpid).result()") != notebook.value("os.getpid()")


def test_a_cluster_routes_by_resource_and_answers_all_requests_while_a_node_is_killed(notebook):
    for cell in (CLUSTER, ROUTED, LOAD, STOP):
        notebook.run(cell)

    assert notebook.value("mpreg_lab.running_clusters()[-1] is automatic")
    assert notebook.value("[run['forecast'], run.frame().loc['sales', 'node']]") == [6, "reader"]
    assert notebook.value("test.faults[0].text") == "b killed"
    assert notebook.value("test.frame()[['calls', 'errors']].sum().tolist()") == [150, 0]


def test_a_sweep_has_a_live_view_and_saves_its_graph_and_chart(notebook):
    notebook.run_plainly(SWEEP)

    notebook.run(SWEEP)

    assert notebook.shown("application/vnd.jupyter.widget-view+json")
    pictures = re.findall(r'alt="([^"]*)"', "".join(notebook.shown("text/html")))
    assert any(text.startswith("Dependency graph") for text in pictures), pictures
    assert any("gamma" in text for text in pictures), pictures
    found = notebook.value("[folds.tolist() for folds in grid]")
    assert found == [folds.tolist() for folds in notebook.plain["grid"]]


def test_the_loop_of_the_guide_has_stages_and_the_output_of_plain_python(notebook):
    start, helper, loop = (
        next(cell for cell in GUIDE if text in cell) for text in ("def load", "def sales_of", "for shop in")
    )
    for cell in (start, f"\n{helper}"):
        notebook.run(cell)
        notebook.run_plainly(cell)

    assert notebook.run(loop) == notebook.run_plainly(loop)

    assert notebook.value("run['by_shop']") == notebook.plain["by_shop"]
    assert notebook.value("[len(run.frame(stage)) for stage in ('part', 'amount')]") == [3, 3]


def test_a_slow_cell_has_the_output_and_the_variables_of_plain_python(notebook):
    assert SLOW.startswith("%%mpreg_parallel\n")
    notebook.run(SLOW_START)
    notebook.run_plainly(SLOW_START)

    printed = notebook.run(SLOW)

    printed = re.sub(r"(?m)^line \d+: .*\n", "", printed)  # On a busy machine, the loop may say that it gains nothing.
    assert printed == notebook.run_plainly(SLOW)
    variables = "str([accuracy, top, winner])"
    assert notebook.value(variables) == eval(variables, notebook.plain)
