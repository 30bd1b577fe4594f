"""`.ci/run` with stand-ins for the programs that it calls, and the tiers of pytest."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.support.environments import ROOT
from tests.support.tiers import CENTRAL, INTEGRATION

EACH_COMMIT = ["workflow", "demo", "check", "light", "gate", "slow", "browser"]
TESTS = """
import pytest
def test_plain(): ...
@pytest.mark.slow
def test_slow(): ...
@pytest.mark.weekly
def test_weekly(): ...
"""
CASES = """
import pytest
@pytest.mark.weekly_except({!r})
@pytest.mark.parametrize("case", ["a", "b", "c"])
def test_cases(case): ...
"""


def run_pytest(folder, *arguments, further_files=(), text=TESTS):
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n integration\n slow\n weekly\n weekly_except")
    for name in ("unit/test_unit.py", "cluster/test_cluster.py", *further_files):
        (folder / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "tests" / name).write_text(text)
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.tiers", "-rp", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("arguments", "unit", "cluster"),
    [
        ([], "plain", ""),
        (["--runslow"], "plain slow", "plain slow"),
        (["--runslow", "-m", "integration or slow"], "slow", "plain slow"),
        (["--runweekly", "-m", "weekly"], "weekly", "weekly"),
        (["--runweekly"], "plain slow weekly", "plain slow weekly"),
        (["tests/cluster/test_cluster.py", "tests/unit"], "plain", "plain slow weekly"),
        (["tests"], "plain", ""),
        (["tests/cluster", "tests/unit"], "plain", "plain"),
        (["tests/cluster/test_cluster.py::test_weekly"], "", "weekly"),
    ],
)
def test_a_tier_has_the_tests_of_its_folders_and_marks(arguments, unit, cluster, tmp_path):
    done = run_pytest(tmp_path, *arguments)

    assert done.returncode == 0, done.stdout
    assert re.findall(r"PASSED \S+unit.py::test_(\w+)", done.stdout) == unit.split()
    assert re.findall(r"PASSED \S+cluster.py::test_(\w+)", done.stdout) == cluster.split()


@pytest.mark.parametrize(
    ("arguments", "central", "beside"),
    [
        ([], "plain", ""),
        (["tests"], "plain", ""),
        (["--runslow", "-m", "integration or slow"], "slow", "plain slow"),
        (["tests/cluster"], "plain", "plain"),
        (["tests/cluster/faults"], "plain", "plain"),
    ],
)
def test_a_central_file_is_in_the_first_tier_and_does_not_run_twice(arguments, central, beside, tmp_path):
    files = ["cluster/faults/test_faults.py", "cluster/faults/test_beside.py"]

    done = run_pytest(tmp_path, *arguments, further_files=files)

    assert re.findall(r"PASSED \S+faults.py::test_(\w+)", done.stdout) == central.split()
    assert re.findall(r"PASSED \S+beside.py::test_(\w+)", done.stdout) == beside.split()


@pytest.mark.parametrize(
    ("arguments", "passed"), [(["--runweekly"], ""), (["tests/models/test_models.py"], "plain slow weekly")]
)
def test_the_tests_that_download_models_run_only_by_name(arguments, passed, tmp_path):
    done = run_pytest(tmp_path, *arguments, further_files=["models/test_models.py"])

    assert re.findall(r"PASSED \S+models.py::test_(\w+)", done.stdout) == passed.split()


@pytest.mark.parametrize(
    ("arguments", "passed"),
    [([], "b"), (["--runweekly", "-m", "weekly"], "a c"), (["tests/unit/test_unit.py::test_cases[c]"], "c")],
)
def test_the_cases_that_a_mark_does_not_name_are_weekly(arguments, passed, tmp_path):
    done = run_pytest(tmp_path, *arguments, text=CASES.format("b"))

    assert re.findall(r"PASSED \S+unit.py::test_cases\[(\w)", done.stdout) == passed.split()


def test_a_mark_that_names_a_missing_case_is_refused(tmp_path):
    done = run_pytest(tmp_path, text=CASES.format("d"))

    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_cases[d]" in done.stderr


def test_a_test_of_a_later_tier_names_the_flag(tmp_path):
    done = run_pytest(tmp_path, "-k", "test_cluster")

    assert done.returncode == pytest.ExitCode.NO_TESTS_COLLECTED
    assert "--runslow" in done.stdout


@pytest.mark.parametrize(("arguments", "is_parallel"), [([], True), (["-s"], False), (["-k", "plain"], False)])
def test_a_tier_runs_in_parallel_unless_it_is_debugged(arguments, is_parallel, tmp_path):
    done = run_pytest(tmp_path, "-p", "xdist", *arguments)

    assert " 1 passed" in done.stdout
    assert ("created: " in done.stdout) == is_parallel


def test_the_folders_of_integration_tests_exist():
    assert [name for name in INTEGRATION if not (ROOT / "tests" / name).is_dir()] == []


def test_the_central_files_exist():
    assert [name for name in CENTRAL if not (ROOT / "tests" / name).is_file()] == []


def test_the_github_workflow_runs_each_part_once():
    parts = re.findall(r"(?m)^each_\w+=\((.*)\)", (ROOT / ".ci" / "run").read_text())
    workflow = (ROOT / ".github" / "workflows" / "check.yml").read_text()
    matrix = re.search(r"(?s)parts: >-(.*?)}}", workflow)[1]

    jobs = [" ".join(re.findall(r'"([\w ]+)"', half)) for half in matrix.split("'schedule'")]

    assert [sorted(names.split()) for names in jobs] == [sorted(names.split()) for names in parts]


def test_pytest_says_in_one_line_what_to_install():
    program = "import sys, pytest; sys.modules['filelock'] = None; sys.exit(pytest.main(['--collect-only']))"

    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)

    [line] = (done.stdout + done.stderr).splitlines()
    assert done.returncode == 1
    assert 'pip install -c constraints.txt -e ".[dev]"' in line


def run_ci(folder, failing, *arguments):
    """The program that fails is the one whose name and arguments match the pattern `failing`."""
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    commands = {"first": "true", "check": "make check"}
    readme = "".join(f"<!-- command: {name} -->\n```sh\n{line}\n```\n" for name, line in commands.items())
    (folder / "README.md").write_text(readme)
    tools = ("bin/dpkg", "bin/micromamba", "bin/make", "build/actionlint/bin/actionlint")
    for name in (*tools, ".venv/bin/pytest", ".venv/bin/python", ".venv/bin/pip", "build/light/bin/pytest"):
        program = folder / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f'#!/bin/sh\n! echo "{program.name} $*" | grep -e "{failing}"\n')
        program.chmod(0o755)
    environment = os.environ | {"PATH": f"{folder / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    command = ["bash", ".ci/run", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("failing", "parts"),
    [
        ("nothing", []),
        ("micromamba", ["workflow", "slow"]),
        ("make check", ["check"]),
        ("tests.gate", ["gate"]),
        ("--ignore", ["slow"]),
        ("--collect-only", ["light"]),
        ("pytest", ["light", "slow", "browser"]),
    ],
)
def test_a_run_goes_on_after_a_failed_part_and_fails_at_the_end(failing, parts, tmp_path):
    done = run_ci(tmp_path, failing)

    assert done.returncode == bool(parts)
    assert re.findall(r"(?m)^=== (\w+)", done.stdout) == EACH_COMMIT
    assert re.findall(r"(\w+)  FAILED", done.stdout) == parts


def test_the_models_fail_if_their_libraries_cannot_be_installed(tmp_path):
    done = run_ci(tmp_path, "torch==", "models")

    assert done.returncode == 1
    assert re.findall(r"(\w+)  FAILED", done.stdout) == ["models"]


def test_the_end_of_the_log_repeats_what_has_failed(tmp_path):
    done = run_ci(tmp_path, "tests.gate")

    end = done.stdout.partition("=== browser\n")[2]
    assert end.startswith("--- the end of gate, which has failed\npython -m tests.gate check\n\nMinutes:")


def test_an_unknown_part_is_refused_before_anything_runs(tmp_path):
    done = run_ci(tmp_path, "nothing", "check", "brwoser")

    assert (done.returncode, done.stdout) == (2, "")
    assert "brwoser" in done.stderr
    assert "browser" in done.stderr
