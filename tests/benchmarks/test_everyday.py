"""`make bench ONLY=everyday` with few items, and its pages for given figures."""

import re
import shutil

import pytest

from benchmarks.everyday.__main__ import measure
from benchmarks.everyday.jobs import JOBS, KEEPING
from benchmarks.everyday.page import check, write
from tests.environments import ROOT


@pytest.mark.slow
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
    """Return the README and the page of measurements with the figures of these rounds."""
    (folder / "docs/reference").mkdir(parents=True)
    pages = [shutil.copy(ROOT / name, folder / name) for name in ("README.md", "docs/reference/measurements.md")]
    write(rounds, "Machine: a test.", folder)
    return [page.read_text(encoding="utf-8") for page in pages]


def test_the_tables_have_the_medians_with_the_default_of_a_cell_first(tmp_path):
    rounds = [
        {
            "loop": {"images": (s, s, [])},
            "mpreg_lab": {"images": (s / 2, s / 20, []), "images, kept": (2 * s, s / 4, [])},
        }
        for s in (1, 9, 2)
    ]

    _, measurements = written(rounds, tmp_path)

    assert re.search(r"over \d+ images \| 2.00 \| 4.00 \(1.00\) \|", measurements)
    assert re.search(r"over \d+ images \| 25 \(5\) \|", measurements)
    assert "Machine: a test." in measurements


@pytest.mark.parametrize("has_pandarallel", [True, False])
def test_the_readme_gets_three_jobs_beside_the_tools_that_ran_them(has_pandarallel, tmp_path):
    def times(seconds, jobs):
        return dict.fromkeys(jobs, (seconds, seconds, []))

    rounds = [
        {"loop": times(4 * s, JOBS), "joblib": times(3 * s, JOBS.keys() - {"rows"}), "mpreg_lab": times(s, JOBS)}
        for s in (1, 9, 2)
    ]
    if has_pandarallel:
        rounds = [measured | {"pandarallel": times(5, ["rows"])} for measured in rounds]

    readme, _ = written(rounds, tmp_path)

    section = readme.partition("<!-- measured: everyday -->")[2].partition("<!-- end -->")[0]
    assert section.strip().splitlines() == [
        "- `map` over 20,000 short texts: **2.00 s** (loop 8.00 s, joblib 6.00 s)",
        "- `map` over 150,000 numbers: **2.00 s** (loop 8.00 s, joblib 6.00 s)",
        f"- `apply` to 80,000 rows: **2.00 s** (loop 8.00 s{', pandarallel 5.00 s' * has_pandarallel})",
        "",
        "Machine: a test.",
    ]
