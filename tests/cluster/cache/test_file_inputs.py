"""Cached steps and their files, on real clusters. tests/engine/tracking/test_tracking.py has the kinds of access."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path

import polars as pl
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.view.summaries.reasons import reasons_line


@pytest.fixture(
    scope="module", params=[pytest.param(False, marks=pytest.mark.weekly), True], ids=["threads", "processes"]
)
def cluster(request):
    with LocalCluster(1, processes=request.param) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in "ab":
        Path(f"{name}.csv").write_text("x\n1\n")


def run(cluster, *steps):
    """Return the result of the last step, and why each step ran."""
    done = cluster.run(Workflow(steps))
    return done[steps[-1].name], {
        name: step.cache.why for name, step in done.record.steps.items() if step.status == "done"
    }


def test_async_steps_on_one_loop_have_their_own_files(cluster):
    async def read(name):
        await asyncio.sleep(0)
        return await asyncio.to_thread(Path(f"{name}.csv").read_text)

    cluster.register(read)
    steps = [Step(name, "read", [name], cache=True) for name in "ab"]
    run(cluster, *steps)
    Path("b.csv").write_text("edited")

    assert run(cluster, *steps) == ("edited", {"b": "b.csv changed"})


def test_a_lazy_frame_stands_for_its_file_in_the_next_step(cluster):
    cluster.register(lambda name: pl.scan_csv(f"{name}.csv"), name="scan")
    cluster.register(lambda frame: frame.collect()["x"].sum(), name="total")
    steps = Step("lazy", "scan", ["a"], cache=True), Step("sum", "total", [Ref("lazy")], cache=True)
    run(cluster, *steps)
    Path("a.csv").write_text("x\n5\n")

    assert run(cluster, *steps)[0] == 5
    assert run(cluster, *steps) == (5, {})


def test_a_declared_file_counts_for_a_subprocess(cluster):
    code = "print(open('a' + '.csv').read().split()[-1])"
    cluster.register(lambda: int(subprocess.check_output([sys.executable, "-S", "-c", code])), name="external")
    step = Step("last", "external", cache=True, cache_files="a.*")
    first = cluster.run(Workflow([step])).record.steps["last"].cache
    Path("a.csv").write_text("x\n5\n")

    assert (first.read, first.untracked) == (("a.*", "a.csv"), ("a subprocess",))
    assert run(cluster, step) == (5, {"last": "a.csv changed"})


WRITE = """import os, sys, uuid
source, target = sys.argv[1:]
if "." not in target:
    os.makedirs(target, exist_ok=True)
    target += "/page.txt"
text = open(source).read()
open(target, "w").write(f"{uuid.uuid4()} {text}")
"""


def convert(source, target):
    subprocess.run([sys.executable, "-S", "-c", WRITE, source, target], check=True)


def test_a_program_that_overwrites_its_own_output_runs_once_for_each_edit(cluster):
    cluster.register(convert)
    for target in ("report.txt", "site"):
        step = Step("made", "convert", ["a.csv", target], cache=True, cache_ttl_s=600)
        run(cluster, step)
        Path("a.csv").write_text(f"for {target}")
        assert run(cluster, step)[1] == {"made": "a.csv changed"}
        assert run(cluster, step)[1] == {}

        step = Step("made", "convert", ["b.csv", target], cache=True, cache_ttl_s=600)
        assert run(cluster, step)[1]
        assert run(cluster, step)[1] == {}


def test_a_program_that_changes_the_output_of_another_step_in_place_is_not_cached(cluster):
    cluster.register(convert)
    run(cluster, Step("made", "convert", ["a.csv", "table.txt"], cache=True))
    done = cluster.run(Workflow([Step("again", "convert", ["table.txt", "table.txt"], cache=True)]))

    assert "table.txt changed while the step ran" in done.record.steps["again"].cache.problem


def test_the_header_and_the_dry_run_name_inputs_that_are_not_tracked(cluster):
    cluster.register(lambda: time.time() > 0, name="is_due")
    workflow = Workflow([Step("due", "is_due", cache=True, cache_files="nofile.*", cache_ttl_s=600)])
    mark = "1 step with inputs that are not tracked (the date or the time; nofile.*, which matches no file)"

    assert mark in reasons_line(cluster.run(workflow).record)
    assert mark in reasons_line(cluster.run(workflow).record)
    assert mark in cluster.outdated(workflow).headline


def test_a_process_without_cached_steps_is_not_observed():
    code = (
        "import sys; events = []; sys.addaudithook(lambda event, _: events.append(event))\n"
        "from mpreg_lab import LocalCluster, Step, Workflow\n"
        "with LocalCluster(1) as cluster:\n"
        "    for cache in (False, True):\n"
        "        cluster.run(Workflow([Step('a', 'abs', [1], cache=cache)]))\n"
        "        print(events.count('sys.addaudithook'))"
    )

    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["0", "1"]
