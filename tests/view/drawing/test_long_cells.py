"""The graph of a long cell: brief lines are folded, the slowest stand out, and all of it fits the page."""

import re
from itertools import combinations
from xml.etree import ElementTree

from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.view.drawing.fitting import shorten_code, wrapped
from mpreg_lab.view.drawing.graph import file_scene, page_scene, svg
from mpreg_lab.view.reports import figures, files
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.record import RunStatus, StepStatus
from tests.support.events import Opened, record_of
from tests.view.runs import FAILURE, plan

FIT = "model_3.fit(X_train, y_train)"
PIPELINE = [
    "df = load('houses.csv')",
    "df.head()",
    *(f"df['{name}'] = df['{name}'].fillna(0)" for name in "abcdef"),
    "df.dropna(inplace=True)",
    "len(df)",
    "print('summary', df.describe(), sep='=')",
    "X_train, X_test, y_train, y_test = train_test_split(df, df.price)",
    *(
        text
        for n in range(7)
        for text in (
            f"model_{n} = HistGradientBoostingRegressor(max_depth={n})",
            f"model_{n}.fit(X_train, y_train)",
            f"predicted_{n} = model_{n}.predict(X_test)",
            f"print(mean_absolute_error(y_test, predicted_{n}))",
        )
    ),
]


def cell(lines, times_s=None):
    """Return the record of a cell. Without times it has not begun, and other lines take a millisecond."""
    plans, captions, writers = [], {}, {}
    for number, code in enumerate(lines, 2):
        name = f"s{number}"
        label, _, below = code.partition(" = ")
        captions[name] = CellLine(f"line {number}", label, below, code, is_brief=".fit(" not in code)
        plans.append(plan(name, "f", *sorted({writers[word] for word in re.findall(r"\w+", code) if word in writers})))
        if below or ".fit(" in code or "inplace" in code:
            writers |= dict.fromkeys(re.match(r"[\w, ]+", label)[0].split(", "), name)
    record = record_of([Opened(0.0, tuple(plans))])
    record.cell = CellLines(captions)
    if times_s is not None:
        now_s = 0.0
        for row, code in enumerate(lines):
            record.table.status[row] = StepStatus.DONE
            record.table.started_s[row] = now_s
            now_s += times_s.get(code, 0.001)
            record.table.ended_s[row] = now_s
        record.end(RunStatus.DONE, now_s)
    return by_lines(record)


def _is_before(a, b):
    return a.x + a.width < b.x or a.y + a.height < b.y


def names_of(record):
    return [node.name for node in page_scene(record, page_px=800).nodes]


def test_forty_lines_fit_any_page_with_the_slowest_one_whole():
    record = cell(PIPELINE, {FIT: 2.0})
    for page_px in (400, 540, 800, 1160):
        scene = page_scene(record, page_px=page_px)

        assert scene.width <= page_px
        assert scene.height < 700
        assert [" ".join(node.label) for node in scene.nodes if node.is_slow] == [FIT]
        assert scene.slowest.text == f"Slowest: 2.00 s in line 27: {FIT}"
        assert sorted(step for node in scene.nodes for step in node.steps) == list(range(40))
        assert all(_is_before(a, b) or _is_before(b, a) for a, b in combinations(scene.nodes, 2))


def test_brief_lines_of_one_variable_share_a_box_and_so_do_looks():
    work, looks, split, model, *_ = page_scene(cell(PIPELINE, {FIT: 2.0}), page_px=800).nodes

    assert [work.name, looks.name, model.name] == ["df: 9 lines", "2 lines", "model_0: 2 lines"]
    assert [node.is_minor for node in (work, looks, split)] == [False, True, False]
    assert looks.height < split.height


def test_a_look_at_the_same_variable_joins_its_lines():
    assert names_of(cell([*PIPELINE[:9], "df.shape", "print(df)", "df_2.shape", "x = 1"], {}))[0] == "df: 11 lines"


def test_imports_and_definitions_share_a_box_without_the_calls_between_them():
    record = cell(["import os", "def show(): pass", "show()", "import re", *PIPELINE], {})

    assert names_of(record)[:3] == ["imports and definitions: 2 lines", "show()", "import re"]


