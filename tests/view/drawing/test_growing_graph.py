"""The graph of a run that grows: boxes that have been drawn stay where they are."""

from itertools import combinations, pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_lab.types import StepName
from mpreg_lab.view.drawing.graph import PAGE_BOXES, Drawing, page_scene
from mpreg_lab.view.drawing.layout import extended, layout
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import StepPlan
from tests.support.events import Opened, record_of
from tests.view.drawing.test_graph_layout import apart
from tests.view.runs import plan

LOOP = [
    step
    for i in range(6)
    for step in (
        plan(f"try {i}", "fit", *([f"error {i - 1}"] if i else ["data"])),
        plan(f"error {i}", "test", f"try {i}"),
    )
]
GRID = [
    step
    for month in (1, 2, 3)
    for step in (
        plan(f"load {month}", "load"),
        *(plan(f"score {month} {i}", "score", f"load {month}") for i in range(4)),
        plan(f"report {month}", "report", *(f"score {month} {i}" for i in range(4))),
    )
]
FAN_OUT = [
    plan("rows", "load"),
    plan("for r in rows", "items", "rows"),
    plan("config", "load"),
    plan("total", "sum", *(f"x[{i}]" for i in range(9))),
    *(plan(f"x[{i}]", "count", "for r in rows") for i in range(9)),
    plan("share", "divide", "total", "config"),
]
CHAINS = [plan(f"{chain}{i}", "next", *([f"{chain}{i - 1}"] if i else [])) for i in range(7) for chain in "ab"]


def grow(plans: list[StepPlan], parts: list[int], groups: tuple[Group, ...] = ()) -> list[Drawing]:
    """Return the scenes of a run that has first as many steps as the first part says, and more with each other one."""
    scenes: list[Drawing] = []
    for count in parts:
        names = {step.name for step in plans[:count]}
        known = tuple(group for group in groups if names.issuperset(group.steps))
        record = record_of([Opened(0.0, tuple(plans[:count]), known)])
        scenes.append(page_scene(record, before=scenes[-1] if scenes else None))
    return scenes


def places(scene: Drawing) -> list[tuple[float, float, float, float]]:
    return [(node.x, node.y, node.width, node.height) for node in scene.nodes]


@pytest.mark.parametrize(
    ("plans", "parts"),
    [
        ([plan("data", "load"), *LOOP], list(range(1, 14))),
        (GRID, [1, 5, 6, 7, 9, 11, 12, 18]),
        (GRID, list(range(1, 19))),
        (FAN_OUT, [3, 13, 14]),
        (CHAINS, list(range(1, 15))),
        (CHAINS, [3, 8, 14]),
    ],
    ids=["loop", "grid", "grid step by step", "fan-out over a result", "chains", "chains in parts"],
)
def test_boxes_stay_where_they_are(plans, parts):
    scenes = grow(plans, parts)

    for before, after in pairwise(scenes):
        assert places(after)[: len(before.nodes)] == places(before)
        assert after.edges[0].path == before.edges[0].path if before.edges else True
    last = scenes[-1]
    assert len(last.nodes) == len(plans)
    assert all(apart(a, b) for a, b in combinations(last.layout.boxes, 2))
    for edge in last.edges:
        source, target = last.nodes[edge.source], last.nodes[edge.target]
        assert source.x + source.width < target.x


def test_chains_are_straight_and_siblings_are_adjacent():
    chains, grid = grow(CHAINS, list(range(1, 15)))[-1], grow(GRID, [1, 5, 6, 7, 11, 12])[-1]

    assert len({node.y for node in chains.nodes}) == 2
    second = [node for node in grid.nodes if node.name.startswith("score 2")]
    assert len({node.x for node in second}) == 1
    assert [b.y - a.y for a, b in pairwise(second)] == [64.0] * 3


def test_a_large_fan_out_that_grows_keeps_its_box_and_gets_smaller_tiles():
    loads = [plan(f"load {i}", "load") for i in range(200)]

    few, many = grow(loads, [PAGE_BOXES + 10, 200])

    assert places(few) == places(many)
    assert [len(node.steps) for node in many.nodes] == [200]
    assert few.nodes[0].tiles
    assert many.nodes[0].tiles
    assert many.nodes[0].tiles.size_px < few.nodes[0].tiles.size_px


def test_a_fan_out_gets_a_larger_box_before_its_tiles_are_too_small_to_see():
    loads = [plan(f"load {i}", "load") for i in range(1000)]

    _, grown = grow(loads, [PAGE_BOXES + 10, 1000])

    assert places(grown) == places(grow(loads, [1000])[0])


def test_a_fan_out_whose_steps_are_added_is_one_box():
    names = [f"x[{i}]" for i in range(30)]
    plans = [plan("rows", "load"), *(plan(name, "f", "rows") for name in names), plan("best", "max", *names)]

    before, after = grow(plans, [1, 32], (Group("x", map(StepName, names)),))

    assert [node.name for node in after.nodes] == ["rows", "x", "best"]
    assert places(after)[:1] == places(before)


@given(st.data())
@settings(max_examples=60, deadline=None)
def test_any_graph_can_grow(data):
    count = data.draw(st.integers(2, 25))
    vertex = st.integers(0, count - 1)
    edges = [(min(p), max(p)) for p in data.draw(st.lists(st.tuples(vertex, vertex), max_size=40)) if p[0] != p[1]]
    direction = data.draw(st.sampled_from(["down", "right"]))
    sizes = [(data.draw(st.integers(20, 200)), data.draw(st.integers(20, 90))) for _ in range(count)]
    first = data.draw(st.integers(0, count))
    before = layout(sizes[:first], [edge for edge in edges if edge[1] < first], direction)

    after = extended(before, sizes, edges)

    assert after.boxes[:first] == before.boxes
    assert [(box.width, box.height) for box in after.boxes] == sizes
    assert [(route.source, route.target) for route in after.routes] == sorted(set(edges))
    assert all(apart(a, b) for a, b in combinations(after.boxes, 2))
    assert all(box.x >= 0 and box.x + box.width <= after.width + 0.1 for box in after.boxes)
    assert all(box.y >= 0 and box.y + box.height <= after.height + 0.1 for box in after.boxes)
