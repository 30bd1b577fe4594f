"""Overload, the capacity, counted requests and verdicts of load tests, on clusters whose answers are known."""

import asyncio

import pytest

from mpreg_lab import Client, Ref, RoutingError, RunStatus, Step, Workflow, load_test, parse_workflow, runtime
from mpreg_lab.client.session import Session
from mpreg_lab.notebook.display.load_display import state_of
from mpreg_lab.testing.faults import Delay, Kill, Restart

from .planted import KINDS, drawn, is_planted, measured
from .test_load import INFERENCE, PIPELINE, about, failure_of, load_of, serve, simulated
from .test_load import links_take_no_time as links_take_no_time


def step(name, seconds, *needs, **options):
    return Step(name, "serve", tuple(map(Ref, needs)), {"seconds": seconds}, **options)


def mark_of(load):
    return state_of(load._measured).status


# --- the account ---


@pytest.mark.parametrize("seed", range(len(KINDS)), ids=KINDS)
def test_each_kind_of_cause_is_named(seed):
    found = measured(service := drawn(seed)).bottleneck

    assert is_planted(service, found), found


def test_the_parts_of_the_account_add_up_to_the_latency_of_all_requests():
    def flaky(*_):
        runtime.sleep(0.01)
        if runtime.random() < 0.3:
            raise ConnectionError

    def scenario(cluster):
        cluster.register(flaky)
        steps = [step("a", 0.02), Step("b", "flaky", (Ref("a"),), retries=1, backoff=0.03), step("c", 0.01, "a")]
        workflow = Workflow([*steps, step("d", 0.01, "b", "c")])
        return load_test(cluster, workflow, callers=5, seconds=2, timeout=0.2, faults=[(0, Delay("a", "b", 0.003))])

    load = simulated(scenario)

    assert set(load.errors) == {"ConnectionError", "timeout"}
    assert load._measured.levels[0].account.parts.total_s == about(load.requests()["latency_s"].sum())


@pytest.mark.parametrize(("gpu", "slots", "cause"), [(0.75, 16, "amount"), (0.1, 2, "slots")])
def test_an_exhausted_amount_is_blamed_and_one_with_room_is_not(gpu, slots, cause):
    work = Workflow([step("row", 0.01), step("label", 0.1, "row", resources={"gpu": gpu})])

    found = load_of(work, {"a": [], "b": {"gpu": 2}}, slots=slots, callers=16, seconds=2).bottleneck

    assert (found.cause, found.step, found.share) == (cause, "label", about(1))
    assert ("the resource gpu of serve (label) on b" in found.text) == (cause == "amount")


@pytest.mark.parametrize("over_socket", [False, True])
def test_the_amount_of_a_registered_function_is_blamed(over_socket):
    def scenario(cluster):
        cluster.register(serve, resources={"gpu": 0.5})
        with Client(cluster.url, token="t") as client:
            return load_test(client if over_socket else cluster, "serve", callers=8, seconds=2)

    found = simulated(scenario, {"a": {"gpu": 1}}, slots=16, transport="ws").bottleneck

    assert (found.cause, found.share) == ("amount", about(1))


def test_a_limit_is_blamed_and_not_its_longer_neighbour():
    work = Workflow([step("row", 0.03, limit=1), step("label", 0.1, "row")])

    found = load_of(work, slots=16, callers=16, seconds=2).bottleneck

    assert (found.cause, found.step, found.callers, found.share) == ("limit", "row", 16, about(1))
    assert "the limit(1) of serve (row)" in found.text


def test_a_limit_that_is_not_reached_is_not_blamed():
    found = load_of(Workflow([step("s", 0.05, limit=4, rate=100)]), callers=8, seconds=1).bottleneck

    assert (found.cause, found.nodes) == ("slots", ("a", "b"))


def test_items_that_run_side_by_side_count_once():
    text = "xs = echo([1, 2, 3, 4, 5, 6])\nys = [serve(x, seconds=0.02) for x in xs]\nz = serve(ys, seconds=0.05)"

    found = load_of(parse_workflow(text, {}).workflow, slots=4, callers=1, seconds=0.5).bottleneck

    assert (found.cause, found.step, found.share) == ("function", "z", about(5 / 7))