def test_a_line_that_is_slow_has_failed_or_has_saved_time_is_not_folded():
    slow, failed, cached = cell(PIPELINE, {PIPELINE[4]: 0.2, FIT: 2.0}), cell(PIPELINE, {}), cell(PIPELINE, {})
    failed.table.status[4] = StepStatus.FAILED
    failed.table.failure[4] = FAILURE
    cached.table.status[4] = StepStatus.CACHED
    cached.table.cache[4] = CacheNote(ran_s=5.0)

    for record in (slow, failed, cached):
        assert names_of(record)[:3] == ["df: 4 lines", PIPELINE[4], "df: 4 lines"]


def test_a_slow_print_stands_out_and_nothing_does_in_a_brief_cell():
    (slow,) = (node for node in page_scene(cell(PIPELINE, {PIPELINE[10]: 1.0}), page_px=800).nodes if node.is_slow)

    assert (slow.name, slow.is_minor) == (PIPELINE[10], False)
    assert page_scene(cell(PIPELINE, {FIT: 0.04}), page_px=800).slowest is None


def test_twelve_lines_keep_their_boxes_and_thirteen_that_fit_keep_their_layers():
    scene = page_scene(cell(PIPELINE[:13], {}), page_px=800)

    assert names_of(cell(PIPELINE[:12], {})) == PIPELINE[:12]
    assert len(scene.nodes) == 4
    assert not any(node.time_at for node in scene.nodes)


def test_a_view_folds_by_the_code_until_it_has_the_times_and_unfolds_on_request():
    view = RunView(cell(PIPELINE))
    before = [node["name"] for node in view.scene["nodes"]]
    view.update(cell(PIPELINE, {PIPELINE[0]: 1.0}))
    after = [node["name"] for node in view.scene["nodes"]]
    view.fold({view.scene["folds"][0]["name"]}, closed=False)

    assert before[0] == "df: 9 lines"
    assert FIT in before
    assert after[:3] == [*PIPELINE[:2], "df: 7 lines"]
    assert [node["name"] for node in view.scene["nodes"]][:9] == PIPELINE[:9]
    assert view.scene["folds"][0]["frame"] is not None


def test_files_and_figures_name_the_slowest_line():
    code = "few = df[df.a < 3 & df.b]"
    record = cell([*PIPELINE, code], {code: 2.0})
    root = ElementTree.fromstring(svg(file_scene(record), record))
    note = f"Slowest: 2.00 s in line 42: {code}"

    assert float(root.get("width")) < 960
    assert [text.text for text in root.iterfind(".//{*}text") if "slow-t" in text.get("class")] == [code]
    assert note in root.itertext()
    assert re.findall(r'(s\d+) .*penwidth=4, xlabel="(.*?)"', files.dot(record)) == [("s40", "2.00 s")]
    assert re.findall(r"style (s\d+)", files.mermaid(record)) == ["s40"]
    assert note in [text.get_text() for text in figures.graph(record).axes[0].texts]


def test_a_name_that_is_wider_than_its_column_goes_on_in_the_next_line():
    assert wrapped("LogisticRegression(C=1)", 88, 13) == ["Logistic", "Regression(", "C=1)"]


def test_no_label_is_cut_within_a_name_or_a_number():
    long = "preprocessor.set_params(transformers=[('numbers',StandardScaler(),numeric_features)],threshold=0.125)"
    lines = [long, "HistGradientBoostingRegressor().fit(X_train, y_train)", f"result = {long}"]
    words = set(re.findall(r"[\d.]{3,}|[^\W_]+", " ".join(lines + PIPELINE)))
    texts = [shorten_code(long, width, 12) for width in range(100, 700, 7)]
    for record in (cell(lines, {}), cell(PIPELINE + lines, {})):
        for scene in (page_scene(record, page_px=400), page_scene(record, page_px=800), file_scene(record)):
            texts += [text for node in scene.nodes if not node.has_lines for text in (*node.label, *node.below)]

    for text in texts:
        assert set(re.findall(r"[\d.]{3,}|[^\W_]+", text)) <= words, text
