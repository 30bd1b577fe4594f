"""A test fails if a task, a callback or a call has failed, and it has not looked."""

import re

import pytest

from tests.testing.test_leaks import run

TESTS = """
import asyncio
from concurrent.futures import wait
import pytest

kept = []

def fail(text="planted"):
    raise KeyError(text)

async def fail_soon():
    fail()

async def test_bad_task(no_leaks):
    kept.append(asyncio.create_task(fail_soon(), name="forgotten"))
    await asyncio.wait(kept[-1:])

async def test_bad_callback(no_leaks):
    asyncio.get_running_loop().call_soon(fail)
    await asyncio.sleep(0)

async def test_bad_call_in_a_task(single_server, client_factory):
    single_server.register_command("fail", fail)
    client = await client_factory(single_server)
    await asyncio.wait([asyncio.create_task(client.call("fail"))])

def test_bad_future(lab_cluster):
    wait([lab_cluster.submit(fail)])

async def test_bad_future_with_options(lab_cluster):
    wait([lab_cluster.options(retries=1).submit(fail)])

async def test_good_tasks(no_leaks):
    with pytest.raises(KeyError):
        await asyncio.create_task(fail_soon())
    await asyncio.gather(fail_soon(), fail_soon(), return_exceptions=True)
    with pytest.raises(KeyError):
        await asyncio.gather(fail_soon(), fail_soon())
    with pytest.raises(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail_soon())
    asyncio.create_task(asyncio.Event().wait()).cancel()

async def test_good_futures(lab_cluster):
    assert isinstance(lab_cluster.submit(fail, "asked").exception(), KeyError)
    with pytest.raises(KeyError):
        lab_cluster.submit(str, lab_cluster.submit(fail, "input")).result()
    with pytest.raises(KeyError):
        list(lab_cluster.map(fail, "abc"))
    with pytest.raises(KeyError):
        await asyncio.wrap_future(lab_cluster.submit(fail, "awaited"))
    with pytest.raises(KeyError), lab_cluster.open_run():
        lab_cluster.submit(fail, "in a run")
    assert lab_cluster.options(on_error=1).submit(fail, "replaced").result() == 1

@pytest.mark.mpreg_leaks("off")
def test_good_with_a_marker(lab_cluster):
    wait([lab_cluster.submit(fail)])
"""


@pytest.mark.slow
def test_only_errors_that_nobody_has_seen_fail_a_test(tmp_path):
    outcome = run(tmp_path, TESTS)

    assert outcome.counts == {"passed": 3, "failed": 5}, outcome.text
    assert set(re.findall(r"^FAILED \S+::test_(bad|good)", outcome.text, re.MULTILINE)) == {"bad"}
    for line in ("task 'forgotten' has failed", "a callback has failed", "a submitted call has failed", "'planted'"):
        assert line in outcome.text, line
