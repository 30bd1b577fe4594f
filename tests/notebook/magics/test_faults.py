"""`%mpreg faults` parses a line and calls the methods of cluster.faults."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from mpreg_lab.cluster.faults import Action, Cut, Delay, Drop, Heal, Kill, Reorder, Restart
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.magics.commands import COMMANDS
from mpreg_lab.notebook.magics.fault_words import FAULTS, fault_script, written

LINES: dict[str, list[Action]] = {
    "kill b": [Kill("b")],
    "kill b; restart b": [Kill("b"), Restart("b")],
    "cut a b": [Cut("a", "b")],
    "cut a b --silent": [Cut("a", "b", silent=True)],
    "delay a client 0.2 --jitter 0.1": [Delay("a", "client", 0.2, 0.1)],
    "drop a b 0.5": [Drop("a", "b", 0.5)],
    "reorder a b 0.5": [Reorder("a", "b", 0.5)],
    "slow a 0.3": [Delay("a", "b", 0.3), Delay("a", "c", 0.3), Delay("a", "client", 0.3)],
    "partition b a,c": [Cut("b", end, silent=True) for end in ("a", "c", "client")],
    "heal": [Heal()],
    "heal a": [Heal("a")],
    " heal a b ; ": [Heal("a", "b")],
    "kill 'my node'": [Kill("my node")],
    "": [],
}

WRONG = {
    "kil b": "%mpreg faults has no 'kil'. Did you mean 'kill'?",
    "kill b; zap c": f"%mpreg faults has no 'zap'. It has: {', '.join(list(FAULTS)[:8])} and 4 more",
    "kill": "%mpreg faults kill: the following arguments are required: NODE. "
    "%mpreg faults kill --help lists the options",
    "drop a b 2": "%mpreg faults drop: argument SHARE: '2' is not a share between 0 and 1. "
    "%mpreg faults drop --help lists the options",
    "at noon kill b": "%mpreg faults at: expected seconds from now, and a fault: at 0.5 kill b",
    "at": "%mpreg faults at: expected seconds from now, and a fault: at 0.5 kill b",
    "at 1": "%mpreg faults at: expected seconds from now, and a fault: at 0.5 kill b",
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster({"a": [], "b": [], "c": []}) as cluster:
        yield cluster


def script(cluster: LocalCluster, line: str) -> list[tuple[float | None, Action]]:
    return fault_script(cluster.faults, COMMANDS["faults"].words(line))


def test_a_line_says_what_to_do(cluster: LocalCluster):
    for line, actions in LINES.items():
        assert script(cluster, line) == [(None, action) for action in actions], line


def test_faults_may_have_times(cluster: LocalCluster):
    assert script(cluster, "at 0.5 kill b; at 2 restart b") == [(0.5, Kill("b")), (2.0, Restart("b"))]


def test_a_wrong_line_says_what_is_wrong(cluster: LocalCluster):
    for line, message in WRONG.items():
        with pytest.raises(MagicError) as caught:
            script(cluster, line)
        assert str(caught.value) == message


@pytest.mark.parametrize(
    "line",
    ["cut a b --silent", "cut a b", "delay a b 0.2 --jitter 0.1", "heal", "heal a", "kill 'my node'", "drop a b 1"],
)
def test_an_action_is_written_as_it_is_read(cluster: LocalCluster, line: str):
    ((_, action),) = script(cluster, line)

    assert written(action) == line
