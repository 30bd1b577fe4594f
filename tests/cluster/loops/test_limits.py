"""Limits, rates, retries and bad items, on each kind of cluster."""

from __future__ import annotations

import itertools
import textwrap
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mpreg_lab import Client, Group, LocalCluster, Ref, Step, Workflow, current_step, parse_workflow
from mpreg_lab.errors import InvalidStepError, NodeLostError, RunFailedError, StepTimeoutError
from mpreg_lab.view.reports.html import run_html
from mpreg_lab.view.reports.state import state
from mpreg_lab.view.reports.text import run_text
from mpreg_lab.workflow.record import RunStatus, StepStatus
from tests.cluster.timeouts import postpone_timeouts
from tests.support.limited_service import LimitedService
from tests.support.waiting import until

BAD = (2, 5)


def fetch(url, text):
    with urllib.request.urlopen(f"{url}/{text}") as answer:
        return answer.read().decode()


def tenfold(x, bad=BAD):
    if x in bad:
        raise ValueError(f"bad {x}")
    return 10 * x


async def tenfold_async(x):
    return tenfold(x)


def fail_at_first(kind):
    if current_step().attempt == 1:
        raise kind("first")
    return current_step().attempt


def same(value):
    return value


def together(items, results):
    return len(items), len(results)


FUNCTIONS = (fetch, tenfold, tenfold_async, fail_at_first, same, together)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("threads", marks=pytest.mark.weekly),
        "processes",
        pytest.param("dask", marks=pytest.mark.dask),
    ],
)
def cluster(request) -> Iterator[Any]:
    if request.param == "dask":
        from mpreg_lab import DaskCluster

        started: Any = DaskCluster(2, slots=4)
    else:
        started = LocalCluster(2, slots=4, processes=request.param == "processes")
    with started:
        for function in FUNCTIONS:
            started.register(function)
        yield started


def cell(text: str, **names: object) -> Workflow:
    return parse_workflow(text, {"xs": list(range(7)), **names}).workflow


# --- limits and rates ---


def test_a_limit_counts_the_workflows_maps_and_futures_of_a_function_together(cluster):
    with LimitedService(at_once=2, per_second=1000, work_s=0.01, together=2) as service:
        url, limited = service.url, cluster.options(limit=2)
        run = cluster.submit(cell("pages = [fetch(url, x) | limit(2) for x in xs]", url=url))
        mapped = limited.map(fetch, [url] * 7, range(7), chunksize=2)
        futures = [limited.submit(fetch, url, text=x) for x in range(7)]

        assert run.wait()["pages"] == list(mapped) == [future.result() for future in futures] == list("0123456")
    assert (service.refused, service.most) == (0, 2)


def test_a_limit_per_node_lets_each_node_run_that_many(cluster):
    with LimitedService(at_once=2, per_second=1000, work_s=0.05, together=2) as service:
        run = cluster.run(cell("pages = [fetch(url, x) | limit(1, per_node=True) for x in xs]", url=service.url))

    assert (service.refused, service.most) == (0, 2)
    assert len({step.node for step in run.record.steps.values()}) == 2


def test_functions_with_the_same_key_share_a_rate(cluster):
    with LimitedService(at_once=100, per_second=20, work_s=0.0) as service:
        slow = cluster.options(rate=20, rate_key=service.url)
        first = slow.map(fetch, [service.url] * 12, range(12), chunksize=6)
        url = service.url
        second = slow.map(lambda x: fetch(url, x), range(12))

        assert list(first) == list(second) == [str(x) for x in range(12)]
    assert service.refused == 0


def test_a_step_that_has_timed_out_counts_until_it_ends_and_those_behind_it_show_what_they_wait_for(monkeypatch):
    gate, running = threading.Event(), []

    def stuck(name):
        running.append(name)
        gate.wait(30)
        return name

    with LocalCluster(2, slots=2) as cluster:
        cluster.register(stuck)
        postpone_timeouts(monkeypatch, lambda _: bool(running))
        with pytest.raises(StepTimeoutError):
            cluster.options(limit=1, timeout=0.05).submit("stuck", "first").result()
        run = cluster.submit(Workflow([Step("second", "stuck", ("second",), limit=1)]))
        until(lambda: run.record.steps["second"].waits_for == "limit(1)")
        assert list(cluster.map(same, range(20))) == list(range(20))
        assert running == ["first"]
        gate.set()

        assert run.wait().results == {"second": "second"}
        assert run.record.steps["second"].waits_for == ""


