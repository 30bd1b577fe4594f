"""Which entrance gets which watch. Each program provokes one watch, and the entrances with that watch report it."""

import re
import sys
import warnings

import pytest

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.errors import RunError
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.output_codec import find
from tests.promises.entrances import ENTRANCES
from tests.promises.shells import new_shell, run_cell
from tests.promises.ways import forced

ALL = {"submit", "map", "fan_out", "workflow_cell"}
PROGRAMS = {
    "draws": (
        "import random\nkept_N = {'rng': random.Random(1)}\ndef work_N(item): return kept_N['rng'].random()",
        "draws from a random generator in 'kept_N'",
        ALL - {"workflow_cell"},  # The notebook repeats the line.
    ),
    "ended seeds": (
        "import random\ndef work_N(item): return random.random()",
        "without the seed that",
        ALL - {"workflow_cell"},
    ),
    "seeding": (
        "import random\nfrom study_N import meet\ndef work_N(item): random.seed(item); meet(); return item",
        "seed the global generator of random and run at the same time",
        ALL - {"workflow_cell"},
    ),
    "variables": (
        "seen_N = {}\ndef work_N(item): seen_N[item] = 1; return item",
        "Each node has a copy of this variable",
        ALL - {"workflow_cell"},
    ),
    "locks": (
        "import asyncio\nlimit_N = asyncio.Semaphore(2)\ndef work_N(item): return limit_N.locked()",
        "has a copy of the semaphore 'limit_N'",
        ALL - {"workflow_cell"},
    ),
    "connections": (
        "import study_N\ndef work_N(item): study_N.meet(); return study_N.connection.fetchall()",
        "several steps use the connection",
        ALL - {"workflow_cell"},
    ),
    "files": (
        "def work_N(item):\n    with open(FOLDER + '/shared_N', 'w') as file: return file.write('text')",
        "'shared_N'",
        {"map"},
    ),
    "draws after imports": (
        "def work_N(item):\n    import seeded\n    return seeded.number()",
        r"np.random.seed\(5\) in seeded",
        ALL - {"workflow_cell"},
    ),
}
"""The code of a function, what is shown if its watch runs, and the entrances that show it. N differs for each test."""
FOR_TWO_ITEMS = ("seeding", "connections", "files")
STUDY = """
import threading
class Connection:
    def execute(self): ...
    def fetchall(self): return []
connection = Connection()
# A barrier of this module would count as a changed variable, and a cell would repeat its items one after another.
def meet(): vars(threading).setdefault(__name__, threading.Barrier(2)).wait(60)
"""
SEEDED = "import numpy as np\nnp.random.seed(5)\ndef number(): return np.random.random()"
"""Not `random`, which would keep this seed on the node for the other tests."""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=2) as started:
        yield started


@pytest.mark.parametrize("watch", PROGRAMS)
def test_a_watch_reports_on_the_entrances_that_have_it(watch, cluster, tmp_path, monkeypatch, capsys):
    code, report, expected = PROGRAMS[watch]
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "seeded.py").write_text(SEEDED)
    reporting = set()
    for entrance in sorted(ALL):
        if watch in ("seeding", "connections") and entrance == "workflow_cell":
            continue  # The cell runs these items one after another, so they would never meet.
        number = f"_{[*PROGRAMS].index(watch)}_{entrance}"
        (tmp_path / f"study{number}.py").write_text(STUDY)
        with new_shell(), forced("singly"), warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            function = run_cell(code.replace("_N", number), FOLDER=str(tmp_path))[f"work{number}"]
            if watch == "ended seeds":
                cluster.submit(run_cell("def seed(): random.seed(1)")["seed"]).result()
            try:
                ENTRANCES[entrance](cluster, function, [0, 1] if watch in FOR_TWO_ITEMS else [0], {})
            except RunError as error:
                sys.stdout.write(str(error))
        shown = "".join([*capsys.readouterr(), *[str(each.message) for each in caught]])
        if re.search(report.replace("_N", number), shown):
            reporting.add(entrance)
        sys.modules.pop(f"study{number}", None)

    assert reporting == expected


ASYNC_STEPS = """
import asyncio
seen = []
async def extend(rows):
    await asyncio.sleep(0)
    getattr(rows, "app" + "end")(1)
    getattr(seen, "app" + "end")(1)
    return rows
async def fail(rows):
    await asyncio.sleep(0)
    raise KeyError(len(rows))
"""


def test_an_async_step_reports_its_changed_argument_and_variable(cluster):
    cell = "first = list(rows)\nlonger = extend(first)\ntotal = len(first) + len(longer)"
    with new_shell() as shell:
        workflow = parse_workflow(cell, run_cell(ASYNC_STEPS, rows=[])).workflow
        cluster.register(shell.user_ns["extend"])
        with pytest.raises(RunError, match="has changed") as raised:
            cluster.run(workflow)
    run = raised.value.run
    table = run.record.table  # A row leaves the findings out.
    findings = list(find(table.printed[list(table.names).index("longer")], Findings))

    assert [argument.slot for each in findings for argument in each.arguments] == [0]
    assert [change for each in findings for change in each.others] == [("seen", "value")]


def test_the_traceback_of_a_watched_async_step_begins_in_its_function(cluster):
    with new_shell() as shell:
        workflow = parse_workflow("count = fail(rows)", run_cell(ASYNC_STEPS, rows=[])).workflow
        cluster.register(shell.user_ns["fail"])
        run = cluster.submit(workflow)
        with pytest.raises(KeyError):
            run.wait()["count"]

    assert re.findall(r", in (\w+)", run.record.steps["count"].failure.traceback) == ["fail"]
