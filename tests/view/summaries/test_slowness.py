"""The causes that are found in the times and sizes of a run."""

import pytest

from mpreg_lab.client.calls.advice import advise
from mpreg_lab.view.summaries.slowness import why_not_faster
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepTable, Usage

MB = 10**6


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


def side_by_side(usage, seconds=4):
    return [(node, 0, 0, seconds, usage) for node in "ab"]


def with_pauses(size_bytes, first_s=0):
    return [("a", 0, first_s + i, first_s + i + 0.2, Usage(0.2, in_bytes=size_bytes)) for i in range(5)]


@pytest.mark.parametrize(
    ("steps", "said"),
    [
        (side_by_side(Usage(2)), ["2 steps ran at once", "GIL", "LocalCluster(-1, processes=True)"]),
        (with_pauses(100 * MB), ["500 MB", "3.2", "parallel_map("]),
        ([(node, 0, s, s + 0.01, Usage(0.01, in_bytes=99 * MB)) for node in "ab" for s in (0.2, 1.1)], ["396 MB"]),
    ],
)
def test_a_cause_has_its_figures_and_its_remedy(steps, said):
    text = why_not_faster(record_of(*steps), 2).text

    assert [part for part in said if part not in text] == []


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param(side_by_side(Usage(4)), id="the GIL was released"),
        pytest.param(side_by_side(Usage(0.1)), id="steps waited"),
        pytest.param(side_by_side(None), id="steps awaited"),
        pytest.param(side_by_side(Usage(2, out_bytes=9)), id="processes on a busy machine"),
        pytest.param(side_by_side(Usage(0.25), 0.5), id="short"),
        pytest.param(with_pauses(100), id="small values"),
        pytest.param([("a", 0, 5 + i, 6 + i, Usage(1, in_bytes=99 * MB)) for i in range(3)], id="an import"),
        pytest.param([("a", 0, 0, 9, None)], id="a single step"),
        pytest.param([("a", 0, 0, 9, None), ("b", 0, 0, 1, None), ("b", 9, 9, 10, None)], id="one slow step"),
        pytest.param([("a", 0, 0, 1, None), ("a", 1, 1, 10, Usage(9, processors=2))], id="a fit with all processors"),
    ],
)
def test_no_cause_is_given_without_evidence(steps):
    assert why_not_faster(record_of(*steps), 2) is None


def test_threads_are_no_cause_on_one_processor():
    assert why_not_faster(record_of(*side_by_side(Usage(2))), 1) is None


def test_a_cause_is_written_once_to_standard_error_unless_progress_is_off(capsys, monkeypatch):
    record = record_of(*with_pauses(100 * MB), function="only_in_this_test")
    for setting, lines in (("off", 0), ("on", 1), ("on", 0)):
        monkeypatch.setenv("MPREG_PROGRESS", setting)
        advise(record)

        out, err = capsys.readouterr()
        assert (out, err.count("\n")) == ("", lines)


def test_the_time_for_packing_the_arguments_counts_as_moving_data():
    record = record_of(*side_by_side(Usage(0.1, in_bytes=200 * MB), seconds=0.1))

    assert why_not_faster(record, 2) is None
    assert why_not_faster(record, 2, packed_s=2).text.startswith("Moving at least 400 MB between processes took 2")
