"""Ways to use files that take other paths through Python on Windows. The tests hold on every operating system."""

# ruff: noqa: PTH100, PTH112, PTH118

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from os.path import isdir
from pathlib import Path

import pytest

from mpreg_lab.engine.tracking import file_changes
from mpreg_lab.protocol.file_states import Observed
from tests.engine.observing import observe


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    Path("data/a.csv").write_text("1")


def hidden(name: str) -> str:
    """Return a path that no constant, variable or argument contains."""
    return os.path.join("atad"[::-1], name)


def changed(seen: Observed) -> list[str]:
    assert seen.problem is None
    return [Path(change.path).name for change in file_changes(seen.files)]


def test_a_file_that_is_tested_and_then_appears_is_noticed():
    for name in ("exists", "lexists", "isfile", "isdir"):
        seen = observe(lambda name: getattr(os.path, name)(hidden(name[::-1])), name)
        assert changed(seen) == []

        Path(hidden(name[::-1])).touch()

        assert changed(seen) == [name[::-1]]


def test_a_test_that_was_imported_by_its_name_notices_a_named_folder():
    seen = observe(lambda: isdir("data/new"))

    Path("data/new").mkdir()

    assert "new" in changed(seen)


def test_a_path_that_was_made_absolute_depends_on_the_working_directory():
    seen = observe(lambda: Path(os.path.abspath(hidden("a.csv"))).read_text())

    os.chdir("data")

    assert changed(seen) == ["the working directory"]


def test_the_source_of_a_copy_and_the_argument_of_a_command_are_inputs():
    copied = observe(lambda: shutil.copy2(hidden("a.csv"), hidden("b.csv")))
    started = observe(lambda: subprocess.run([sys.executable, "-S", hidden("a.csv")], check=True))
    assert changed(copied) == changed(started) == []

    Path("data/a.csv").write_text("22")

    assert changed(copied) == changed(started) == ["a.csv"]


def test_a_database_that_is_opened_by_its_url_is_an_input():
    def execute(statement):
        with closing(sqlite3.connect(Path(hidden("a.db")).absolute().as_uri(), uri=True)) as db:
            db.execute(statement)

    execute("CREATE TABLE a (x)")
    seen = observe(execute, "SELECT * FROM a")

    assert [Path(state.path) for state in seen.files if state.aspect == "content" and state.value] == [
        Path("data/a.db").absolute()
    ]


def test_the_null_device_and_an_event_loop_are_no_inputs():
    def work():
        Path(os.devnull).read_bytes()
        asyncio.run(asyncio.sleep(0))

    seen = observe(work)

    assert (seen.files, seen.untracked) == ((), ())
