"""The count for `n_jobs`."""

import pytest

from mpreg_lab.workflow.record import StepTable
from mpreg_lab.workflow.scheduling.job_limit import JobLimit


@pytest.mark.parametrize("has_ranges", [False, True])
def test_a_batch_is_a_job_until_its_last_step_has_ended_or_was_handed_back(has_ranges):
    jobs = JobLimit(2, StepTable.growing(has_ranges=has_ranges))
    jobs.add_steps(100)
    jobs.begin(0)
    jobs.extend(range(1, 100))
    jobs.end_batch(range(50, 100))
    assert not jobs.is_reached()

    jobs.begin(50)
    jobs.extend(range(51, 100))
    jobs.end_batch(range(1, 99))
    assert jobs.is_reached()

    jobs.end(0)
    assert not jobs.is_reached()
