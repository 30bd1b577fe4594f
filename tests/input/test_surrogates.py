"""File names that are not UTF-8 contain surrogates. Values keep them, and texts for people show their codes."""

import os
import sys

import pytest

from mpreg_lab import DaskCluster, LocalCluster, Run, Step, Workflow, current_step, parse_workflow
from mpreg_lab.engine.output import Printed
from mpreg_lab.errors import NotationError
from mpreg_lab.workflow.notation import format_error

NAME, SHOWN = "caf\udce9.csv", "caf\\udce9.csv"


def scan(name):
    current_step().progress(0.5, name)
    sys.stdout.write(name)
    return name


def reject(name):
    raise ValueError(name)


WORKFLOW = Workflow([Step("scan", "scan", (NAME,)), Step("reject", "reject", (NAME,))])


def check(run):
    assert run["scan"] == NAME
    assert run.errors["reject"].args == (NAME,)
    assert run.record.steps["scan"].printed == SHOWN
    assert run.record.steps["reject"].failure.message == SHOWN
    assert SHOWN in run.record.steps["reject"].failure.traceback


@pytest.mark.slow
@pytest.mark.parametrize("processes", [False, True])
def test_steps_print_return_and_raise_surrogates_in_a_folder_with_such_a_name(tmp_path, monkeypatch, processes):
    folder = tmp_path / NAME
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setenv("LAST_FILE", NAME)
    with LocalCluster(1, processes=processes, store=folder / "runs") as cluster:
        cluster.register(scan)
        cluster.register(reject)
        check(cluster.run(WORKFLOW, check=False))
        assert cluster.submit(os.getcwd).result() == str(folder)
        assert cluster.submit(os.getenv, "LAST_FILE").result() == NAME
    with LocalCluster(1, store=folder / "runs") as later:
        assert later.runs[0]["scan"] == NAME


@pytest.mark.slow
@pytest.mark.dask
def test_steps_print_return_and_raise_surrogates_on_dask():
    with DaskCluster(1) as cluster:
        cluster.register(scan)
        cluster.register(reject)
        check(cluster.run(WORKFLOW, check=False))


def test_the_progress_of_a_running_step_can_be_sent():
    printed = Printed()
    printed.write(NAME)
    printed.report(0.5, NAME)

    text, progress = printed.news()
    assert (text, progress.text) == (SHOWN, SHOWN)


def test_tables_keep_results_with_surrogates_and_exports_show_their_codes():
    with LocalCluster(1) as cluster:
        cluster.register(reject)
        fan_out = cluster.run(parse_workflow("a = [echo(x) for x in xs]", {"xs": [NAME, "b"]}).workflow)
        failed = cluster.run(Workflow([Step(NAME, "reject", (NAME,))]), check=False)

        assert list(fan_out.frame("a")["result"]) == [NAME, "b"]
    assert SHOWN in Run.from_json(failed.to_json()).record.steps


def test_an_error_in_a_workflow_text_shows_surrogates_and_control_codes():
    with pytest.raises(NotationError) as raised:
        parse_workflow("a = f(reject(name))", {"reject": reject, "name": f"\x1b[2J{NAME}"})

    assert format_error(raised.value).endswith(f"\\x1b[2J{SHOWN}")


def test_the_failure_of_a_step_with_surrogates_in_its_name_can_be_saved(tmp_path):
    with LocalCluster(1) as cluster:
        cluster.register(reject)
        cluster.run(Workflow([Step(NAME, "reject", (NAME,))]), check=False).save_failure(NAME, tmp_path / "failure")

    loaded = Run.load_failure(tmp_path / "failure")
    assert (loaded.step.step, loaded.args) == (SHOWN, (NAME,))
