"""What the measurements of a loop count as evidence."""

import pytest

from mpreg_lab.parallel_loops.runtime.meter import Meter


@pytest.mark.parametrize(
    ("stretches", "expected"),
    [
        ([(1, 1e-6), (4, 4e-6), (16, 0.2)], False),  # a garbage collection
        ([(1, 0.019), (1, 0.019), (1, 0.019)], False),
        ([(1, 0.021), (1, 0.021), (1, 0.021)], True),
        ([(1, 0.099)], False),
        ([(1, 0.101)], True),
    ],
)
def test_a_single_slow_stretch_is_evidence_only_if_its_iterations_are_long(stretches, expected):
    meter = Meter()

    for count, duration_s in stretches:
        meter.add_in_notebook(count, duration_s, duration_s)

    assert meter.has_evidence is expected


@pytest.mark.parametrize(("slow_stretches", "expected_s"), [(1, 0.1 / 1001), (2, 0.1)])
def test_the_mean_follows_a_jump_that_lasts(slow_stretches, expected_s):
    meter = Meter()

    for count, duration_s in [(1, 0), (1000, 0)] + [(1, 0.1)] * slow_stretches:
        meter.add_in_notebook(count, duration_s, duration_s)

    assert meter.work_s == pytest.approx(expected_s)
