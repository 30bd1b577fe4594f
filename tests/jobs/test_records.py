"""The records of jobs, as other programs find them."""

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from mpreg_lab.cli import main
from mpreg_lab.jobs import control, records
from mpreg_lab.jobs.errors import InvalidJobError
from mpreg_lab.jobs.records import OwnRecord, Status
from mpreg_lab.system import permissions
from tests.support.environments import ROOT


def new_record(name: str = "a") -> OwnRecord:
    return OwnRecord(Path(f"{name}.ipynb").absolute(), Path(f"{name}.out.ipynb").absolute(), ("TOKEN",))


def test_a_job_without_its_lock_was_killed_although_a_process_has_its_id():
    with closing(new_record()):
        assert records.find_job("1").status is Status.RUNNING

    job = records.find_job("1")
    assert (job.status, job.pid) == (Status.KILLED, os.getpid())
    assert control.kill(job).status is control.cancel(job).status is Status.KILLED  # This process lives on.


def test_only_the_user_can_read_a_record():
    with closing(new_record()) as record:
        assert not any(
            map(permissions.others_can_use, [records.jobs_folder(), record.folder, *record.folder.iterdir()])
        )


def test_two_running_jobs_cannot_have_one_output():
    with closing(new_record()), closing(new_record("b")), pytest.raises(InvalidJobError, match="job 1 is running"):
        new_record()

    with closing(new_record()):
        assert [records.find_job(word).number for word in ("a.ipynb", "./b.ipynb", "1", None)] == [3, 2, 1, 3]


def test_old_records_are_deleted_unless_their_jobs_are_running(monkeypatch):
    monkeypatch.setattr(records, "MOST_KEPT", 2)
    with closing(new_record("long")):
        for _ in range(4):
            new_record().close()

        assert [job.number for job in records.all_jobs()] == [1, 4, 5]


def test_damaged_and_later_records_do_not_hide_the_others(capsys):
    for content in ("{", '{"format": 2, "status": 7}', None):
        with closing(new_record()) as record:
            record.update(status=Status.DONE, progress="\x1b[2Jall\ndone")
        if content:
            (record.folder / "job.json").write_text(content)
    (records.jobs_folder() / "notes.txt").touch()

    assert main(["jobs"]) == 0
    _, damaged, later, done = capsys.readouterr().out.splitlines()
    assert "its record is damaged" in damaged
    assert "format 2. Upgrade" in later
    assert "a.ipynb (with TOKEN)  done" in done
    assert "\x1b" not in done
    assert main(["jobs", "watch", "1"]) == 1
    assert main(["jobs", "cancel", "9"]) == 2


def test_a_record_of_format_1_opens_with_its_graph_and_its_log(capsys):
    shutil.copytree(ROOT / "tests/stored/fixtures/jobs-1", records.jobs_folder())

    assert main(["jobs", "watch", "1"]) == 1
    shown = capsys.readouterr().out
    assert "killed: cell 2 of 2" in shown
    assert "1 done, 1 cancelled" in shown
    assert main(["jobs", "log"]) == 0
    assert "started analysis.ipynb as job 1" in capsys.readouterr().out
