"""The magics in an IPython shell. Invalid input is tested in tests/input/test_bad_input.py."""

import gc
import re
import signal
import subprocess
import sys
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import Client, Run, Step, Store, Workflow, earlier_cells, examples, running_clusters
from mpreg_lab.client.stored_runs import saving
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.magics.commands import COMMANDS
from mpreg_lab.notebook.settings import reset
from tests.node.mpreg.mpreg_server import MpregCluster


@pytest.fixture
def shell() -> Iterator[InteractiveShell]:
    shell = InteractiveShell()
    shell.run_cell("%load_ext mpreg_lab")
    earlier_cells.forget()  # The cells and modules of earlier tests would count as seeds of this notebook.
    yield shell
    shell.run_line_magic("unload_ext", "mpreg_lab")
    for cluster in running_clusters():
        cluster.stop()
    reset()
    assert shell.history_manager is not None
    shell.history_manager.end_session()
    shell.restore_sys_module_state()  # Clusters of later tests would find its functions in `__main__`.
    InteractiveShell.clear_instance()


def run(shell: InteractiveShell, cell: str) -> object:
    """Run a cell that must not fail, and return its value."""
    with capture_output():
        done = shell.run_cell(cell)
    done.raise_error()
    return done.result


def test_a_cell_runs_on_the_newest_cluster_and_gives_the_run(shell: InteractiveShell):
    run(shell, "%mpreg start 2")
    run(shell, "x = 22")

    result = run(shell, "%%mpreg_workflow\na = echo(20)\nb = echos(a, x)")

    assert isinstance(result, Run)
    assert result.results == {"b": [20, 22]}


def test_a_cluster_function_that_ran_in_the_notebook_is_reported_once(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "import platform")  # Pure calls would be steps.
    run(shell, "@cluster.function\ndef double(x): return platform.node() and 2 * x\ndef here(x): return x")
    cell = "a = echos(double(3), here(1))\nb = echo(double(4))\nc = echo(lambda: double(1))"

    said = printed(shell, f"%%mpreg_workflow\n{cell}")

    assert said.splitlines()[:3] == [
        "line 2: double(3) ran here, in the notebook. To run it on the cluster, write:",
        "    double_1 = double(3)",
        "    a = echos(double_1, here(1))",
    ]
    assert said.count("ran here") == 1
    assert "ran here" not in printed(shell, f"%%mpreg_workflow\n{cell};")
    assert len(printed(shell, f"%%mpreg_workflow\na = echo(double({'x' * 9000!r}))").splitlines()[1]) < 500
    assert "ran here" not in printed(shell, "%%mpreg_workflow\nd = double(3)\na = echos(d, here(1))")
    run(shell, "import pandas as pd")
    run(shell, "%%mpreg_workflow\na = pd.DataFrame([1])")
    assert "ran here" not in printed(shell, "%%mpreg_workflow\na = echo(pd.DataFrame([1]))")


def test_calls_in_the_notebook_are_reported_if_they_are_slow_or_bypass_the_cache(shell: InteractiveShell, monkeypatch):
    run(shell, "%mpreg start 1")
    run(shell, "import platform\ndef read(path): return platform.node() + path")  # A pure call would be a stage.
    cell = "\ntables = [echo(read(p)) for p in 'ab']"
    advice = "read_1 = [read(p) for p in 'ab']\n    tables = [echo(each) for each in read_1]"

    monkeypatch.setattr("mpreg_lab.notebook.workflow.building._SLOW_S", 1e9)
    assert advice not in printed(shell, f"%%mpreg{cell}")
    assert advice in printed(shell, f"%%mpreg --cache{cell}")
    assert advice in printed(shell, f"%%mpreg --cache --dry-run{cell}")
    monkeypatch.setattr("mpreg_lab.notebook.workflow.building._SLOW_S", -1.0)
    assert advice in printed(shell, f"%%mpreg{cell}")


def test_options_select_the_cluster_and_the_variable_for_the_run(shell: InteractiveShell):
    run(shell, "held = %mpreg start one two --name first")
    run(shell, "%mpreg start 1 --name second")

    run(shell, "%%mpreg_workflow greeting -c first -o kept --timeout 10\na = echo('hi') | on('two')")

    kept = shell.user_ns["kept"]
    assert kept.results == {"a": "hi"}
    assert kept.record.steps["a"].node == "two"
    assert kept.workflow.name == "greeting"


def test_a_variable_names_a_cluster_too(shell: InteractiveShell):
    run(shell, "from mpreg_lab import LocalCluster\nmine = LocalCluster(1)\nother = LocalCluster(1)")
    run(shell, "@mine.function\ndef where(): return 'mine'")

    assert run(shell, "%%mpreg_workflow -c mine\na = where()").results == {"a": "mine"}  # type: ignore[attr-defined]


def test_a_semicolon_at_the_end_silences_the_cell(shell: InteractiveShell):
    run(shell, "%mpreg start 1")

    with capture_output() as shown:
        done = shell.run_cell("%%mpreg_workflow -o quiet\na = echo(1);")

    assert done.result is None
    assert shown.stdout == shown.stderr == ""
    assert shell.user_ns["quiet"].results == {"a": 1}


