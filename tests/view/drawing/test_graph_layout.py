"""The quality of graph layouts: no overlaps, few crossings, and straight edges where possible."""

from itertools import combinations, pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_lab.view.drawing.layout import (
    ROW_LIMIT_PX,
    Box,
    Direction,
    Layout,
    Size,
    crossings,
    layered,
    layers,
    layout,
    ordered,
)

Edges = list[tuple[str, str]]


class Drawing:
    """The layout of a graph whose vertices have names."""

    def __init__(self, edges: Edges, *lone: str) -> None:
        self.names, links = numbered(edges, *lone)
        self.layout = layout([(100, 40)] * len(self.names), links)
        self.width = self.layout.width

    def box(self, name: str) -> Box:
        return self.layout.boxes[self.names.index(name)]

    def middle(self, name: str) -> float:
        return middle(self.box(name))


def numbered(edges: Edges, *lone: str) -> tuple[list[str], list[tuple[int, int]]]:
    names = list(dict.fromkeys([*(name for edge in edges for name in edge), *lone]))
    number = {name: i for i, name in enumerate(names)}
    return names, [(number[a], number[b]) for a, b in edges]


def middle(box: Box) -> float:
    return box.x + box.width / 2


def fewest_crossings(edges: Edges) -> int:
    names, links = numbered(edges)
    graph = layered(layers(len(names), links), sorted(links))
    return crossings(graph, ordered(graph))


def assert_sound(drawing: Layout, direction: Direction = "down") -> None:
    """Check that no boxes overlap, and that edges run forwards from border to border without crossing a box."""
    boxes = drawing.boxes
    along = 1 if direction == "down" else 0
    for b in boxes:
        assert -0.1 <= b.x <= b.x + b.width <= drawing.width + 0.2
        assert -0.1 <= b.y <= b.y + b.height <= drawing.height + 0.2
    for a, b in combinations(boxes, 2):
        assert apart(a, b), f"{a} and {b} overlap"
    for route in drawing.routes:
        source, target = boxes[route.source], boxes[route.target]
        assert port(source, direction, 1.0)[along] < port(target, direction, 0.0)[along]
        assert route.points[0] == pytest.approx(port(source, direction, 1.0), abs=0.2)
        assert route.points[-1] == pytest.approx(port(target, direction, 0.0), abs=0.2)
        for p, q in pairwise(route.points):
            assert p[along] <= q[along]
            for b in boxes:
                assert not through(b, p, q), f"{route} runs through {b}"


def apart(a: Box, b: Box) -> bool:
    return (
        a.x + a.width <= b.x + 0.2
        or b.x + b.width <= a.x + 0.2
        or a.y + a.height <= b.y + 0.2
        or b.y + b.height <= a.y + 0.2
    )


def port(b: Box, direction: Direction, part: float) -> tuple[float, float]:
    if direction == "down":
        return b.x + b.width / 2, b.y + b.height * part
    return b.x + b.width * part, b.y + b.height / 2


def through(b: Box, p: tuple[float, float], q: tuple[float, float]) -> bool:
    """Return whether the bounding box of a segment, which contains its S-curve, overlaps the inside of the box."""
    (x, y), (x_, y_) = p, q
    return (
        min(x, x_) < b.x + b.width - 0.3
        and max(x, x_) > b.x + 0.3
        and min(y, y_) < b.y + b.height - 0.3
        and max(y, y_) > b.y + 0.3
    )


@st.composite
def graphs(draw: st.DrawFn) -> tuple[list[Size], list[tuple[int, int]]]:
    count = draw(st.integers(0, 24))
    sizes: list[Size] = [(draw(st.integers(10, 300)), draw(st.integers(10, 80))) for _ in range(count)]
    vertex = st.integers(0, max(0, count - 1))
    pairs = draw(st.lists(st.tuples(vertex, vertex), max_size=50)) if count else []
    return sizes, [(min(p), max(p)) for p in pairs if p[0] != p[1]]


@given(graphs(), st.sampled_from(["down", "right"]))
@settings(max_examples=200, deadline=None)
def test_any_graph_is_drawn_soundly(graph, direction):
    sizes, edges = graph

    drawing = layout(sizes, edges, direction)

    assert [(b.width, b.height) for b in drawing.boxes] == sizes
    assert [(r.source, r.target) for r in drawing.routes] == sorted(set(edges))
    assert_sound(drawing, direction)


@given(graphs(), st.randoms(use_true_random=False))
@settings(max_examples=50, deadline=None)
def test_the_order_of_the_edges_does_not_matter(graph, random):
    sizes, edges = graph
    shuffled = [*edges, *edges[:3]]
    random.shuffle(shuffled)

    assert layout(sizes, shuffled) == layout(sizes, edges)


@given(graphs())
@settings(max_examples=50, deadline=None)
def test_a_layout_to_the_right_is_a_transposed_layout_downwards(graph):
    sizes, edges = graph

    right, down = layout([(height, width) for width, height in sizes], edges, "right"), layout(sizes, edges)

    assert [(b.y, b.x) for b in right.boxes] == [(b.x, b.y) for b in down.boxes]


def test_an_empty_graph_is_empty():
    assert layout([], []) == Layout(0.0, 0.0, (), ())


