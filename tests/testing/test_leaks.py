"""Tests that leak resources fail, and the message names the leak."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.testing.projects import OURS, Outcome, run_pytest

LEAKING = """
import asyncio, socket, threading
import pytest
from mpreg_lab import AsyncClient, Client, LocalCluster
from mpreg_lab.testing import Server, ServerClient

kept = []

async def test_task(no_leaks):
    kept.append(asyncio.create_task(asyncio.Event().wait(), name="lost"))

def test_thread(no_leaks):
    threading.Thread(target=threading.Event().wait, name="stray", daemon=True).start()

def test_socket(no_leaks):
    kept.append(socket.create_server(("127.0.0.1", 0)))

async def test_connection(single_server):
    kept.append(await asyncio.open_connection("127.0.0.1", single_server.settings.port))

async def test_client(single_server):
    await ServerClient(single_server).connect()

def test_server(no_leaks):
    Server().start()

def test_cluster(no_leaks):
    kept.append(LocalCluster(1, name="left"))

def test_blocking_client(single_server):
    kept.append(Client(single_server.url))
    kept[-1].call("echo", 1)

async def test_async_client(single_server):
    kept.append(AsyncClient(single_server.url))
    await kept[-1].connect()

async def test_that_fails_too(no_leaks):
    kept.append(asyncio.create_task(asyncio.Event().wait(), name="lost too"))
    raise AssertionError("its own error")
"""


def run(folder: Path, tests: str, ini: str = "", *arguments: str) -> Outcome:
    head = "[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\n"
    (folder / "pytest.ini").write_text(head + ini)
    (folder / "test_it.py").write_text(tests)
    # Python and pytest would report the same leaks again at the end.
    unclosed = ("-Wignore::ResourceWarning", "-Wignore::pytest.PytestUnraisableExceptionWarning")
    return run_pytest(folder, *unclosed, *arguments)


@pytest.mark.slow
def test_messages_name_the_leaked_resources(tmp_path: Path):
    outcome = run(tmp_path, LEAKING)

    assert outcome.counts == {"passed": 9, "failed": 1, "error": 10}, outcome.text
    for line in (
        "task 'lost' (Event.wait) has not ended at ",
        "thread 'stray' runs: ",
        "socket tcp 127.0.0.1:",
        " -> 127.0.0.1:",
        "client of ws://127.0.0.1:",
        "running) was never stopped: await server.stop(), or append it to test_context.servers",
        "cluster 'left' was never stopped",
        "- a Client is connected: client.close()",
        "- AsyncClient of ws://127.0.0.1:",
        "AssertionError: its own error",
        "task 'lost too'",
        '@pytest.mark.mpreg_leaks("off")',
    ):
        assert line in outcome.text, line


@pytest.mark.weekly
@pytest.mark.slow
def test_a_leak_can_be_a_warning(tmp_path: Path):
    outcome = run(tmp_path, LEAKING, "mpreg_leaks = warn\n", "-W", "default::mpreg_lab.testing.LeakWarning")

    assert outcome.counts == {"passed": 9, "failed": 1, "warnings": 10}, outcome.text
    assert "LeakWarning: test_it.py::test_thread: the test leaked:" in outcome.text


@pytest.mark.weekly
@pytest.mark.slow
def test_the_check_can_be_disabled(tmp_path: Path):
    (tmp_path / "off").mkdir()
    (tmp_path / "marked").mkdir()

    assert run(tmp_path / "off", LEAKING, "mpreg_leaks = off\n").counts == {"passed": 9, "failed": 1}
    marked = LEAKING.replace("kept = []", "kept = []\npytestmark = pytest.mark.mpreg_leaks('off')")
    assert run(tmp_path / "marked", marked).counts == {"passed": 9, "failed": 1}


@pytest.mark.slow
def test_an_unknown_level_is_rejected(tmp_path: Path):
    outcome = run(tmp_path, "", "mpreg_leaks = loud\n")

    assert "mpreg_leaks must be 'error', 'warn' or 'off', not 'loud'" in outcome.text


LOOPS = """
from mpreg_lab import parallel_map, running_clusters

def test_the_first_loop(no_leaks):
    assert parallel_map(abs, [-1]) == [1]

def test_a_loop_without_the_fixture():
    assert running_clusters() == ()
    assert parallel_map(abs, [-1]) == [1]

def test_a_loop_on_the_cluster_of_an_earlier_test(no_leaks):
    assert parallel_map(lambda x: -x, range(100))[-1] == -99
"""


@pytest.mark.weekly
@pytest.mark.slow
def test_the_cluster_of_parallel_map_is_no_leak(tmp_path: Path):
    outcome = run(tmp_path, LOOPS)

    assert outcome.counts == {"passed": 3}, outcome.text


INNOCENT = """
import asyncio, threading
import pytest
from concurrent.futures import ThreadPoolExecutor
from mpreg_lab.testing import Server, ServerClient, ServerSettings

@pytest.fixture(scope="session")
def pool():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        yield pool

async def test_a_task_that_is_cancelled_and_not_awaited(no_leaks):
    task = asyncio.create_task(asyncio.Event().wait())
    await asyncio.sleep(0)
    task.cancel()

@pytest.mark.parametrize("told", ["shutdown", "cancel"])
async def test_a_server_that_was_told_to_end_and_is_not_awaited(no_leaks, told):
    server = Server()
    task = asyncio.create_task(server.server())
    await server.ready()
    server.shutdown() if told == "shutdown" else task.cancel()

async def test_the_threads_of_the_loop(no_leaks):
    await asyncio.to_thread(int)

def test_a_thread_that_ends(no_leaks):
    threading.Thread(target=int).start()

