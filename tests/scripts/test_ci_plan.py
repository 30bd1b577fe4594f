"""CI runs the tests of what a change touches, and every other test in its turn."""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from scripts import ci_plan
from scripts.ci_plan import (
    CHANGE_S,
    DEALT_BY_TEST,
    ROOT,
    SHARES,
    TARGETS,
    base_of_change,
    changed_since,
    files_of,
    share_in_turn,
    share_of,
    sources_of_tests,
    touched_files,
    touched_targets,
)

ALL_SHARES = set(range(1, SHARES + 1))
DAY_S = 24 * 3600
START_S = 1_800_000_000


def test_consecutive_runs_get_all_shares_in_turn(monkeypatch):
    shares = set()
    for number in range(100, 100 + SHARES):
        monkeypatch.setenv("CI_RUN", str(number))
        shares.add(share_in_turn(ROOT))

    assert shares == ALL_SHARES


def test_without_a_counter_so_do_the_commits_of_one_moment(tmp_path, monkeypatch):
    monkeypatch.delenv("CI_RUN", raising=False)
    shares = set()
    for number in range(SHARES):
        commit(tmp_path, str(number), START_S)
        shares.add(share_in_turn(tmp_path))

    assert shares == ALL_SHARES


def test_every_share_has_the_tests_of_both_magics_in_a_kernel():
    files = ["tests/notebook/parallel/test_parallel_kernel.py", "tests/notebook/test_step_output.py"]

    for share in ALL_SHARES:
        assert files_of(share, files) == files
        assert all(ci_plan.is_in_share(f"{file}::test_it", share) for file in files)


def test_each_test_file_is_in_a_share_or_in_a_target_of_one():
    sources = sources_of_tests()
    run = {file for share in ALL_SHARES for file in files_of(share, sources)}
    for target in TARGETS:
        assert target.share in ALL_SHARES
        run.update(re.findall(r"tests/\S+", " ".join(target.arguments)))

    assert run == {path.relative_to(ROOT).as_posix() for path in ROOT.glob("tests/**/test_*.py")}


def test_only_the_tests_of_the_longest_files_are_separated():
    def shares_in(file):
        return {share_of(f"{file}::test_it[{number}]") for number in range(100)}

    assert shares_in(DEALT_BY_TEST[0]) == ALL_SHARES
    assert shares_in("tests/test_cli.py") == {share_of("tests/test_cli.py")}


def test_the_paths_and_targets_of_the_plan_exist():
    prefixes = [*ci_plan.LONG, *ci_plan.IN_EVERY_SHARE, *DEALT_BY_TEST]
    for source, tests in ci_plan._ALSO_TESTED_IN.items():
        prefixes += [source, *tests]
    for target in TARGETS:
        prefixes += target.touched_by
        assert f"\n{target.arguments[0]}:" in (ROOT / "Makefile").read_text(encoding="utf-8")

    assert [prefix for prefix in prefixes if not any(ROOT.glob(f"{prefix}*"))] == []


SOURCES = {
    "tests/browser/test_tabs.py": "",
    "tests/docs/test_pages.py": "",
    "tests/test_imported.py": "from mpreg_lab.view.formats import (\n    sizes,\n    times,\n)",
    "tests/test_other.py": "from mpreg_lab.view.formats.times_of_day import noon",
    "tests/view/test_colours.py": "from tests.dags import chain",
    "tests/workflow/test_times.py": "",
}


def test_changed_tests_come_first_then_those_that_name_a_changed_module_then_those_of_its_folder():
    changed = ["mpreg_lab/view/formats/times.py", "tests/docs/test_pages.py"]

    found = touched_files(changed, SOURCES, 1)

    assert found[0] == "tests/docs/test_pages.py"
    assert set(found[1:3]) == {"tests/test_imported.py", "tests/workflow/test_times.py"}
    assert set(found[3:]) == {"tests/view/test_colours.py", "tests/browser/test_tabs.py"}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("docs/guide/loops.md", ["tests/docs/test_pages.py"]),
        ("tests/browser/lab.py", ["tests/browser/test_tabs.py"]),
        ("tests/dags.py", ["tests/view/test_colours.py"]),
        ("LICENSE", []),
    ],
)
def test_pages_and_helpers_touch_the_tests_that_use_them(changed, expected):
    assert touched_files([changed], SOURCES, 1) == expected


