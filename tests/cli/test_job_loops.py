"""A loop in the file of a job means what it means in a cell."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from mpreg_lab import Run
from mpreg_lab.cli import main
from mpreg_lab.jobs import records
from tests.support.environments import ROOT

pytestmark = pytest.mark.slow

STEPS = """
import os, time

N = 3
SEEN = []

def fit(n):
    time.sleep(0.15)
    if os.path.exists(f"broken-{n}"):
        raise ValueError(f"no fit for {n}")
    print("fitting", n)
    return os.urandom(8).hex()

def square(n):
    time.sleep(0.01)
    return n * n

def remember(n):
    SEEN.append(n)
    return len(SEEN)

def wait(file):
    print("waiting", flush=True)
    while not os.path.exists(file):
        time.sleep(0.01)
"""
LOOPS = {
    "for": "found = []\nfor n in range(N):\n    value = fit(n)\n    found.append(value)\n    last = value",
    "in an argument": "found = list(fit(n) for n in range(N))",
    "sequential": "found = ['']\nfor _ in range(N):\n    found.append(fit(found[-1]))",
    "while": "found = []\nwhile len(found) < N:\n    found.append(fit(len(found)))",
    "timed": "found = []\nfor n in range(N):\n  t = time.time()\n  found.append(fit(n))\n  print(time.time() - t)",
}
WITHOUT_IPYTHON = """
import sys
class Missing:
    def find_spec(self, name, *_):
        if name in ("IPython", "ipywidgets", "traitlets"):
            raise ModuleNotFoundError(name, name=name)
sys.meta_path.insert(0, Missing())
from mpreg_lab.cli import main
sys.exit(main())
"""
Job = Callable[..., tuple[int, str, str]]


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys) -> Iterator[Job]:
    """Returns a function that runs a workflow with the functions above, and returns the exit code and the outputs."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delenv("MPREG_STORE", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    (tmp_path / "loop_steps.py").write_text(STEPS)

    def run(workflow: str, *words: str) -> tuple[int, str, str]:
        (tmp_path / "flow").write_text(workflow)
        return main(["run", "flow", "--functions", "loop_steps.py", *words]), *capsys.readouterr()

    yield run
    sys.modules.pop("loop_steps", None)


@pytest.mark.parametrize("loop", LOOPS.values(), ids=LOOPS)
def test_one_more_item_keeps_the_finished_ones(job: Job, loop: str):
    def found(*words: str) -> list[str]:
        code, out, err = job(f"{loop}\nall_of = list(found)", "--cache", "--json", *words)
        assert code == 0, err
        return json.loads(out)["all_of"]

    first, second = found(), found("--set", "N=4")

    assert second[:-1] == first
    assert len(set(second)) == len(second)


@pytest.mark.parametrize("name", ["for", "while"])
def test_a_failed_loop_has_its_error_and_its_report_and_continues_from_the_cache(job: Job, name: str):
    Path("broken-2").touch()
    code, out, _ = job(LOOPS[name], "--cache", "--report", "report.json")

    assert code == 1
    assert all(part in out for part in ("fitting 1", "ValueError: no fit for 2", "line 3", "ended after")), out
    assert Run.from_json(Path("report.json").read_text(encoding="utf-8")).status == "failed"
    assert job(LOOPS[name], "--cache", "--json")[:2] == (1, "")

    Path("broken-2").unlink()
    code, out, _ = job(LOOPS[name], "--cache", "--report", "report.html")

    assert code == 0
    assert "cached" in out
    assert "fit(" in Path("report.html").read_text(encoding="utf-8")


@pytest.mark.parametrize("words", [(), ("--cache",), ("--processes",)], ids=str)
def test_a_line_sees_what_a_loop_has_added_to_a_list_of_the_module(job: Job, words: tuple[str, ...]):
    code, out, err = job("for n in range(N):\n    remember(n)\nresult = list(SEEN)", "--json", *words)

    assert code == 0, err
    assert json.loads(out)["result"] == [0, 1, 2]


@pytest.mark.parametrize("words", [(), ("--processes",)], ids=str)
def test_a_line_with_options_that_changes_a_list_of_the_module_is_reported(job: Job, words: tuple[str, ...]):
    _, _, err = job("count = remember(1) | retries(1)\nresult = list(SEEN)", "--json", *words)

    assert "has changed 'loop_steps.SEEN'" in err


@pytest.mark.parametrize("words", [(), ("--cache",), ("--processes",)], ids=str)
def test_loops_have_the_results_of_plain_python(job: Job, words: tuple[str, ...]):
    text = (
        "for n in range(N):\n    squared = square(n)\n    count = remember(squared)\n"
        "total = 0\nwhile total < 20:\n    total += square(count)\n"
        "result = [n, squared, count, total, sum(square(k) for k in range(4))]"
    )

    code, out, err = job(text, "--json", *words)

    assert code == 0, err
    assert json.loads(out) == {"result": [2, 4, 3, 27, 14]}


def test_a_loop_keeps_the_exit_codes_and_the_dry_run(job: Job):
    loop = "for n in range(N):\n    value = fit(n) | on_error(None)\n    print(value)"
    squares = "total = 0\nfor n in range(N):\n    total += square(n)"
    assert job(squares, "--check")[0] == 3
    assert job(squares, "--cache")[0] == 0

    assert "square(n) for n=3: new" in job(squares, "--cache", "--dry-run", "--set", "N=4")[1]
    assert job(squares, "--check")[0] == 0
    Path("broken-1").touch()
    assert job(loop)[0] == 3
    code, _, err = job(f"{loop}\nx = = 1")
    assert (code, "line 4" in err) == (2, True)


@pytest.mark.parametrize("words", [(), ("--cache",)], ids=str)
def test_a_loop_that_times_out_has_failed(job: Job, words: tuple[str, ...]):
    code, _, err = job("while not os.path.exists('go'):\n    wait('go')", "--timeout", "0.3", *words)
    Path("go").touch()

    assert code == 1
    assert "0.3 s" in err


@pytest.mark.weekly
@pytest.mark.python(3, 15)
def test_sigterm_ends_a_loop_and_a_job_needs_no_ipython(job: Job):
    Path("flow").write_text("found = []\nwhile len(found) < N:\n    found.append(fit(len(found)))\n    wait('go')")
    command = [sys.executable, "-c", WITHOUT_IPYTHON, "run", "flow", "--functions", "loop_steps.py", "--cache"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}

    with subprocess.Popen(
        [*command, "--report", "r.json"], stdout=subprocess.PIPE, text=True, env=environment
    ) as first:
        assert any("waiting" in text for text in first.stdout)
        first.terminate()
        first.stdout.read()
    Path("go").touch()

    assert first.returncode == 143
    assert Run.from_json(Path("r.json").read_text(encoding="utf-8")).status == "cancelled"
    assert subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0


def test_a_detached_loop_is_listed_and_can_be_cancelled(job: Job):
    loop = "while not os.path.exists('go'):\n    wait('go')"

    assert job(loop, "--cache", "--detach")[0] == main(["jobs", "cancel"]) == job(loop, "--cache", "--detach")[0] == 0
    Path("go").touch()

    assert main(["jobs", "wait"]) == 0
    assert [each.status for each in records.all_jobs()] == [records.Status.CANCELLED, records.Status.DONE]
