"""What the options of a rerun take from the old run."""

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.client.runs.rerun import Rerun
from mpreg_lab.client.runs.reuse import Origins


@pytest.fixture(scope="module")
def old():
    steps = [Step("a", "echo", (1,)), Step("b", "echo", (Ref("a"),)), Step("fails", "len", (Ref("b"),))]
    with LocalCluster(1) as cluster:
        cluster.register(len)
        return cluster.run(Workflow(steps), timeout=600, check=False)


def rerun_of(old, from_failed=False, from_step=None, from_outdated=False, timeout=None):
    return Rerun(old, Origins(), old._owner, from_failed, from_step, from_outdated, timeout)


@pytest.mark.parametrize(
    ("options", "kept", "fresh"),
    [
        ({}, [], ()),
        ({"from_failed": True}, ["a", "b"], ()),
        ({"from_outdated": True}, ["a", "b"], ()),
        ({"from_step": "b", "from_outdated": True}, ["a"], ("b",)),
    ],
)
def test_the_new_run_gets_the_kept_results_and_their_time(old, options, kept, fresh):
    rerun = rerun_of(old, **options)
    origins = Origins()
    record = old.plan.record()

    rerun.hand_over(origins, record)

    assert rerun.earlier == {name: (old, name) for name in kept}
    assert (list(origins.reused), rerun.fresh) == (kept, fresh)
    assert record.earlier_s == (old.record.duration_s if kept else 0)


def test_the_timeout_is_that_of_the_old_run_unless_it_is_given(old):
    assert [rerun_of(old).timeout, rerun_of(old, timeout=5).timeout] == [600, 5]
