"""The view of a cluster: layout, texts, JSON and saved HTML."""

from __future__ import annotations

import base64
import re
from itertools import combinations
from xml.etree import ElementTree

import pytest

from mpreg_lab.view.cluster import (
    HEIGHT,
    NODE_MARK,
    NODE_MARK_PATH,
    NODE_PALETTE,
    ON_CIRCLE,
    LinkState,
    Rect,
    StatusSummary,
    arrow,
    cluster_html,
    cluster_load,
    cluster_scene,
    cluster_svg,
    cluster_text,
    label_box,
    places,
)
from mpreg_lab.view.cluster_status import (
    Belief,
    ClusterStatus,
    FunctionStatus,
    Life,
    LinkFault,
    NodeState,
    NodeStatus,
)
from tests.support.each import each
from tests.support.hostile import HOSTILE


def node(name: str, life: Life = Life.ALIVE, **fields: object) -> NodeStatus:
    given = {"heard": life is not Life.DEAD, "slots": 4, **fields}
    return NodeStatus(name, life, **given)  # type: ignore[arg-type]


def status(*nodes: NodeStatus, **fields: object) -> ClusterStatus:
    given = {"can_change": True, "can_fault": True, **fields}
    return ClusterStatus("lab", "LocalCluster", True, nodes, **given)  # type: ignore[arg-type]


def three(**fields: object) -> ClusterStatus:
    """`a` suspects b and considers c lost. b is alive, c is dead."""
    a = node("a", beliefs={"b": Belief.SUSPECTED, "c": Belief.LOST}, connected=frozenset({"b"}), running=2, waiting=1)
    return status(a, node("b", resources=("gpu",)), node("c", Life.DEAD), **fields)


# --- layout ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [*range(1, 14), 50, 200])
def test_nodes_do_not_overlap(count: int):
    scene = cluster_scene(status(*(node(f"node-{i}") for i in range(count))))
    boxes = [spot.box for spot in scene.nodes]

    assert len(boxes) == count
    assert not any(one.meets(other) for one, other in combinations(boxes, 2))
    for spot in boxes:
        assert spot.x >= 0
        assert spot.y >= 0
        assert spot.x + spot.width <= scene.width
        assert spot.y + spot.height <= scene.height


def test_few_nodes_are_on_a_circle_with_all_links_and_many_in_rows_without():
    few, many = (cluster_scene(status(*(node(str(i)) for i in range(count)))) for count in (4, ON_CIRCLE + 1))

    assert {(link.a, link.b) for link in few.links if link.path} == set(combinations(range(4), 2))
    assert not any(link.path for link in many.links)
    assert [spot.box.y for spot in many.nodes[:6]] == [0.0] * 5 + [HEIGHT + 16]


def test_the_first_node_is_at_the_top_and_two_are_side_by_side():
    (left, right), (top, *others) = places(2), places(3)

    assert left.y == right.y
    assert all(top.y < other.y for other in others)


def test_a_link_goes_from_border_to_border():
    (link,) = cluster_scene(status(node("a"), node("b"))).links

    left, right = places(2)
    assert link.path == f"M{left.x + left.width:.1f} {HEIGHT / 2}L{right.x:.1f} {HEIGHT / 2}"


def test_each_direction_of_a_link_has_its_own_arrow():
    a, b = places(2)

    assert arrow(a, b) != arrow(b, a)


@pytest.mark.parametrize("count", [2, 3, 4, 6])
def test_labels_of_links_do_not_overlap(count: int):
    boxes = places(count)
    crossing = [(a, b) for a, b in combinations(range(count), 2) if (b - a) * 2 == count or count < 4]
    spots: list[Rect] = []

    for a, b in crossing:
        spots.append(label_box(boxes[a], boxes[b], "200 ms late", [*boxes, *spots]))

    assert not any(one.meets(other) for one, other in combinations(spots, 2))


def test_rectangles_that_only_touch_do_not_meet():
    assert not Rect(0, 0, 10, 10).meets(Rect(10, 0, 10, 10))
    assert Rect(0, 0, 10, 10).meets(Rect(9, 9, 10, 10))


# --- texts ----------------------------------------------------------------------------------------------------------


def test_every_look_has_colours_a_mark_and_a_path():
    assert set(NodeState) == set(NODE_PALETTE) == set(NODE_MARK) == set(NODE_MARK_PATH)
    assert len(set(NODE_MARK.values())) == len(set(NODE_MARK_PATH.values())) == len(NodeState)


