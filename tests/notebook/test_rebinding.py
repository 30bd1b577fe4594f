"""What happens to the previous cluster when the cell that launched it is run again."""

from __future__ import annotations

import gc
import threading
import weakref
from collections import Counter
from collections.abc import Iterator

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output
from ipywidgets import Widget

from mpreg_lab import running_clusters


@pytest.fixture
def shell() -> Iterator[InteractiveShell]:
    shell = InteractiveShell()
    run(shell, "%load_ext mpreg_lab\nfrom mpreg_lab import LocalCluster")
    yield shell
    run(shell, "%unload_ext mpreg_lab")
    for cluster in running_clusters():
        cluster.stop()
    assert shell.history_manager is not None
    shell.history_manager.end_session()
    InteractiveShell.clear_instance()


def run(shell: InteractiveShell, code: str, cell: str | None = None) -> str:
    """Run a cell with output history, as a notebook does, and return what it prints."""
    with capture_output() as shown:
        done = shell.run_cell(code, store_history=True, cell_id=cell)
    done.raise_error()
    return shown.stdout


def names() -> list[str]:
    return [cluster.name for cluster in running_clusters()]


SHOWN = "cluster = LocalCluster(1)\ncluster"


@pytest.mark.parametrize("shown", ["", ".view()"])
def test_a_displayed_cluster_is_stopped_when_its_variable_is_reassigned(shell: InteractiveShell, shown: str):
    assert "stopped" not in run(shell, SHOWN + shown)
    (first,) = names()

    text = run(shell, SHOWN)

    assert f"The cluster {first!r} was stopped: no variable holds it any more.\n" in text
    assert names() == [shell.user_ns["cluster"].name]
    assert shell.user_ns["_"] is shell.user_ns["cluster"]


def test_a_cluster_that_was_not_displayed_is_stopped_without_a_message(shell: InteractiveShell):
    run(shell, "cluster = LocalCluster(1)")

    assert run(shell, "cluster = LocalCluster(1)") == ""
    assert len(names()) == 1


@pytest.mark.parametrize("holding", ["kept = cluster", "kept = [cluster]", "def kept(c=cluster): pass"])
def test_a_cluster_that_something_else_holds_continues(shell: InteractiveShell, holding: str):
    run(shell, SHOWN)
    run(shell, holding)

    assert "stopped" not in run(shell, SHOWN)
    assert len(names()) == 2


def test_a_cluster_is_stopped_when_its_variable_is_deleted(shell: InteractiveShell):
    run(shell, SHOWN)

    assert "was stopped" in run(shell, "del cluster")
    assert names() == []


def test_a_cluster_that_a_magic_started_lives_until_it_is_stopped(shell: InteractiveShell):
    run(shell, "%mpreg start 1 --name first")

    assert "stopped" not in run(shell, "%mpreg start 1 --name second")
    assert names() == ["first", "second"]
    run(shell, "%mpreg stop first")
    assert names() == ["second"]


def test_a_cluster_without_a_variable_is_replaced_when_its_own_cell_runs_again(shell: InteractiveShell):
    run(shell, "LocalCluster(1)", cell="one")
    run(shell, "LocalCluster(1, name='other')", cell="two")
    assert len(names()) == 2

    assert "was stopped" in run(shell, "LocalCluster(1)", cell="one")
    assert len(names()) == 2
    assert "other" in names()


def test_there_is_no_message_if_a_cluster_was_stopped_or_replaced_by_name(shell: InteractiveShell):
    run(shell, "cluster = LocalCluster(1, name='lab')\ncluster")

    assert "was stopped" not in run(shell, "cluster = LocalCluster(1, name='lab')\ncluster")
    run(shell, "cluster.stop()")
    assert "was stopped" not in run(shell, SHOWN)
    assert len(names()) == 1


def test_the_output_history_keeps_working(shell: InteractiveShell):
    run(shell, SHOWN)
    run(shell, SHOWN)

    run(shell, "'the latest'")

    assert shell.user_ns["_"] == "the latest"


