"""Each run of CI has the same core, and every other test has its turn."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import ci_plan
from scripts.ci_plan import (
    CORE,
    DEALT_BY_TEST,
    ROOT,
    SHARES,
    TARGETS,
    all_test_files,
    files_of,
    run_in_turn,
    share_of,
)

ALL_SHARES = set(range(1, SHARES + 1))


def commit(repository: Path) -> None:
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for arguments in (["init"], ["commit", "--allow-empty", "-m", "more"]):
        subprocess.run([*git, *arguments], cwd=repository, capture_output=True, check=True)


def run_after_a_commit(folder: Path, outcome) -> int:
    """Return the share of a run, whose tests return what `outcome` does."""
    shares = []
    commit(folder)
    run_in_turn(lambda share: shares.append(share) or outcome(), folder / "state" / "share", folder)
    return shares[0]


def test_runs_that_pass_get_all_shares_in_turn(tmp_path):
    assert {run_after_a_commit(tmp_path, lambda: True) for _ in range(SHARES)} == ALL_SHARES


def test_a_share_keeps_its_turn_until_it_has_passed(tmp_path):
    with pytest.raises(SystemExit):
        run_after_a_commit(tmp_path, sys.exit)

    shares = [run_after_a_commit(tmp_path, lambda passes=passes: passes) for passes in (False, False, True, True)]

    assert shares == [2, 2, 2, 3]


def test_without_a_readable_turn_the_commits_decide(tmp_path):
    (tmp_path / "state").mkdir()
    shares = set()
    for _ in range(SHARES):
        (tmp_path / "state" / "share").write_text("none")
        shares.add(run_after_a_commit(tmp_path, lambda: True))

    assert shares == ALL_SHARES


@pytest.mark.parametrize(
    "test",
    [
        "tests/stored/test_hits.py::test_the_cached_results_of_a_release_are_hits[ef127d35-processes]",
        "tests/promises/test_loops.py::test_a_rate_counts_items[map-lambda-threads-singly]",
        "tests/promises/test_loops.py::test_a_rate_counts_items[map-lambda-processes-singly]",
        "tests/oracle/test_programs.py::test_programs_give_the_results_of_plain_python[1]",
        "tests/notebook/parallel/test_parallel_loops.py::test_drawn_loops_give_the_result_of_python[few]",
        "tests/browser/test_first_workflow.py::test_the_first_cell_of_the_readme_runs_its_loop_as_parallel_steps",
        "tests/notebook/test_dask_cell.py::test_the_same_cell_runs_locally_and_on_dask",
    ],
)
def test_the_core_has_the_fixtures_the_promises_both_oracles_and_the_main_job(test):
    file, _, name = test.partition("[")[0].partition("::")

    assert share_of(test) == CORE
    assert file in files_of(CORE, all_test_files())
    assert f"def {name}(" in (ROOT / file).read_text(encoding="utf-8")


def test_what_the_core_leaves_out_of_its_files_is_in_a_share():
    on_dask = ["test_loops.py::test_it[map-lambda-dask-singly]", "test_arguments.py::test_it[10-submit-dask]"]

    for test in (*ci_plan.NOT_IN_CORE, *(f"tests/promises/{name}" for name in on_dask)):
        assert share_of(test) in ALL_SHARES
        assert test.partition("::")[0] in files_of(share_of(test), all_test_files())


def test_each_test_file_is_in_a_share_or_in_a_target_of_one():
    run = {file for share in ALL_SHARES for file in files_of(share, all_test_files())}
    for target in TARGETS:
        assert target.share in ALL_SHARES
        run.update(re.findall(r"tests/\S+", " ".join(target.arguments)))

    assert run == {path.relative_to(ROOT).as_posix() for path in ROOT.glob("tests/**/test_*.py")}


def test_only_the_tests_of_the_longest_files_are_separated():
    def shares_in(file):
        return {share_of(f"{file}::test_it[dask-{number}]") for number in range(100)}

    assert shares_in(DEALT_BY_TEST[0]) == ALL_SHARES
    assert shares_in("tests/test_cli.py") == {share_of("tests/test_cli.py")}


def test_the_paths_and_targets_of_the_plan_exist():
    starts = [*ci_plan.LONG, *ci_plan.IN_CORE, *ci_plan.NOT_IN_CORE, *DEALT_BY_TEST]
    for target in TARGETS:
        assert f"\n{target.arguments[0]}:" in (ROOT / "Makefile").read_text(encoding="utf-8")

    assert [start for start in starts if not (ROOT / start.partition("::")[0]).exists()] == []


def run_pytest(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    (folder / "pytest.ini").touch()
    plugins = ["-p", "xdist", "-p", "tests.ci_selection", "-p", "tests.no_skips"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    command = [
        sys.executable,
        "-m",
        "pytest",
        *plugins,
        "-n",
        "1",
        "--dist",
        "loadfile",
        "--no-loadscope-reorder",
        "-v",
    ]
    return subprocess.run(
        [*command, *options], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


def passed(done: subprocess.CompletedProcess[str]) -> list[str]:
    return re.findall(r"PASSED (\S+)", done.stdout)


def test_pytest_runs_the_chosen_files_in_their_order_or_those_of_a_share(tmp_path):
    for name in "abc":
        (tmp_path / f"test_{name}.py").write_text("def test_it(): ...")
    (tmp_path / "test_not_chosen.py").write_text("raise ImportError")
    files, share = "--files=test_c.py,test_b.py,test_a.py", share_of("test_a.py")

    inside = run_pytest(tmp_path, files, f"--share={share}")
    whole = run_pytest(tmp_path, files)

    assert (inside.returncode, passed(inside)) == (0, ["test_a.py::test_it"])
    assert (whole.returncode, passed(whole)) == (0, [f"test_{name}.py::test_it" for name in "cba"])


@pytest.mark.parametrize(("failing", "status"), [("nothing", 0), ("check", 1), ("core", 1), ("share", 1)])
def test_a_run_goes_on_after_a_failed_part_and_fails_at_the_end(failing, status, tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    commands = {"first": "true", "check": "make check"}
    readme = "".join(f"<!-- command: {name} -->\n```sh\n{line}\n```\n" for name, line in commands.items())
    (tmp_path / "README.md").write_text(readme)
    programs = tmp_path / "build" / "actionlint" / "bin"
    programs.mkdir(parents=True)
    make = f'echo "$1" >> made; [ "$1" != {failing} ]'
    for name, text in {"dpkg": "true", "micromamba": "true", "actionlint": "true", "make": make}.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    environment = os.environ | {"PATH": f"{programs}{os.pathsep}{os.environ['PATH']}"}

    done = subprocess.run(["bash", ".ci/run"], cwd=tmp_path, env=environment, capture_output=True, check=False)

    assert done.returncode == status
    assert (tmp_path / "made").read_text().split() == ["check", "notebooks", "core", "share"]
    assert (f"make {failing}  FAILED" in done.stdout.decode()) == bool(status)
