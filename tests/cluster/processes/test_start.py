"""Node processes start under a debugger and with few open files. One that does not start gives an error."""

import os
import subprocess
import sys

import psutil
import pytest
from jupyter_client.manager import run_kernel

from mpreg_lab import DaskCluster, LocalCluster
from mpreg_lab.errors import ClusterError, ClusterSpecError, MpregError

STUCK = """
import os, pathlib, sys, time
def wait_for_licence():
    pathlib.Path(__file__).with_name(f"{os.getpid()}.pid").touch()
    time.sleep(600)
if "resource_tracker" not in str(sys.orig_argv):
    wait_for_licence()
"""


@pytest.mark.parametrize(
    ("kind", "nodes", "cause"),
    [(LocalCluster, 1, "wait_for_licence"), (LocalCluster, 2, "wait_for_licence"), (DaskCluster, 2, "Python starts")],
    ids=["alone", "template", "dask"],
)
def test_a_process_that_does_not_start_is_ended_with_an_error(kind, nodes, cause, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(STUCK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("MPREG_START_TIMEOUT", "3")

    with pytest.raises(ClusterError, match=f"(?s)did not start within 3 s.*{cause}"):
        kind(nodes, processes=True)

    assert {psutil.pid_exists(int(file.stem)) for file in tmp_path.glob("*.pid")} == {False}


def test_the_child_of_a_dask_worker_has_a_time_limit_too(tmp_path, monkeypatch):
    only_child = STUCK.replace('"resource_tracker" not in', '"mpreg_lab steps" in')
    # Set in the worker, which itself may take longer.
    (tmp_path / "sitecustomize.py").write_text(f"{only_child}os.environ['MPREG_START_TIMEOUT'] = '3'")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)

    with pytest.raises(MpregError, match="did not start within 3 s"), DaskCluster(1, processes=True) as cluster:
        cluster.submit(abs, -1).result()

    assert {psutil.pid_exists(int(file.stem)) for file in tmp_path.glob("*.pid")} == {False}


def test_the_time_limit_must_be_a_positive_number(monkeypatch):
    for text in ("soon", "0", "nan"):
        monkeypatch.setenv("MPREG_START_TIMEOUT", text)
        with pytest.raises(ClusterSpecError, match=f"MPREG_START_TIMEOUT.*{text}"):
            LocalCluster(1, processes=True)


FEW_FILES = """
import resource
from mpreg_lab import LocalCluster
resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))
with LocalCluster(6, {option}) as cluster:
    total = sum(cluster.options(node=node).submit(abs, -1).result() for node in cluster.nodes)
print(total, "raised" if resource.getrlimit(resource.RLIMIT_NOFILE)[0] > {soft} else "unchanged")
"""


@pytest.mark.parametrize(
    ("soft", "hard", "option", "expected"),
    [
        (32, 1024, "processes=True", "6 raised"),
        (32, 1024, "transport='ws'", "6 raised"),
        (512, 1024, "processes=True", "6 unchanged"),
        (32, 48, "processes=True", "ClusterError: the limit of 48 open files"),
    ],
)
@pytest.mark.weekly
def test_the_limit_of_open_files_is_raised_if_needed_or_else_named(soft, hard, option, expected):
    program = FEW_FILES.format(soft=soft, hard=hard, option=option)

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert expected in done.stdout + done.stderr


UNDER_DEBUGGER = """
import subprocess, sys, psutil
from mpreg_lab import DaskCluster, LocalCluster

for kind, nodes in (LocalCluster, 1), (LocalCluster, 2), (DaskCluster, 1):
    with kind(nodes, processes=True) as cluster:
        assert cluster.submit(lambda: "pydevd" in sys.modules).result() is False
assert not any("pydevd" in str(child.cmdline()) for child in psutil.Process().children())

with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as own:
    while not (command := psutil.Process(own.pid).cmdline()):
        pass
    own.kill()
assert "pydevd" in str(command)
"""


@pytest.mark.weekly
def test_the_debugger_of_a_kernel_enters_the_subprocesses_of_the_user_but_no_nodes(tmp_path):
    with run_kernel(cwd=tmp_path, env=os.environ | {"IPYTHONDIR": str(tmp_path)}) as kernel:
        for number, command in enumerate(("initialize", "attach", "configurationDone")):
            request = {"type": "request", "seq": number, "command": command, "arguments": {"adapterID": "python"}}
            kernel.control_channel.send(kernel.session.msg("debug_request", request))
            assert kernel.get_control_msg(timeout=60)["content"]["success"]

        reply = kernel.execute_interactive(UNDER_DEBUGGER, timeout=200)["content"]

    assert reply["status"] == "ok", "\n".join(reply["traceback"])
