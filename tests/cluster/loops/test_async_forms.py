"""`n_jobs` calls of an async function run at once on a single slot, whatever form the function has."""

import asyncio
import sys
import threading
import traceback
from functools import partial

import pytest

from mpreg_lab import LocalCluster, parallel_map, per_node

from .test_loop_settings import LOOPS

CANCELLED = threading.Event()


@pytest.fixture(scope="module", params=[pytest.param("threads", marks=pytest.mark.weekly), "processes"])
def cluster(request):
    with LocalCluster(1, slots=1, processes=request.param == "processes") as cluster:
        yield cluster


@per_node
def meeting():
    return asyncio.Barrier(5)


async def meet(item, factor=1):
    await asyncio.wait_for(meeting().wait(), 30)
    return item * factor


class Service:
    async def ask(self, item):
        return await meet(item)


@pytest.mark.parametrize("loop", ["map", "buffer", "submit"])
def test_n_jobs_calls_meet_on_one_event_loop(cluster, loop):
    for function in (meet, partial(meet, factor=1), Service().ask):
        assert LOOPS[loop](cluster.options(n_jobs=5), function, range(40)) == list(range(40)), function


def test_output_and_files_belong_to_their_call(cluster, tmp_path, capsys):
    async def read(path):
        sys.stdout.write("reading\n")
        return path.read_text()

    file = tmp_path / "text"
    for text in ("one", "one", "another"):
        file.write_text(text)
        assert list(cluster.options(n_jobs=2, cache=True).map(read, [file])) == [text]
    assert capsys.readouterr().out == "reading\n" * 2


def test_an_exception_has_no_frames_of_the_node(cluster):
    async def invert(number):
        return 1 / number

    with pytest.raises(ZeroDivisionError) as raised:
        list(cluster.options(n_jobs=2).map(invert, [0]))

    assert {frame.filename for frame in traceback.extract_tb(raised.tb)} == {__file__}


def test_a_timeout_cancels_the_coroutine(cluster):
    async def hang(_):
        try:
            await asyncio.Event().wait()
        finally:
            CANCELLED.set()

    CANCELLED.clear()

    assert parallel_map(hang, [1], threads=True, timeout=1, on_error=None) == [None]
    assert CANCELLED.wait(30)
