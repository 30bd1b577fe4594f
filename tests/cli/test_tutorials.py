"""`mpreg-lab lab` opens the tutorials of a checkout, or a copy of them. tests/scripts/test_wheel.py tests the wheel."""

import importlib
import json
import subprocess
from pathlib import Path

import pytest

from mpreg_lab.cli import main
from mpreg_lab.tutorials import FIRST
from tests.support.environments import ROOT

PRINTED_URL = f"--LabApp.default_url=/lab/tree/notebooks/{FIRST}"


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Run the command in an empty folder, and return the arguments that it passes to JupyterLab."""
    importlib.import_module("jupyterlab")  # The command looks for it.
    started = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(subprocess, "call", lambda command: started.append(command) or 0)

    def run(*words: str) -> list[str]:
        assert main(["lab", *words, "--allow-root"]) == 0
        return started[-1][3:-1]

    return run


def test_outside_a_checkout_the_tutorials_are_copied_with_the_pages_that_they_link_to(lab, tmp_path: Path, capsys):
    copy = tmp_path / "mpreg-lab-tutorials"

    assert lab() == [str(copy / "notebooks" / FIRST), f"--ServerApp.root_dir={copy}", PRINTED_URL]

    for original in (
        *ROOT.glob("notebooks/*.ipynb"),
        ROOT / "notebooks/nbval_sanitize.cfg",
        ROOT / "docs/guide/runs.md",
        ROOT / "docs/examples/workflow.mjs",
    ):
        assert (copy / original.relative_to(ROOT)).read_bytes() == original.read_bytes()
    assert str(copy) in capsys.readouterr().out


def test_edits_are_kept_and_deleted_tutorials_come_back(lab, tmp_path: Path):
    lab("course/week 1")
    edited, deleted = sorted((tmp_path / "course/week 1/notebooks").iterdir())[1:3]
    edited.write_text("my solution")
    deleted.unlink()

    lab("course/week 1")

    assert edited.read_text() == "my solution"
    assert deleted.read_bytes() == (ROOT / "notebooks" / deleted.name).read_bytes()


@pytest.mark.parametrize("first", [f"notebooks/{FIRST}", FIRST])
def test_nothing_is_added_to_a_checkout(lab, tmp_path: Path, first: str):
    (tmp_path / "notebooks").mkdir()
    (tmp_path / first).write_text("{}")
    before = sorted(tmp_path.rglob("*"))

    assert lab()[0] == lab(".")[0] == str(tmp_path / first)
    assert sorted(tmp_path.rglob("*")) == before


def test_the_value_of_an_option_of_jupyter_does_not_become_a_folder(lab, tmp_path: Path):
    assert lab("--port", "9999", "--notebook-dir", ".")[1:] == ["--port", "9999", "--notebook-dir", "."]
    assert [path.name for path in tmp_path.iterdir()] == ["mpreg-lab-tutorials"]


def test_a_url_of_the_user_replaces_that_of_the_first_tutorial(lab):
    assert lab("--LabApp.default_url=/doc")[2:] == ["--LabApp.default_url=/doc"]


def test_a_checkout_can_follow_an_option(lab):
    assert lab("--no-browser", str(ROOT)) == [
        str(ROOT / "notebooks" / FIRST),
        f"--ServerApp.root_dir={ROOT}",
        PRINTED_URL,
        "--no-browser",
    ]


def test_the_scripts_of_jupyterlab_in_a_checkout_are_not_taken_for_es_modules():
    """Node.js applies this file to `.venv` too. JupyterLab would start with a long error."""
    assert "type" not in json.loads((ROOT / "package.json").read_text(encoding="utf-8"))