def test_the_headline_counts_nodes_by_state_and_cut_links():
    cut = LinkFault("a", "b", cut=True)

    assert StatusSummary(three(faults=(cut,))).headline == "3 nodes: 1 up, 1 suspected, 1 dead; 1 link cut"
    assert cluster_load(three()).work == "2 steps running, 1 waiting"
    assert StatusSummary(ClusterStatus("lab", "LocalCluster", False)).headline == "stopped"


def test_each_node_is_described_in_a_few_words():
    summary = StatusSummary(three())

    assert [summary.words(name) for name in summary.nodes] == [
        "a: up, 2 running, 1 waiting",
        "b: suspected by a",
        "c: dead",
    ]


def test_the_load_of_a_node_has_the_amounts_in_use():
    node = NodeStatus("a", heard=True, resources=("gpu:2", "ssd", "vram:16"), running=3, in_use=("gpu:1.5",))

    (load,) = cluster_load(ClusterStatus("c", "LocalCluster", True, (node,))).nodes

    assert (load.line, load.steps) == ("gpu 1.5/2, 3 running", "3 running, 0 ended; in use: gpu 1.5/2")


def test_many_suspecting_nodes_are_counted():
    others = [node(f"node-{i}", beliefs={"x": Belief.LOST}) for i in range(3)]

    assert StatusSummary(status(*others, node("x"))).line("x") == "lost by 3 nodes"  # type: ignore[arg-type]


def test_a_node_is_slow_if_all_its_links_are():
    slow = [LinkFault("a", "b", delay_s=0.2), LinkFault("b", "c", delay_s=0.3)]
    nodes = node("a"), node("b"), node("c")

    assert StatusSummary(status(*nodes, faults=slow[:1])).looks["b"] is NodeState.UP  # type: ignore[index]
    summary = StatusSummary(status(*nodes, faults=tuple(slow)))
    assert summary.looks["b"] is NodeState.SLOW  # type: ignore[index]
    assert summary.line("b") == "idle, 200 ms late"  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        (LinkFault("a", "b", cut=True), "cut"),
        (LinkFault("a", "b", cut=True, silent=True, delay_s=1), "cut silently"),
        (LinkFault("a", "b", delay_s=0.2), "200 ms late"),
        (LinkFault("a", "b", delay_s=0.5, jitter_s=1), "0.5 to 1.5 s late"),
        (LinkFault("a", "b", drop=0.1, duplicate=0.5, reorder=1), "10% dropped, 50% doubled, 100% overtaken"),
    ],
)
def test_faults_in_words(fault: LinkFault, words: str):
    summary = StatusSummary(status(node("a"), node("b"), faults=(fault,)))

    state = LinkState.CUT if fault.cut else LinkState.FAULTY
    assert summary.link("a", "b") == summary.link("b", "a") == (state, words)  # type: ignore[arg-type]


def test_links_are_connected_closed_or_gone():
    summary = StatusSummary(three())

    assert summary.link("b", "a")[1] == "connected"  # type: ignore[arg-type]  # a says so, b does not
    assert summary.link("a", "c")[1] == "one node has ended"  # type: ignore[arg-type]
    assert StatusSummary(status(node("a"), node("b"))).link("a", "b")[1] == "not connected"  # type: ignore[arg-type]


def test_suspicions_of_ended_nodes_are_not_shown():
    assert StatusSummary(three()).doubts == {"a": {"b": Belief.SUSPECTED}, "b": {}, "c": {}}
    assert [node.doubts for node in cluster_scene(three()).nodes] == ["suspects b", "", ""]


# --- JSON -----------------------------------------------------------------------------------------------------------


def actions(of: ClusterStatus) -> dict[str, list[str]]:
    return {node.key: [action.verb for action in node.actions] for node in cluster_scene(of).nodes}


def test_what_can_be_done_depends_on_the_node():
    lives = node("a"), node("b", Life.DEAD), node("c", Life.STOPPED), node("d", Life.ELSEWHERE)

    assert actions(status(*lives)) == {
        "a": ["kill", "stop", "restart", "slow"],
        "b": ["restart"],
        "c": ["restart"],
        "d": [],
    }
    assert actions(status(node("a"), node("b", Life.PAUSED), can_fault=False, can_pause=True)) == {
        "a": ["kill", "stop", "restart", "pause"],
        "b": ["resume", "kill", "restart"],
    }
    assert actions(status(node("a"), can_change=False)) == {"a": []}


