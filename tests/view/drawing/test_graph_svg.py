"""The static picture of a graph: valid SVG, escaped names, and statuses that can be distinguished without colours."""

import base64
import colorsys
import re
from collections import Counter
from xml.etree import ElementTree

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_lab.types import FunctionName, Resource, StepName
from mpreg_lab.view.drawing.graph import LABEL_PX, curve, group_status, page_scene, svg
from mpreg_lab.view.formats.style import BOLD, MARK, MARK_PATH, PALETTE, function_colours, shorten, text_width
from mpreg_lab.view.formats.values import data_uri
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import RunRecord, StepPlan, StepStatus
from tests.support.events import Opened, record_of, write

SVG = "{http://www.w3.org/2000/svg}"


def plan(name: str, function: str, needs: tuple[str, ...] = (), resources: tuple[str, ...] = ()) -> StepPlan:
    return StepPlan(
        StepName(name), FunctionName(function), tuple(map(StepName, needs)), tuple(map(Resource, resources))
    )


def group(name: str, *steps: str) -> Group:
    return Group(StepName(name), tuple(map(StepName, steps)))


def record(*plans: StepPlan, groups: tuple[Group, ...] = (), statuses: tuple[StepStatus, ...] = ()) -> RunRecord:
    run = record_of([Opened(0.0, plans, groups)])
    for name, status in zip(run.steps, statuses, strict=False):
        write(run, name, status=status)
    return run


def fan(count: int) -> RunRecord:
    names = tuple(f"scores[{i}]" for i in range(count))
    leaves = [plan(name, "score", ("model",)) for name in names]
    plans = [plan("model", "load"), *leaves, plan("best", "max", names)]
    return record(*plans, groups=(group("scores", *names),))


def drawn(run: RunRecord) -> ElementTree.Element:
    return ElementTree.fromstring(svg(page_scene(run), run))


def texts(root: ElementTree.Element) -> list[str]:
    return [element.text or "" for element in root.iter(f"{SVG}text")]


def test_each_step_has_its_name_function_and_resources():
    root = drawn(record(plan("rows", "parse", (), ("csv",)), plan("clean", "tidy", ("rows",))))

    assert texts(root) == ["rows", "parse", "@ csv", "clean", "tidy"]
    assert [title.text for title in root.iter(f"{SVG}title")] == [
        "Workflow",
        "rows: parse @ csv, waiting",
        "clean: tidy, waiting",
    ]
    assert root.get("role") == "img"
    assert next(root.iter(f"{SVG}desc")).text == "Dependency graph of 2 steps: 2 waiting"


@pytest.mark.parametrize("status", StepStatus)
def test_each_state_has_a_mark_and_a_colour_of_its_own(status):
    run = record(plan("a", "f"), statuses=(status,))

    assert MARK_PATH[status] in svg(page_scene(run), run)
    others = set(StepStatus) - {status}
    assert all(MARK[other] != MARK[status] and MARK_PATH[other] != MARK_PATH[status] for other in others)
    assert all(PALETTE[other] != PALETTE[status] for other in others)


def luminance(colour: str) -> float:
    parts = [int(colour[i : i + 2], 16) / 255 for i in (1, 3, 5)]
    red, green, blue = (c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in parts)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


def contrast(a: str, b: str) -> float:
    low, high = sorted((luminance(a), luminance(b)))
    return (high + 0.05) / (low + 0.05)


@pytest.mark.parametrize("status", StepStatus)
@pytest.mark.parametrize("theme", ["light", "dark"])
def test_text_can_be_read_on_its_box(status, theme):
    shade = getattr(PALETTE[status], theme)

    assert contrast(shade.text, shade.fill) >= 4.5


def test_an_image_has_the_colours_of_the_page_around_it():
    run = fan(1)
    light, dark = svg(page_scene(run), run).split("@media(prefers-color-scheme:dark)")[-2:]

    shade = PALETTE[StepStatus.WAITING]
    assert f".waiting{{fill:{shade.light.fill};stroke:{shade.light.stroke}}}" in light
    assert f".waiting{{fill:{shade.dark.fill};stroke:{shade.dark.stroke}}}" in dark


def test_the_picture_depends_on_the_states_alone():
    one, two = fan(5), fan(5)
    write(two, "scores[0]", node="elsewhere", started_s=1.0, ended_s=2.0)

    assert svg(page_scene(one), one) == svg(page_scene(two), two)


@given(st.text(), st.text(), st.text())
@settings(max_examples=200, deadline=None)
def test_any_text_makes_valid_xml(name, function, title):
    run = record(plan(name, function, (), (function,)), plan(f"{name}!", "f", (name,)))

    root = ElementTree.fromstring(svg(page_scene(run), run, title=title))

    assert len(texts(root)) >= 2
    data_uri(svg(page_scene(run), run, title=title))


@pytest.mark.parametrize("name", ["<script>alert(1)</script>", "\"'><img src=x>", "&amp;", "a\x00\x1b[31mb", "\ud800"])
def test_hostile_names_are_text(name):
    run = record(plan(name, name))

    root = ElementTree.fromstring(svg(page_scene(run), run, title=name))

    assert {element.tag.removeprefix(SVG) for element in root.iter()} <= {
        *("svg", "title", "desc", "style", "defs", "marker", "path", "g", "rect", "text"),
    }


def test_characters_that_change_the_text_direction_are_escaped():
    run = record(plan("gnp.\u202efdp", "f"))

    assert "\u202e" not in svg(page_scene(run), run)
    assert texts(drawn(run))[:2] == ["gnp.", "\\u202efdp"]


