"""The tab Latency gives each call of a line its own time, although the graph has one box for the line."""

import pytest

from mpreg_lab.view.drawing.latency import latency
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.summaries.call_times import CallRange, slowest_calls
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.workflow.record import MEASURED_S, RunRecord
from tests.notebook.display.test_cell_views import cell  # noqa: F401
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SET_UP = "import statistics\ndef load(): return [1, 2, 4]\ndef show(value, n=0): return str(value)"
ARGUMENT = "statistics.stdev(rows)"
SHOW_S = 0.25


def drawn_with(record: RunRecord, argument_s: float) -> RunRecord:
    """Return the record for views, with known times for the calls of `show` and for their arguments."""
    record = record.copy()
    table = record.table
    table.usage.clear()
    for row, name in enumerate(table.names):
        ran_s = argument_s if record.cell.is_helper(name) else SHOW_S
        table.ready_s[row] = table.sent_s[row] = table.started_s[row] = 0.0
        table.ended_s[row] = table.known_s[row] = ran_s
    return by_lines(record)


@pytest.mark.parametrize("argument_s", [2.0, MEASURED_S])
def test_a_function_and_the_call_in_its_argument_have_their_own_times(cell, shell, argument_s):  # noqa: F811
    run(shell, SET_UP)
    drawn = drawn_with(cell(f"rows = load()\ntext = show({ARGUMENT})").record, argument_s)

    found = latency(drawn)

    expected = [("load", SHOW_S), (ARGUMENT, argument_s), ("show", SHOW_S)]
    assert [(each.function, each.max_s) for each in found.functions] == expected
    assert [(bar.name, bar.mean_s) for bar in found.waits] == expected
    assert [(share.name, share.running_s) for share in found.by_function] == expected
    assert ARGUMENT in latency_svg(drawn)
    # A click on the argument opens its line, whose box has the longer time.
    (call,) = slowest_calls(drawn, 10, CallRange(ARGUMENT, 0.0, 10.0))
    assert drawn.table.names[call.row] == drawn.table.names[found.functions[1].dots[0].call.row] == "text"
    assert drawn.steps["text"].ran_s == max(argument_s, SHOW_S)


def test_each_argument_of_a_fan_out_is_one_function(cell, shell):  # noqa: F811
    run(shell, SET_UP)
    record = cell("rows = load()\ntexts = [show(statistics.stdev(rows * n)) for n in (1, 2, 3)]").record

    functions = latency(drawn_with(record, 2.0)).functions

    assert {each.function: (each.count, each.max_s) for each in functions} == {
        "load": (1, SHOW_S),
        "rows * n": (3, 2.0),
        "statistics.stdev(rows * n)": (3, 2.0),
        "show": (3, SHOW_S),
    }


def test_an_argument_that_is_too_brief_to_be_measured_has_no_row(cell, shell):  # noqa: F811
    run(shell, SET_UP)

    drawn = drawn_with(cell(f"rows = load()\ntext = show({ARGUMENT})").record, 0.9 * MEASURED_S)

    assert [each.function for each in latency(drawn).functions] == ["load", "show"]
