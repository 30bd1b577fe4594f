"""Notebooks as jobs, in real kernels."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from mpreg_lab import Run
from mpreg_lab.cli import main
from mpreg_lab.jobs import records
from mpreg_lab.jobs.records import Status
from mpreg_lab.system import permissions
from tests.jobs.notebooks import COMMAND, GATE, alive, family, latest, outputs, printed, start, write
from tests.support.waiting import until

# The command runs in this process, where a weekly test may have imported JAX, which warns of each fork.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings(r"ignore:os\.fork\(\) was called:RuntimeWarning")]

ON_THREADS = "%load_ext mpreg_lab\n%mpreg start 2"


def test_a_job_saves_a_copy_with_its_graphs_and_reports_partial_results(capsys):
    original = write(
        "project/a.ipynb",
        "# parameters\nN = 1\nTOKEN = ''",
        f"{ON_THREADS}\nimport os\ndef share(n):\n    return N / n",
        "%%mpreg\nshares = [share(n) for n in (1, 2)]",
        "%%mpreg\nshares = [share(n) | on_error(None) for n in (4, 0)]",
        "print(shares, os.path.basename(os.getcwd()), len(TOKEN))",
        "%%mpreg --detach\nlate = share(5)",
    )
    content = original.read_bytes()

    code = main(["run", "project/a.ipynb", "--set", "N=100", "--set", "TOKEN=hunter2", "--report", "a.json"])

    log = capsys.readouterr().out
    assert (code, latest().status) == (3, Status.PARTIAL)
    assert original.read_bytes() == content
    assert "[25.0, None] project 7" in printed("project/a.out.ipynb")
    assert "image/svg+xml" in str(outputs("project/a.out.ipynb")[2])
    assert "cell 3 of 6" in log
    assert "| [25.0, None] project 7" in log
    assert records.read_log(latest()) == log
    report = Run.from_json(Path("a.json").read_text("utf-8"))
    assert (report.status, report.partial) == ("done", True)
    assert (report["cell 3: shares"], report["late"]) == ([100.0, 50.0], 20.0)
    assert not any(b"hunter2" in path.read_bytes() for path in latest().folder.iterdir())
    assert not permissions.others_can_use(Path("project/a.out.ipynb"))


@pytest.mark.weekly
def test_a_failure_ends_the_job_and_keeps_the_outputs_and_the_report(capsys):
    write(
        "a.ipynb", f"{ON_THREADS}\nprint('first', end='')", "%%mpreg\nq = divmod(1, 0)  # <b>", "print('not reached')"
    )

    assert main(["run", "a.ipynb", "--output", "b.ipynb", "--report", "a.html"]) == 1

    log, report = capsys.readouterr().out, Path("a.html").read_text("utf-8")
    assert "| first\n" in log
    assert "failed: cell 2: ZeroDivisionError" in log
    assert "not reached" not in printed("b.ipynb")
    assert "ZeroDivisionError" in [output.get("ename") for output in outputs("b.ipynb")[1]]
    assert "q = divmod(1, 0)  # &lt;b&gt;" in report
    assert report.count("</html>") == 1


@pytest.mark.parametrize(
    ("source", "code", "status"),
    [
        ("import sys; sys.exit()", 0, "done"),
        pytest.param("exit()", 0, "done", marks=pytest.mark.weekly),
        pytest.param("import sys; sys.exit('no data')", 1, "failed", marks=pytest.mark.weekly),
        pytest.param("import os; os.kill(os.getpid(), 9)", 1, "killed", marks=pytest.mark.weekly),
    ],
)
def test_a_cell_can_end_the_job(source: str, code: int, status: str):
    write("a.ipynb", "print('first')", source, "print('not reached')")

    assert (main(["run", "a.ipynb"]), latest().status) == (code, status)
    assert printed("a.out.ipynb").startswith("first\n")
    assert "not reached" not in printed("a.out.ipynb")


def test_a_kernel_that_cannot_start_leaves_the_earlier_output(tmp_path, monkeypatch, capsys):
    folder = tmp_path / "jupyter/kernels/broken"
    folder.mkdir(parents=True)
    monkeypatch.setenv("JUPYTER_PATH", str(tmp_path / "jupyter"))
    write("a.ipynb", "1", kernel="broken")
    Path("b.ipynb").write_text("earlier")

    for argv, reason in ((["absent/python"], "absent/python"), ([sys.executable, "-m", "absent"], "No module named")):
        (folder / "kernel.json").write_text(json.dumps({"argv": argv, "display_name": "", "language": "python"}))

        assert main(["run", "a.ipynb", "--output", "b.ipynb"]) == 1
        log = capsys.readouterr().out
        assert "the kernel 'broken' cannot start" in log
        assert reason in log
    assert Path("b.ipynb").read_text() == "earlier"


@pytest.mark.skipif(sys.platform != "linux", reason="it needs /dev/full")
def test_a_full_disk_loses_no_output(capsys):
    write("a.ipynb", "print('computed')")

    assert main(["run", "a.ipynb", "--output", "/dev/full"]) == 1
    assert f"No space left on device. It is saved as {latest().folder / 'full'}" in capsys.readouterr().err
    assert printed(str(latest().folder / "full")) == "computed\n"

    limited = ["sh", "-c", 'ulimit -f 0; exec "$@"', "sh", *COMMAND, "run", "a.ipynb"]
    ended = subprocess.run(limited, capture_output=True, text=True, check=False)
    assert (ended.returncode, len(records.all_jobs())) == (1, 1)
    assert "cannot keep the record of the job" in ended.stderr


@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGINT, 130), pytest.param(signal.SIGTERM, 143, marks=pytest.mark.weekly)]
)
def test_a_signal_cancels_the_job_and_saves_its_outputs(number: int, code: int):
    write("a.ipynb", f"{GATE}print('first')", "wait_for('never')")
    with start("run", "a.ipynb", "--report", "a.json") as job:
        until(Path("waiting").exists)
        processes = family(job.pid)
        job.send_signal(number)
        log = job.communicate()[0]

    assert (job.returncode, latest().status) == (code, Status.CANCELLED), log
    assert printed("a.out.ipynb").startswith("first\n")
    assert Run.from_json(Path("a.json").read_text("utf-8")).status == "cancelled"
    until(lambda: not alive(processes))


def test_a_job_fails_when_its_time_is_up(capsys):
    write("a.ipynb", f"{GATE}wait_for('never')")

    assert main(["run", "a.ipynb", "--timeout", "0.1"]) == 1
    assert "time limit" in capsys.readouterr().out


def test_a_detached_job_is_listed_watched_and_cancelled(capsys):
    write("a.ipynb", f"KEY = ''\n{GATE}{ON_THREADS}", "%%mpreg\nfirst = abs(-1)\nlast = wait_for(str(first))")

    assert main(["run", "a.ipynb", "--detach", "--set", "KY=1"]) == 2
    assert "Did you mean 'KEY'" in capsys.readouterr().err
    assert main(["run", "a.ipynb", "--detach", "--set", "KEY=hunter2"]) == 0
    processes = family(latest().pid)
    assert processes[0] not in family(os.getpid())
    assert "hunter2" not in str(processes[0].cmdline())
    until(lambda: "1 of 2 done, 1 running" in latest().progress)
    assert main(["run", "a.ipynb"]) == 2
    assert main(["jobs"]) == 0
    assert "cell 2 of 2: 1 of 2 done" in capsys.readouterr().out
    assert records.read_graph(latest()).record(is_running=True).steps["first"].status == "done"

    assert main(["jobs", "cancel", "a.ipynb"]) == 0

    assert main(["jobs", "watch"]) == 143
    assert "job 1, a.ipynb, cancelled" in capsys.readouterr().out
    assert outputs("a.out.ipynb")[1]
    until(lambda: not alive(processes))


@pytest.mark.weekly
def test_a_workflow_file_can_be_detached_too(capsys):
    Path("steps.py").write_text(GATE)
    Path("a.mpreg").write_text("last = wait_for('go')")
    words = ["run", "a.mpreg", "--functions", "steps.py", "--detach"]

    assert main(words) == main(["jobs", "cancel"]) == main(words) == 0
    Path("go").touch()

    assert main(["jobs", "wait"]) == 0
    assert [job.status for job in records.all_jobs()] == [Status.CANCELLED, Status.DONE]
    assert "last: done" in records.read_log(latest())


@pytest.mark.weekly
def test_a_job_of_a_notebook_outlives_it_and_a_new_kernel_shows_its_graph():
    itself = "%mpreg job long.ipynb\n%mpreg jobs wait long.ipynb"
    write("long.ipynb", f"{GATE}%load_ext mpreg_lab\n{itself}", "%%mpreg_parallel\nfirst = 1\nlast = wait_for('go')")
    write("first.ipynb", "%load_ext mpreg_lab\n%mpreg job long.ipynb")
    watching = """
from mpreg_lab.jobs.records import find_job
from mpreg_lab.notebook.display.job_display import JobDisplay
shown = JobDisplay(find_job("long.ipynb"))
shown.display()
print(shown.view.state["headline"], shown.view.actions)
open("go", "w").close()
shown.has_ended.wait()
print(shown.view.state["headline"])"""
    write("second.ipynb", "%load_ext mpreg_lab\n%mpreg jobs", "%mpreg jobs watch 2", watching, "%mpreg jobs wait 2")

    assert main(["run", "first.ipynb"]) == 0
    until(lambda: "1 of 2 statements done" in records.find_job("2").progress)
    assert main(["run", "second.ipynb"]) == 0

    listed, watched, *_ = outputs("second.out.ipynb")
    assert "cell 2 of 2: 1 of 2 statements done" in listed[0].data["text/html"]
    assert "application/vnd.jupyter.widget-view+json" in watched[0].data
    before, after, end = printed("second.out.ipynb").splitlines()
    assert before.endswith("['cancel']")
    assert "1 of 2" in before
    assert "2 done" in after
    assert end == "job 2, long.ipynb, done: 2 of 2 cells done"
    assert "does not start itself again" in printed("long.out.ipynb")
