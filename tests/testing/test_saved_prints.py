"""Tables and progress lines that 1.2.0 has saved pass nbval, unless a value has changed."""

import sys

import numpy as np
import pandas as pd
import pytest
from nbformat.v4 import new_output
from nbval.plugin import coalesce_streams

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.testing.saved_outputs import CellComparison
from mpreg_lab.testing.saved_prints import with_overwritten_lines


def passes(new, saved, source=""):
    compare = CellComparison(lambda new, saved: new == saved, source, [source])
    return compare(*(coalesce_streams([new_output("stream", text=text)]) for text in (new, saved)))


def printed(table, max_columns):
    with pd.option_context("display.max_columns", max_columns, "display.width", 80):
        return f"Loading ...\n{table}\nagain {table}\nend\n"


@pytest.mark.parametrize("shape", [(2, 9), (2, 15), (100, 15), (3, 40)])
@pytest.mark.parametrize("has_labels", [False, True])
def test_a_wide_table_is_compared_by_its_saved_columns(shape, has_labels, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    table = pd.DataFrame(np.random.default_rng(0).random(shape))
    if has_labels:
        table = table.add_prefix("day ").rename(index="shop {}".format).rename_axis("place")
    saved = printed(table, 0)

    assert printed(table, 20) != saved
    assert passes(printed(table, 20), saved)
    assert not passes(printed(table.iloc[:-1], 20), saved)
    assert not passes(printed(table.add_suffix("x"), 20), saved)
    for column in (0, -2, -1):
        other = table.copy()
        other.iloc[1, column] += 1
        assert not passes(printed(other, 20), saved)
        assert not passes(printed(other, 20), printed(table, 20))


def displayed(table, max_columns):
    with pd.option_context("display.max_columns", max_columns, "display.width", 80):
        data = {"text/plain": repr(table), "text/html": table._repr_html_()}
    return [new_output("display_data", data)]


@pytest.mark.parametrize("shape", [(2, 15), (100, 15), (3, 40), (100, 40)])
def test_a_displayed_wide_table_is_compared_by_the_columns_that_both_show(shape, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    table = pd.DataFrame(np.random.default_rng(0).random(shape)).rename_axis("place")
    changed = table.copy()
    changed.iloc[1, 7] += 1
    others = [changed, table.drop(index=len(table) // 2), table.drop(columns=12), table.add_suffix("x")]

    def matches(new):
        return CellComparison(lambda new, saved: new == saved)(displayed(new, 20), displayed(table, 0))

    assert displayed(table, 20) != displayed(table, 0)
    assert matches(table)
    assert not any(map(matches, others))


@pytest.mark.parametrize(
    ("new", "saved", "is_same"),
    [
        ("\rfile 1\rfile 2\rfile 3\n", "file 1file 2file 3\n", True),
        ("1/2\r2/2\rsum 7\n", "1/22/2sum 7\n", True),
        ("1/2\r2/2\rsum 8\n", "1/22/2sum 7\n", False),
        ("\rfile 1\rfile 2", "file 1file 2file 3", False),
        ("8\r9\r10\rsum 7\n", "8910sum 7\n", True),
        ("\r0\r50\r100\n", "050100\n", True),
        ("\r0\r50\n", "050100\n", False),
        ("2\n", "112\n", False),
        ("3\n", "1, 2, 3\n", False),
    ],
)
def test_progress_lines_may_be_joined_only_if_the_code_has_a_carriage_return(new, saved, is_same):
    assert passes(new, saved, r"print(text, end='\r')") == is_same
    assert not passes(new, saved)


def test_the_known_progress_lines_of_a_cell_need_no_label():
    assert with_overwritten_lines("2", "012", {"0", "1", "2"}) == "012"
    assert with_overwritten_lines("2", "072", {"0", "1", "2"}) == "2"


@pytest.mark.parametrize("rows", [2, 10, 50])
def test_a_wide_table_in_the_view_of_a_run_is_compared_by_its_saved_columns(rows, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    table = pd.DataFrame(np.random.default_rng(0).random((rows, 15)))
    compare = CellComparison(lambda new, saved: new == saved, "run")

    def show(text):
        sys.stdout.write(text)

    def view_of(text):
        run = cluster.submit(Workflow([Step("a", "show", (text,))]))
        run.wait()
        return [new_output("display_data", data={"text/html": run._bundle()["text/html"]})]

    with LocalCluster(1) as cluster:
        cluster.register(show)
        saved = view_of(printed(table, 0))

        assert compare(view_of(printed(table, 20)), saved)
        assert not compare(view_of(printed(table + 1, 20)), saved)
