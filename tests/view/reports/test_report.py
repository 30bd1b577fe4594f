"""The HTML report of a run: its date, its source, and its tables in full."""

import re

import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.view.formats.full_tables import MOST_ROWS, full_table
from mpreg_lab.view.reports.files import from_json, to_json
from mpreg_lab.view.reports.html import _NAME, run_page
from tests.view import runs


def test_a_report_has_its_date_and_its_source_as_text():
    record = runs.pipeline()
    record.began_at = 1_750_000_000.0

    page = run_page(record, {}, "\nrows = load('<b>') & x")

    assert re.search(r'<time datetime="2025-06-1[56]T', page)
    assert "<pre>rows = load(&#x27;&lt;b&gt;&#x27;) &amp; x</pre>" in page


@pytest.mark.parametrize("count", [450, MOST_ROWS + 1])
def test_a_table_is_complete_up_to_a_size_that_the_report_states(count: int):
    page = run_page(runs.pipeline(), {"table": pd.DataFrame({"name": [f"<row {i}>" for i in range(count)]})})

    assert len(re.findall(r"&lt;row \d+&gt;", page)) == min(count, MOST_ROWS)
    assert ("the first 1,000 rows and 50 columns" in page) == (count > MOST_ROWS)


def test_all_kinds_of_tables_keep_their_labels_and_digits():
    rows = [{"shop": "a", "year": 2025, "sold": 1756743.25}, {"shop": "b", "year": 2026, "sold": 0.1 + 0.2}]
    frame = pd.DataFrame(rows)
    expected = (("a", "2025", "1756743.25"), ("b", "2026", "0.3"))
    by_shop = {row["shop"]: {"year": row["year"], "sold": row["sold"]} for row in rows}

    for value in (rows, by_shop, frame.set_index("shop"), frame.set_index(["shop", "year"])["sold"]):
        table = full_table(value)
        assert (table.rows, table.numeric) == (expected, (False, True, True)), value
    assert full_table([1, 2]) is None


def test_a_repaired_run_shows_its_total_time_also_after_it_was_saved():
    record = runs.pipeline()
    record.duration_s, record.earlier_s = 5.0, 120.0

    loaded, _ = from_json(to_json(record.copy(), {}))

    assert "5.00 s (2 min 5 s with the earlier runs)" in run_page(loaded, {})


def test_a_workflow_without_a_text_has_an_outline():
    outline = "chunks = split\nscores = score  # 30 steps, uses chunks\nbest = best_of  # uses scores"

    assert f"<pre>{outline}</pre>" in run_page(runs.fan(30), {})


def test_reruns_keep_the_source_and_add_up_their_times():
    with LocalCluster(1) as cluster:
        first = cluster.run(Workflow([Step("a", "echo", (1,)), Step("b", "echo", (2,))]))
        first.cell = "a = echo(1)\nb = echo(2)", {}
        second = first.rerun(from_step="a")
        third = second.rerun(from_failed=True)

        assert third.record.earlier_s == first.record.duration_s + second.record.duration_s
        assert third.rerun().record.earlier_s == 0
        assert "<pre>a = echo(1)\nb = echo(2)</pre>" in third.to_html()
        assert third.time_left == 0


def test_all_names_in_a_line_of_reasons_become_code():

    text = "`fits` (3 steps), `chart` are outdated: `fit` may have changed; the file a`b`.csv changed"

    assert _NAME.findall(text) == ["fits", "chart", "fit"]