def test_a_change_of_everything_begins_with_other_files_in_each_turn():
    sources = dict.fromkeys(sources_of_tests(), "")

    first = {touched_files(list(sources), sources, share)[0] for share in ALL_SHARES}

    assert len(first) == SHARES


def test_a_change_of_the_system_layer_touches_windows():
    assert [target.arguments[0] for target in touched_targets(["mpreg_lab/system/forks.py"])] == ["windows"]
    assert touched_targets(["docs/guide/loops.md"]) == []


def commit(repository: Path, file: str, time_s: int) -> str:
    (repository / file).touch()
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    environment = os.environ | {"GIT_COMMITTER_DATE": f"@{time_s} +0000"}
    for arguments in (["init"], ["add", file], ["commit", "-m", file], ["rev-parse", "HEAD"]):
        done = subprocess.run([*git, *arguments], cwd=repository, env=environment, capture_output=True, check=True)
    return done.stdout.decode().strip()


def test_the_change_is_what_follows_the_base_or_else_the_last_hours(tmp_path):
    commit(tmp_path, "old", START_S - CHANGE_S)
    recent = commit(tmp_path, "recent", START_S - CHANGE_S + 1)
    commit(tmp_path, "last", START_S)

    assert changed_since(tmp_path, base_of_change(tmp_path, recent)) == ["last"]
    for unknown in ("", "0" * 40, "1" * 40):
        assert changed_since(tmp_path, base_of_change(tmp_path, unknown)) == ["last", "recent"], unknown


def test_without_an_earlier_commit_all_files_have_changed(tmp_path):
    commit(tmp_path, "only", START_S)

    assert changed_since(tmp_path, base_of_change(tmp_path)) == ["only"]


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


def test_pytest_runs_the_chosen_files_in_their_order_and_a_share_or_the_rest(tmp_path):
    for name in "abc":
        (tmp_path / f"test_{name}.py").write_text("def test_it(): ...")
    (tmp_path / "test_not_chosen.py").write_text("raise ImportError")
    files, share = "--files=test_c.py,test_b.py,test_a.py", share_of("test_a.py")

    inside = run_pytest(tmp_path, files, f"--share={share}")
    outside = run_pytest(tmp_path, files, f"--without-share={share}")

    assert (inside.returncode, passed(inside)) == (0, ["test_a.py::test_it"])
    assert (outside.returncode, passed(outside)) == (0, ["test_c.py::test_it", "test_b.py::test_it"])
    assert "left out" not in inside.stdout + outside.stdout


USES_UP_THE_TIME = """
import pathlib, pytest

@pytest.fixture(scope="module")
def server():
    yield
    pathlib.Path("stopped").touch()

def test_first(server, pytestconfig):
    pytestconfig.option.begin_before = 0
    assert {passes}

def test_second(server): ...
def test_third(server): ...
"""


@pytest.mark.parametrize(("passes", "status"), [(True, 0), (False, 1)])
def test_late_tests_are_left_out_and_named_and_the_others_decide_the_status(passes, status, tmp_path):
    (tmp_path / "test_late.py").write_text(USES_UP_THE_TIME.format(passes=passes))

    done = run_pytest(tmp_path, "--files=test_late.py", f"--begin-before={time.time() + DAY_S}")

    assert done.returncode == status, done.stdout
    assert "2 of 3 tests" in done.stdout
    assert "test_late.py: 2" in done.stdout
    assert (tmp_path / "stopped").exists()
