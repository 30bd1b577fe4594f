"""Differences from plain Python that come from the state of a process cause warnings."""

import os
import time

import pytest

from mpreg_lab import LocalCluster


@pytest.fixture(scope="module")
def processes():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture(params=["threads", "processes"])
def cluster(request):
    if request.param == "processes":
        yield request.getfixturevalue("processes")
    else:
        with LocalCluster(1) as cluster:
            yield cluster


def test_a_change_of_directory_or_environment_while_calls_wait(cluster, tmp_path, monkeypatch):
    def region(go):
        while not go.exists():
            time.sleep(0.005)
        return os.environ.get("REGION")

    go = tmp_path / "go"
    calls = [cluster.submit(region, go)]
    try:
        monkeypatch.setenv("UNRELATED", "1")
        calls.append(cluster.submit(region, go))
        monkeypatch.setenv("REGION", "north")
        with pytest.warns(RuntimeWarning, match="variable 'REGION' has changed, but earlier calls of region"):
            calls.append(cluster.submit(region, go))
        monkeypatch.chdir(tmp_path)
        with pytest.warns(RuntimeWarning, match="the working directory has changed"):
            calls.append(cluster.submit(region, go))
    finally:
        go.touch()

    assert [call.result() for call in calls][-1] == "north"


def test_hash_and_subclasses_in_another_process(processes, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)

    with pytest.warns(UserWarning, match=r"uses hash\(\)"):
        assert processes.submit(lambda text: hash(text) % 4, "ana").result() in range(4)
    with pytest.warns(UserWarning, match=r"uses __subclasses__\(\)"):
        assert processes.submit(lambda: bool in int.__subclasses__()).result()
    assert processes.submit(lambda text, hash=len: hash(text), "ana").result() == 3
