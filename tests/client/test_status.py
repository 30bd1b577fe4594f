"""The state of a node, derived from what its launcher reports and what the other nodes believe."""

import pytest

from mpreg_lab.view.cluster_status import Belief, ClusterStatus, Life, NodeState, NodeStatus


def node(name: str, life: Life = Life.ALIVE, *, heard: bool = True, **beliefs: Belief) -> NodeStatus:
    return NodeStatus(name, life, heard, beliefs=dict(beliefs))  # type: ignore[arg-type]


def status(*nodes: NodeStatus) -> ClusterStatus:
    return ClusterStatus("lab", "LocalCluster", True, nodes)


@pytest.mark.parametrize(
    ("b", "thought", "state"),
    [
        (node("b"), Belief.ALIVE, NodeState.UP),
        (node("b"), Belief.SUSPECTED, NodeState.SUSPECTED),
        (node("b"), Belief.LOST, NodeState.LOST),
        (node("b", Life.PAUSED), Belief.LOST, NodeState.PAUSED),
        (node("b", Life.DEAD, heard=False), Belief.ALIVE, NodeState.DEAD),
        (node("b", Life.STOPPED, heard=False), Belief.LEFT, NodeState.STOPPED),
        (node("b", heard=False), Belief.ALIVE, NodeState.SILENT),
        (node("b", Life.ELSEWHERE, heard=False), Belief.LOST, NodeState.DEAD),
        (node("b", Life.ELSEWHERE, heard=False), Belief.LEFT, NodeState.STOPPED),
        (node("b", Life.ELSEWHERE), Belief.SUSPECTED, NodeState.SUSPECTED),
    ],
)
def test_the_launcher_takes_precedence_over_other_nodes(b: NodeStatus, thought: Belief, state: NodeState):
    assert status(node("a", b=thought), b).state("b") is state


def test_beliefs_of_dead_and_paused_nodes_do_not_count():
    nodes = status(
        node("a"),
        node("b", Life.DEAD, a=Belief.LOST),
        node("c", Life.PAUSED, a=Belief.SUSPECTED),
        node("d", heard=False, a=Belief.LOST),
    )

    assert nodes.state("a") is NodeState.UP
    assert nodes.thinking("a", Belief.LOST, Belief.SUSPECTED) == ()


def test_thinking_lists_the_nodes_with_a_certain_belief():
    nodes = status(node("a", c=Belief.SUSPECTED), node("b", c=Belief.LOST), node("c"))

    assert nodes.thinking("c", Belief.SUSPECTED) == ("a",)
    assert nodes.thinking("c", Belief.SUSPECTED, Belief.LOST) == ("a", "b")


def test_a_node_is_lost_if_more_than_half_of_the_others_consider_it_lost():
    nodes = node("a", b=Belief.LOST), node("b"), node("c", b=Belief.ALIVE)

    assert status(*nodes).state("b") is NodeState.SUSPECTED
    assert status(*nodes, node("d", b=Belief.LOST)).state("b") is NodeState.LOST


def test_the_state_of_an_unknown_node_is_an_error():
    with pytest.raises(KeyError):
        status(node("a")).state("b")


def test_the_text_of_a_status_contains_no_addresses():
    assert repr(status(node("a"), node("b", Life.DEAD))) == "ClusterStatus('lab': a up, b dead)"
    assert repr(ClusterStatus("lab", "LocalCluster", False)) == "ClusterStatus('lab', stopped)"


def test_the_text_of_a_status_shows_terminal_codes_as_text():
    text = repr(status(node("\x1b[2Ja\nb")))

    assert text.isprintable()
    assert "[2Ja b up" in text
