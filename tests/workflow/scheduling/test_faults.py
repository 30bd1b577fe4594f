"""How long faults last, and which actions end them."""

from __future__ import annotations

import pytest

from mpreg_lab.types import NodeName
from mpreg_lab.workflow.record import FaultKind, FaultNote, ends, lasting, lasts


def fault(kind: str, *nodes: str, over: bool = False, at_s: float = 0.0) -> FaultNote:
    return FaultNote(at_s, FaultKind(kind), "", tuple(map(NodeName, nodes)), over)


@pytest.mark.parametrize(
    ("later", "ended"),
    [
        (fault("heal"), True),
        (fault("heal", "a"), True),
        (fault("heal", "b", "a"), True),
        (fault("heal", "c"), False),
        (fault("heal", "a", "c"), False),
        (fault("drop", "a", "b"), True),
        (fault("drop", "a", "b", over=True), True),
        (fault("delay", "a", "b"), False),
        (fault("kill", "a"), False),
    ],
)
def test_a_link_fault_lasts_until_it_is_healed_or_replaced(later, ended):
    assert ends(later, fault("drop", "a", "b")) is ended


@pytest.mark.parametrize(
    ("later", "ended"),
    [("resume", True), ("kill", True), ("restart", True), ("pause", True), ("lost", False), ("back", False)],
)
def test_a_pause_lasts_until_the_node_is_resumed_or_killed(later, ended):
    assert ends(fault(later, "a"), fault("pause", "a")) is ended
    assert not ends(fault(later, "b"), fault("pause", "a"))


@pytest.mark.parametrize("kind", ["heal", "restart", "resume", "suspected", "lost", "back"])
def test_repairs_and_observations_have_no_duration(kind):
    assert not lasts(fault(kind, "a"))


def test_lasting_faults_are_those_that_have_not_ended():
    faults = [
        fault("cut", "a", "b"),
        fault("delay", "b", "c"),
        fault("kill", "a"),
        fault("delay", "c", "b", at_s=2.0),
        fault("restart", "a"),
        fault("drop", "a", "c"),
        fault("drop", "a", "c", over=True),
    ]

    assert lasting(faults) == (faults[0], faults[3])
