"""A loop is one table in the graph: which fan-outs it has, how it fits a page, and which items its rows show."""

from xml.etree import ElementTree

import msgspec
import pytest

from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.view.drawing.graph import page_scene, svg
from mpreg_lab.view.drawing.legend import shown_states
from mpreg_lab.view.drawing.loop_tables import ValueTexts
from mpreg_lab.view.reports import figures
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import Attempt, Failure, RunRecord, RunStatus, StepStatus
from tests.support.events import Opened, record_of
from tests.view.runs import FAILURE, plan


def chain(parameters: dict, names=("raw", "tidy", "feats"), codes: dict | None = None) -> RunRecord:
    """Fan-outs that follow each other item by item, between two single steps."""
    count = len(next(iter(parameters.values())))
    plans, groups = [plan("files")], []
    for before, name in zip([None, *names], names, strict=False):
        groups.append(Group(name, [f"{name}[{i}]" for i in range(count)], parameters))
        plans += [plan(f"{name}[{i}]", f"make_{name}", f"{before}[{i}]" if before else "files") for i in range(count)]
    record = record_of([Opened(0.0, (*plans, plan("table", "combine", *groups[-1].steps)), tuple(groups))])
    if codes:
        record.cell = CellLines({name: CellLine("line 2", name, code) for name, code in codes.items()})
    return record


def end(record: RunRecord, step: str, ran_s: float | None, status: StepStatus = StepStatus.DONE) -> None:
    table, row = record.table, record.table.names.index(step)
    table.status[row], table.started_s[row], table.ended_s[row] = status, 0.0, ran_s
    if status is StepStatus.FAILED:
        table.failure[row] = FAILURE


def finished(record: RunRecord) -> RunRecord:
    table, count = record.table, len(record.table)
    table.status, table.started_s, table.ended_s = [StepStatus.DONE] * count, [0.0] * count, [0.02] * count
    return record


def table_of(record: RunRecord, page_px: float = 1000.0, folded: dict | None = None):
    scene = page_scene(record, folded, page_px=page_px)
    ((box, rows),) = scene.loops.items()
    return scene.nodes[box].table, rows.of(record, shown_states(record))


def boxes(*plans) -> list[int]:
    """Return the number of steps in each box, given plans whose names say which fan-out they are in."""
    names = dict.fromkeys(each.name.partition("[")[0] for each in plans if "[" in each.name)
    groups = [Group(name, [each.name for each in plans if each.name.startswith(f"{name}[")]) for name in names]
    return [node.count for node in page_scene(record_of([Opened(0.0, plans, tuple(groups))]), page_px=1000).nodes]


def test_fan_outs_that_follow_each_other_item_by_item_are_one_box_with_two_arrows():
    record = finished(chain({"city": ["oslo", "rome", "bern"]}))
    end(record, "tidy[1]", 0.5, StepStatus.FAILED)
    end(record, "feats[1]", None, StepStatus.SKIPPED)

    scene = page_scene(record, page_px=1000)
    table, state = table_of(record)

    assert [(edge.source, edge.target) for edge in scene.edges] == [(0, 1), (1, 2)]
    assert [column.code for column in table.columns] == ["make_raw", "make_tidy", "make_feats"]
    assert [row.names for row in state.rows] == [["oslo"], ["rome"], ["bern"]]
    assert [(record.table.names[cell[0]], cell[1], cell[2]) for cell in state.rows[1].cells] == [
        ("raw[1]", "done", "20.0 ms"),
        ("tidy[1]", "failed", "ValueError"),
        ("feats[1]", "skipped", "skipped"),
    ]
    assert state.band == []


def test_other_fan_outs_stay_apart():
    first = [plan(f"a[{i}]") for i in range(2)]

    assert boxes(*first, *(plan(f"b[{i}]", "f", f"a[{i}]") for i in range(2))) == [4]
    assert boxes(*first, *(plan(f"b[{i}]", "f", f"a[{1 - i}]") for i in range(2))) == [1] * 4
    assert boxes(*first, *(plan(f"b[{i}]", "f", "a[0]", "a[1]") for i in range(2))) == [1] * 4
    assert boxes(*first, *(plan(f"b[{i}]", "f", f"a[{i % 2}]") for i in range(3))) == [1] * 5


def test_a_step_over_all_items_divides_a_loop_into_two_tables():
    def follows(name, before, *others):
        return [plan(f"{name}[{i}]", "f", f"{before}[{i}]", *others) for i in range(3)]

    first = [*(plan(f"a[{i}]") for i in range(3)), *follows("b", "a")]
    mean = plan("mean", "f", "b[0]", "b[1]", "b[2]")

    assert boxes(*first, mean, *follows("c", "b", "mean"), *follows("d", "c")) == [6, 1, 6]


def test_a_column_is_headed_by_the_code_for_one_item():
    codes = {
        "raw": '[read(f, sep="] for ") for f in files]',
        "tidy": "{name[:3]: clean([x for x in t], {1: 2}) for name, t in zip(names, raw)}",
        "feats": "[features(t) for t in sorted(tidy, key=la",
    }

    table, _ = table_of(chain({"f": [1, 2]}, codes=codes))

    assert [column.code for column in table.columns] == [
        'read(f, sep="] for ")',
        "clean([x for x in t], {1: 2})",
        "features(t)",
    ]
    assert [column.below for column in table.columns] == [("→ raw",), ("→ tidy",), ("→ feats",)]


