"""An interrupt that reaches all descendants of the kernel, as that of VS Code does, acts only on the kernel."""

import sys

import pytest

from tests.support.editor import editor_with_kernel
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="VS Code sends no signals there")

SETUP = """
%load_ext mpreg_lab
import os, pathlib, signal, subprocess, sys, time
import numpy as np

def wait_at(folder, name):
    pathlib.Path(folder, f"{name}.began").touch()
    while not pathlib.Path(folder, "open").exists():
        time.sleep(0.02)
    return name

def in_workers(folder):
    import joblib
    return joblib.Parallel(3)(joblib.delayed(stops_on_signal)(folder, name) for name in "ab")

def in_query(folder):
    import polars as pl
    query = pl.LazyFrame({"name": ["c"]}).select(
        pl.col("name").map_elements(lambda name: wait_at(folder, name), return_dtype=pl.String)
    )
    return query.sort("name").collect().item()

def counted_lines(folder, name):
    # It takes the signal for a request to stop early, as ffmpeg does.
    script = f"trap 'exit 0' INT; echo 1; touch {name}.began; until test -e open; do sleep 0.05; done; echo 2"
    return len(os.popen(f"cd {folder}; {script}").read().split())

def stops_on_signal(folder, name="native"):
    import ctypes
    # Like the handlers of native libraries, which Python does not know. It would end the process.
    ctypes.CDLL(None).signal(signal.SIGINT, ctypes.c_void_p(0))
    return wait_at(folder, name)

def interrupted_program():
    with subprocess.Popen(["sleep", "60"]) as program:
        program.send_signal(signal.SIGINT)
    return program.returncode

def in_worker(folder):
    import distributed
    distributed.get_worker()
    return stops_on_signal(folder), interrupted_program()

def interrupted_programs():
    import joblib
    return [interrupted_program(), *joblib.Parallel(2)(joblib.delayed(interrupted_program)() for _ in range(2))]
"""


@pytest.fixture(scope="module")
def editor():
    with editor_with_kernel() as started:
        started.run(SETUP)
        started.run("cluster = %mpreg start 2 --processes --slots 2")
        yield started


def interrupt_a_cell(editor, folder):
    request = editor.start(f"wait_at({str(folder)!r}, 'cell')")
    until((folder / "cell.began").exists)
    editor.interrupt()
    assert "KeyboardInterrupt" in [message["content"].get("ename") for message in editor.finish(request)]


@pytest.mark.weekly
def test_a_detached_run_its_workers_and_large_results_survive(editor, tmp_path):
    editor.run(f"folder = {str(tmp_path)!r}")
    editor.run("%%mpreg_workflow -o earlier\nlarge = np.ones(3_000_000);")
    editor.run("%%mpreg_workflow --detach -o flow\nnames = in_workers(folder)")
    editor.run("future = cluster.submit(in_query, folder)")
    until(lambda: all((tmp_path / f"{name}.began").exists() for name in "abc"))
    before = editor.descendants()

    interrupt_a_cell(editor, tmp_path)
    (tmp_path / "open").touch()

    printed = editor.run("flow.wait()\nprint(flow['names'], future.result(), earlier['large'].sum())")
    assert printed == "['a', 'b'] c 3000000.0\n"
    assert set(before) <= set(editor.descendants())


def test_only_the_steps_whose_programs_were_interrupted_fail(editor, tmp_path):
    editor.run(f"folder = {str(tmp_path)!r}")
    editor.run("lines = cluster.submit(counted_lines, folder, 'a')\nnative = cluster.submit(stops_on_signal, folder)")
    editor.run("beside = [cluster.submit(wait_at, folder, name) for name in 'bc']")
    until(lambda: all((tmp_path / f"{name}.began").exists() for name in ("a", "native")))

    interrupt_a_cell(editor, tmp_path)
    (tmp_path / "open").touch()

    assert "SIGINT" in editor.run("print(lines.exception())")
    assert editor.run("print(native.result(), [each.result() for each in beside])") == "native ['b', 'c']\n"
    assert editor.run("print(cluster.submit(counted_lines, folder, 'a').result())").endswith("2\n")


def test_the_programs_of_steps_and_of_their_workers_can_be_interrupted(editor):
    assert editor.run("print(cluster.submit(interrupted_programs).result())").endswith("[-2, -2, -2]\n")


def test_an_interrupted_workflow_is_cancelled_and_its_program_ends(editor, tmp_path):
    # Like many servers, this program would outlast the signal itself.
    code = "import signal, sys, time; signal.signal(2, signal.SIG_IGN); open(sys.argv[1], 'w'); time.sleep(600)"
    command = [sys.executable, "-c", code, str(tmp_path / "began")]
    editor.run(f"def serve(): return subprocess.run({command!r})")
    request = editor.start("%%mpreg_workflow -o stopped\nended = serve()")
    until((tmp_path / "began").exists)
    [program] = [each for each in editor.descendants() if each.cmdline() == command]

    editor.interrupt()
    editor.finish(request)

    assert editor.run("print(stopped.status, len(stopped.record.failed))") == "cancelled 0\n"
    until(lambda: program not in editor.descendants())


@pytest.mark.weekly
@pytest.mark.skipif(sys.platform != "linux", reason="other systems have no template")
def test_the_template_survives_and_forks_the_nodes(tmp_path):
    with editor_with_kernel() as editor:
        editor.run(SETUP)
        [template] = until(editor.descendants)
        until(lambda: any("msgspec" in each.path for each in template.memory_maps()))

        interrupt_a_cell(editor, tmp_path)
        editor.run("%mpreg start 2 --processes")

        # A fork has the command line of its parent.
        assert sum("preload_and_fork" in " ".join(each.cmdline()) for each in editor.descendants()) >= 2


@pytest.mark.weekly
@pytest.mark.slow
def test_local_workers_of_dask_survive(tmp_path):
    with editor_with_kernel() as editor:
        editor.run(SETUP)
        editor.run("from mpreg_lab import DaskCluster\ncluster = DaskCluster(1, processes=True)")
        editor.run(f"future = cluster.submit(wait_at, {str(tmp_path)!r}, 'a')")
        editor.run(f"native = cluster.submit(in_worker, {str(tmp_path)!r})")
        until(lambda: all((tmp_path / f"{name}.began").exists() for name in ("a", "native")))
        before = editor.descendants()

        interrupt_a_cell(editor, tmp_path)
        (tmp_path / "open").touch()

        assert editor.run("print(future.result(), native.result())").endswith("a ('native', -2)\n")
        assert set(before) <= set(editor.descendants())
        editor.run("cluster.stop()")