@pytest.mark.weekly
@pytest.mark.parametrize("processes", [False, True])
def test_a_service_refuses_no_call_although_a_node_is_killed(processes):
    with LimitedService(5, 100, work_s=0.02) as service, LocalCluster(3, slots=4, processes=processes) as cluster:
        pages = cluster.options(limit=5, rate=100, retries=2).map(fetch, [service.url] * 120, range(120))
        assert service.wait_for(30)
        cluster.faults.kill(list(cluster.nodes)[-1])

        assert list(pages) == [str(x) for x in range(120)]
    assert service.refused == 0


def test_clients_of_one_node_share_a_limit():
    with LimitedService(1, 1000, 0.005) as service, LocalCluster(2, transport="ws") as cluster:
        url, base = next(iter(cluster.nodes.values())).url, service.url
        with Client(url) as one, Client(url) as other:
            maps = [client.options(limit=1, on_error=None).map(fetch, [base] * 5, "abcde") for client in (one, other)]

            assert list(map(list, maps)) == [list("abcde")] * 2
    assert service.refused == 0


# --- retries ---


def test_only_the_given_exceptions_and_their_subclasses_are_retried(cluster):
    text = "\n".join(f"{kind} = fail_at_first({kind}Error) | retry(2, on=LookupError)" for kind in ("Key", "Value"))
    run = cluster.run(cell(text), check=False)

    assert run.results == {"Key": 2}
    assert run.record.steps["Value"].attempts == 1
    assert (
        cluster.options(retries=1, retry_on=(NodeLostError, OSError)).submit(fail_at_first, TimeoutError).result() == 2
    )


def test_a_retry_waits_as_long_as_the_service_asks(cluster):
    with LimitedService(at_once=5, per_second=1000, work_s=0.0, is_busy=True) as service:
        pages = cluster.options(retries=1, retry_on=urllib.error.HTTPError).map(fetch, [service.url], "a")
        assert list(pages) == ["a"]  # An earlier retry would be refused again.
    assert service.refused == 1


# --- bad items ---


def test_a_value_replaces_the_results_of_failed_steps_and_the_run_is_partial(cluster):
    run = cluster.run(cell("ys = [tenfold(x) | on_error(None) for x in xs]\nall = same(ys)\nall, ys"))

    assert run.results == dict.fromkeys(["all", "ys"], [0, 10, None, 30, 40, None, 60])  # noqa: RUF024
    assert (run.status, run.partial, run.exception) == (RunStatus.DONE, True, None)
    assert list(run.errors) == ["ys[2]", "ys[5]"]
    assert "2 failed (partial results)" in repr(run)


def test_skipped_items_take_their_parameters_and_later_steps_with_them(cluster):
    text = """
ys = [tenfold(x) | on_error("skip") for x in xs]
zs = [same(y) for y in ys]
listed = same(zs)
paired = same(dict(zip(xs, zs)))
numbered = same([i for i, _ in enumerate(ys)])
total = sum(ys) + 1
"""
    run = cluster.run(cell(text))

    good = {x: 10 * x for x in range(7) if x not in BAD}
    assert run.results == {"listed": [*good.values()], "paired": good, "numbered": [*good], "total": 141}
    assert type(run["listed"]) is list
    assert run["zs"] == run["ys"] == [*good.values()]
    assert run.record.present(run.record.group("ys")).parameters == {"x": tuple(good)}
    assert (run.record.steps["zs[2]"].status, run.record.steps["zs[2]"].because) == (StepStatus.SKIPPED, "ys[2]")
    assert run.frame("ys").dropna(subset="result").set_index("x")["result"].to_dict() == good