def test_nested_loops_name_both_variables_and_the_outer_value_once():
    parameters = {"data": ["wine"] * 2 + ["iris"] * 2, "name": ["svm", "tree"] * 2, "model": ["SVC", "Tree"] * 2}

    table, state = table_of(chain(parameters))

    assert [variable.heading for variable in table.variables] == ["data", "name"]
    assert [row.names for row in state.rows] == [["wine", "svm"], ["", "tree"], ["iris", "svm"], ["", "tree"]]
    assert state.rows[3].title == "data=iris, name=tree"


def test_equal_items_are_numbered():
    _, state = table_of(chain({"n": [5, 5]}))

    assert [row.title for row in state.rows] == ["item 0, n=5", "item 1, n=5"]


def test_a_narrow_table_keeps_what_tells_its_items_apart():
    files = [f"data/sales_{city}_2025.csv" for city in ("amsterdam", "athens", "bern")]
    record = chain({"f": files}, names="abcde")

    assert [row.names for row in table_of(record, 1200)[1].rows] == [[file] for file in files]
    assert [row.names for row in table_of(record, 480)[1].rows] == [["amsterdam"], ["athens"], ["bern"]]
    assert page_scene(record, page_px=480).width <= 480


@pytest.mark.parametrize("count", [40, 3000])
def test_of_many_items_those_that_failed_run_or_took_longest_come_first(count):
    record = finished(chain({"i": range(count)}))
    end(record, "raw[5]", 3.0)
    end(record, "feats[30]", 9.0)
    end(record, "tidy[12]", None, StepStatus.RUNNING)
    end(record, "tidy[33]", 0.001, StepStatus.FAILED)
    record.table.earlier[record.table.names.index("raw[20]")] = (Attempt(None, 0.0, 0.0, 0.1, FAILURE),)

    table, state = table_of(record)

    assert [row.title for row in state.rows[:6]] == ["i=33", "i=12", "i=20", "i=30", "i=5", "i=0"]
    assert (len(state.rows), table.more) == (10, f"{count - 10:,} more")
    assert [(cell.text, cell.counts) for cell in state.band] == [("~20.0 ms each", {"done": count - 10})] * 3
    assert state.retried == [record.table.names.index("raw[20]")]


def test_the_band_gives_no_usual_time_that_counts_cached_steps():
    record = finished(chain({"i": range(60)}))
    for item in range(40, 60):
        end(record, f"raw[{item}]", 0.0001, StepStatus.CACHED)

    raw, tidy, _ = table_of(record, 1200)[1].band

    assert (raw.text.partition(",")[0], tidy.text) == ("20 cached", "~20.0 ms each")


def test_the_band_counts_the_failures_that_have_no_row():
    record = finished(chain({"i": range(40)}))
    for i in range(25):
        end(record, f"tidy[{i}]", 0.1, StepStatus.FAILED)

    assert table_of(record)[1].band[1].text == "15 failed"


def test_a_table_can_be_unfolded_unless_it_is_very_long():
    view, large = RunView(chain({"i": range(40)})), RunView(chain({"i": range(3000)}))

    view.fold({fold["name"] for fold in view.scene["folds"]}, closed=False)

    assert [row["title"] for row in view.state["tables"]["1"]["rows"]] == [f"i={i}" for i in range(40)]
    assert large.scene["folds"] == []
    assert len(msgspec.json.encode([large.scene, large.state])) < 20_000
    view.close()
    large.close()


def test_a_table_among_many_boxes_overlaps_none():
    plans = [plan(f"{name}[{i}]", name, *([f"a[{i}]"] * (name == "b"))) for name in "ab" for i in range(3)]
    plans += [plan(f"s{i}", f"f{i}", f"s{i - 1}" if i else "b[0]") for i in range(50)]
    groups = tuple(Group(name, [f"{name}[{i}]" for i in range(3)]) for name in "ab")

    table, second, *_ = page_scene(record_of([Opened(0.0, tuple(plans), groups)]), page_px=1000).nodes

    assert table.table.columns[-1].x + table.table.columns[-1].width < table.x + table.width
    assert second.y > table.y + table.height


def test_saved_pictures_have_the_table_as_text():
    record = finished(chain({"city": ["<b>&", "rome"]}))
    end(record, "tidy[1]", 0.5, StepStatus.FAILED)
    record.table.failure[record.table.names.index("tidy[1]")] = Failure("<Bad>", "")
    record.end(RunStatus.FAILED, 1.0)

    picture = ElementTree.fromstring(svg(page_scene(record, page_px=900), record))
    texts = [each.text for each in picture.iterfind(".//{*}text")]

    assert [texts.count(text) for text in ("<b>&", "rome", "make_tidy", "<Bad>")] == [1] * 4
    assert "<Bad>" in [text.get_text() for text in figures.graph(record).axes[0].texts]


def test_a_value_that_is_too_wide_keeps_the_beginning_of_its_number():
    texts = ValueTexts(["[0.944, 0.989, 0.978, 0.967, 1]", "[0.956, 0.933, 0.922, 0.911, 2]"])

    assert texts.fitted(0, texts.whole_px - 1).startswith("[0.944")