def test_load_does_not_change_the_scene():
    idle = status(node("a", resources=("gpu",)), node("b"))
    busy = status(node("a", resources=("gpu",), running=3, waiting=9), node("b"))

    assert cluster_load(idle) != cluster_load(busy)
    assert cluster_load(busy).nodes[0].share == 0.75
    assert cluster_scene(idle) == cluster_scene(busy)


def test_in_rows_only_links_with_faults_are_described():
    names = [f"n{i}" for i in range(30)]
    nodes = [node(name, connected=frozenset(names) - {name}) for name in names]
    faults = (LinkFault("n1", "n2", cut=True),)

    (link,) = cluster_scene(status(*nodes, faults=faults)).links

    assert (link.a, link.b, link.words) == (1, 2, "cut")


# --- saved output ---------------------------------------------------------------------------------------------------


def test_a_saved_cluster_has_headline_picture_and_table_but_no_volatile_data():
    html = cluster_html(three(faults=(LinkFault("a", "b", cut=True),)))

    assert "LocalCluster lab</b>: 3 nodes: 1 up, 1 suspected, 1 dead; 1 link cut" in html
    assert 'alt="Cluster: a up, b suspected, c dead"' in html
    assert "✕ dead" in html
    assert "a to b: cut" in html
    assert "running" not in html
    assert cluster_html(status(node("a"), node("b"))) == cluster_html(
        status(node("a", running=3, connected=frozenset({"b"})), node("b", ended=5))
    )


def test_the_text_of_a_cluster_is_one_line():
    assert cluster_text(three()) == "LocalCluster 'lab', 3 nodes: 1 up, 1 suspected, 1 dead"
    assert cluster_text(ClusterStatus("lab", "LocalCluster", False)) == "LocalCluster 'lab', stopped"
    assert "stopped" in cluster_html(ClusterStatus("lab", "LocalCluster", False))


@each("name", HOSTILE)
def test_hostile_names_are_text(name: str):
    hostile = ClusterStatus(
        name,
        "LocalCluster",
        True,
        (
            node(name, resources=(name,), functions=(FunctionStatus(name, name),)),  # type: ignore[arg-type]
            node("b", beliefs={name: Belief.LOST}),
        ),
        (LinkFault("b", name, cut=True),),
    )

    html = cluster_html(hostile)
    tags = set(re.findall(r"<(/?[a-z]+)", html))
    svg = ElementTree.fromstring(cluster_svg(hostile))
    seen = {element.tag.partition("}")[2] for element in svg.iter()}

    assert tags <= {f"{end}{tag}" for end in ("", "/") for tag in TAGS}
    assert seen == {"svg", "title", "style", "path", "rect", "text", "g"}
    assert "\x1b" not in html + cluster_svg(hostile) + cluster_text(hostile)
    assert "\u202e" not in html + cluster_svg(hostile) + cluster_text(hostile)
    shown = [(node.name, node.label, node.offers, node.doubters, node.doubts) for node in cluster_scene(hostile).nodes]
    assert "\x1b" not in "".join(map("".join, shown))


TAGS = ("div", "b", "img", "details", "summary", "table", "thead", "tbody", "tr", "th", "td", "small", "link")


def test_the_picture_is_in_the_html():
    found = re.search('base64,([^"]+)"', cluster_html(three()))

    assert found is not None
    assert base64.b64decode(found[1]).decode() == cluster_svg(three())


def test_a_node_that_only_a_lost_node_suspects_is_up():
    alone = node("d", beliefs={"a": Belief.LOST, "b": Belief.SUSPECTED, "c": Belief.LOST})
    others = [node(name, beliefs={"d": Belief.LOST}) for name in "bc"]
    doubter = node("a", beliefs={"c": Belief.SUSPECTED, "d": Belief.LOST})

    summary = StatusSummary(status(doubter, *others, alone))

    assert summary.status.states == {"a": "up", "b": "up", "c": "suspected", "d": "lost"}
    assert summary.line("c") == "suspected by a"


def test_both_halves_of_an_even_partition_are_lost():
    halves = [node("a", beliefs={"b": Belief.LOST}), node("b", beliefs={"a": Belief.LOST})]

    assert status(*halves).states == {"a": "lost", "b": "lost"}
