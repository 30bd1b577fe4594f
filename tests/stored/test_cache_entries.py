"""Cached results and the history of steps that this version has written stay usable."""

import shutil
from pathlib import Path

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.output_codec import Display, Figure, find

FIXTURE = Path(__file__).parent / "fixtures" / "cache-entries-1"
"""The files of `read("numbers.txt", 2)`. The key of a result depends on the version of Python, so it is left out."""


def read(path, factor):
    return [factor * int(word) for word in Path(path).read_text().split()]


def step_of(store, factor, cell=None):
    with LocalCluster(1, store=store) as cluster:
        cluster.register(read)
        run = cluster.run(Workflow([Step("rows", "read", ("numbers.txt", factor), cache=True)], cell=cell))
        return run["rows"], run.record.steps["rows"]


def test_a_result_is_reused_until_its_file_changes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("numbers.txt").write_text("1 2 3")
    entry = tmp_path / "store" / "cache" / step_of("store", 2)[1].cache.key
    shutil.copyfile(FIXTURE / "result", entry)

    rows, step = step_of("store", 2)

    assert (rows, step.status, step.cache.read) == ([2, 4, 6], "cached", ("numbers.txt",))
    assert step.cache.ran_s == 1.5
    Path("numbers.txt").write_text("4")
    assert step_of("store", 2)[0] == [8]


def test_a_cell_gets_the_output_of_a_result_or_a_notice(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("numbers.txt").write_text("1 2 3")
    entry = tmp_path / "store" / "cache" / step_of("store", 2)[1].cache.key

    shutil.copyfile(FIXTURE / "result", entry)
    rows, step = step_of("store", 2, CellLines({}))
    assert (rows, step.status) == ([2, 4, 6], "cached")
    assert [notice.kind for notice in step.notices] == [NoticeKind.NO_OUTPUT]

    shutil.copyfile(FIXTURE.with_name("cache-entries-2") / "result", entry)
    rows, step = step_of("store", 2, CellLines({}))
    assert (rows, step.status, step.printed) == ([2, 4, 6], "cached", "3 numbers\nbold\n[figure]\n")
    assert find(step._table.printed[0], Display), "the displayed value has the key of another program"
    assert find(step._table.printed[0], Figure)[0].image
    assert step_of("store", 2)[1].printed == ""


def test_a_cell_gets_the_output_of_a_result_of_format_8(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("numbers.txt").write_text("1 2 3")
    entry = tmp_path / "store" / "cache" / step_of("store", 2)[1].cache.key
    shutil.copyfile(FIXTURE.with_name("cache-entries-8") / "result", entry)

    rows, step = step_of("store", 2, CellLines({}))

    assert (rows, step.status, step.printed) == ([2, 4, 6], "cached", "3 numbers\n")


def test_a_result_of_another_format_is_computed_again(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("numbers.txt").write_text("1 2 3")
    entry = tmp_path / "store" / "cache" / step_of("store", 2)[1].cache.key
    entry.write_bytes((FIXTURE / "result").read_bytes().replace(b"result 1", b"result 9"))

    assert step_of("store", 2)[1].cache.why == "its result is not in the cache"


def test_a_step_is_compared_with_its_saved_history(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("numbers.txt").write_text("1 2 3")
    (tmp_path / "store").mkdir(mode=0o700)
    shutil.copytree(FIXTURE, tmp_path / "store" / "cache")

    reasons = {reason.text: reason.lines for reason in step_of("store", 3)[1].cache.reasons}

    assert reasons["argument `factor` changed"] == "- 2\n+ 3"
    assert "argument `path` changed" not in reasons
