"""What the measurements of a loop count as evidence."""

from types import SimpleNamespace

import pytest

from mpreg_lab.parallel_loops.runtime.planning import meter as meter_module
from mpreg_lab.parallel_loops.runtime.planning.meter import Meter, Stopwatch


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


@pytest.mark.parametrize(("queued_s", "waited_s"), [(0, 0), (3, 0), (0, 3), (3, 2)])
def test_waiting_for_a_processor_is_neither_work_nor_our_own_time(monkeypatch, queued_s, waited_s):
    now = SimpleNamespace(wall_s=0, processor_s=0, queued_s=0)
    clocks = {"process_time": lambda: now.processor_s, "thread_time": lambda: now.processor_s}
    monkeypatch.setattr(meter_module, "runtime", SimpleNamespace(monotonic=lambda: now.wall_s, **clocks))
    monkeypatch.setattr(meter_module, "queued_s", lambda: now.queued_s)

    def compute(processor_s):
        now.processor_s += processor_s
        now.queued_s += queued_s
        now.wall_s += processor_s + queued_s

    stopwatch = Stopwatch()
    compute(1)
    now.wall_s += waited_s
    with Stopwatch.all_paused():
        compute(0.5)

    assert stopwatch.read() == pytest.approx((1 + queued_s + waited_s, 1))
    assert (stopwatch.undelayed_s(), stopwatch.own_s) == pytest.approx((1 + waited_s, 0.5))


@pytest.mark.parametrize(
    ("here_s", "on_node_s", "expected"), [(None, 0.5, 1), (0.9, 0.5, 1), (1, 0.5, 0.5), (1, 0.01, 0.2), (1, 1.1, 1)]
)
def test_a_node_counts_as_delayed_only_if_the_work_has_not_waited_in_the_notebook(here_s, on_node_s, expected):
    meter = Meter()

    if here_s is not None:
        meter.add_in_notebook(1, 1, here_s)

    assert meter.undelayed_share(1, on_node_s) == expected