def test_lists_made_from_the_good_items_are_never_paired_wrongly_without_a_message(cluster):
    text = """
        ys = [tenfold(x) | on_error("skip") for x in xs]
        copy = same(ys)
        triples = list(zip(xs, ys, copy))
        mirrored = list(zip(ys, reversed(ys)))
        share = len(ys) / len(xs)
        best = xs[ys.index(max(ys))]
        both = together(xs, copy)
        through_a_step = zip(xs, copy)
        in_an_expression = {x: y for x, y in zip(xs, [y + 1 for y in ys])}
        neighbours = zip(ys, ys[1:])
    """
    run = cluster.run(cell(textwrap.dedent(text)), check=False)

    good = [x for x in range(7) if x not in BAD]
    assert run["triples"] == [(x, 10 * x, 10 * x) for x in good]
    assert run["mirrored"] == [(10 * x, 10 * y) for x, y in zip(good, reversed(good), strict=True)]
    warned = {name for name, step in run.record.steps.items() if "2 of 7 results were left out" in step.printed}
    assert warned == {"best", "both"}
    refused = {name for name, error in run.errors.items() if "2 of 7 results were left out" in str(error)}
    assert refused == {"through_a_step", "in_an_expression", "neighbours"}


def test_views_and_a_warning_say_what_a_partial_run_lacks_and_which_step_may_be_wrong(cluster):
    text = 'ys = [tenfold(x) | on_error("skip") for x in xs]\nboth = together(xs, ys) | cache()'
    for _ in ("computed", "cached"):
        with pytest.warns(UserWarning, match="step 'both': 2 of 7 results were left out"):
            run = cluster.run(cell(text))

    for shown in (state(run.record)["partial"], run_html(run.record, {}), run_text(run.record, {}, 300)):
        assert "Partial results: 2 failed steps left out. Check step" in shown


def test_a_fan_out_over_a_result_skips_items_too(cluster):
    run = cluster.run(
        cell('items = same(xs)\nys = [tenfold(x) | on_error("skip") for x in items]\nall = same(ys)\nall, ys')
    )

    assert run.results == {"all": [0, 10, 30, 40, 60], "ys": [0, 10, 30, 40, 60]}
    assert run.partial


def test_running_the_failed_items_again_also_runs_the_aggregate(cluster):
    steps = [Step(f"ys[{x}]", "tenfold", (x,), on_error="skip") for x in range(4)]
    names = [step.name for step in steps]
    steps += [Step("all", "same", ([Ref(name) for name in names],)), Step("other", "same", (Ref("ys[0]"),))]
    run = cluster.run(Workflow(steps, groups=[Group("ys", names)]))
    cluster.register(lambda x: 10 * x, name="tenfold")
    try:
        with pytest.warns(UserWarning, match=r"outdated results of ys \(3 of 4 steps\): `tenfold` changed"):
            again = run.rerun(from_failed=True)
    finally:
        cluster.register(tenfold)

    assert (run["all"], again["all"], again.partial) == ([0, 10, 30], [0, 10, 20, 30], False)
    assert [step.name for step in again.record.steps.values() if step.status is StepStatus.DONE] == ["ys[2]", "all"]


def test_a_batch_stops_when_too_many_items_fail(cluster):
    text = "ys = [tenfold(x, bad=xs) | limit(1) | on_error(None, max_failures=2) for x in xs]\nall = same(ys)"
    with pytest.raises(ValueError, match="max_failures=2"):
        cluster.run(cell(text))

    assert cluster.runs[-1].record.summary == "8 steps: 3 failed, 5 skipped"
    with pytest.raises(ValueError, match=r"max_failures=0\.2"):
        list(cluster.options(max_failures=0.2).map(tenfold, range(7), return_exceptions=True))


def test_without_the_option_the_error_says_how_to_get_the_good_results(cluster):
    with pytest.raises(RunFailedError, match=r"5 of 7 .* run\.frame\('ys'\).*on_error"):
        cluster.run(cell("ys = [tenfold(x) for x in xs]"))
    with pytest.raises(ValueError, match="on_error"):
        cluster.run(cell("ys = [tenfold(x) for x in xs[:3]]"))
    with pytest.raises(ValueError, match="return_exceptions=True"):
        list(cluster.map(tenfold, range(7)))


