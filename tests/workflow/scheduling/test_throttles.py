"""Rates, the delays of retries and the options of batches, without a cluster."""

from __future__ import annotations

import asyncio
import math
from datetime import timedelta
from email.message import Message
from types import SimpleNamespace
from urllib.error import HTTPError

import numpy as np
import pytest

from mpreg_lab import Ref, Step, parse_workflow
from mpreg_lab.cells.workflows.export import python_script, to_notation
from mpreg_lab.engine.inline import InlineEngine
from mpreg_lab.errors import InvalidStepError
from mpreg_lab.workflow.record import LEFT_OUT, Fallback
from mpreg_lab.workflow.scheduling.fallbacks import LeftOutError, with_fallbacks
from mpreg_lab.workflow.scheduling.retries import asked_delay_s, delay_s
from mpreg_lab.workflow.scheduling.throttles import RunPermits, Throttles, throttle_of


def test_a_rate_spaces_starts_and_counts_those_that_are_still_queued():
    permits, throttle = RunPermits(Throttles()), throttle_of(Step("s", "f", rate=2))
    permits.take(0, "a", throttle, 0.0)

    assert (permits.allows(throttle, 0.4), permits.throttles.due_s, permits.allows(throttle, 0.5)) == (False, 0.5, True)
    permits.take(1, "a", throttle, 0.5)
    assert not permits.allows(throttle, 60.0)
    permits.release(0, 60.0, 0.01)
    assert [permits.allows(throttle, at_s) for at_s in (60.9, 61.0)] == [False, True]


def test_a_step_that_was_not_called_does_not_use_up_the_rate():
    permits, throttle = RunPermits(Throttles()), throttle_of(Step("s", "f", rate=1, rate_per_s=60))
    permits.take(0, "a", throttle, 0.0)
    permits.release(0, 0.1, None)

    assert permits.allows(throttle, 0.1)


def test_the_delay_that_an_exception_asks_for_is_found():
    def error(**attributes):
        return type("Refused", (Exception,), attributes)()

    headers, wrapped = Message(), ValueError()
    headers["retry-after"] = "7"
    wrapped.__cause__ = error(retry_after=timedelta(seconds=3))
    for raised, right_s in (
        (HTTPError("http://127.0.0.1", 429, "", headers, None), 7),
        (error(response=SimpleNamespace(headers={"Retry-After": "Thu, 01 Jan 1970 00:02:00 GMT"})), 20),
        (wrapped, 3),
        (error(headers={"Retry-After": "1", "Retry-After-Ms": "250"}), 0.25),
        (error(headers={"Retry-After": "1", "retry-after-ms": "soon"}), 1),
        (error(retry_after=-1), 0),
        (error(retry_after=math.inf), None),
        (error(response=None, headers={"Retry-After": "soon"}), None),
    ):
        assert asked_delay_s(raised, now=100.0) == right_s, raised


def test_jitter_lengthens_the_longer_of_the_backoff_and_the_delay_that_was_asked_for():
    step = Step("s", "f", retries=3, backoff_s=1, jitter=0.5)

    assert [delay_s(step, 3, None, 0.0), delay_s(step, 3, 2.0, 1.0), delay_s(step, 1, 10.0, 0.5)] == [4, 6, 12.5]


def test_a_result_that_is_left_out_takes_its_item_of_the_nearest_list_with_it():
    good, bad, said = Ref("good"), Ref("bad"), []
    fallbacks = {"bad": LEFT_OUT, "replaced": Fallback(0)}
    for given, right in (
        ([(1, good), (2, bad)], [(1, good)]),
        ({"a": good, "b": bad["x"]}, {"a": good}),
        ({"all": [good, bad, Ref("replaced")["x"]]}, {"all": [good, 0]}),
        ((good, bad), (good,)),
    ):
        assert with_fallbacks(len, (given,), {}, fallbacks, said.append)[1] == (right,)
    assert said == []
    with_fallbacks(len, ([good, bad],), {"xs": np.arange(2)}, fallbacks, said.append)
    assert "1 of 2 results were left out" in said[0]
    with pytest.raises(LeftOutError):
        with_fallbacks(len, (bad,), {}, fallbacks)


def test_the_options_survive_both_exports():
    text = (
        "a = f() | retry(2, jitter=0.5, on=(KeyError, HTTPError)) | limit(2, per_node=True, key='k') | on_error(None)\n"
        "b = [f(x) | rate(5, per=60) | on_error('skip', max_failures=0.1) for x in [1, 2]]\n"
        "c = f() | on_error(0)\nd = f() | on_error({'score': [1e999]})\n"
    )
    workflow, names = parse_workflow(text, {"HTTPError": HTTPError}).workflow, {}
    exec(python_script(workflow), names)

    assert workflow.steps[0].retry_on == ("KeyError", "urllib.error.HTTPError")
    assert parse_workflow(to_notation(workflow), {}).workflow.steps == names["workflow"].steps == workflow.steps


def test_invalid_options_are_named():
    for field, value in (
        ("limit", 1.5),
        ("rate", 0),
        ("rate", math.inf),
        ("retry_on", KeyError()),
        ("jitter", -1),
        ("on_error", np.zeros(2)),
        *[("on_error", word) for word in ("ignore", "Ignore", "Skip", "SKIP", " skip", "Raise", "coerce")],
        ("max_failures", 3),
        ("limit_key", "api"),
    ):
        with pytest.raises(InvalidStepError, match=f"{field} must be"):
            Step("s", "f", **{field: value})


def test_the_inline_engine_follows_the_options():
    text = "ys = [invert(x) | limit(1) | rate(500) | on_error('skip') for x in [1, 0, 2]]\ntotal = add(ys)"

    async def results():
        run = InlineEngine({"invert": lambda x: 1 / x, "add": sum}).run(parse_workflow(text, {}).workflow)
        return [record.partial async for record in run][-1], run.results["total"]

    assert asyncio.run(results()) == (True, 1.5)
