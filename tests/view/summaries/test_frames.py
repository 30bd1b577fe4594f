"""The DataFrame of a run."""

import pytest

from mpreg_lab.view.summaries.tables import frame
from mpreg_lab.workflow.record import RunRecord, Usage
from tests.view import runs

COLUMNS = [
    *("function", "node", "resources", "status", "attempts", "queued_s", "ran_s", "travel_s"),
    *("cpu_s", "memory_bytes", "in_bytes", "out_bytes", "error"),
]


def test_a_run_has_one_row_per_step():
    table = frame(runs.pipeline())

    assert list(table.index) == ["rows", "clean", "summary", "report"]
    assert list(table.columns) == COLUMNS
    assert table.index.name == "step"
    assert table.loc["clean", "node"] == "process"
    assert table.loc["clean", "ran_s"] == pytest.approx(0.048)


def test_statuses_are_plain_strings():
    statuses = frame(runs.pipeline())["status"].to_dict()

    assert repr(statuses) == "{'rows': 'done', 'clean': 'done', 'summary': 'done', 'report': 'done'}"


def test_unknown_values_are_missing_values():
    table = frame(runs.failed())

    assert table.loc["clean", "error"] == "ValueError: could not convert string to float: 'n/a'"
    assert table.loc["report", "error"] == "skipped: clean failed"
    assert table.loc["report", ["node", "ran_s"]].isna().all()


def test_types_do_not_depend_on_the_run():
    assert (frame(RunRecord()).dtypes == frame(runs.pipeline()).dtypes).all()
    assert frame(RunRecord()).shape == (0, len(COLUMNS))


def test_the_usage_of_a_step_has_a_column_for_each_field():
    record = runs.pipeline()
    record.table.usage[1] = Usage(0.04, 52_000_000, None, 812)

    row = frame(record).loc["clean"]

    assert (row["cpu_s"], row["memory_bytes"], row["out_bytes"]) == (0.04, 52_000_000, 812)
    assert frame(record)["in_bytes"].isna().all()