async def test_what_the_context_owns(test_context):
    test_context.tasks.append(asyncio.create_task(asyncio.Event().wait()))
    test_context.servers.append(await Server().__aenter__())
    test_context.clients.append(await ServerClient(await test_context.serve()).connect())

async def test_a_socket_that_is_closed(single_server):
    _, writer = await asyncio.open_connection("127.0.0.1", single_server.settings.port)
    writer.close()

@pytest.fixture(scope="module")
def trainer():
    with Server() as server:
        yield server

async def test_the_threads_and_links_of_a_wider_server(trainer, no_leaks):
    with Server(ServerSettings(peers=[trainer.url])):
        async with ServerClient(trainer) as client:
            await client.call("echo", 1)

def test_a_thread_of_the_session(pool, no_leaks):
    pool.submit(int).result()
"""


@pytest.mark.slow
def test_resources_that_end_by_themselves_or_belong_to_a_fixture_are_not_leaks(tmp_path: Path):
    outcome = run(tmp_path, INNOCENT)

    assert outcome.counts == {"passed": 9}, outcome.text


GIVEN_UP = """
import asyncio, os, subprocess, sys, threading
import pytest
from mpreg_lab import LocalCluster

began, over = threading.Event(), threading.Event()

def hang():
    began.set()
    over.wait()

def hang_in_loop():
    asyncio.run(asyncio.to_thread(hang))

def hang_in_program():
    began.set()
    subprocess.run([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=pipe)

def leak():
    threading.Thread(target=over.wait, name="of the user").start()
    hang()

pipe, other_end = os.pipe()

async def test_timeout(single_server, client_factory):
    single_server.register_command("hang", hang, [])
    client = await client_factory(single_server.settings.port)
    with pytest.raises(TimeoutError):
        await client.call("hang", timeout=0.2)

@pytest.mark.parametrize("function", [hang, hang_in_loop, hang_in_program, leak])
def test_cancel(no_leaks, function):
    began.clear()
    with LocalCluster(1) as cluster:
        future = cluster.submit(function)
        began.wait()
        assert future.cancel()

def test_end():
    over.set()
    os.close(other_end)
"""


@pytest.mark.slow
def test_a_call_that_was_given_up_is_no_leak_but_a_thread_that_it_starts_is(tmp_path: Path):
    outcome = run(tmp_path, GIVEN_UP)

    assert outcome.counts == {"passed": 6, "error": 1}, outcome.text
    assert "thread 'of the user' runs" in outcome.text
    assert "thread 'mpreg" not in outcome.text


WITH_LIBRARIES = """
import threading
from concurrent.futures import ThreadPoolExecutor

def test_tqdm(no_leaks):
    from tqdm import tqdm
    assert sum(tqdm(range(3))) == 3

def test_joblib(no_leaks):
    from joblib import Parallel, delayed
    assert Parallel(2)(delayed(abs)(x) for x in (-1, -2)) == [1, 2]

def test_dask(no_leaks):
    import dask
    assert dask.delayed(abs)(-1).compute() == 1

def test_dask_cluster(no_leaks):
    from mpreg_lab import DaskCluster
    with DaskCluster(1) as cluster:
        assert cluster.submit(abs, -1).result() == 1

def test_template(no_leaks, monkeypatch):
    from IPython.core.interactiveshell import InteractiveShell
    monkeypatch.setenv("MPREG_PREPARE", "on")
    InteractiveShell.instance().run_cell("%load_ext mpreg_lab").raise_error()

over = threading.Event()

def test_busy_pool(no_leaks):
    ThreadPoolExecutor(1, "busy").submit(lambda: over.wait())

def test_end():
    over.set()
"""


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.dask
def test_the_template_and_the_threads_of_libraries_are_no_leaks_unless_they_run_code_of_the_test(tmp_path: Path):
    outcome = run(tmp_path, WITH_LIBRARIES)

    assert outcome.counts == {"passed": 7, "error": 1}, outcome.text
    assert "thread 'busy_0' runs" in outcome.text


INTERRUPTED = """
import threading
from mpreg_lab import Step, Workflow

async def test_it(lab_cluster, recorder):
    def hang():
        threading.Event().wait()

    lab_cluster.register(recorder.wrap(hang))
    lab_cluster.submit(Workflow([Step("a", "hang")]))
    await recorder.started("hang")
    raise KeyboardInterrupt
"""


@pytest.mark.weekly
@pytest.mark.slow
def test_leaks_are_not_reported_after_an_interrupt(tmp_path: Path):
    outcome = run(tmp_path, INTERRUPTED)

    assert "!! KeyboardInterrupt !!" in outcome.text
    assert "leaked" not in outcome.text


STUCK = """
import asyncio
import pytest

async def never():
    await asyncio.Event().wait()

@pytest.mark.timeout(5, func_only=True)
async def test_stuck(single_server, test_context):
    test_context.spawn(fail("unnoticed"))
    with pytest.raises(KeyError):
        await test_context.spawn(fail("expected"))
    await never()

async def fail(word):
    raise KeyError(word.upper())
"""


@pytest.mark.slow
def test_after_a_timeout_the_report_shows_where_the_test_waits_and_which_task_has_died(tmp_path: Path):
    head = "[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\n"
    (tmp_path / "pytest.ini").write_text(head)
    (tmp_path / "test_it.py").write_text(STUCK)

    outcome = run_pytest(tmp_path, plugins=(OURS, "pytest_asyncio.plugin", "pytest_timeout"))

    assert outcome.counts == {"failed": 1}, outcome.text
    assert "Timeout (>5.0s)" in outcome.text
    assert f"the test awaits at {tmp_path / 'test_it.py'}:6, in never" in outcome.text
    assert ("KeyError: 'UNNOTICED'" in outcome.text, "KeyError: 'EXPECTED'" in outcome.text) == (True, False)