def test_a_chain_is_straight():
    drawing = Drawing([("a", "b"), ("b", "c"), ("c", "d")])

    assert len({drawing.middle(name) for name in "abcd"}) == 1
    assert all(len(route.points) == 2 for route in drawing.layout.routes)


def test_boxes_of_a_chain_are_aligned_whatever_their_width():
    drawing = layout([(50, 40), (210, 60), (120, 30)], [(0, 1), (1, 2)])

    assert len(set(map(middle, drawing.boxes))) == 1


def test_a_diamond_is_symmetric():
    drawing = Drawing([("a", "l"), ("a", "r"), ("l", "z"), ("r", "z")])

    centre = drawing.middle("a")
    assert drawing.middle("z") == centre
    assert centre - drawing.middle("l") == pytest.approx(drawing.middle("r") - centre)
    assert drawing.middle("l") < drawing.middle("r")


def test_a_parent_is_in_the_middle_of_its_children_and_keeps_their_order():
    drawing = Drawing([("root", f"leaf{i}") for i in range(7)])

    middles = [drawing.middle(f"leaf{i}") for i in range(7)]
    assert middles == sorted(middles)
    assert drawing.middle("root") == pytest.approx(middles[3])


def test_a_long_edge_is_straight_past_the_layers_between():
    drawing = Drawing([("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("a", "e")])

    long = next(r for r in drawing.layout.routes if (r.source, r.target) == (0, 4))
    assert len(long.points) == 4
    assert long.points[1][0] == long.points[2][0]


def test_a_step_is_just_above_the_only_one_that_needs_it():
    drawing = Drawing([("a", "b"), ("b", "c"), ("c", "d"), ("config", "d"), ("key", "config")])

    assert drawing.box("config").y == drawing.box("c").y
    assert drawing.box("key").y == drawing.box("b").y


def test_a_component_is_moved_next_to_the_step_that_depends_on_it():
    chain = [(f"c{i}", f"c{i + 1}") for i in range(6)]
    drawing = Drawing([*chain, ("s", "x"), ("s", "y"), ("x", "z"), ("y", "z"), ("z", "c6")])

    assert [drawing.box(name).y for name in "sxyz"] == [drawing.box(name).y for name in ("c3", "c4", "c4", "c5")]


def binary_tree(depth: int) -> Edges:
    return [(f"n{i}", f"n{child}") for i in range(1, 2**depth) for child in (2 * i, 2 * i + 1)]


def test_trees_have_no_crossings():
    tree = binary_tree(4)

    assert fewest_crossings(tree) == 0
    assert fewest_crossings([(b, a) for a, b in tree]) == 0
    # The same tree with its leaves in an unfavourable order.
    assert fewest_crossings(sorted(tree, key=lambda edge: edge[1][::-1])) == 0


def test_a_ladder_has_no_crossings():
    sides = [(f"{side}{i}", f"{side}{i + 1}") for i in range(6) for side in "lr"]
    rungs = [(f"l{i}", f"r{i + 1}") for i in range(6)]

    assert fewest_crossings(sides + rungs) == 0


@pytest.mark.parametrize(("upper", "lower"), [(2, 2), (3, 3), (3, 4), (4, 4)])
def test_a_complete_bipartite_graph_has_only_unavoidable_crossings(upper, lower):
    edges = [(f"a{i}", f"b{j}") for i in range(upper) for j in range(lower)]

    assert fewest_crossings(edges) == upper * (upper - 1) * lower * (lower - 1) // 4


def test_a_reversed_matching_is_untangled():
    down = [(f"a{i}", f"b{9 - i}") for i in range(10)]
    spine = [(f"a{i}", f"b{8 - i}") for i in range(9)]

    assert fewest_crossings(down + spine) == 0


def test_components_are_side_by_side_and_lone_boxes_in_a_grid_behind():
    drawing = Drawing([("a", "b"), ("x", "y")], *(f"lone{i}" for i in range(30)))

    assert_sound(drawing.layout)
    assert drawing.box("a").y == drawing.box("x").y == 0
    assert drawing.middle("a") < drawing.middle("x") < drawing.middle("lone0")
    assert drawing.width <= ROW_LIMIT_PX * 1.1
    assert len({drawing.box(f"lone{i}").y for i in range(30)}) > 2


def test_a_hundred_small_components_do_not_make_one_row():
    drawing = Drawing([(f"a{i}", f"b{i}") for i in range(100)])

    assert_sound(drawing.layout)
    assert drawing.width <= ROW_LIMIT_PX


@pytest.mark.parametrize("edges", [[(0, 0)], [(0, 1), (1, 0)], [(0, 1), (1, 2), (2, 1)]])
def test_cycles_are_rejected(edges):
    with pytest.raises(ValueError, match="cycle"):
        layout([(10, 10)] * 3, edges)


def test_a_chain_of_5000_needs_no_recursion():
    drawing = Drawing([(f"n{i}", f"n{i + 1}") for i in range(5000)])

    assert len({b.x for b in drawing.layout.boxes}) == 1


@pytest.mark.slow
def test_a_graph_of_5000_steps_is_drawn():
    edges = [(f"n{i}", f"n{i + step}") for i in range(5000) for step in (1 + i * 7 % 13, 1 + i * 11 % 40)]

    drawing = Drawing(edges)

    assert len(drawing.layout.routes) == len(set(edges))
