"""`mpreg-lab run` as a job: its options, exit codes and log."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import date
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, Run
from mpreg_lab.cli import main
from mpreg_lab.engine.settings.assignments import AssignmentError, value_of

pytestmark = pytest.mark.slow

STEPS = """
import math, os, random, time

RATE = 2
TWICE = 2 * RATE

def scale(x, factor=TWICE):
    return x * factor + RATE

def invert(x):
    print("inverting", x)
    return 1 / x

def draw():
    return random.random()

def process():
    return os.getpid()

def wait(file, *_):
    while not os.path.exists(file):
        time.sleep(0.01)
    return file
"""
Job = Callable[..., tuple[int, str, str]]


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys) -> Iterator[Job]:
    """Returns a function that runs a workflow with the functions above, and returns the exit code and the outputs."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delenv("MPREG_STORE", raising=False)
    (tmp_path / "job_steps.py").write_text(STEPS)

    def run(workflow: str, *words: str, functions: str = "job_steps.py") -> tuple[int, str, str]:
        (tmp_path / "flow").write_text(workflow)
        code = main(["run", "flow", *(["--functions", functions] if functions else []), *words])
        return code, *capsys.readouterr()

    yield run
    sys.modules.pop("job_steps", None)


def started(workflow: str, *words: str, log=subprocess.PIPE) -> subprocess.Popen[str]:
    Path("flow").write_text(workflow)
    command = [sys.executable, "-m", "mpreg_lab", "run", "flow", "--functions", "job_steps.py", *words]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTHONUNBUFFERED": ""}
    return subprocess.Popen(command, stdout=log, stderr=subprocess.PIPE, text=True, env=environment)


def test_exit_codes_tell_success_partial_results_and_failure_apart(job: Job):
    partial = "a = [invert(x) | on_error(None) for x in (2, 0)]"

    assert job("a = invert(2)")[0] == 0
    assert job("a = invert(0)")[0] == 1
    assert job(partial)[0] == 3
    assert job(f"{partial}\nb = invert(0)")[0] == 1
    assert job(partial, "--json")[:2] == (3, '{"a": [0.5, null]}\n')


def test_a_run_that_times_out_has_failed_and_says_so_even_if_it_was_partial(job: Job):
    code, _, err = job("a = invert(0) | on_error(None)\nb = wait('go', a)", "--timeout", "0.3")
    Path("go").touch()

    assert code == 1
    assert "0.3 s" in err


def test_the_log_has_dated_lines_for_steps_failures_retries_and_output(job: Job):
    long = "x" * 200
    workflow = f"a = scale(1)\nb = [invert(x) | retry(1) for x in (2, 0)]\nc = sum(b)\nd = int('{long}')"

    code, out, err = job(workflow)

    dated = [found[1] for text in out.splitlines() if (found := re.fullmatch(r"[\d-]{10} [\d:]{8} (.*)", text))]
    assert (code, err) == (1, "")
    assert dated[0] == "started flow"
    assert dated[-1].endswith("5 steps: 2 done, 2 failed, 1 skipped")
    for start in (
        "✓  a: done in ",
        "   b[0] | inverting 2",
        "↻  b[1] (x=0) will be retried: ZeroDivisionError",
        "✕  b[1] (x=0) failed on node-",
        "✕  b: 1 done, 1 failed",
        "⇥  c: skipped",
    ):
        assert sum(text.startswith(start) for text in dated) == 1, (start, dated)
    assert any(long[:150] in text for text in dated)
    assert "return 1 / x" in out
    assert not {"\x1b", "\r"} & set(out)


def test_only_outdated_steps_run_and_a_dry_run_names_them(job: Job):
    workflow, cache = "a = scale(1)\nb = invert(4)", ("--cache", "--store", "runs")
    assert "2 steps: 2 done" in job(workflow, *cache)[1]

    code, plan, _ = job(workflow, *cache, "--set", "RATE=3", "--dry-run")
    _, log, _ = job(workflow, *cache, "--set", "RATE=3")

    assert code == 0
    assert plan.startswith("1 of 2 steps will run")
    assert "`job_steps.RATE` changed" in plan
    assert "`job_steps.RATE` changed" in log
    assert "b: cached" in log
    with LocalCluster(1, store="runs") as later:
        assert [run["a"] for run in later.runs] == [6, 9]