def test_a_long_name_has_two_lines_and_is_whole_in_the_title():
    name = "a_very_long_name_" * 8 + "[17]"
    run = record(plan(name, "f"))

    first, second, _ = texts(drawn(run))
    assert first == "a_very_long_name_"
    assert second.startswith("a_very_")
    assert second.endswith("[17]")
    assert "…" in second
    assert name in svg(page_scene(run), run)


def test_large_runs_start_with_their_groups_folded():
    node = {n.name: n for n in page_scene(fan(400)).nodes}

    assert list(node) == ["model", "scores", "best"]
    assert (node["scores"].label, node["scores"].below) == (("scores",), ("400 × score",))  # noqa: RUF001
    assert len(page_scene(fan(400)).edges) == 2


def test_small_runs_do_not_fold_unless_they_are_asked_to():
    assert len(page_scene(fan(12)).nodes) == 14
    assert len(page_scene(fan(12), folded={"scores": True}).nodes) == 3
    assert len(page_scene(fan(250), folded={"scores": False}).nodes) == 252
    assert len(page_scene(fan(400), folded={"scores": False}).nodes) == 3


def test_a_group_is_not_folded_if_this_would_create_a_cycle():
    steps = plan("a[0]", "f"), plan("x", "g", ("a[0]",)), plan("a[1]", "f", ("x",))
    run = record(*steps, plan("b[0]", "f"), plan("b[1]", "f"))
    run.groups = group("a", "a[0]", "a[1]"), group("b", "b[0]", "b[1]")

    assert [n.name for n in page_scene(run, folded={"a": True, "b": True}).nodes] == ["a[0]", "x", "a[1]", "b"]


def test_a_folded_group_shows_how_many_of_its_steps_are_in_each_state():
    run = fan(4)
    for name, status in zip(list(run.steps)[1:5], ("done", "done", "failed", "waiting"), strict=True):
        write(run, name, status=StepStatus(status))
    picture = page_scene(run, folded={"scores": True})

    root = ElementTree.fromstring(svg(picture, run))

    tiles = {p.get("class"): p.get("d") for p in root.iter(f"{SVG}path") if p.get("stroke-width")}
    assert tiles == {"done-m": "M189 49h22", "failed-m": "M213 49h10", "waiting-m": "M227.5 49h5"}
    assert "scores: 1 waiting, 2 done, 1 failed" in svg(picture, run)


@pytest.mark.parametrize(
    ("statuses", "shown"),
    [
        ("done failed running", "failed"),
        ("done running", "running"),
        ("done waiting", "running"),
        ("queued waiting", "queued"),
        ("waiting", "waiting"),
        ("done", "done"),
        ("done cancelled", "cancelled"),
    ],
)
def test_the_state_of_a_group(statuses, shown):
    assert group_status(Counter(map(StepStatus, statuses.split()))) == shown


def test_boxes_are_equally_wide_and_have_room_for_their_labels():
    names = ("rows", "customer_orders_last_quarter", "svc kernel=rbf C=0.001")
    nodes = page_scene(record(*(plan(name, "f") for name in names))).nodes

    assert [node.label for node in nodes] == [
        ("rows",),
        ("customer_orders_", "last_quarter"),
        ("svc kernel=rbf", "C=0.001"),
    ]
    assert len({node.width for node in nodes}) == 1
    for node in nodes:
        assert max(text_width(line, LABEL_PX * BOLD) for line in node.label) < node.width - 36


def test_tiles_follow_the_parameters_of_their_fan_out():
    run = fan(112)
    models = [model for _ in range(4) for model in "abcdefg" for _ in range(4)]
    columns = {"view": [view for view in "wxyz" for _ in range(28)], "model": models, "fold": [*range(4)] * 28}
    run.groups = (Group("scores", run.groups[0].steps, columns),)

    tiles = [node.tiles.columns for node in page_scene(run).nodes if node.tiles]

    assert tiles == [28]


def test_a_curve_is_straight_or_s_shaped():
    assert curve(((0, 0), (0, 50))) == "M0 0L0 50"
    assert curve(((0, 0), (10, 48))) == "M0 0C0 20 10 20 10 40L10 48"
    assert curve(((0, 0), (48, 10)), "right") == "M0 0C20 0 20 10 40 10L48 10"


def test_a_data_uri_holds_the_document():
    head, body = data_uri("<svg>é</svg>").split(",")

    assert head == "data:image/svg+xml;base64"
    assert base64.b64decode(body).decode() == "<svg>é</svg>"


def test_large_coordinates_are_not_in_scientific_notation():
    assert not re.search(r"\de[+-]?\d", curve(((1234567.8, 0), (1234567.8, 99))))


@pytest.mark.parametrize(("text", "em"), [("", 0), ("漢字", 2), ("e\u0301", 0.64), ("\u200d", 0)])
def test_text_width_counts_what_is_seen(text, em):
    assert text_width(text, 10) == pytest.approx(em * 10)


@given(st.text(), st.floats(20, 300))
def test_a_shortened_text_fits(text, limit_px):
    assert text_width(shorten(text, limit_px, 12), 12) <= limit_px + 1e-6


def test_functions_keep_their_colours_in_the_order_of_appearance():
    colours = function_colours(["f", "g", "f", "h"])

    assert list(colours) == ["f", "g", "h"]
    assert len(set(colours.values())) == 3


def test_no_function_has_nearly_the_colour_of_a_failure():
    def hue(colour):
        return 360 * colorsys.rgb_to_hls(*bytes.fromhex(colour[1:]))[0]

    failed = hue(PALETTE[StepStatus.FAILED].light.stroke)
    coloured = [
        each for each in function_colours(map(str, range(12))).values() if len(set(bytes.fromhex(each[1:]))) > 1
    ]

    assert [each for each in coloured if abs((hue(each) - failed + 180) % 360 - 180) < 45] == []
