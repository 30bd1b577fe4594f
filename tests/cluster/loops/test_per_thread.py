"""Connections and clients that belong to one thread or event loop."""

import asyncio
import queue
import sqlite3
import threading
import warnings

import pytest

from mpreg_lab import LocalCluster, per_thread
from mpreg_lab.errors import FunctionError

events = queue.SimpleQueue()


@per_thread
def database():
    connection = sqlite3.connect(":memory:")
    events.put("opened")
    yield connection
    connection.close()  # It raises an error on any other thread.
    events.put("closed")


def square(number):
    return database().execute("select ? * ?", (number, number)).fetchone()[0]


def taken():
    return [events.get() for _ in range(events.qsize())]


@pytest.fixture(autouse=True)
def no_events():
    taken()


@pytest.mark.parametrize("threads", [4, 24])
def test_each_thread_has_one_connection_and_closes_it_when_it_ends(threads, capsys):
    meeting = threading.Barrier(threads)

    def query(number):
        if number < threads:
            meeting.wait(30)
        return square(number), threading.current_thread().name, id(database())

    with LocalCluster(1) as cluster:
        rows = list(cluster.options(threads=True, n_jobs=threads).map(query, range(100)))

    assert [row[0] for row in rows] == [number**2 for number in range(100)]
    count = len({row[1] for row in rows})
    assert len({row[1:] for row in rows}) == count >= threads
    assert sorted(events.get(timeout=30) for _ in range(2 * count)) == ["closed"] * count + ["opened"] * count
    assert capsys.readouterr().err == ""


def test_clear_per_node_lets_each_thread_close_its_connection():
    with LocalCluster(1) as cluster:
        list(cluster.options(threads=True, n_jobs=4).map(square, range(40)))
        opened = taken()

        cluster.clear_per_node(database)

        assert [events.get(timeout=30) for _ in opened] == ["closed"] * len(opened)
        assert list(cluster.options(threads=True, cache=True).map(square, [3])) == [9]
        assert taken() == ["opened"]
    assert events.get(timeout=30) == "closed"


def test_it_works_on_processes():
    @per_thread
    def connection():
        return sqlite3.connect(":memory:")

    with LocalCluster(1, processes=True, slots=3) as cluster:
        found = cluster.map(lambda number: connection().execute("select ?", (number,)).fetchone(), range(20))
        assert list(found) == [(number,) for number in range(20)]


def test_an_async_function_is_refused():
    with pytest.raises(FunctionError, match="per_node"):
        per_thread(asyncio.sleep)


def of_another_thread():
    connection = sqlite3.connect(":memory:")

    def query(_):
        try:
            return connection.execute("select 1").fetchone()
        except sqlite3.Error as error:
            raise LookupError from error

    return query, connection.close, "per_thread"


def of_another_loop():
    loop = asyncio.new_event_loop()

    async def ask(_):
        await loop.create_future()

    return ask, loop.close, "per_node"


@pytest.mark.parametrize("make", [of_another_thread, of_another_loop])
def test_the_error_names_the_remedy_and_on_error_does_not_hide_it(make):
    function, close, remedy = make()
    warned = queue.SimpleQueue()
    with LocalCluster(1) as cluster, warnings.catch_warnings(action="always"):
        warnings.showwarning = lambda message, *_: warned.put(str(message))
        loop = cluster.options(threads=True, n_jobs=1)

        with pytest.raises((LookupError, RuntimeError), match=remedy):
            list(loop.map(function, range(3)))
        assert list(loop.options(on_error=None).map(lambda number: 1 / number, [0])) == [None]
        assert warned.empty(), warned.get()
        assert list(loop.options(on_error=None, retries=1).map(function, range(3))) == [None] * 3

        assert remedy in warned.get(timeout=30)
        assert warned.empty()
    close()