@pytest.mark.parametrize(("last_s", "cause"), [(0.035, "none"), (0.045, "function")])
def test_it_says_if_no_cause_dominates(last_s, cause):
    work = Workflow([step("a", 0.02), step("b", 0.02, "a"), step("c", last_s, "b")])

    load = load_of(work, callers=1, seconds=0.5)

    assert (load.bottleneck.cause, "No cause dominates" in load.finding) == (cause, cause == "none")


def test_async_steps_do_not_fill_slots():
    async def waits():
        await asyncio.sleep(0.2)

    def scenario(cluster):
        cluster.register(waits)
        work = Workflow([Step("w", "waits"), step("s", 0.05, "w")])
        return load_test(cluster, work, callers=24, seconds=2).bottleneck

    assert simulated(scenario).step == "s"


@pytest.mark.parametrize("script", [[(0, Kill("gpu-2"))], [(1, Kill("gpu-2")), (2, Restart("gpu-2"))]])
def test_a_node_is_blamed_for_the_queue_of_its_outage(script):
    load = load_of(INFERENCE, PIPELINE, rate=30, seconds=4, faults=script)

    assert (load.bottleneck.cause, load.bottleneck.nodes) == ("node", ("gpu-2",))


def test_a_dead_node_that_is_not_needed_is_not_blamed():
    nodes = PIPELINE | {"other": ["disk"]}

    assert load_of(INFERENCE, nodes, rate=60, seconds=1, faults=[(0, Kill("other"))]).bottleneck.cause == "slots"


def test_the_link_of_the_client_is_named():
    load = load_of(callers=1, seconds=2, faults=[(0, Delay("client", "a", 0.1))])

    assert (load.bottleneck.cause, load.bottleneck.step) == ("link", None)


def test_a_fault_that_was_never_due_is_reported():
    load = load_of(callers=1, seconds=1, faults=[(0.5, Kill("b")), (5, Restart("b"))])

    assert load.status is RunStatus.DONE
    assert "before these faults were due: b restarted at 5 s." in load.finding


def test_a_request_that_has_timed_out_is_not_sent_to_a_node_even_if_its_cancellation_is_late(monkeypatch):
    cancel, waits_s = Session.cancel, []
    monkeypatch.setattr(Session, "cancel", lambda *args: runtime.loop.call_later(0.5, cancel, *args))

    def work(sent_s):
        waits_s.append(runtime.monotonic() - sent_s)
        runtime.sleep(0.05)

    load = load_of(work, args=lambda _: (runtime.monotonic(),), rate=100, seconds=1, timeout=0.22, warm_up=0)

    assert set(load.errors) == {"timeout"}
    # A step that its node already has starts after the one before it. Only the cancellation can stop that.
    assert 0.2 < max(waits_s) <= 0.22 + 0.05


# --- overload ---


@pytest.mark.parametrize(("rate", "is_kept"), [(39.5, True), (41.5, False)])
def test_a_rate_is_kept_only_if_the_backlog_does_not_grow(rate, is_kept):
    load = load_of(rate=rate, seconds=4)

    assert (load.frame()["keeps_up"][0], "overload" in load.finding) == (is_kept, not is_kept)
    assert load.capacity == (rate if is_kept else None)
    assert is_kept or load._measured.levels[0].growth_per_s == pytest.approx(1.5, abs=0.3)


def test_work_that_is_slow_or_varies_is_no_overload():
    for kwargs in ({"seconds": 1.6}, lambda _: {"seconds": runtime.uniform(0, 1.5)}):
        assert "keeps up with 10 per second" in load_of(slots=16, kwargs=kwargs, rate=10, seconds=4).finding


def test_answers_count_when_they_arrive():
    def stalled(number):
        return {"seconds": 8 - number / 20 if number else 0.001}

    load = load_of(slots=32, kwargs=stalled, rate=20, seconds=2, warm_up=0)

    assert load.frame()["calls_per_s"][0] == about(40 / 8)
    assert "reaches only 5 of 20 per second" in load.finding


@pytest.mark.parametrize(("every", "is_many"), [(25, False), (20, True)])
def test_many_failures_come_first_and_have_no_green_tick(every, is_many):
    load = load_of(kwargs=lambda number: {"fails": number % every == 1}, callers=1, requests=100)

    assert load.finding.startswith("5% of the requests failed") == is_many
    assert mark_of(load) is (RunStatus.FAILED if is_many else RunStatus.DONE)