def test_without_the_extension_nothing_is_watched(shell: InteractiveShell):
    run(shell, SHOWN)
    run(shell, "%unload_ext mpreg_lab")

    run(shell, SHOWN)

    assert len(names()) == 2


@pytest.mark.parametrize(
    "cell",
    ["%%mpreg_workflow\na = fail()", "%%mpreg_workflow\na = unknown()", "%%mpreg_workflow\na = echo(len(unknown))"],
)
def test_the_error_of_a_workflow_does_not_keep_its_cluster(shell: InteractiveShell, cell: str):
    """IPython keeps the last exception, whose traceback refers to the frames in which it was raised."""
    run(shell, "def fail(): 1 / 0\ncluster = LocalCluster(1)")
    with capture_output():
        assert not shell.run_cell(cell, store_history=True).success

    run(shell, "cluster = LocalCluster(1)")

    assert len(names()) == 1


@pytest.mark.parametrize("expression", ["data['x'].copy()", "[data['x'].index(i) for i in (1, 2)]", "run['s'].copy()"])
def test_a_workflow_with_an_expression_does_not_keep_its_cluster(shell: InteractiveShell, expression: str):
    run(shell, "data = {'x': [1, 2]}\ncluster = LocalCluster(1)")
    run(shell, "%%mpreg_workflow -o run\ns = data['x'].copy()")
    run(shell, f"%%mpreg_workflow -o run\ns = {expression}")

    run(shell, "cluster = LocalCluster(1)")

    assert len(names()) == 1


SHOW_RUN = (
    "run = cluster.run(Workflow([Step('a', 'echo', (1,))]))\n"
    "live = RunDisplay(run)\nlive.wait(30)\nlive.display()\ndel live\nrun"
)


def test_a_cell_that_runs_again_releases_its_earlier_run(shell: InteractiveShell):
    run(shell, "from mpreg_lab import Step, Workflow\nfrom mpreg_lab.notebook.display.run_display import RunDisplay")
    run(shell, "cluster = LocalCluster(1)")
    run(shell, SHOW_RUN, "a cell")
    run(shell, SHOW_RUN, "another cell")
    other = shell.user_ns["run"]
    run(shell, SHOW_RUN, "a cell")
    first = weakref.ref(shell.user_ns["run"])

    run(shell, SHOW_RUN, "a cell")

    assert first() is None
    assert other in shell.user_ns["Out"].values()


def test_a_cell_that_runs_again_releases_the_run_that_it_returned(shell: InteractiveShell):
    run(shell, "from mpreg_lab import Step, Workflow\ncluster = LocalCluster(1)")
    again = "run = cluster.run(Workflow([Step('a', 'echo', (1,))]))\nrun"
    run(shell, again, "a cell")
    first = weakref.ref(shell.user_ns["run"])

    run(shell, again, "a cell")

    gc.collect()
    assert first() is None


def test_a_cell_that_runs_again_releases_its_earlier_widgets(shell: InteractiveShell):
    run(shell, "from mpreg_lab import Step, Workflow\nfrom mpreg_lab.notebook.display.run_display import RunDisplay")
    run(shell, "cluster = LocalCluster(1)")
    run(shell, SHOW_RUN, "a cell")
    before = widgets()

    run(shell, SHOW_RUN, "a cell")

    assert widgets() == before


def test_a_cell_that_runs_again_closes_its_earlier_view_of_the_cluster(
    shell: InteractiveShell, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("mpreg_lab.notebook.display.cluster_display.notebook_shell", lambda: shell)
    run(shell, "cluster = LocalCluster(1)")
    before = threading.enumerate()
    run(shell, "cluster", "a cell")
    (first,) = (
        thread for thread in threading.enumerate() if thread.name == "mpreg-cluster-feed" and thread not in before
    )

    run(shell, "cluster", "a cell")

    first.join(30)
    assert not first.is_alive()


def widgets() -> Counter[str]:
    gc.collect()
    return Counter(type(known).__name__ for known in gc.get_objects() if issubclass(type(known), Widget))