def test_plain_shows_graph_results_and_times_as_text(shell: InteractiveShell):
    run(shell, "%mpreg start 1")

    with capture_output() as shown:
        shell.run_cell("%%mpreg_workflow --no-assign --plain\nrows = echo([1, 2])\ntotal = echos(rows)")

    assert "2 steps: 2 done" in shown.stdout
    assert "rows" in shown.stdout
    assert "[[1, 2]]" in shown.stdout
    assert max(map(len, shown.stdout.splitlines())) <= 80


def test_dry_run_checks_and_draws_and_starts_nothing(shell: InteractiveShell):
    written = run(shell, "%%mpreg_workflow --dry-run -o plan\na = echo(1)\nb = anything(a)")

    assert repr(written) == "Workflow(2 steps), 2 levels, not run"
    assert "data:image/svg+xml" in written._repr_html_()  # type: ignore[attr-defined]
    assert shell.user_ns["plan"] is written


def test_help_lists_all_options_and_the_notation(shell: InteractiveShell):
    with capture_output() as shown:
        shell.run_cell("%%mpreg_workflow --help\n")

    for word in (
        "-c CLUSTER",
        "-o VARIABLE",
        "--timeout",
        "--dry-run",
        "--plain",
        "retries(",
        "timeout(",
        "node(",
        "@",
    ):
        assert word in shown.stdout


@pytest.mark.parametrize("magic", ["%%mpreg_workflow", "%%mpreg_functions", "%%mpreg_load", "%mpreg"])
def test_a_question_mark_shows_the_same_as_help(shell: InteractiveShell, magic: str):
    with capture_output() as asked:
        shell.run_cell(f"{magic} --help")
    with capture_output() as shown:
        shell.run_cell(f"{magic}?")

    text = [line.strip() for line in shown.stdout.splitlines()]
    assert [line.strip() for line in asked.stdout.splitlines() if line.strip() not in text] == []


def test_expressions_see_the_notebook_and_are_evaluated_once(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "calls = []\ndef note(x):\n    calls.append(x)\n    return x\nitems, ten = [3, 4], 10")

    result = run(shell, "%%mpreg_workflow\na = echos(note(1), [note(2)])\nb = [echo(i + ten) for i in items]")

    assert result.results == {"a": [1, [2]], "b": [13, 14]}  # type: ignore[attr-defined]
    assert shell.user_ns["calls"] == [1, 2]


def test_a_run_keeps_only_the_variables_that_its_expressions_use(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "class Thing: ...\nother, least = Thing(), 1")
    other = weakref.ref(shell.user_ns["other"])

    run(shell, "%%mpreg_workflow -o run\nrows = echos(1, 2)\nlarge = [row for row in rows if row > least]")
    run(shell, "del other, least")

    gc.collect()
    assert other() is None
    assert run(shell, "run.rerun().results") == {"large": [2]}


def test_start_makes_nodes_with_resources_and_binds_cluster(shell: InteractiveShell):
    run(shell, "%mpreg start ingest=csv work=gpu,big --slots 2")

    cluster = shell.user_ns["cluster"]
    assert {name: node.resources for name, node in cluster.nodes.items()} == {
        "ingest": ("csv",),
        "work": ("big", "gpu"),
    }
    assert cluster.nodes["work"].slots == 2


def test_start_again_replaces_the_cluster(shell: InteractiveShell):
    first = run(shell, "%mpreg start 1")
    run(shell, "%mpreg start 2")

    assert not first.running  # type: ignore[attr-defined]
    assert len(running_clusters()) == 1


def test_functions_that_a_cell_registers_are_listed_in_a_fixed_order(shell: InteractiveShell):
    names = [f"f{number}" for number in range(8)]
    run(shell, "%mpreg start 1\n" + "".join(f"def {name}(): pass\n" for name in names))
    run(shell, "%%mpreg_workflow\n" + "".join(f"of_{name} = {name}()\n" for name in names))

    nodes = run(shell, "%mpreg nodes")
    with capture_output() as status:
        shell.run_cell("%mpreg status")

    assert nodes["functions"].item() == ", ".join(["echo", "echos", *names])  # type: ignore[index]
    assert "f0, f1, f2" in status.stdout


def test_a_client_lists_nodes_by_name_in_whichever_order_they_have_joined(shell: InteractiveShell):
    run(shell, "%mpreg start b c a\nfrom mpreg_lab import Client")

    with run(shell, "client = Client(cluster.url)\nclient"):  # type: ignore[attr-defined]
        assert list(run(shell, "%mpreg nodes client").index) == ["a", "b", "c"]  # type: ignore[attr-defined]


def test_nodes_and_functions_are_tables(shell: InteractiveShell):
    run(shell, "%mpreg start a=gpu b")
    run(shell, "@cluster.function(resources=['gpu'])\ndef train(rows: list, epochs: int = 3) -> float:\n    'Fit.'")

    nodes, functions = run(shell, "%mpreg nodes"), run(shell, "%mpreg functions")

    assert nodes.loc["a", "resources"] == "gpu"  # type: ignore[attr-defined]
    assert functions.loc["train"].to_dict() == {  # type: ignore[attr-defined]
        "signature": "(rows: list, epochs: int = 3) -> float",
        "resources": "gpu",
        "nodes": "a",
        "doc": "Fit.",
    }


