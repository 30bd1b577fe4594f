"""Each client makes a blocking or an awaited call with resources and a timeout."""

import asyncio
import inspect
import threading

import pytest

from mpreg_lab import AsyncClient, Client, LocalCluster, current_step
from mpreg_lab.errors import ArgumentsError, RoutingError, StepTimeoutError


def where():
    return current_step().node


def keywords(timeout, locs):
    return timeout, locs


began, stopped = threading.Event(), threading.Event()


async def hang():
    began.set()
    try:
        await asyncio.Event().wait()
    finally:
        stopped.set()


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster({"plain": [], "fast": ["gpu"], "large": ["memory"]}) as cluster:
        for function in (where, keywords, hang):
            cluster.register(function)
        yield cluster


@pytest.fixture(params=["cluster.call", "cluster.call_async", "Client.call", "Client.call_async", "AsyncClient.call"])
async def call(request, cluster):
    """A function that takes options, or None, and then the arguments of `call`."""
    kind, verb = request.param.split(".")

    async def call(options, *args, **kwargs):
        caller = client if options is None else client.options(**options)
        result = getattr(caller, verb)(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result

    if kind == "cluster":
        client = cluster
        yield call
    else:
        async with {"Client": Client, "AsyncClient": AsyncClient}[kind](cluster.url) as client:
            yield call


async def test_resources_and_a_timeout_hold(call):
    assert await call({"resources": "gpu", "timeout": 60}, "where") == "fast"
    assert await call({"resources": {"memory"}}, "where") == "large"
    with pytest.raises(RoutingError, match="tpu"):
        await call({"resources": "tpu"}, "where")
    with pytest.raises(StepTimeoutError):
        await call({"timeout": 0.01}, "hang")
    assert await call({"timeout": 0.01, "on_error": "late"}, "hang") == "late"
    with pytest.raises(StepTimeoutError):
        await call({"timeout": 0.01, "on_error": "skip"}, "hang")


async def test_keywords_go_to_the_function_and_an_error_names_the_option(call):
    for options in (None, {"timeout": 60}):
        assert await call(options, "keywords", timeout=0, locs="here") == (0, "here")
    with pytest.raises(ArgumentsError, match=r"no parameter 'locs'.*options\(resources=\.\.\.\)\.call"):
        await call(None, "where", locs={"gpu"})
    with pytest.raises(ArgumentsError, match=r"options\(timeout=\.\.\.\)\.call"):
        await call(None, "where", timeout=1)
    with pytest.raises(TypeError, match="resources="):
        await call({"locs": {"gpu"}}, "where")


def test_the_error_of_a_sent_function_names_the_option(cluster):
    with pytest.raises(TypeError) as raised:
        cluster.submit(lambda: 1, locs={"gpu"}).result()

    assert any("options(resources=...)" in note for note in raised.value.__notes__)


async def test_cancelling_the_task_cancels_the_call(cluster):
    began.clear()
    task = asyncio.create_task(cluster.options(resources="gpu").call_async("hang"))
    assert await asyncio.to_thread(began.wait, 60)
    stopped.clear()

    task.cancel()

    with pytest.raises(asyncio.CancelledError):
        await task
    assert await asyncio.to_thread(stopped.wait, 60)


def test_an_async_client_refuses_the_options_of_loops(cluster):
    with pytest.raises(TypeError, match=r"no option 'n_jobs'.*timeout"):
        AsyncClient(cluster.url).options(n_jobs=2)
