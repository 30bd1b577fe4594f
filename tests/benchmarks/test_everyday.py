"""`make bench ONLY=everyday` with few items, and its pages for given figures."""

import re
import shutil

import pytest

from benchmarks.everyday.__main__ import measure
from benchmarks.everyday.jobs import JOBS, KEEPING
from benchmarks.everyday.page import check, tables, write
from tests.environments import ROOT


@pytest.mark.slow
def test_every_job_gives_the_results_of_the_loop():
    measured = {tool: measure(tool, 0.002) for tool in ("loop", "Pool", "joblib", "Dask", "mpreg_lab")}

    check(measured)
    assert measured["mpreg_lab"].keys() == (JOBS | KEEPING).keys()
    assert measured["joblib"].keys() == measured["Dask"].keys() == JOBS.keys() - {"rows"}
    assert measured["Pool"].keys() == JOBS.keys() - {"rows", "search"}


@pytest.mark.parametrize("results", [[2.0, 1.0], [1.0], []])
def test_other_results_are_refused(results):
    with pytest.raises(ValueError, match=r"mpreg_lab .* 'images, kept'"):
        check({"loop": {"images": (1, 1, [1.0, 2.0])}, "mpreg_lab": {"images, kept": (1, 1, results)}})


def test_both_pages_get_the_medians_with_the_default_of_a_cell_first(tmp_path):
    rounds = [
        {
            "loop": {"images": (s, s, [])},
            "mpreg_lab": {"images": (s / 2, s / 20, []), "images, kept": (2 * s, s / 4, [])},
        }
        for s in (1, 9, 2)
    ]
    (tmp_path / "docs").mkdir()
    pages = [shutil.copy(ROOT / name, tmp_path / name) for name in ("README.md", "docs/measurements.md")]

    write(tables(rounds), tmp_path)

    for page in pages:
        assert re.search(r"over \d+ images \| 2.00 \| 4.00 \(1.00\) \|", page.read_text(encoding="utf-8"))
        assert re.search(r"over \d+ images \| 25 \(5\) \|", page.read_text(encoding="utf-8"))
