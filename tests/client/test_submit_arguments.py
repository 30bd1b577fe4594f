"""`submit` takes a workflow or a function by position, so that all keywords of a function reach it."""

from collections.abc import Iterator

import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.errors import RunTimeoutError


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as cluster:
        yield cluster


def test_the_timeout_of_a_workflow_is_passed_by_name(cluster):
    waits = Workflow([Step("a", "echo", (1,), node="absent", wait_for_s=60)])

    with pytest.raises(RunTimeoutError):
        cluster.submit(waits, timeout=0.01).wait()


def test_a_function_may_have_an_argument_called_workflow(cluster):
    assert cluster.submit(dict, workflow=1, timeout=2).result() == {"workflow": 1, "timeout": 2}


def test_submit_says_that_it_needs_its_first_argument_by_position(cluster):
    for keywords in ({}, {"workflow": Workflow([Step("a", "echo", (1,))])}):
        with pytest.raises(TypeError, match=r"a workflow or a function.*without a keyword"):
            cluster.submit(**keywords)