def test_a_notebook_shows_long_texts_of_tables_whole(shell: InteractiveShell):
    run(shell, "%mpreg start " + " ".join(f"worker-{i}" for i in range(12)))
    names = [f"function_number_{i}" for i in range(14)]
    for name in names:
        run(shell, f"cluster.register(print, name={name!r})")

    nodes, functions = run(shell, "%mpreg nodes"), run(shell, "%mpreg functions")

    assert ", ".join(names) in nodes._repr_html_()  # type: ignore[attr-defined]
    assert ", ".join(names) in nodes.head(1)._repr_html_()  # type: ignore[attr-defined]
    assert ", ".join(nodes.index) in functions._repr_html_()  # type: ignore[attr-defined]


def test_status_and_stop(shell: InteractiveShell):
    run(shell, "%mpreg start 1 --name x")
    with capture_output() as shown:
        shell.run_cell("%mpreg status")
        shell.run_cell("%mpreg stop x")
        shell.run_cell("%mpreg status")

    assert shown.stdout.splitlines() == [
        "LocalCluster('x', 1 node)",
        "  node-1  resources: -  functions: -",
        "stopped x",
        "no cluster is running. Start one: %mpreg start 3",
    ]


def test_unloading_removes_the_magics(shell: InteractiveShell):
    run(shell, "%unload_ext mpreg_lab")

    assert "mpreg_workflow" not in shell.magics_manager.magics["cell"]
    assert "mpreg" not in shell.magics_manager.magics["line"]


