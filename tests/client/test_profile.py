"""`run.profile()` calls a step again, and names its slow line."""

import asyncio
import time

import pytest

from mpreg_lab import LocalCluster, Run
from mpreg_lab.errors import DebugError, UnknownStepError


def load(seconds):
    time.sleep(seconds)


def fit(pauses):
    load(pauses.pop())
    if pauses:
        raise ValueError("too many")


@pytest.fixture(scope="module")
def run():
    with LocalCluster(1) as cluster:
        list(cluster.map(fit, [[0], [0.2], [1, 0.01]], return_exceptions=True))
        cluster.runs[-1].join()
        yield cluster.runs[-1]


def test_the_slowest_step_is_the_default(run):
    slowest = max(run.record.steps.values(), key=lambda step: step.ran_s).name

    assert str(run.profile()).startswith(slowest)
    assert str(run.profile("fit")).startswith(slowest)


def test_the_title_has_the_value_of_the_item(run):
    assert str(run.profile("fit[2]")).startswith("fit[2] ([1, 0.01]) ran for")

    text = "a sentence that is much too long to be the label of a step"
    with LocalCluster(1) as cluster:
        for count in (2, 3000):
            list(cluster.map(len, [f"{n}: {text}" for n in range(count)]))
            cluster.runs[-1].join()
            assert str(cluster.runs[-1].profile("len[1]")).startswith("len[1] ('1: a sentence")


def test_a_profile_has_the_slow_line_and_no_frames_of_ours(run):
    text = str(run.profile("fit[1]"))

    assert f'", line {load.__code__.co_firstlineno + 1}, in load\n' in text
    assert "time.sleep(seconds)" in text
    assert [word for word in ("debug.py", "profiling.py", "pytest", "raised") if word in text] == []


def test_the_wait_of_a_coroutine_belongs_to_its_line(run):
    async def download(_):
        await asyncio.sleep(0.1)

    assert "await asyncio.sleep(0.1)" in str(run.profile(function=download))


def test_an_exception_or_an_interrupt_keeps_the_profile(run):
    def stopped(_):
        load(0.05)
        raise KeyboardInterrupt

    assert "raised ValueError: too many" in str(run.profile("fit[2]"))
    text = str(run.profile(function=stopped))
    assert "interrupted" in text
    assert "in load" in text


def test_an_unknown_step_and_a_run_without_arguments_are_refused(run):
    with pytest.raises(UnknownStepError, match="fti"):
        run.profile("fti")
    with pytest.raises(DebugError, match="only the record"):
        Run.from_json(run.to_json()).profile()
