"""Each call of `map` sees its item, the variables and the files as they are in its turn, or the loop raises."""

import threading

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.errors import RunError
from tests.support.lazy_items import COPIED, IN_TURN, defined, in_plain_python


@pytest.fixture(scope="module", params=["threads", "processes"])
def cluster(request):
    with LocalCluster(2, processes=request.param == "processes") as cluster:
        yield cluster


@pytest.mark.parametrize("buffersize", [None, 3])
@pytest.mark.parametrize(("source", "function"), [*COPIED.items(), *IN_TURN.items()])
def test_each_item_has_the_state_of_its_turn(cluster, source, function, buffersize, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    expected, names = in_plain_python(source, function), defined()

    assert list(cluster.map(names[function], names[source](), buffersize=buffersize)) == expected


def test_chunks_of_one_iterator_raise(cluster):
    names = defined()

    with pytest.raises(RunError, match="batched"):
        list(cluster.map(names["members"], names["chunks"]()))


def test_a_hidden_change_at_a_later_item_raises(cluster):
    names = defined()
    exec("def late():\n    for n in range(6):\n        yield n > 3 and box.advance()", names)

    with pytest.raises(RunError, match="changes 'box'"):
        list(cluster.map(names["with_box"], names["late"]()))


def test_no_item_is_read_after_a_failure_in_turn(cluster):
    names = defined()
    exec("def failing(item): return 1 / (settings['rate'] - 2)", names)

    with pytest.raises(ZeroDivisionError):
        list(cluster.map(names["failing"], names["rates"]()))
    assert names["settings"] == {"rate": 2}


def test_a_generator_that_only_reads_the_same_variable_has_parallel_calls():
    names = defined() | {"all_three": threading.Barrier(3, timeout=30)}
    exec("def meeting(batch): return all_three.wait() * 0 + len(sizes)", names)

    with LocalCluster(3) as cluster:
        assert list(cluster.map(names["meeting"], names["batches"]())) == [3, 3, 3]
