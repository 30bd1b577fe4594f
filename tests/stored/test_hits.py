"""What a release has cached is not computed again after an upgrade. See cached_work.py and cached_iterations.py."""

from __future__ import annotations

import shutil

import pytest

from mpreg_lab.effects import Effects
from mpreg_lab.parallel_loops.worker.results import FORMAT, BatchResult
from mpreg_lab.parallel_loops.worker.trace import Event
from tests.stored.hits import FOLDERS, answers_in, fixture_of, run_in

WAYS = ["processes", pytest.param("threads", marks=pytest.mark.weekly)]
SINCE_1_1 = ["1.1.0", "1.2.0", "1.3.0", "1.4.0", "1.5.0", "fa53dd61", "2.0.0"]
"""fa53dd61 is the commit of release 1.5.0. The fixtures named 1.5.0 are from one of its candidates."""
RELEASES = ["66c23634", "8728cc5a", "1be54e67", "ef127d35", "1.0.0", *SINCE_1_1]
WITH_ITERATIONS = ["1be54e67", "format-2", "ef127d35", "format-3", "1.0.0", "format-4", *SINCE_1_1]
"""A fixture for each release and each format of cached iterations."""


def mostly_weekly(releases):
    """Each commit tries the last two releases. A change of the keys nearly always affects them too."""
    return [*(pytest.param(release, marks=pytest.mark.weekly) for release in releases[:-2]), *releases[-2:]]


def without_stamps(results):
    return [result.rpartition("#")[0] for result in results]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("release", mostly_weekly(RELEASES))
def test_the_cached_results_of_a_release_are_hits(release, way, tmp_path):
    # The step that lists the items of a result gave wrong ones for a generator that reuses its object.
    doubtful = [] if release == "2.0.0" else ["step for size in sizes if size"]
    if (release, way) == ("66c23634", "processes"):
        doubtful.append("joblib of with_helpers")  # Its entries name an untracked input: what `memoized` has kept.
    assert_hits("cached_work.py", release, way, tmp_path, doubtful=doubtful)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("release", mostly_weekly(["ef127d35", "e904599d", *SINCE_1_1]))
def test_cached_results_are_hits_whether_credentials_have_counted_or_not(release, way, tmp_path):
    assert_hits("cached_credentials.py", release, way, tmp_path)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("release", mostly_weekly(WITH_ITERATIONS))
def test_the_cached_iterations_of_a_release_are_hits(release, way, tmp_path):
    assert_hits("cached_iterations.py", release, way, tmp_path)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("release", ["1be54e67", *mostly_weekly(["ef127d35", "1.0.0", *SINCE_1_1])])
def test_cached_iterations_are_hits_with_methods_functions_and_several_loops(release, way, tmp_path):
    # In 0.6.0, these repeat the random numbers of the first loop.
    wrong = ["second loop with its own generator", "second loop that draws"] if release == "1be54e67" else []
    # On threads, it did not note whether an iteration drew numbers.
    doubtful = ["second loop"] if (release, way) == ("1be54e67", "threads") else []
    assert_hits("cached_cells.py", release, way, tmp_path, wrong, doubtful)


@pytest.mark.weekly
@pytest.mark.parametrize("release", mostly_weekly(["1be54e67", "ef127d35", "1.0.0", *SINCE_1_1]))
def test_cached_iterations_are_hits_after_assignments_to_libraries(release, tmp_path):
    assert_hits("cached_assignments.py", release, "processes", tmp_path)


@pytest.mark.parametrize("release", mostly_weekly(["1.0.0", *SINCE_1_1]))
def test_cached_cells_that_have_logged_are_hits_and_do_not_log_again(release, tmp_path):
    assert_hits("cached_logs.py", release, "processes", tmp_path)

    assert (tmp_path / "job.log").read_text() == ""


@pytest.mark.parametrize("release", ["format-1", "2.0.0"])
def test_the_calls_that_a_notebook_has_kept_are_hits(release, tmp_path):
    assert_hits("kept_calls.py", release, "processes", tmp_path)


def test_a_new_field_or_event_of_cached_iterations_gets_a_new_format():
    assert (FORMAT, len(BatchResult._fields), len(Effects._fields), max(Event)) == (4, 11, 5, 17)
    assert f"format-{FORMAT}" in WITH_ITERATIONS


@pytest.mark.weekly_except("cached_iterations.py")
@pytest.mark.parametrize("program", [program for program in FOLDERS if program != "kept_calls.py"])
def test_the_cache_of_an_older_python_opens_and_gets_the_same_values(program, tmp_path):
    assert_hits(program, "fa53dd61", "processes", tmp_path, python="3.11")


def assert_hits(program, release, way, tmp_path, wrong=(), doubtful=(), python="3.15"):
    fixture = FOLDERS[program] / f"{release}-python{python}.zip"
    has_fixture = fixture == fixture_of(program, release)
    shutil.unpack_archive(fixture, tmp_path)
    (tmp_path / "store").chmod(0o700)
    cached = answers_in(tmp_path, way)
    outdated = {case: cached.pop(case) for case in wrong}
    repeated = {case: cached.pop(case) for case in doubtful if case in cached}
    if not has_fixture:
        # Another Python has other keys. It must compute the same values in that store, and then find them.
        run_in(tmp_path, program, way)
        computed = answers_in(tmp_path, way)
        for case, results in cached.items():
            assert without_stamps(computed[case]) == without_stamps(results), case
        cached = computed

    run_in(tmp_path, program, way)

    found = answers_in(tmp_path, way)
    missed = [case for case, results in cached.items() if found.get(case) != results]
    assert not missed, f"the cache keys have changed for: {', '.join(missed)}"
    for case, results in outdated.items():
        assert set(without_stamps(found[case])).isdisjoint(without_stamps(results)), case
    for case, results in repeated.items():
        assert found[case] != results, case
        assert without_stamps(found[case]) == without_stamps(results), case
