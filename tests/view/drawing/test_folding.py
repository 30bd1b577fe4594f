"""Which steps are combined into one box: fan-outs, and similar steps of very large runs."""

import pytest

from mpreg_lab.types import StepName
from mpreg_lab.view.drawing.graph import boxes, folds, page_scene
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import RunRecord
from tests.support.events import Opened, record_of
from tests.view.runs import fan, plan


def grid(width: int, depth: int, functions: int) -> RunRecord:
    """Layers of steps. Each step depends on two steps of the previous layer."""
    steps = []
    for layer in range(depth):
        for i in range(width):
            needs = dict.fromkeys(f"s{layer - 1}_{(i + side) % width}" for side in (0, 1)) if layer else ()
            steps.append(plan(f"s{layer}_{i}", f"f{(layer * width + i) % functions}", *needs))
    return record_of([Opened(0.0, tuple(steps))])


def test_only_fan_outs_are_folded_in_runs_of_normal_size():
    assert [(fold.name, len(fold.steps)) for fold in folds(fan(20))] == [("scores", 20)]
    assert folds(grid(4, 10, 2)) == []


def test_large_fan_outs_are_folded_first():
    def sizes(*widths: int) -> list[int]:
        names = [[f"{letter}[{i}]" for i in range(width)] for letter, width in zip("abcde", widths, strict=False)]
        run = record_of([Opened(0.0, tuple(plan(name, "f") for column in names for name in column))])
        run.groups = tuple(Group(column[0][0], map(StepName, column)) for column in names)
        return [len(node.steps) for node in page_scene(run).nodes]

    assert sizes(12, 4) == [1] * 16
    assert sizes(13, 4) == [13, 1, 1, 1, 1]
    assert sizes(12, 12, 12, 4) == [1] * 40
    assert sizes(12, 12, 12, 5) == [12, 12, 12, 1, 1, 1, 1, 1]
    assert sizes(12, 6, 6, 6, 6) == [1] * 36


def test_the_fan_out_that_was_opened_last_stays_open():
    names = [[f"{letter}[{i}]" for i in range(200)] for letter in "ab"]
    run = record_of([Opened(0.0, tuple(plan(name, "f") for column in names for name in column))])
    run.groups = tuple(Group(column[0][0], map(StepName, column)) for column in names)

    assert [len(node.steps) for node in page_scene(run, {"b": False, "a": False}).nodes] == [*[1] * 200, 200]
    assert [len(node.steps) for node in page_scene(run, {"a": False, "b": False}).nodes] == [200, *[1] * 200]


def test_a_fan_out_of_one_step_is_not_folded():
    assert folds(fan(1)) == []


def test_a_large_run_without_fan_outs_folds_steps_of_one_function_and_layer():
    run = grid(20, 50, 1)

    found = folds(run)

    assert len(found) == 50
    assert (found[3].name, len(found[3].steps)) == ("s3_0 … s3_19", 20)
    label = page_scene(run).nodes[3]
    assert (label.label, label.below[0][:6]) == (("f0",), "20 × s")  # noqa: RUF001


@pytest.mark.parametrize(
    "run", [grid(1, 1000, 1), grid(20, 50, 1000), grid(400, 5, 2000)], ids=["chain", "all", "wide"]
)
def test_layers_are_put_together_where_too_many_boxes_would_be_left(run: RunRecord):
    scene = page_scene(run)

    assert len(scene.nodes) == len(boxes(run, folds(run))) <= 300
    assert scene.edges


def test_a_fan_out_keeps_its_name_beside_steps_that_are_alike():
    run = grid(20, 30, 1)
    run.groups = (Group("first", tuple(f"s0_{i}" for i in range(20))),)

    assert boxes(run, folds(run))[0] == folds(run)[0]
    assert (folds(run)[0].name, folds(run)[0].steps) == ("first", tuple(range(20)))