def test_a_check_fails_if_a_result_differs_and_is_partial_if_nothing_is_cached(job: Job):
    store = "--store", "runs"
    assert job("a = scale(1)", "--check", *store)[0] == 3
    job("a = scale(1)\nb = draw()", "--cache", *store)

    code, out, _ = job("a = scale(1)\nb = draw()", "--check", *store)

    assert code == 1
    assert "1 of 2 checked steps differs" in out
    assert job("a = scale(1)", "--check", *store)[0] == 0


def test_the_cache_needs_no_store_and_can_do_without_one(job: Job):
    first = job("a = draw()", "--cache", "--json")

    assert job("a = draw()", "--cache", "--json") == first == (0, first[1], "")
    assert job("a = draw()", "--cache", "--json", "--store", "") != first


@pytest.mark.parametrize("functions", ["job_steps.py", "job_steps"])
def test_a_setting_reaches_functions_the_workflow_and_what_is_computed_from_it(job: Job, functions: str):
    settings = "--set", "RATE=10", "--set", "x=3", "--set", "day=2026-01-31"

    _, out, _ = job("a = scale(x)\nb = echos(RATE, TWICE, day)", "--json", *settings, functions=functions)

    assert json.loads(out) == {"a": 70, "b": [10, 20, "2026-01-31"]}


def test_a_setting_gets_the_type_of_the_value_that_it_replaces():
    for text, default, value in [
        ("007", "001", "007"),
        ("True", "", "True"),
        ("False", True, False),
        ("0.5", 1, 0.5),
        ("1,2", [], [1, 2]),
        ("a/b", Path(), Path("a/b")),
        ("2026-01-31", date(2000, 1, 1), date(2026, 1, 31)),
        ("7", None, 7),
        ("a=b", None, "a=b"),
    ]:
        assert repr(value_of("X", text, default)) == repr(value)
    for text, default in [("false", True), ("1", True), ("ten", 1), ("31.1.", date(2000, 1, 1)), ("1", print)]:
        with pytest.raises(AssignmentError, match=f"--set X: .*{type(default).__name__}"):
            value_of("X", text, default)


def test_a_setting_that_the_module_would_overwrite_is_refused(job: Job):
    Path("job_steps.py").write_text("RATE = 1\ndef reset():\n    global RATE\n    RATE = 0\nreset()")

    code, _, err = job("a = echo(RATE)", "--set", "RATE=5")

    assert code == 2
    assert "--set RATE" in err


def test_processes_run_the_steps_with_the_settings_and_the_imports_of_the_module(job: Job):
    workflow = "a = scale(1)\nb = math.sqrt(a)\nc = b + RATE\nd = process()"

    code, out, err = job(workflow, "--processes", "--json", "--set", "RATE=3")

    assert code == 0, err
    assert json.loads(out)["c"] == 6
    assert json.loads(out)["d"] != os.getpid()


def test_a_running_cluster_caches_for_the_job(job: Job, monkeypatch: pytest.MonkeyPatch):
    with LocalCluster(1) as cluster:
        monkeypatch.setenv("MPREG_TOKEN", str(cluster.token))
        words = "--connect", cluster.url, "--cache", "--set", "x=5"
        job("a = echo(x)", *words, functions="")

        assert job("a = echo(x)", *words, "--dry-run", functions="") == (0, "0 of 1 step will run\n", "")


def test_a_report_is_written_also_after_a_failure(job: Job):
    assert job("a = invert(0)", "--report", "report.html")[0] == 1
    assert job("a = invert(2)", "--report", "report.json")[0] == 0

    page = Path("report.html").read_text(encoding="utf-8")
    assert "a = invert(0)" in page
    assert "ZeroDivisionError" in page
    assert Run.from_json(Path("report.json").read_text(encoding="utf-8")).results == {"a": 0.5}


def test_a_report_that_cannot_be_written_fails_the_job(job: Job):
    Path("out").mkdir()

    code, _, err = job("a = os.rmdir('out')", "--report", "out/report.html")

    assert code == 1
    assert "report.html" in err


