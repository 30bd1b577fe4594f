"""The times of slow cells are divided between the README and the manual, with the conditions of their measurement."""

import re
import shutil

import pytest

import mpreg_lab
from benchmarks.cell_tables import MAGICS, PARALLEL, WORKFLOW, Length, Row, first_gain, write
from benchmarks.machine import describe_machine
from tests.docs.pages import ROOT


def test_the_readme_gets_the_best_the_median_and_the_worst_of_each_magic_and_the_manual_the_rest(tmp_path):
    (tmp_path / "docs/reference").mkdir(parents=True)
    pages = [shutil.copy(ROOT / name, tmp_path / name) for name in ("README.md", "docs/reference/measurements.md")]
    rows = [Row(f"takes {n}", magic, 3, (), (9, n)) for magic in MAGICS for n in (4, 1, 5, 3, 2)]
    brief = Row("takes 0", WORKFLOW, 0.01, (), (1, 0.2))

    write([*rows, brief], [Length(2, 8, {WORKFLOW: 6, PARALLEL: 5})], "After the load.", "Machine: a test.", tmp_path)

    readme, manual = (page.read_text(encoding="utf-8") for page in pages)
    assert re.findall(r"\| takes (\d)", readme) == ["1", "3", "5", "1", "3", "5"]
    assert re.findall(r"\| takes (\d)", manual) == ["4", "2", "0", "4", "2"]
    assert "| takes 1 | 3.0 |  |  | 9.0 | 1.0 |" in readme
    assert "8.0 s or more" in readme
    assert f"| `{PARALLEL}` | 5.0 |" in manual
    assert "Machine: a test." in readme
    assert "Machine: a test." in manual


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        ((3, 3.5, 5), "if the plain loop takes 4.0 s or more"),
        ((3, 3.7, 5), "if the plain loop takes 8.0 s or more"),
        ((1, 5, 5), "if the plain loop takes 8.0 s or more"),
        ((1, 2, 8), "not even if the plain loop takes 8.0 s"),
    ],
)
def test_a_length_gains_if_it_and_all_longer_ones_save_a_tenth(seconds, expected):
    lengths = [Length(n, n, {WORKFLOW: first_s, PARALLEL: 1}) for n, first_s in zip((2, 4, 8), seconds, strict=True)]

    text = first_gain(lengths)

    assert f"`{WORKFLOW}`, {expected}" in text
    assert f"`{PARALLEL}`, if the plain loop takes 2.0 s or more" in text


def test_a_table_names_its_version_and_an_inherited_limit_on_threads(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.delenv("MKL_NUM_THREADS", raising=False)

    text = describe_machine()

    assert f"mpreg_lab {mpreg_lab.__version__}" in text
    assert "OMP_NUM_THREADS=1" in text
    assert "MKL" not in text
