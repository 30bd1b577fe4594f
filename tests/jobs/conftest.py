import os

import pytest

from mpreg_lab.jobs import control, records
from tests.support.environments import ROOT


@pytest.fixture(autouse=True)
def _own_jobs(tmp_path, monkeypatch):
    """Give a test a working directory and records of its own, and leave none of its jobs running."""
    folder = tmp_path / "work"
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.delenv("MPREG_STORE", raising=False)
    yield
    for job in records.all_jobs():
        if job.is_running and job.pid != os.getpid():
            control.kill(job)
