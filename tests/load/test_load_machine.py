"""Causes that depend on the machine. The figures are those of real tests, so that its present load does not matter."""

import pytest

from mpreg_lab.load.account import Account, Demands, MachineUse, NodeFacts, StepAccount, Times
from mpreg_lab.load.plan import Level
from mpreg_lab.load.statistics import LevelFigures
from mpreg_lab.load.trends import Crowding, Trends
from mpreg_lab.load.verdict import bottleneck

SECONDS, CALLS = 2.0, 50


def level(ran_s, cpu_s, queued_s, machine, *, slots=16, nodes=1, on_threads=True, is_async=False):
    """Return a level of one step. The times are sums of all calls."""
    ran_s, cpu_s, queued_s = ran_s / nodes, cpu_s / nodes, queued_s / nodes
    times = Times(CALLS, queued_s, ran_s=ran_s, cpu_s=cpu_s, held_s=ran_s, path_queued_s=queued_s, path_ran_s=ran_s)
    facts = tuple(NodeFacts(f"n{number}", slots, shares_process=on_threads) for number in range(nodes))
    step = StepAccount("f", Demands(takes_slot=not is_async), {node.name: times for node in facts})
    account = Account({"f": step}, CALLS * nodes, SECONDS, SECONDS, 0.0, facts, machine)
    return LevelFigures(Level(4), 0.0, range(CALLS), {}, 25.0, {}, 0.1, {}, False, True, SECONDS, account=account)


def said(figures, trends=Trends()):  # noqa: B008
    found = bottleneck(figures, trends)
    return "cannot tell" if "cannot tell" in found.text else found.cause


@pytest.mark.parametrize(
    ("ran_s", "cpu_s", "machine", "cause"),
    [
        pytest.param(5.2, 1.9, MachineUse(2, 2.0, 0.15, 1.0), "gil", id="Python"),
        pytest.param(6.3, 0.9, MachineUse(2, 1.0, 3.0, 0.95), "gil", id="Python, beside other programs"),
        pytest.param(5.7, 1.3, MachineUse(2, 1.4, 0.1, 1.0, 0.3), "gil", id="Python, on a crowded host"),
        pytest.param(5.7, 1.3, MachineUse(2, 1.4, 0.1, 1.0), "cannot tell", id="Python, in a process that stalls"),
        pytest.param(5.7, 0.8, MachineUse(2, 2.0, 0.1, 1.0), "cannot tell", id="Python, beside another thread"),
        pytest.param(5.2, 1.9, MachineUse(2, 2.0, 0.15, 0.6), "cannot tell", id="Python, with lucky probes"),
        pytest.param(7.9, 3.8, MachineUse(2, 3.9, 4.0, 0.1), "processors", id="native"),
        pytest.param(9.9, 1.2, MachineUse(2, 1.3, 8.6, 0.7), "processors", id="native, beside other programs"),
        pytest.param(7.9, 7.8, MachineUse(16, 7.9, 0.01, 0.0), "function", id="native, with spare processors"),
        pytest.param(7.9, 0.01, MachineUse(2, 0.1, 0.1, 0.0), "function", id="waiting"),
        pytest.param(7.9, 0.01, MachineUse(2, 2.0, 0.1, 1.0), "function", id="waiting, beside another thread"),
        pytest.param(7.9, 0.01, MachineUse(2, 0.1, 6.0, 0.0), "cannot tell", id="waiting, mostly for a processor"),
    ],
)
def test_a_step_on_threads(ran_s, cpu_s, machine, cause):
    assert said(level(ran_s, cpu_s, 0.1, machine)) == cause


@pytest.mark.parametrize(("cpu_s", "waited_s", "cause"), [(3.8, 2.1, "processors"), (0.01, 0.1, "slots")])
def test_full_processors_are_named_although_the_slots_are_full_too(cpu_s, waited_s, cause):
    machine = MachineUse(2, 0.1, waited_s)

    assert said(level(5.9, cpu_s, 6.0, machine, slots=1, nodes=3, on_threads=False)) == cause


@pytest.mark.parametrize(
    ("cpu_s", "queued_s", "machine", "is_async", "cause"),
    [
        pytest.param(0.0, 0.0, MachineUse(2, 0.1, 0.1, 0.0), False, "lock", id="waiting"),
        pytest.param(0.0, 0.0, MachineUse(2, 0.1, 5.0, 0.0), False, "cannot tell", id="waiting, on a busy machine"),
        pytest.param(1.9, 0.0, MachineUse(2, 2.0, 0.5, 0.1), False, "lock", id="native"),
        pytest.param(1.5, 0.0, None, False, "cannot tell", id="computing, on an unknown machine"),
        pytest.param(0.0, 0.02, MachineUse(2, 0.1, 0.1, 0.0), True, "lock", id="awaiting a pool"),
        pytest.param(0.0, 3.6, MachineUse(2, 0.1, 0.1, 0.0), True, "loop", id="awaiting, and then blocking"),
    ],
)
def test_a_step_that_takes_four_times_as_long_as_at_a_lower_level(cpu_s, queued_s, machine, is_async, cause):
    busy = level(8.0, cpu_s, queued_s, machine, is_async=is_async)

    assert said(busy, Trends(crowding=Crowding("f", busy, 0.04, 0.16))) == cause


@pytest.mark.parametrize(("waited_s", "cause"), [(0.1, "drift"), (3.0, "function")])
def test_drift_is_not_named_if_other_programs_may_have_caused_it(waited_s, cause):
    assert said(level(8.0, 0.0, 0.0, MachineUse(2, 0.1, waited_s, 0.0)), Trends(drift=2.0)) == cause


def test_an_async_step_whose_calls_never_overlap_blocks_its_loop():
    assert said(level(1.95, 0.0, 13.0, MachineUse(2, 0.1, 0.1, 0.0), is_async=True)) == "loop"
