"""The times of slow cells are divided between the README and the manual, with the conditions of their measurement."""

import re
import shutil

import mpreg_lab
from benchmarks.cell_tables import MAGICS, PARALLEL, WORKFLOW, Length, Row, write
from benchmarks.machine import describe_machine
from tests.docs.pages import ROOT


def test_the_readme_gets_the_best_the_median_and_the_worst_of_each_magic_and_the_manual_the_rest(tmp_path):
    (tmp_path / "docs/reference").mkdir(parents=True)
    pages = [shutil.copy(ROOT / name, tmp_path / name) for name in ("README.md", "docs/reference/measurements.md")]
    rows = [Row(f"takes {n}", magic, (4, 3), (), (9, n)) for magic in MAGICS for n in (4, 1, 5, 3, 2)]
    brief = Row("takes 0", WORKFLOW, (1, 0.01), (), (1, 0.2))

    write([*rows, brief], [Length(2, 8, {WORKFLOW: 6, PARALLEL: 5})], "After the load.", "Machine: a test.", tmp_path)

    readme, manual = (page.read_text(encoding="utf-8") for page in pages)
    assert re.findall(r"\| takes (\d)", readme) == ["1", "3", "5", "1", "3", "5"]
    assert re.findall(r"\| takes (\d)", manual) == ["4", "2", "0", "4", "2"]
    assert "| takes 1 | 3.0 (4.0) |  | 1.0 (9.0) |" in readme
    assert "| plain Python | 8.0 |" in manual
    assert f"| `{PARALLEL}` | 5.0 |" in manual
    assert "Machine: a test." in readme
    assert "Machine: a test." in manual


def test_a_table_names_its_version_and_an_inherited_limit_on_threads(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.delenv("MKL_NUM_THREADS", raising=False)

    text = describe_machine()

    assert f"mpreg_lab {mpreg_lab.__version__}" in text
    assert "OMP_NUM_THREADS=1" in text
    assert "MKL" not in text
