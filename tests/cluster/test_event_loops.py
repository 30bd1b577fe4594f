"""Steps have an event loop, and clusters work under the policy of uvloop."""

import asyncio
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from mpreg_lab import LocalCluster


def wait_for(value):
    return asyncio.get_event_loop().run_until_complete(asyncio.sleep(0, value))


@pytest.mark.parametrize("processes", [False, True])
def test_a_step_has_a_loop_whatever_earlier_steps_have_done_to_theirs(processes):
    with LocalCluster(1, slots=1, processes=processes) as cluster:
        assert list(cluster.map(wait_for, range(50))) == list(range(50))
        for harm in (lambda: asyncio.run(asyncio.sleep(0)), lambda: asyncio.get_event_loop().close()):
            cluster.submit(harm).result()
            assert cluster.submit(wait_for, 7).result() == 7


def test_each_item_of_a_batch_can_close_its_loop():
    def wait_and_close(value):
        with closing(asyncio.get_event_loop()):
            return wait_for(value)

    with LocalCluster(1, slots=1) as cluster:
        assert list(cluster.map(wait_and_close, range(300))) == list(range(300))


def test_a_loop_that_a_step_has_set_stays():
    def set_own():
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        return id(loop)

    def close_current():
        loop = asyncio.get_event_loop()
        loop.close()
        return id(loop)

    with LocalCluster(1, slots=1, processes=True) as cluster:
        assert cluster.submit(set_own).result() == cluster.submit(close_current).result()


def test_a_step_can_run_its_loop_on_another_thread():
    def ask(value):
        loop = asyncio.get_event_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        answer = asyncio.run_coroutine_threadsafe(asyncio.sleep(0, value), loop).result(30)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
        return answer

    with LocalCluster(1, slots=1) as cluster:
        assert [cluster.submit(ask, value).result() for value in range(100)] == list(range(100))


WITH_UVLOOP = """
import asyncio, sys, uvloop
from mpreg_lab import AsyncClient, LocalCluster

asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())

async def program():
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", "print(6); exit(3)", stdout=-1)
    printed, _ = await process.communicate()
    return int(printed), process.returncode

async def test_fixtures(cluster_2_servers, client_factory):
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)
    client = await client_factory(cluster_2_servers[0])
    assert await client.call("echo", 1) == 1
    async with AsyncClient(cluster_2_servers[1].url) as other:
        assert await other.call("echo", 2) == 2

def test_processes():
    with LocalCluster(1, processes=True) as cluster:
        assert list(cluster.map(abs, [-1, -2])) == [1, 2]

def test_programs_of_steps(lab_cluster):
    assert lab_cluster.submit(program).result() == (6, 3)
    assert lab_cluster.submit(lambda: asyncio.get_event_loop().run_until_complete(program())).result() == (6, 3)
"""


@pytest.mark.weekly
def test_clusters_and_fixtures_work_under_the_policy_of_uvloop(tmp_path):
    (tmp_path / "test_fast_loop.py").write_text(WITH_UVLOOP)
    command = [sys.executable, "-m", "pytest", "-q", "--asyncio-mode=auto", "--timeout=60"]

    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stdout
    assert "3 passed" in ran.stdout
