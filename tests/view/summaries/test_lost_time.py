"""A workflow cell says so if much of its time was not that of the user's code."""

import pytest

from mpreg_lab.view.summaries.lost_time import CellTimes, lost_time
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import Overhead, RunRecord, RunStatus, StepTable, Usage

CELL = CellLines({"rows": CellLine("line 2", "rows"), "size": CellLine("line 3", "size")})


def record_of(times, needs, groups=()):
    table = StepTable(list(times), ["work"] * len(times), needs, [()] * len(times))
    table.started_s, table.ended_s = map(list, zip(*times.values(), strict=True))
    record = RunRecord(table, cell=CELL, groups=groups)
    record.end(RunStatus.DONE, max(table.ended_s))
    return record


def two_lines(own_s, first_s=1):
    record = record_of({"rows": (0, first_s), "size": (1 + own_s, 1 + own_s)}, [(), (0,)])
    record.table.usage[1] = Usage(overhead=Overhead(own_s))
    return record


@pytest.mark.parametrize(("own_s", "total_s", "is_said"), [(3.1, 9.2, True), (3.1, 9.4, False), (2.9, 4, False)])
def test_it_takes_several_seconds_and_a_third_of_the_cell(own_s, total_s, is_said):
    assert (lost_time(two_lines(own_s), CellTimes(total_s)) is not None) == is_said


def test_the_message_has_the_seconds_and_the_value():
    text = lost_time(two_lines(2), CellTimes(5, sending_s=1, loading_s=0.5, sent="texts")).text

    assert [part for part in ("3.5 s", "`rows`", "`texts`") if part not in text] == []


def test_checks_beside_a_running_function_count_in_part():
    assert lost_time(two_lines(4, first_s=8), CellTimes(8)) is None


def test_brief_gaps_between_items_count_unless_they_are_intended():
    def loop(gap_s):
        times = {f"rows[{at}]": (at * gap_s, at * gap_s) for at in range(100)}
        return record_of(times, [()] * 100, (Group("rows", tuple(times)),))

    assert "the loop over 100 items in line 2" in lost_time(loop(0.04), CellTimes(4)).text
    assert lost_time(loop(0.04), CellTimes(4, is_throttled=True)) is None
    assert lost_time(loop(0.06), CellTimes(6)) is None
