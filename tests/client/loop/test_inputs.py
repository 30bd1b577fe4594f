"""Any iterable is an input of `map`, and each call gets its item as it was when the iterable yielded it."""

import importlib
import io
import itertools
from types import SimpleNamespace

import pytest
from tqdm import tqdm

from mpreg_lab import LocalCluster, Step, Workflow, WorkflowError
from mpreg_lab.cli import main
from mpreg_lab.engine.calling import usage
from mpreg_lab.values.copies.differences import CopyWarning
from mpreg_lab.workflow.steps import limits


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2) as cluster:
        yield cluster


def reused(count):
    buffer = [0]
    for number in range(count):
        buffer[0] = number
        yield buffer


class Loader:
    def __iter__(self):
        return reused(40)


class LoaderWithLength(Loader):
    def __len__(self):
        return 40


class StreamingLoader(Loader):
    def __len__(self):
        raise TypeError("this data set has no length")


class ListOfWindows(list):
    def __iter__(self):
        return reused(40)


class Indexed:
    def __init__(self):
        self.buffer = [0]

    def __len__(self):
        return 40

    def __getitem__(self, position):
        self.buffer[0] = range(40)[position]
        return self.buffer


INPUTS = {
    "tqdm": lambda: tqdm(reused(40), disable=True),
    "tqdm with a total that is too low": lambda: tqdm(reused(40), total=7, disable=True),
    "tqdm around a loader": lambda: tqdm(LoaderWithLength(), disable=True),
    **{kind.__name__: kind for kind in (Loader, LoaderWithLength, StreamingLoader, ListOfWindows, Indexed)},
}


@pytest.mark.parametrize("sizes", [{}, {"chunksize": 7}, {"buffersize": 3}], ids=str)
def test_an_iterable_may_reuse_its_buffer_and_need_not_have_a_length(cluster, sizes):
    tolerant = cluster.options(on_error=None, max_failures=0.5)
    for name, make in INPUTS.items():
        assert list(cluster.map(sum, make(), **sizes)) == list(range(40)), name
        assert list(tolerant.map(sum, make(), range(50), **sizes)) == list(range(0, 80, 2)), name


def test_an_endless_iterable_is_refused_whatever_length_it_claims(cluster, monkeypatch):
    monkeypatch.setattr(limits, "MAX_MAPPED", 30)
    monkeypatch.setattr(limits, "MAX_STEPS", 30)

    for total in (None, 5):
        with pytest.raises(WorkflowError, match="more than 30 calls"):
            cluster.map(abs, tqdm(itertools.count(), total=total, disable=True))
        with pytest.raises(WorkflowError, match="more than 30 steps"):
            Workflow(tqdm((Step(f"s{i}", "echo") for i in itertools.count()), total=total, disable=True))
    assert list(cluster.map(abs, iter(range(30)))) == list(range(30))
    assert list(cluster.map(abs, range(31))) == list(range(31))


def blocks_in_one_view():
    file = io.BytesIO(b"aabbc")
    view = memoryview(bytearray(2))
    while count := file.readinto(view):
        yield view[:count]


def test_node_processes_get_the_content_that_a_view_had_when_it_was_yielded():
    expected = [b"aa", b"bb", b"c"]
    with LocalCluster(1, processes=True) as cluster:
        for sizes in ({}, {"chunksize": 2}, {"buffersize": 3}):
            assert list(cluster.map(bytes, blocks_in_one_view(), **sizes)) == expected
            records = (SimpleNamespace(parts=[view]) for view in blocks_in_one_view())
            assert list(cluster.map(lambda record: bytes(record.parts[0]), records, **sizes)) == expected


def test_a_program_that_has_run_the_node_command_is_not_watched_like_a_node():
    lock_of_imports = importlib._bootstrap._ModuleLockManager

    assert main(["node", "--join", "an address without a scheme"]) != 0

    # A seed in a later import would otherwise get the warning that each node repeats its draws.
    assert importlib._bootstrap._ModuleLockManager is lock_of_imports
    assert not usage.has_own_process()


@pytest.mark.parametrize("was_node", [False, True])
def test_steps_on_threads_write_through_a_view_and_are_told_that_they_share_it(cluster, was_node):
    if was_node:
        assert main(["node", "--join", "an address without a scheme"]) != 0

    def fill(view):
        view[0] = 7

    memory = bytearray(3)
    with pytest.warns(CopyWarning, match="memoryview cannot be copied"):
        list(cluster.map(fill, (memoryview(memory)[i:] for i in range(3))))

    assert list(memory) == [7, 7, 7]
