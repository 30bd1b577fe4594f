"""The panel of a step has the names of its parameters, and previews that keep secrets."""

import pandas as pd

from mpreg_lab.view.formats.argument_previews import argument_previews
from mpreg_lab.view.formats.values import named_arguments
from mpreg_lab.view.summaries.statements import ObservedRecord, Statement
from mpreg_lab.view.summaries.written_arguments import written_arguments
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step
from mpreg_lab.workflow.record import RunRecord, StepState


def fit(table, /, login, *more, depth=1): ...


def test_arguments_have_the_names_of_their_parameters():
    step = Step("s", SENT_FUNCTION, (fit, 1, 2, 3, 4), {"depth": 5})

    assert named_arguments(step) == [("table", 1), ("login", 2), ("more[0]", 3), ("more[1]", 4), ("depth", 5)]
    assert named_arguments(Step("s", "elsewhere", (7,))) == [("1", 7)]


def test_a_line_that_runs_in_order_has_the_arguments_of_its_code(monkeypatch):
    monkeypatch.setattr("__main__.fit", fit, raising=False)
    statements = [
        Statement("rows", CellLine("line 1", "rows", "[1, 2]"), (), ("rows",), False),
        Statement("best", CellLine("line 2", "best", "fit(rows, pw, *rest, depth=3)"), (0,), ("best",), False),
    ]
    record = ObservedRecord(statements, [StepState(), StepState()], (), 0.0)

    shown = [(each.name, each.pieces[0].text, each.pieces[0].step) for each in written_arguments(record, 1)]

    assert shown == [("table", "rows", 0), ("login", "pw", None), ("3", "*rest", None), ("depth", "3", None)]
    assert written_arguments(record, 0) == ()


def test_tables_and_results_have_previews_but_texts_from_variables_do_not():
    table = pd.DataFrame({"user": ["ann"], "password": ["open sesame"]})
    lines = {"stripped": CellLine("line 1", "pw.strip()", is_helper=True, is_code=True)}
    results = {"stripped": "open sesame", "rows": {"first": [1, 2]}}
    step = Step("s", SENT_FUNCTION, (fit, table, Ref("stripped"), Ref("rows")["first"], "open sesame", Ref("large")))

    previews = argument_previews(step, RunRecord(cell=CellLines(lines)), results.__getitem__)

    assert list(previews) == ["0", "2", "4"]
    assert ("ann" in previews["0"].rows[0], previews["2"].text, previews["4"]) == (True, "[1, 2]", None)
    assert "sesame" not in str(previews)
