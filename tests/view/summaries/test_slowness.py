"""The causes that are found in the times of a run."""

import pytest

from mpreg_lab.client.calls.advice import advise
from mpreg_lab.view.summaries.slowness import mostly_waited, why_not_faster
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepTable, Usage


def record_of(*steps, function="work"):
    """Each step is its node, when it was sent, started and ended, and its usage."""
    count = len(steps)
    table = StepTable([f"s{i}" for i in range(count)], [function] * count, [()] * count, [()] * count)
    table.node, table.sent_s, table.started_s, table.ended_s, usages = map(list, zip(*steps, strict=True))
    table.known_s = table.ended_s
    table.usage = {row: usage for row, usage in enumerate(usages) if usage is not None}
    record = RunRecord(table)
    record.now_s = max(table.ended_s)
    record.end(RunStatus.DONE, record.now_s)
    return record


def side_by_side(usage, seconds=8):
    return [(node, 0, 0, seconds, usage) for node in "ab"]


def test_steps_that_take_turns_are_told_to_use_processes_if_that_saves_seconds():
    text = why_not_faster(record_of(*side_by_side(Usage(3.1), 6.2)), 2).text

    assert [part for part in ("2 steps ran at once", "GIL", "processes=True") if part not in text] == []
    assert why_not_faster(record_of(*side_by_side(Usage(2.9), 5.8)), 2) is None


@pytest.mark.parametrize(("each_s", "is_said"), [(0.35, True), (0.32, False)])
def test_items_that_wait_are_told_to_use_threads_if_that_saves_seconds(each_s, is_said):
    record = record_of(*[("a", 0, i * each_s, (i + 1) * each_s, Usage(0.001)) for i in range(10)])

    assert (mostly_waited(record) is not None) == is_said


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param(side_by_side(Usage(8)), id="the GIL was released"),
        pytest.param(side_by_side(Usage(0.1)), id="steps waited"),
        pytest.param(side_by_side(None), id="steps awaited"),
        pytest.param(side_by_side(Usage(4, out_bytes=9)), id="processes on a busy machine"),
        pytest.param(side_by_side(Usage(0.25), 0.5), id="short"),
        pytest.param([("a", 0, 0, 9, None)], id="a single step"),
        pytest.param([("a", 0, 0, 9, None), ("b", 0, 0, 1, None), ("b", 9, 9, 10, None)], id="one slow step"),
        pytest.param([("a", 0, 0, 1, None), ("a", 1, 1, 10, Usage(9, processors=2))], id="a fit with all processors"),
    ],
)
def test_no_cause_is_given_without_evidence(steps):
    assert why_not_faster(record_of(*steps), 2) is None


def test_threads_are_no_cause_on_one_processor():
    assert why_not_faster(record_of(*side_by_side(Usage(4))), 1) is None


def test_a_cause_is_written_once_to_standard_error_unless_progress_is_off(capsys, monkeypatch):
    record = record_of(*side_by_side(Usage(4)), function="only_in_this_test")
    monkeypatch.setattr("mpreg_lab.client.calls.advice.usable_processors", lambda: 2)
    for setting, lines in (("off", 0), ("on", 1), ("on", 0)):
        monkeypatch.setenv("MPREG_PROGRESS", setting)
        advise(record)

        out, err = capsys.readouterr()
        assert (out, err.count("\n")) == ("", lines)


def test_nothing_is_said_of_a_gil_that_is_off(monkeypatch, capsys):
    record = record_of(*side_by_side(Usage(4), 8), function="without_gil")
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    monkeypatch.setattr("mpreg_lab.client.calls.advice.usable_processors", lambda: 2)
    monkeypatch.setattr("mpreg_lab.support.remarks._has_advised", None)

    for is_enabled in (False, True):
        monkeypatch.setattr("sys._is_gil_enabled", lambda is_enabled=is_enabled: is_enabled, raising=False)
        advise(record)
        assert ("GIL" in capsys.readouterr().err) == is_enabled