def test_map_returns_exceptions_in_place_of_results(cluster):
    for function, sizes in (
        (tenfold, {}),
        (tenfold, {"buffersize": 2}),
        (tenfold, {"chunksize": 3}),
        (tenfold_async, {"chunksize": 4}),
        (lambda x: tenfold(x), {"chunksize": 2}),
    ):
        found = list(cluster.map(function, range(7), return_exceptions=True, **sizes))

        assert [repr(each) for each in found[1:3]] == ["10", "ValueError('bad 2')"], sizes
        assert [x for x, each in enumerate(found) if each != 10 * x] == list(BAD), sizes
        assert cluster.runs[-1].wait().partial, sizes
    assert list(cluster.map(tenfold, range(2), return_exceptions=True, chunksize=2)) == [0, 10]
    assert not cluster.runs[-1].wait().partial


@pytest.mark.parametrize("width", [1, 3])
def test_each_call_of_a_long_map_gets_its_own_arguments(cluster, width):
    columns = [[f"{column}{row}" for row in range(700 + column)] for column in range(width)]

    assert list(cluster.map(lambda *texts: texts, *columns, chunksize=150)) == list(zip(*columns, strict=False))


def test_only_the_failed_items_of_a_map_with_chunksize_run_again(cluster, tmp_path):
    paths = [tmp_path / name for name in "abcd"]
    for path in paths[:3]:
        path.write_text(path.name)
    results = cluster.map(Path.read_text, paths, chunksize=2, return_exceptions=True)
    run = cluster.runs[-1].wait()
    paths[3].write_text("d")
    again = run.rerun(from_failed=True)

    steps = [step.status for step in again.record.steps.values()]
    assert (run.partial, again.partial) == (True, False)
    assert (steps, again["read_text"]) == ([*[StepStatus.REUSED] * 3, StepStatus.DONE], ["a", "b", "c", "d"])
    results.close()


def test_a_share_of_failures_is_not_taken_of_the_few_calls_that_have_been_submitted(cluster):
    tolerant = cluster.options(on_error=None, max_failures=0.05)
    first_is_bad = ["bad", *["1"] * 19]

    assert tolerant.submit(int, "bad").result() is None
    for items in (first_is_bad, iter(first_is_bad)):
        assert list(tolerant.map(int, items, buffersize=2)) == [None, *[1] * 19]
    for items, allowed in ((["bad"] * 40, 2), (itertools.repeat("bad"), 5)):
        results = tolerant.map(int, items, buffersize=2)
        assert list(itertools.islice(results, allowed)) == [None] * allowed
        with pytest.raises(ValueError, match=r"max_failures=0\.05"):
            next(results)


def test_map_and_futures_replace_or_skip_failed_items(cluster):
    assert list(cluster.options(on_error=-1).map(tenfold, range(4), chunksize=2)) == [0, 10, -1, 30]
    assert list(cluster.options(on_error="skip").map(tenfold, range(4))) == [0, 10, 30]
    assert cluster.runs[-1].wait().partial
    replaced = cluster.options(on_error=[]).submit(tenfold, 2)
    skipped = [cluster.options(on_error="skip").submit(tenfold, x) for x in (1, 2)]

    assert (replaced.result(), type(skipped[1].exception())) == ([], ValueError)
    assert cluster.submit(same, [replaced, *skipped]).result() == [[], 10]
    with cluster.open_run():
        assert cluster.submit(same, [replaced, *skipped]).result() == [[], 10]


def test_options_do_not_collide_with_the_keywords_of_the_function(cluster):
    future = cluster.options(limit=1, timeout=30, retries=1).submit(lambda **given: given, limit=7, timeout=8, fn=9)

    assert future.result() == {"limit": 7, "timeout": 8, "fn": 9}
    with pytest.raises(TypeError, match="Did you mean 'limit'"):
        cluster.options(limmit=1)
    with pytest.raises(InvalidStepError, match="limit must be a whole number, 1 or more"):
        cluster.options(limit=0)