def test_an_interrupt_cancels_the_run_and_keeps_the_cluster(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(
        shell,
        "import os, signal, threading\ngo = threading.Event()\n"
        "@cluster.function\ndef interrupt():\n    while 'stopped' not in globals():\n        go.wait(0.001)\n"
        "    os.kill(os.getpid(), signal.SIGINT)\n    go.wait(10)",
    )

    with capture_output() as shown:
        done = shell.run_cell("%%mpreg_workflow -o stopped\na = echo(1)\nb = interrupt()\nc = echo(b)")
    shell.user_ns["go"].set()

    assert isinstance(done.error_in_exec, KeyboardInterrupt)
    assert "the run was cancelled" in shown.stdout
    assert "mpreg_lab/" not in shown.stdout
    assert shell.user_ns["stopped"].status == "cancelled"
    assert run(shell, "cluster.call('echo', 5)") == 5


def printed(shell: InteractiveShell, cell: str) -> str:
    """Run a cell that must not fail, and return its printed output."""
    with capture_output() as shown:
        shell.run_cell(cell).raise_error()
    return shown.stdout


def failed(shell: InteractiveShell, cell: str) -> str:
    """Run a cell that must fail, and return everything that it displays."""
    with capture_output() as shown:
        assert not shell.run_cell(cell).success
    return shown.stdout + shown.stderr


# --- %mpreg -------------------------------------------------------------------------------------------------------


def test_start_again_says_if_the_store_is_left_out(shell: InteractiveShell, tmp_path: Path):
    with_store = f'%mpreg start 1 --store "{(tmp_path / "runs").as_posix()}";'
    printed(shell, with_store)

    assert "--store" not in printed(shell, with_store)
    assert "--store" in printed(shell, "%mpreg start 1;")
    assert "--store" not in printed(shell, "%mpreg start 1;")


def test_start_again_says_that_the_previous_cluster_was_replaced(shell: InteractiveShell):
    assert "stopped" not in printed(shell, "%mpreg start 1;")
    text = printed(shell, "%mpreg start 1;")
    assert "The cluster 'notebook' was stopped and replaced." in text
    assert "register them again" in text
    assert "stopped" not in printed(shell, "%mpreg start 1 --name other --as other;")
    assert len(running_clusters()) == 2


def test_start_never_overwrites_a_variable_that_is_not_a_cluster(shell: InteractiveShell):
    shell.user_ns["cluster"] = [1, 2]

    assert "the variable 'cluster' holds a value of type list" in failed(shell, "%mpreg start 1")
    assert shell.user_ns["cluster"] == [1, 2]
    assert running_clusters() == ()


def test_nodes_are_added_killed_and_restarted_in_a_line(shell: InteractiveShell):
    run(shell, "%mpreg start a b:gpu")
    cluster = shell.user_ns["cluster"]

    assert printed(shell, "%mpreg add c gpu,model") == "added c, which holds gpu, model\n"
    assert printed(shell, "%mpreg add d=gpu,model") == "added d, which holds gpu, model\n"
    shell.user_ns["cluster"].stop_node("d")
    assert printed(shell, "%mpreg kill b c") == "killed b, c\n"
    assert list(cluster.nodes) == ["a"]
    assert printed(shell, "%mpreg restart c") == "restarted c\n"
    assert cluster.nodes["c"].resources == ("gpu", "model")


def test_runs_of_other_programs_are_shown_by_their_number_in_the_full_list(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    own = run(shell, "%%mpreg_workflow\na = echo(1)")
    cluster = running_clusters()[0]
    with Client(cluster.url, token=cluster.token) as client:
        client.run(Workflow([Step("other", "echo", (2,))]))

    assert len(run(shell, "%mpreg runs --all").frame()) == 2  # type: ignore[attr-defined]
    assert run(shell, "%mpreg run 1") is cluster.other_runs[0]
    assert run(shell, "%mpreg run") is own
    assert "there is no run 2: there are 2" in failed(shell, "%mpreg run 2")


def test_the_error_for_an_undefined_function_says_what_helps_on_this_cluster(shell: InteractiveShell):
    run(shell, "%mpreg start 1\nfrom mpreg_lab import Client")
    run(shell, "other = Client(cluster.url, token=cluster.token)")
    cell = "a = score(1)"

    here, elsewhere = failed(shell, f"%%mpreg_workflow\n{cell}"), failed(shell, f"%%mpreg_workflow -c other\n{cell}")
    run(shell, "other.close()\ndef score(x): return x")

    assert "Define it first (in a notebook, run its cell)" in here
    assert "Register it where the cluster was started" in elsewhere
    assert run(shell, f"%%mpreg_workflow\n{cell}").results == {"a": 1}  # type: ignore[attr-defined]


def test_the_table_of_functions_has_the_resources_of_all_mpreg_servers(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    with MpregCluster() as theirs:
        first, second = theirs.start({"len": len}, ["cpu"]), theirs.start({"len": len}, ["gpu", "model"])
        running_clusters()[0].join(first.url)

        row = run(shell, "%mpreg functions").loc["len"]  # type: ignore[attr-defined]

    assert set(row["resources"].split(" or ")) == {"cpu", "gpu, model"}
    assert set(row["nodes"].split(", ")) == {first.url, second.url}


def test_runs_are_listed_shown_again_and_cancelled(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "%%mpreg_functions\nimport asyncio\nasync def hang(): await asyncio.Event().wait()")
    first = run(shell, "%%mpreg_workflow --no-assign\na = echo(1)")
    endless = run(shell, "%%mpreg_workflow --no-assign --detach\na = hang()")

    assert len(run(shell, "%mpreg runs").frame()) == 2  # type: ignore[attr-defined]
    assert len(run(shell, "%mpreg runs --all").frame()) == 2  # type: ignore[attr-defined]
    assert run(shell, "%mpreg run 0") is first
    assert run(shell, "%mpreg run") is endless
    assert "there is no run 7: there are 2. %mpreg runs lists them" in failed(shell, "%mpreg run 7")
    assert printed(shell, "%mpreg cancel") == "cancelled 1 run\n"
    assert endless.join()  # type: ignore[attr-defined]
    assert endless.status == "cancelled"  # type: ignore[attr-defined]
    assert printed(shell, "%mpreg cancel") == "no run is in progress\n"
    assert "no node has a function 'zebra'" in failed(shell, "%%mpreg_workflow --no-assign\na = zebra()")
    assert repr(run(shell, "%mpreg runs")).endswith("failed     a  1 step, not run")
    assert "cancelled" not in run(shell, "%mpreg run").to_html()  # type: ignore[attr-defined]


def test_runs_with_fan_outs_over_results_are_cancelled_awaited_and_run_again(shell: InteractiveShell, tmp_path: Path):
    run(shell, "%mpreg start 1")
    run(shell, "import threading\ngo = threading.Event()\ndef hang(x): return go.wait(60) and x")
    growing = "items = echo([1, 2])\nx = [hang(i) for i in items]"
    endless: Any = run(shell, f"%%mpreg_workflow --no-assign --detach -o grown\n{growing}")

    assert printed(shell, "%mpreg cancel") == "cancelled 1 run\n"
    assert endless.join(60)
    assert endless.status == "cancelled"
    run(shell, "%mpreg rerun grown --detach")
    run(shell, "threading.Timer(0.1, go.set).start()")
    awaited: Any = run(shell, "%mpreg wait")
    assert awaited.results == {"x": [1, 2]}
    run(shell, f"%mpreg export {tmp_path}/run.py grown")
    assert growing in (tmp_path / "run.py").read_text()


def test_a_saved_run_continues_with_the_functions_of_the_notebook(shell: InteractiveShell, tmp_path: Path):
    run(shell, f"%mpreg start 1 --store {tmp_path}/store")
    run(shell, "def half(x): return 4 // x")
    failed(shell, "%%mpreg_workflow\nitems = echo([2, 0])\nx = [half(i) for i in items]")
    run(shell, "def half(x): return x / 2")

    run(shell, f"%mpreg start 1 --store {tmp_path}/store")

    again: Any = run(shell, "%mpreg rerun --from-failed")
    assert again.results == {"x": [2, 0]}
    assert again.record.summary == "4 steps: 1 done, 3 reused"


def test_a_detached_run_is_saved_when_its_cell_ends(
    shell: InteractiveShell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(saving, "SAVE_S", 3600.0)
    run(shell, f"%mpreg start 1 --store {tmp_path}/store")
    run(shell, "import asyncio\nasync def hang(x): await asyncio.Event().wait()")

    run(shell, "%%mpreg_workflow --detach\na = hang(bytes(10_000_000))")

    store = Store(tmp_path / "store")
    assert [saved.status for saved in store.runs] == ["running"]
    assert store.size_bytes > 10_000_000


def test_one_run_of_several_is_cancelled(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "%%mpreg_functions\nimport asyncio\nasync def hang(): await asyncio.Event().wait()")
    first, second, third = (
        run(shell, f"%%mpreg_workflow --no-assign --detach -o {name}\na = hang()") for name in "xyz"
    )

    assert printed(shell, "%mpreg cancel x") == "cancelled x\n"
    assert first.join()  # type: ignore[attr-defined]
    assert [each.status for each in (first, second, third)] == ["cancelled", "running", "running"]  # type: ignore[attr-defined]
    assert printed(shell, "%mpreg cancel x") == "x is not in progress: it is cancelled\n"
    assert printed(shell, "%mpreg cancel -1 -c cluster") == "cancelled -1\n"
    assert third.join()  # type: ignore[attr-defined]
    assert second.status == "running"  # type: ignore[attr-defined]
    run(shell, "saved = type(y).from_json(y.to_json())")
    assert "saved does not run here: it was saved" in failed(shell, "%mpreg cancel saved")
    assert "there is no run 'yy'" in failed(shell, "%mpreg cancel yy")
    assert "cluster is not a run, but a value of type LocalCluster" in failed(shell, "%mpreg cancel cluster")
    assert printed(shell, "%mpreg cancel") == "cancelled 1 run\n"


def test_faults_are_injected_in_order_and_listed(shell: InteractiveShell):
    run(shell, "%mpreg start a b c")

    printed(shell, "%mpreg faults kill b; restart b; cut a c; heal")

    assert list(run(shell, "%mpreg faults").action) == ["kill b", "restart b", "cut a c", "heal"]  # type: ignore[attr-defined]
    assert "%mpreg faults cut A B" in printed(shell, "%mpreg faults cut --help")


@pytest.mark.parametrize("line", ["-c first kill a", "kill a -c first", "kill a --cluster=first; heal", "-c first"])
def test_faults_name_their_cluster_before_or_after_them(shell: InteractiveShell, line: str):
    run(shell, "%mpreg start a --name first")
    run(shell, "%mpreg start b --name second --as other")
    first = shell.user_ns["cluster"]

    printed(shell, f"%mpreg faults {line}")

    assert [type(done.action).__name__ for done in first.faults.log][:1] == (["Kill"] if "kill" in line else [])
    assert not shell.user_ns["other"].faults.log
    assert "argument -c/--cluster: expected one argument" in failed(shell, "%mpreg faults heal -c")


def test_errors_mention_other_running_clusters(shell: InteractiveShell):
    run(shell, "%mpreg start a --name first")
    assert "Several clusters" not in failed(shell, "%mpreg kill b")
    run(shell, "%mpreg start b --name second --as other")

    hint = "Several clusters are running: first, second. Select one with -c. The default is the newest"
    assert hint in failed(shell, "%mpreg kill a")
    assert hint in failed(shell, "%%mpreg_workflow\nx = zebra()")
    assert "Several clusters" not in failed(shell, "%%mpreg_workflow\nx = (")


def test_faults_with_times_are_injected_in_the_background(shell: InteractiveShell):
    run(shell, "%mpreg start a b")
    cluster = shell.user_ns["cluster"]

    playing = run(shell, "%mpreg faults at 0 kill b; at 0.01 restart b")
    playing.wait()  # type: ignore[attr-defined]

    assert [type(done.action).__name__ for done in cluster.faults.log] == ["Kill", "Restart"]


def test_config_lists_the_settings_which_apply_to_later_cells(shell: InteractiveShell):
    run(shell, "%mpreg start 1 --name first --as first")
    run(shell, "%mpreg start 1 --name second --as second")
    for line in ("retries 2", "backoff 0.01", "cluster first", "variable kept", "timeout 30"):
        run(shell, f"%mpreg config {line}")

    run(shell, "%%mpreg_workflow\na = echo(1)\nb = echo(2) | retry(0)")
    run(shell, "%%mpreg_workflow --dry-run\na = echo(1)")
    kept = shell.user_ns["kept"]

    assert [(step.retries, step.backoff_s) for step in kept.workflow.steps] == [(2, 0.01), (0, 0.0)]
    assert run(shell, "%mpreg config").loc["cluster", "value"] == "first"  # type: ignore[attr-defined]
    run(shell, "%mpreg stop first")
    assert "cluster 'first' was stopped" in failed(shell, "%%mpreg_workflow\na = echo(1)")
    run(shell, "%mpreg config --reset")
    run(shell, "%%mpreg_workflow\na = echo(1)")


def test_config_view_none_shows_nothing(shell: InteractiveShell):
    run(shell, "%mpreg start 1\n%mpreg config view none")

    assert printed(shell, "%%mpreg_workflow -o quiet\na = echo(1)") == ""
    assert shell.user_ns["quiet"].results == {"a": 1}


# --- %mpreg: runs ---------------------------------------------------------------------------------------------------


@pytest.fixture
def two_runs(shell: InteractiveShell) -> tuple[Run, Run]:
    run(shell, "%mpreg start 2")
    first = run(shell, "%%mpreg_workflow first -o first\na = echo(1)\nb = echos(a)")
    second = run(shell, "%%mpreg_workflow second -o second\na = echo(1)\nc = echos(a)")
    assert isinstance(first, Run)
    assert isinstance(second, Run)
    return first, second


@pytest.mark.parametrize(
    ("line", "added", "gone"),
    [("", "c", "b"), ("first", "c", "b"), ("0 1", "c", "b"), ("second first", "b", "c"), ("-1 -2", "b", "c")],
)
def test_two_runs_are_compared_in_the_order_of_their_start(
    shell: InteractiveShell, two_runs: tuple[Run, Run], line: str, added: str, gone: str
):
    found = run(shell, f"%mpreg compare {line}")

    assert (found.added, found.gone) == ((added,), (gone,))  # type: ignore[attr-defined]


def test_a_run_is_not_compared_with_itself(shell: InteractiveShell, two_runs: tuple[Run, Run]):
    assert "second is the last run itself. Name an earlier run, too: %mpreg compare BEFORE second" in failed(
        shell, "%mpreg compare second"
    )
    assert "first and 0 are the same run. Name two runs" in failed(shell, "%mpreg compare first 0")


@pytest.mark.parametrize("part", ["graph", "timeline", "latency", "frame", "events", "faults"])
def test_a_part_of_a_run_is_shown_alone(shell: InteractiveShell, two_runs: tuple[Run, Run], part: str):
    shown = run(shell, f"%mpreg run first --only {part}")

    verb = getattr(two_runs[0], part)
    assert type(shown) is type(verb() if callable(verb) else verb)


def test_an_interrupt_cancels_all_calls_of_the_cell(shell: InteractiveShell):
    run(shell, "%mpreg start 1\nimport threading\ngo = threading.Event()\nearlier = cluster.submit(go.wait)")

    shell.run_cell("calls = [cluster.submit(go.wait) for _ in range(2)]\nraise KeyboardInterrupt")

    assert [call.cancelled() for call in shell.user_ns["calls"]] == [True, True]
    run(shell, "go.set()")
    assert run(shell, "earlier.result()")


def test_a_refused_rerun_replaces_neither_the_last_run_nor_the_variable(shell: InteractiveShell):
    run(shell, "%mpreg start 1\ncalls = []\ndef first(): calls.append(1)\ndef second(x): return 1 / 0")
    failed(shell, "%%mpreg_workflow -o kept\na = first()\nb = second(a)")
    run(shell, "del second\ncluster.unregister('second')")

    text = failed(shell, "%mpreg rerun --from-failed -o kept")
    run(shell, "def second(x): return 2")
    again = run(shell, "%mpreg rerun --from-failed -o kept")

    assert "no node has a function 'second'" in text
    assert again.results == {"b": 2}  # type: ignore[attr-defined]
    assert shell.user_ns["calls"] == [1]


def test_a_rerun_uses_the_latest_functions_also_in_expressions(shell: InteractiveShell):
    run(
        shell,
        "%mpreg start 1\ndef double(x): return x / 0\nclass Model:\n    size = 1\n    def fit(self, x): return self",
    )
    failed(
        shell,
        "%%mpreg_workflow -o kept\nm = Model().fit(1)\nparts = list([1, 2])\nt = [double(p) + m.size for p in parts]",
    )
    run(shell, "def double(x): return 2 * x\nclass Model:\n    size = 10\n    def fit(self, x): return self")

    assert run(shell, "%mpreg rerun kept")["t"] == [12, 14]  # type: ignore[index]
    assert run(shell, "%mpreg rerun kept --from-failed")["t"] == [3, 5]  # type: ignore[index]


def test_a_saved_run_that_grew_uses_the_latest_functions_again(shell: InteractiveShell, tmp_path: Path):
    run(shell, f"%mpreg start 1 --store {tmp_path}/store\ndef double(x): return x / 0")
    failed(shell, "%%mpreg_workflow\nparts = list([1, 2])\nt = [double(p) + 1 for p in parts]")
    run(shell, f"%mpreg stop\n%mpreg start 1 --store {tmp_path}/store\ndef double(x): return 2 * x")

    assert run(shell, "%mpreg rerun")["t"] == [3, 5]  # type: ignore[index]


def test_a_run_is_run_again_from_what_failed_or_from_a_step(shell: InteractiveShell):
    run(shell, "%mpreg start 1\n%mpreg config variable kept")
    run(shell, "%%mpreg_functions\ndef third(x): return x / divisor")
    run(shell, "divisor = 0")
    text = failed(shell, "%%mpreg_workflow\na = echo(6)\nb = third(a)")
    again = failed(shell, "%mpreg rerun --from-failed")
    run(shell, "divisor = 3")
    third = run(shell, "%mpreg rerun kept --from-failed")
    fourth = run(shell, "%mpreg rerun --from a -o other")

    assert "ZeroDivisionError" in text
    assert "ZeroDivisionError in step b on node node-1\n  line 3: b = third(a)" in re.sub(r"\x1b\[[0-9;]*m", "", again)
    assert "mpreg_lab/" not in again
    assert shell.user_ns["kept"] is third
    assert shell.user_ns["other"] is fourth
    assert third.results == fourth.results == {"b": 2}
    assert [s.status for s in third.record.steps.values()] == ["reused", "done"]
    assert [s.status for s in fourth.record.steps.values()] == ["done", "done"]
    assert "--from-failed and --from STEP cannot be combined" in failed(shell, "%mpreg rerun --from-failed --from a")
    assert "the run has no step 'zebra'. Its steps: a, b" in failed(shell, "%mpreg rerun --from zebra")


def test_wait_returns_a_detached_run_or_raises_its_exception(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "import threading\ngo = threading.Event()")
    run(shell, "%%mpreg_functions\ndef held(x):\n    go.wait(30)\n    return 6 / x")
    for divisor in (2, 0):
        run(shell, f"go.clear()\nd = {divisor}")
        begun = run(shell, "%%mpreg_workflow --detach -o begun\na = held(d)")
        assert not begun.done  # type: ignore[attr-defined]
        if divisor:
            assert run(shell, "go.set()\n%mpreg wait begun") is begun
        else:
            assert "ZeroDivisionError" in failed(shell, "go.set()\n%mpreg wait")


@pytest.mark.parametrize(
    ("file", "verb"),
    [
        ("run.svg", "to_svg"),
        ("run.html", "to_html"),
        ("run.mmd", "to_mermaid"),
        ("run.gv", "to_dot"),
        ("run.TRACE.json", "to_trace"),
        ("run.json", "to_json"),
        ("run.py", "to_python"),
    ],
)
def test_a_run_is_written_in_the_format_of_the_file_suffix(
    shell: InteractiveShell, two_runs: tuple[Run, Run], tmp_path: Path, file: str, verb: str
):
    text = printed(shell, f"%mpreg export {tmp_path / file} first")

    assert text.startswith(f"wrote {tmp_path / file}: ")
    assert (tmp_path / file).read_text() == getattr(two_runs[0], verb)()


def test_a_file_is_only_overwritten_when_asked_to(shell: InteractiveShell, two_runs: tuple[Run, Run], tmp_path: Path):
    file = tmp_path / "mine"
    file.write_text("my own")

    assert f"{file} exists. Replace it with --force" in failed(shell, f"%mpreg export {file} --format svg")
    assert file.read_text() == "my own"
    printed(shell, f"%mpreg export {file} --format svg --force")
    assert file.read_text() == two_runs[1].to_svg()
    assert f"{tmp_path} is a folder. Name a file in it" in failed(shell, f"%mpreg export {tmp_path} --format dot")
    assert "cannot be written: No such file" in failed(shell, f"%mpreg export {tmp_path}/nowhere/run.svg")


def test_a_run_is_read_back_and_shows_the_same_but_does_not_run(
    shell: InteractiveShell, two_runs: tuple[Run, Run], tmp_path: Path
):
    file = tmp_path / "run.json"
    printed(shell, f"%mpreg export {file} first")

    back = run(shell, f"%mpreg open {file} -o back")

    assert shell.user_ns["back"] is back
    assert back.results == two_runs[0].results
    assert run(shell, "%mpreg compare back").added == ("c",)  # type: ignore[attr-defined]
    assert "only the record of this run is left, which cannot run again" in failed(shell, "%mpreg rerun back")
    assert "which cannot be written as a script" in failed(shell, f"%mpreg export {tmp_path}/run.py back")
    file.write_text("no run")
    assert "this text is not a run that run.to_json() has written" in failed(shell, f"%mpreg open {file}")


# --- %mpreg: other commands -----------------------------------------------------------------------------------------


def test_functions_are_unregistered_and_the_cache_is_cleared(shell: InteractiveShell):
    run(shell, "%mpreg start 2")
    run(shell, "%%mpreg_functions\ndef f(): return 1\ndef g(): return 2")
    statuses = []
    for _ in range(2):
        statuses.append(run(shell, "%%mpreg_workflow\na = f() | cache()").record.steps["a"].status)  # type: ignore[attr-defined]
    printed(shell, "%mpreg clear-cache")
    statuses.append(run(shell, "%%mpreg_workflow\na = f() | cache()").record.steps["a"].status)  # type: ignore[attr-defined]

    assert statuses == ["done", "cached", "done"]
    assert printed(shell, "%mpreg unregister f g") == "removed f, g from all nodes\n"
    assert set(run(shell, "%mpreg functions").index) == {"echo", "echos"}  # type: ignore[attr-defined]


def test_an_example_runs_on_a_cluster_that_stays(shell: InteractiveShell):
    done = run(shell, "%mpreg demo workflows -o told")

    assert shell.user_ns["told"] is done
    assert done.results["told"].startswith("54 notes")
    assert run(shell, "%mpreg rerun --from top").results == done.results  # type: ignore[attr-defined]
    assert printed(shell, "%mpreg stop demo") == "stopped demo\n"


def test_an_example_that_is_a_program_prints_its_output_in_the_cell(shell: InteractiveShell):
    assert "by_name        node library             library" in printed(shell, "%mpreg demo distributed")


def test_an_interrupt_ends_the_process_of_an_example(monkeypatch: pytest.MonkeyPatch):
    stories: list[subprocess.Popen[str]] = []

    class Noted(subprocess.Popen[str]):
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            stories.append(self)

    monkeypatch.setattr(subprocess, "Popen", Noted)
    notebook = Notebook({}, lambda line: signal.raise_signal(signal.SIGINT))

    with pytest.raises(KeyboardInterrupt):
        COMMANDS["demo"].function(notebook, "concurrency")

    assert [story.returncode for story in stories] == [130]


def test_an_example_with_a_missing_library_is_an_error_that_says_how_to_install_it(
    shell: InteractiveShell, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setitem(sys.modules, "sklearn", None)

    assert (
        "ml-inference needs sklearn, which is not installed. Install it: pip install 'mpreg-lab[examples]'"
        in failed(shell, "%mpreg demo ml-inference")
    )


def test_demo_alone_lists_the_examples_as_the_terminal_does(shell: InteractiveShell):
    text = printed(shell, "%mpreg demo")

    assert [name for name in examples.EXAMPLES if name not in text] == []
    assert max(map(len, text.splitlines())) <= 80


# --- %%mpreg_functions --------------------------------------------------------------------------------------------

CELL = """import math

def area(r: float) -> float:
    "Of a circle."
    return _square(r) * math.pi

def _square(x): return x * x

async def soon(x): return x
"""


def test_public_functions_of_the_cell_are_on_all_nodes(shell: InteractiveShell):
    run(shell, "%mpreg start 2")

    text = printed(shell, f"%%mpreg_functions\n{CELL}")

    assert text == "area(r: float) -> float on node-1, node-2\nsoon(x) on node-1, node-2\n"
    assert run(shell, "cluster.call('soon', 5)") == 5
    assert run(shell, "round(cluster.call('area', 1.0), 2)") == 3.14
    assert shell.user_ns["_square"](3) == 9


def test_named_nodes_are_added_and_hold_the_resources(shell: InteractiveShell):
    run(shell, "%mpreg start a")

    printed(shell, "%%mpreg_functions worker -r gpu,model\ndef train(x): return x")
    run(shell, "%mpreg add other gpu,model")
    run(shell, "%mpreg restart worker")
    holders = {name: [f.name for f in node.functions] for name, node in shell.user_ns["cluster"].nodes.items()}

    assert shell.user_ns["cluster"].nodes["worker"].resources == ("gpu", "model")
    assert {name for name, functions in holders.items() if "train" in functions} == {"worker"}


def test_running_the_cell_again_replaces_its_functions(shell: InteractiveShell):
    run(shell, "%mpreg start 2")

    run(shell, "%%mpreg_functions\ndef f(): return 1")
    run(shell, "%%mpreg_functions node-2\ndef f(): return 2")

    assert run(shell, "cluster.call('f')") == 2
    assert [n for n, node in shell.user_ns["cluster"].nodes.items() if len(node.functions) == 3] == ["node-2"]


@pytest.mark.parametrize(
    ("cell", "seen"),
    [
        ("def f(x):\n    return 1 / x\nf(0)", 'File "notebook cell", line 4, in <module>'),
        ("def f(x):\n    return 1 / x +\n", "line 3:\n    return 1 / x +\n                  ^\nSyntaxError"),
        ("def f(): pass\ncompile('1 +', 'x', 'eval')", "SyntaxError: invalid syntax"),
        ("def f(): pass\nraise SystemExit(3)", "SystemExit: 3"),
        ("def _f(): pass", "the cell defines no function. Write at least one: def double(x): return 2 * x"),
    ],
)
def test_a_cell_that_fails_shows_its_line_and_registers_nothing(shell: InteractiveShell, cell: str, seen: str):
    run(shell, "%mpreg start 1")

    text = failed(shell, f"%%mpreg_functions fresh\n{cell}")

    assert seen in text
    assert "mpreg_lab/" not in text
    assert "interactiveshell.py" not in text
    assert list(shell.user_ns["cluster"].nodes) == ["node-1"]
    assert len(shell.user_ns["cluster"].nodes["node-1"].functions) == 2


def test_a_node_cannot_be_given_resources_that_it_does_not_hold(shell: InteractiveShell):
    run(shell, "%mpreg start a")

    assert "node 'a' already exists and does not hold gpu." in failed(
        shell, "%%mpreg_functions a -r gpu\ndef f(): pass"
    )


def test_a_function_in_a_named_node_has_the_line_of_its_cell_when_it_fails(shell: InteractiveShell):
    run(shell, "%mpreg start 1")
    run(shell, "%%mpreg_functions\n\ndef f(x):\n    return 1 / x")

    text = failed(shell, "%%mpreg_workflow\na = f(0)")

    assert 'File "notebook cell", line 4, in f' in text
    assert "return 1 / x" in text
