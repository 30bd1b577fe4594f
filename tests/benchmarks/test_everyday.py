"""`make bench ONLY=everyday` with few items, and its page for given figures."""

import re
import shutil

import pytest

from benchmarks.everyday.__main__ import measure
from benchmarks.everyday.jobs import JOBS, KEEPING
from benchmarks.everyday.page import check, tables, write
from tests.support.environments import ROOT


@pytest.mark.weekly
def test_every_job_gives_the_results_of_the_loop():
    measured = measure(("loop", "Pool", "joblib", "Dask", "mpreg_lab"), 0.002)

    check(measured)
    assert measured["mpreg_lab"].keys() == (JOBS | KEEPING).keys()
    assert measured["joblib"].keys() == measured["Dask"].keys() == JOBS.keys() - {"rows"}
    assert measured["Pool"].keys() == JOBS.keys() - {"rows", "search"}


@pytest.mark.parametrize("results", [[2.0, 1.0], [1.0], []])
def test_other_results_are_refused(results):
    with pytest.raises(ValueError, match=r"mpreg_lab .* 'images, kept'"):
        check({"loop": {"images": (1, 1, [1.0, 2.0])}, "mpreg_lab": {"images, kept": (1, 1, results)}})


def written(rounds, folder):
    """Return the page of measurements with the figures of these rounds."""
    (folder / "docs/reference").mkdir(parents=True)
    name = "docs/reference/measurements.md"
    page = shutil.copy(ROOT / name, folder / name)
    write(rounds, "Machine: a test.", folder)
    return page.read_text(encoding="utf-8")


def test_the_tables_have_the_medians_with_the_default_of_a_cell_first(tmp_path):
    rounds = [
        {
            "loop": {"images": (s, s, [])},
            "mpreg_lab": {"images": (s / 2, s / 20, []), "images, kept": (2 * s, s / 4, [])},
        }
        for s in (1, 9, 2)
    ]

    measurements = written(rounds, tmp_path)

    assert re.search(r"over \d+ images \| 2.00 \| 4.00 \(1.00\) \|", measurements)
    assert re.search(r"over \d+ images \| 25 \(5\) \|", tables(rounds))
    assert "Machine: a test." in measurements
