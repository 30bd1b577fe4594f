"""What `mpreg-lab run` refuses before it starts a kernel."""

import json
from pathlib import Path

import pytest

from mpreg_lab.cli import main
from mpreg_lab.jobs import notebook_file, records
from tests.jobs.notebooks import write

EFFECT = "open('ran', 'w').close()"


def refusal(capsys, *words: str) -> str:
    before = {path: path.read_bytes() for path in Path().iterdir() if path.is_file()}
    assert main(["run", *words]) == 2
    assert {path: path.read_bytes() for path in Path().iterdir() if path.is_file()} == before
    assert not records.all_jobs()
    out, error = capsys.readouterr()
    assert (out, error.count("\n")) == ("", 1)
    return error


def notebook_with(**fields: object) -> bytes:
    return json.dumps({"nbformat": 4, "nbformat_minor": 4, "metadata": {}, "cells": []} | fields).encode()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "empty"),
        (b"x = 1", "JSON is invalid"),
        (notebook_with()[:-9], "JSON is invalid"),
        (b"[" * 100_000, "JSON is invalid"),
        (b"\x89PNG\0", "UTF-8"),
        (b"[]", "not a notebook"),
        (b"{}", "not a notebook"),
        (notebook_with(nbformat=5), "format 5"),
        (notebook_with(), "no code"),
        (notebook_with(cells=7), "damaged"),
        (notebook_with(metadata=[]), "damaged"),
        (notebook_with(cells=[{"cell_type": "code", "metadata": {}}]), "damaged"),
        (notebook_with(cells=[{"cell_type": "code", "metadata": {"tags": 1}, "source": "1"}]), "damaged"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_damaged_notebook_is_named_with_its_fault(content: bytes, reason: str, capsys):
    Path("a.ipynb").write_bytes(content)

    error = refusal(capsys, "a.ipynb")

    assert "cannot run a.ipynb" in error
    assert reason in error


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_is_accepted(encoding: str):
    path = write("a.ipynb", "'ü'")
    path.write_text(path.read_text("utf-8"), encoding)

    assert notebook_file.read_notebook(path, "a.ipynb").cells[1].source == "'ü'"


def test_an_old_format_and_cells_without_ids_are_converted():
    old = {"cell_type": "code", "input": "x = 1", "language": "python", "outputs": [], "metadata": {}}
    new = {"cell_type": "code", "source": ["x ", "= 1"], "metadata": {}}
    for content in (
        json.dumps({"nbformat": 3, "nbformat_minor": 0, "metadata": {}, "worksheets": [{"cells": [old]}]}).encode(),
        notebook_with(cells=[new], nbformat_minor=5),
    ):
        Path("a.ipynb").write_bytes(content)

        assert [cell.source for cell in notebook_file.read_notebook(Path("a.ipynb"), "a").cells] == ["x = 1"]


def test_a_missing_file_kernel_or_parameter_and_another_language_are_refused(capsys):
    write("a.ipynb", EFFECT, "SIZE = 3")
    write("r.ipynb", "x <- 1", kernel="ir", language="R")
    write("k.ipynb", EFFECT, kernel="conda-env-gone")
    Path("folder.ipynb").mkdir()

    assert "does not exist" in refusal(capsys, "b.ipynb")
    assert "directory" in refusal(capsys, "folder.ipynb")
    assert "its language is R" in refusal(capsys, "r.ipynb")
    assert "'conda-env-gone' is not installed. Choose one with --kernel" in refusal(capsys, "k.ipynb")
    assert "python3" in refusal(capsys, "a.ipynb", "--kernel", "absent")
    assert "SIZE" in refusal(capsys, "a.ipynb", "--set", "SIZ=4")
    assert "%%mpreg --cache" in refusal(capsys, "a.ipynb", "--cache")
    assert "--output is for a notebook" in refusal(capsys, "a.mpreg", "--output", "b.ipynb")


def test_no_file_of_the_user_is_overwritten(capsys):
    write("a.ipynb", EFFECT)
    Path("link.ipynb").hardlink_to("a.ipynb")

    for words in (["--output", "a.ipynb"], ["--output", "link.ipynb"], ["--report", "./a.ipynb"]):
        assert "would overwrite a.ipynb" in refusal(capsys, "a.ipynb", *words)
    assert "would overwrite the executed" in refusal(capsys, "a.ipynb", "--report", "a.out.ipynb")
    assert "does not exist" in refusal(capsys, "a.ipynb", "--output", "absent/b.ipynb")
    write("a.out.ipynb", "mine = 1")
    assert "no job has written it" in refusal(capsys, "a.ipynb")
