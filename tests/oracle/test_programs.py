"""Generated programs give the same results on a cluster as in plain Python. search.py tries more of them."""

from dataclasses import replace
from pathlib import Path

import pytest

import mpreg_lab
from tests.oracle import copies, versions
from tests.oracle.programs import Program, on_dask
from tests.oracle.search import batches, generate, is_pipeline, run_batch

SEEDS = [seed for seed in range(240) if seed < 72 or not is_pipeline(seed)]


def starts_slowly(program: Program) -> bool:
    """Whether a further process must import scikit-learn, which takes as long as fifty programs."""
    return "sklearn" in str(program) and ("processes" in program.launch or len(program.sessions) > 1)


def check(programs: list[Program]) -> None:
    failed = {}
    for batch in batches(programs):
        findings = run_batch(batch)
        assert Path(findings.package) == Path(mpreg_lab.__file__).resolve().parent
        assert findings.differences.keys() == {program.seed for program in batch}
        failed |= findings.failed
    assert not failed, "\n".join(
        f"python -m tests.oracle.search --seed {seed}\n{text}" for seed, text in failed.items()
    )


@pytest.mark.timeout(600)  # A hundred programs compute for minutes on a busy machine.
@pytest.mark.parametrize(
    "seeds",
    [range(24), *(pytest.param(each, marks=pytest.mark.weekly) for each in (range(24, 120), range(120, 240)))],
    ids=str,
)
def test_programs_give_the_results_of_plain_python(seeds):
    programs = [generate(seed) for seed in SEEDS if seed in seeds]
    check([program for program in programs if not starts_slowly(program)])


@pytest.mark.weekly
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "seeds", [(0, 1, 2, 3, 922, 923), pytest.param(range(4, 120), marks=pytest.mark.weekly)], ids=str
)
def test_each_version_of_a_replaced_value_stays_as_it_was(seeds):
    programs = list(map(versions.generate, seeds))

    assert not run_batch(programs).failed, "python -m tests.oracle.search --versions --seed N"


@pytest.mark.weekly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seeds", [range(100, 120), pytest.param(range(300), marks=pytest.mark.weekly)], ids=str)
def test_sets_shared_rows_and_attributes_give_the_results_of_plain_python(seeds):
    programs = list(map(copies.generate, seeds))

    assert not run_batch(batches(programs)[0]).failed, "python -m tests.oracle.search --copies --seed N"


@pytest.mark.weekly
@pytest.mark.timeout(600)
def test_cells_call_placed_functions_on_their_node_or_warn():
    programs = [generate(seed) for seed in range(5, 400, 6)]
    placed = [each for each in programs if "placed functions" in each.summary and "threads" in each.summary]

    assert len(placed) >= 5
    check(placed)


@pytest.mark.weekly
def test_programs_that_have_found_rare_faults_give_the_results_of_plain_python():
    seeds = (1222, 101449, 102583, 103248, 104991, 302320, 302700, 400338)
    check([replace(generate(seed), thresholds={}) for seed in seeds])


@pytest.mark.weekly
@pytest.mark.timeout(3600)  # Hundreds of programs, which take over twenty minutes on a busy machine.
def test_further_programs_give_the_results_of_plain_python():
    seeds = [seed for seed in range(600) if seed < 300 or not is_pipeline(seed)]
    check([program for program in map(generate, seeds) if program.seed not in SEEDS or starts_slowly(program)])


@pytest.mark.weekly
@pytest.mark.dask
@pytest.mark.timeout(900)  # They take six minutes on a busy machine.
def test_the_same_programs_give_these_results_on_dask():
    check([on_dask(program) for program in map(generate, SEEDS[:80]) if not starts_slowly(program)])
