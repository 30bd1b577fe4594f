"""A cached line that removes a file runs again whenever that file is there."""

import threading
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster
from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said
from tests.notebook.workflow import test_cached_appends
from tests.support.waiting import PATIENCE_S, wait_for

shell = test_cached_appends.shell
notebook = test_cached_appends.notebook

UNLINK = "Path('out.csv').unlink(missing_ok=True)\n"
SAVE = "def save(k, path='out.csv'): (rows * k).to_csv(path, mode={!r}, header=False)"
FOLDER = "shutil.rmtree('out', ignore_errors=True)\nPath('out').mkdir()\ndone = [save(k, f'out/{k}.csv') for k in ks]"


def statuses(notebook, text):
    said(notebook, text, "--cache -o run")
    return {step.status for step in notebook.user_ns["run"].record.steps.values() if step.cache}


@pytest.mark.parametrize("writer", ["save(2)", "for k in range(3):\n    (rows * k).to_csv('out.csv', header=False)"])
def test_a_removal_above_an_unchanged_writer_runs_and_so_does_the_writer(notebook, writer):
    run(notebook, SAVE.format("w"))
    statuses(notebook, UNLINK + writer)

    assert statuses(notebook, UNLINK + writer) == {"done"}
    assert Path("out.csv").read_text() == "0,2\n"
    statuses(notebook, UNLINK + "size = len(rows)")
    assert not Path("out.csv").exists()


def test_the_removal_of_a_job_runs_again(notebook):
    notebook.user_ns["text"] = UNLINK + "save(2)"
    run(notebook, SAVE.format("w"))
    run(notebook, "from mpreg_lab import parse_workflow\nfrom mpreg_lab.workflow.cache_options import with_cache")

    run(notebook, "for _ in range(2): job = cluster.run(with_cache(parse_workflow(text, globals()).workflow))")

    assert {step.status for step in notebook.user_ns["job"].record.steps.values()} == {"done"}


@pytest.mark.parametrize("again", [f"%%mpreg_workflow --cache\n{UNLINK}save(2)", "run.rerun().wait()"])
def test_a_writer_that_begins_to_append_finds_no_file(notebook, again):
    run(notebook, SAVE.format("w"))
    for _ in range(2):
        statuses(notebook, UNLINK + "save(2)")

    run(notebook, SAVE.format("a"))
    run(notebook, again)

    assert Path("out.csv").read_text() == "0,2\n"


def test_the_rows_of_another_appending_call_are_removed(notebook):
    run(notebook, SAVE.format("a"))

    for k in (1, 2, 1):
        statuses(notebook, f"{UNLINK}save({k})")

        assert Path("out.csv").read_text() == f"0,{k}\n"


def test_a_removed_folder_keeps_no_file_of_an_earlier_run(notebook):
    run(notebook, SAVE.format("w") + "\nks = [1, 2]")
    statuses(notebook, FOLDER)

    run(notebook, "ks = [1]")
    statuses(notebook, FOLDER)

    assert [path.name for path in Path("out").iterdir()] == ["1.csv"]


def test_a_removal_of_a_file_that_is_still_gone_is_a_hit(notebook):
    Path("out.csv").touch()
    statuses(notebook, UNLINK)

    assert statuses(notebook, UNLINK) == {"cached"}


def test_a_call_that_removes_its_file_before_it_appends_is_a_hit_while_the_file_has_only_its_rows(notebook):
    run(notebook, f"{SAVE.format('a')}\ndef renew(k):\n    {UNLINK}    save(k)")

    found = [(*statuses(notebook, f"done = renew({k})"), Path("out.csv").read_text()) for k in (1, 1, 100, 1)]

    assert found == [("done", "0,1\n"), ("cached", "0,1\n"), ("done", "0,100\n"), ("done", "0,1\n")]


@pytest.mark.parametrize("added", ["out/old.csv", "out/inner/old.csv"])
def test_a_call_that_empties_a_folder_is_a_hit_until_a_file_is_added(notebook, added):
    run(notebook, "def fresh(): shutil.rmtree('out', ignore_errors=True); Path('out/inner').mkdir(parents=True)")
    statuses(notebook, "done = fresh()")
    assert statuses(notebook, "done = fresh()") == {"cached"}

    Path(added).touch()
    statuses(notebook, "done = fresh()")

    assert not Path(added).exists()
    assert "was added" in notebook.user_ns["run"].record.steps["done"].cache.why


@pytest.mark.parametrize(
    "look", ["len(glob.glob('*.csv'))", "os.listdir().count('out.csv')", "int(os.path.exists('out.csv'))"]
)
def test_a_line_between_the_removal_and_the_writer_finds_no_file(notebook, look):
    run(notebook, f"import glob, os\n{SAVE.format('w')}\ndef look(): return {look}")
    statuses(notebook, UNLINK + "save(2)")
    statuses(notebook, "found = look()\nsave(2)")

    statuses(notebook, UNLINK + "found = look()\nsave(2)")

    assert notebook.user_ns["run"]["found"] == 0


def test_a_writer_that_merges_with_its_file_finds_none(notebook):
    old = "Path('out.csv').read_text() if Path('out.csv').exists() else ''"
    run(notebook, f"def merge(new): Path('out.csv').write_text(''.join(sorted(set({old}) | set(new))))")

    for text in (UNLINK + "merge('a')", "merge('b')", "merge('b')", UNLINK + "merge('b')"):
        statuses(notebook, text)

    assert Path("out.csv").read_text() == "b"


def test_a_detached_cell_with_a_removal_does_not_wait_for_a_slot(notebook):
    began, gate = threading.Event(), threading.Event()

    def hold():
        began.set()
        return gate.wait(PATIENCE_S)

    run(notebook, SAVE.format("w"))
    with LocalCluster(1, slots=1) as narrow:
        notebook.user_ns["narrow"] = narrow
        narrow.register(hold)
        busy = narrow.submit("hold")
        wait_for(began.is_set)

        said(notebook, UNLINK + "save(2)", "--cache --detach --cluster narrow -o run")
        gate.set()

        assert busy.result()
        notebook.user_ns["run"].wait()
    assert Path("out.csv").read_text() == "0,2\n"