def test_a_cluster_that_is_gone_comes_first():
    load = load_of(rate=10, seconds=2, faults=[(0.5, Kill("b")), (0.5, Kill("a"))])

    assert load.finding.startswith("The cluster is gone")


def test_a_spike_leaves_its_backlog_to_the_next_level():
    load = load_of(rate=(10, 60, 10), seconds=2)

    frame, requests = load.frame(), load.requests()
    assert list(frame["calls"]) == [20, 120, 20]
    assert requests["began_s"].iloc[140] == about(4)
    assert (requests["latency_s"].iloc[140], requests["latency_s"].iloc[-1]) == pytest.approx((1.05, 0.05), abs=0.03)
    assert (load.bottleneck.rate, load.bottleneck.cause) == (60, "slots")
    assert "keeps up with 10 per second, but reaches only 40 of 60" in load.finding
    assert max(point.in_flight for point in load._measured.points) == pytest.approx(36, abs=3)


# --- the capacity ---


@pytest.mark.weekly_except("0.25-3-0-24")
@pytest.mark.parametrize(
    ("seconds", "slots", "warm_up", "capacity"), [(0.05, 1, 0.5, 40), (0.25, 3, 0, 24), (2, 2, 0.5, 2)]
)
def test_the_search_finds_the_capacity(seconds, slots, warm_up, capacity):
    load = load_of(slots=slots, kwargs={"seconds": seconds}, rate="auto", warm_up=warm_up, expect="p95<20s")

    assert load.capacity == pytest.approx(capacity, rel=0.07)
    assert f"is {load.capacity:g} per second" in load.finding
    assert (load.bottleneck.cause, mark_of(load)) == ("slots", RunStatus.DONE)
    assert not load.frame()["keeps_up"].all()


def test_the_search_keeps_within_the_limits_and_its_probes_raise_nothing():
    def is_refused_above_ten_per_second():
        recent = [at_s for at_s in calls if at_s > runtime.monotonic() - 1]
        calls.append(runtime.monotonic())
        serve(seconds=0.5 if len(recent) > 10 else 0.05)

    calls = []

    load = load_of(is_refused_above_ten_per_second, slots=16, rate="auto", seconds=3, expect="p95<300ms")

    assert load.capacity == pytest.approx(11, rel=0.1)
    assert not load.frame()["meets_limits"].all()


@pytest.mark.parametrize(("limit", "capacity"), [("p95<10ms", None), ("calls_per_s>50", pytest.approx(40, rel=0.1))])
def test_a_search_that_cannot_meet_its_limits_raises(limit, capacity):
    error = failure_of(rate="auto", seconds=1, expect=limit)

    assert (str(error), error.load.capacity) == (f"the load test has missed {limit}", capacity)


# --- data ---


@pytest.mark.parametrize("level", [{"callers": 3}, {"rate": 30}, {}])
def test_a_number_of_requests_is_all_that_is_made(level):
    numbers = []

    load = load_of(args=lambda number: numbers.append(number) or (), requests=24, **level)

    assert numbers == list(load.requests()["number"]) == list(range(24))
    assert (load.frame()["complete"][0], load.frame()["calls_per_s"][0]) == (True, about(level.get("rate", 40)))


def test_a_number_of_requests_has_a_warm_up_if_one_is_given():
    load = load_of(callers=1, requests=5, warm_up=0.5)

    assert (len(load.requests()), load.requests()["number"][0] > 5) == (5, True)


def test_a_number_of_requests_that_no_node_can_run_is_refused():
    with pytest.raises(RoutingError):
        load_of("serv", requests=5)


@pytest.mark.parametrize("level", [{"callers": (2, 4)}, {"rate": (20, 40)}])
def test_the_result_is_kept_when_the_data_ends(level):
    rows = iter(range(31))

    load = load_of(args=lambda _: (next(rows),), seconds=100, warm_up=0, **level)
    with pytest.raises(IndexError) as raised:
        load_of(args=lambda number: (range(31)[number],), seconds=100, warm_up=0, **level)

    for each in (load, raised.value.load):
        assert (len(each.requests()), each.errors) == (30, {})
        assert each.finding.startswith("The data has ended")