def test_invalid_options_are_named_before_a_step_runs(job: Job):
    for words, fact in [
        (["--set", "RATE"], "NAME=VALUE"),
        (["--set", "RATES=1"], "Did you mean 'RATE'?"),
        (["--set", "a=1"], "--set a"),
        (["--set", "RATE=high"], "type int"),
        (["--check", "--dry-run"], "--check cannot be used with --dry-run"),
        (["--json", "--dry-run"], "--json cannot be used with --dry-run"),
        (["--processes", "--dask", "nowhere"], "--processes cannot be used with --dask"),
        (["--report", "missing/report.html"], "does not exist"),
        (["--report", "."], "is a directory"),
        (["--report", "./flow"], "would overwrite flow"),
        (["--report", "job_steps.py"], "would overwrite job_steps.py"),
    ]:
        code, out, err = job("a = invert(1)", *words)

        assert (code, out) == (2, ""), words
        assert fact in err


def test_json_is_alone_on_standard_output(job: Job):
    Path("job_steps.py").write_text(
        "import subprocess, sys\nprint('loading')\n"
        "def convert():\n    return subprocess.call([sys.executable, '-c', 'print(\"converting\")'])"
    )

    with started("a = convert()", "--json") as process:
        out, err = process.communicate()

    assert (process.returncode, out) == (0, '{"a": 0}\n')
    assert {"loading", "converting"} <= set(err.split())


@pytest.mark.parametrize("functions", ["job_steps.py", "job_steps"])
def test_a_module_that_fails_is_named_with_its_line(job: Job, functions: str):
    Path("job_steps.py").write_text("import json\nSETTINGS = json.loads('')")

    code, _, err = job("a = echo(1)", functions=functions)

    assert code == 2
    assert "job_steps.py, line 2" in err


def test_a_pasted_magic_gets_advice(job: Job):
    assert "remove the line of the magic" in job("%%mpreg_workflow --cache\na = invert(1)")[2]


def test_sigterm_cancels_the_job_and_the_next_one_continues(job: Job):
    workflow, cache = "a = scale(1)\nb = wait('go', a)", ("--cache", "--store", "runs")
    with started(workflow, *cache, "--report", "report.json") as process:
        assert any("a: done" in text for text in process.stdout)
        process.send_signal(signal.SIGTERM)
        rest = process.stdout.read()
    Path("go").touch()

    assert process.returncode == 143
    assert "1 done, 1 cancelled" in rest
    assert Run.from_json(Path("report.json").read_text(encoding="utf-8")).status == "cancelled"
    with started(workflow, *cache) as process:  # In this process, libraries may have other settings.
        assert "1 done, 1 cached" in process.communicate()[0]


def test_a_job_goes_on_when_the_reader_of_its_log_has_ended(job: Job):
    with started("a = invert(0) | on_error(None)\nb = wait('go', a)") as process:
        process.stdout.close()
        Path("go").touch()

    assert process.returncode == 3


def test_a_job_goes_on_when_its_log_cannot_be_written(job: Job):
    Path("log").touch()
    with (
        Path("log").open() as only_readable,
        started("a = scale(1)", "--report", "r.json", log=only_readable) as process,
    ):
        errors = process.stderr.read()

    assert (process.returncode, errors.count("\n")) == (0, 1)
    assert "cannot write the log" in errors
    assert Path("r.json").exists()


@pytest.mark.dask
def test_dask_runs_the_job_with_its_settings_and_its_store(job: Job):
    from tests.cluster.dask_clusters import dask_cluster

    with dask_cluster(1) as workers:
        words = "--dask", workers.scheduler_address, "--cache", "--store", "runs", "--set", "RATE=3"

        assert job("a = scale(1)", *words, "--json")[:2] == (0, '{"a": 9}\n')
        assert "a: cached" in job("a = scale(1)", *words)[1]


def test_a_warning_of_the_cluster_has_the_file_of_the_job(job: Job):
    placed = "FUNCTIONS = {'gpu': scale, 'disk': draw}\ndef nodes():\n    return {'a': ['gpu'], 'b': ['disk']}\n"
    Path("job_steps.py").write_text(STEPS + placed)

    with pytest.warns(RuntimeWarning, match="wrong node") as caught:
        assert job("a = scale(1) + 0 * draw()")[0] == 0

    assert {each.filename for each in caught} == {"flow"}
