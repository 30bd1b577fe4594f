"""The exception of a loop shows its item, leads to a debugger, and has the results so far."""

import gc
import pickle
import sys
import threading
import weakref
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

import mpreg_lab
from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.client.loop.mapping import MapLoop
from mpreg_lab.errors import DebugError
from mpreg_lab.notebook import NotebookFrontend
from tests.support.waiting import until

HELD = threading.Event()


def invert(number):
    doubled = 2 * number
    return 12 // doubled


def fail(*_):
    raise KeyError("no")


@pytest.fixture
def cluster():
    with LocalCluster(2) as cluster:
        yield cluster


def fan_out(cluster, items):
    cluster.register(invert)
    cluster.run(parse_workflow("found = [invert(item) for item in items]", {"items": items}).workflow)


ENTRANCES = {
    "parallel_map": lambda _, items: mpreg_lab.parallel_map(invert, items),
    "map": lambda cluster, items: list(cluster.map(invert, items)),
    "apply": lambda cluster, items: cluster.apply(pd.Series(items), invert),
    "submit": lambda cluster, items: [cluster.submit(invert, item).result() for item in items],
    "fan_out": fan_out,
}


def failure(function, *args, **kwargs):
    with pytest.raises((ZeroDivisionError, KeyError)) as raised:
        function(*args, **kwargs)
    return raised.value


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_the_debugger_has_the_variables_of_the_item(cluster, monkeypatch, entrance):
    seen = []

    def interaction(_, frames):
        seen.append(dict(frames.tb_frame.f_locals))

    debugger = SimpleNamespace(get_stack=None, reset=lambda: None, interaction=interaction)
    monkeypatch.setattr(NotebookFrontend, "debugger", lambda _: debugger)
    monkeypatch.setattr(sys, "last_value", failure(ENTRANCES[entrance], cluster, [1, 2, 0, 3]), raising=False)

    mpreg_lab.debug()

    assert seen == [{"number": 0, "doubled": 0}]


@pytest.mark.parametrize(
    ("item", "text"),
    [
        ({"count": 0}, "{'count': 0}"),
        (np.array([4, 5]), "ndarray of 2: [4, 5]"),
        (pd.Series({"shop": "a", "sold": 3}), "Series of 2: {'shop': 'a', 'sold': 3}"),
    ],
)
def test_the_error_shows_the_item(cluster, item, text):
    assert f"the item: {text}" in failure(mpreg_lab.parallel_map, fail, [item]).__notes__


def test_a_long_item_is_shown_in_short(cluster):
    error = failure(mpreg_lab.parallel_map, fail, [["word" * 100] * 1000])

    assert max(map(len, error.__notes__)) < 250


def test_the_exception_can_be_pickled_with_the_text_of_its_notes(cluster):
    error = failure(mpreg_lab.parallel_map, invert, [1, 0])

    copy = pickle.loads(pickle.dumps(error))

    assert copy.__notes__ == error.__notes__
    assert set(map(type, copy.__notes__)) == {str}


@pytest.mark.parametrize("function", [mpreg_lab.debug, mpreg_lab.results_so_far])
def test_another_exception_is_refused(function):
    with pytest.raises(DebugError, match="this ValueError was raised by other code"):
        function(ValueError())


@pytest.mark.parametrize("entrance", ["parallel_map", "map"])
def test_the_results_before_a_failed_item_can_be_had(cluster, entrance):
    error = failure(ENTRANCES[entrance], cluster, [1, 2, 3, 0])

    assert mpreg_lab.results_so_far(error) == {0: 6, 1: 3, 2: 2}


def test_the_results_of_apply_have_their_labels(cluster):
    error = failure(cluster.apply, pd.Series({"a": 1, "b": 2, "c": 0}), invert)

    pd.testing.assert_series_equal(mpreg_lab.results_so_far(error), pd.Series({"a": 6, "b": 3}))


def test_large_results_can_be_had(cluster):
    error = failure(mpreg_lab.parallel_map, lambda size: np.ones(size) * invert(size), [500_000, 400_000, 0])

    assert {position: len(each) for position, each in mpreg_lab.results_so_far(error).items()} == {
        0: 500_000,
        1: 400_000,
    }


@pytest.mark.parametrize("kind", [KeyError, KeyboardInterrupt])
def test_results_after_the_awaited_item_can_be_had(cluster, monkeypatch, kind):
    def end_wait(mapping, run, key):
        done = threading.Event()
        run.queue.listen(2, lambda _: done.set())
        assert run.queue.has_ended(2) or done.wait(30)
        raise kind

    def work(item):
        return item or HELD.wait(30)

    HELD.clear()
    monkeypatch.setattr(MapLoop, "_wait", end_wait)
    try:
        with pytest.raises(kind) as raised:
            mpreg_lab.parallel_map(work, [0, 5, 7])
        found = mpreg_lab.results_so_far(raised.value)
    finally:
        HELD.set()

    assert found[2] == 7
    assert 0 not in found


@pytest.mark.parametrize(
    ("entrance", "advice"),
    [("parallel_map", "parallel_map(..., "), ("map", ": map(..., "), ("apply", ".apply(...)")],
)
def test_the_advice_is_in_the_words_of_the_entrance(cluster, entrance, advice):
    (note,) = [note for note in failure(ENTRANCES[entrance], cluster, [1, 0]).__notes__ if "on_error" in note]

    assert advice in note


@pytest.mark.parametrize(
    "loop",
    [
        lambda: mpreg_lab.parallel_map(int, ["x"]),
        lambda: mpreg_lab.apply(pd.Series(["x"]), int),
        lambda: mpreg_lab.apply(pd.DataFrame({"a": [1]}), invert, axis=1, n_jobs=2),
    ],
)
def test_an_error_without_frames_of_the_function_shows_none_of_the_package(cluster, loop):
    with pytest.raises((TypeError, ValueError)) as raised:
        loop()

    assert {str(entry.path) for entry in raised.traceback.filter(raised)} == {__file__}


def broken_after(items):
    yield from items
    raise OSError("the file ends here")


def test_the_items_before_an_error_of_their_generator_have_their_results(cluster):
    with pytest.raises(OSError, match="ends here") as caught:
        mpreg_lab.parallel_map(pow, broken_after([1, 2, 3]), range(5))

    assert mpreg_lab.results_so_far(caught.value) == {0: 1, 1: 2, 2: 9}
    assert [each.name for each in caught.traceback if not each.ishidden(caught)][1:] == ["broken_after"]


def test_an_item_that_fails_before_its_generator_does_is_the_error(cluster):
    with pytest.raises(ZeroDivisionError):
        mpreg_lab.parallel_map(invert, broken_after([1, 0]))


def test_map_raises_the_error_of_a_generator_at_once_like_other_executors(cluster):
    with pytest.raises(OSError, match="ends here"):
        cluster.map(invert, broken_after([1]))


@pytest.mark.parametrize("entrance", ["parallel_map", "map", "apply"])
def test_the_hints_work_without_imports_after_other_errors_and_loops(cluster, monkeypatch, entrance):
    seen = []
    debugger = SimpleNamespace(get_stack=None, reset=lambda: None, interaction=lambda _, at: seen.append(at.tb_frame))
    monkeypatch.setattr(NotebookFrontend, "debugger", lambda _: debugger)
    notes = list(map(str, failure(ENTRANCES[entrance], cluster, [1, 2, 0]).__notes__))
    monkeypatch.setattr(sys, "last_value", NameError("a typo"), raising=False)
    mpreg_lab.parallel_map(abs, [1])

    hints = [note.partition(": ")[2] for note in notes if note.endswith("()")]
    for hint in hints:
        exec(hint, {})

    assert len(hints) == 2
    assert [frame.f_locals["number"] for frame in seen] == [0]
    assert dict(mpreg_lab.results_so_far()) == {0: 6, 1: 3}


class Sample:
    def __init__(self, size):
        self.size = size


def measure(sample):
    return invert(sample.size)


def from_iterator(cluster, items):
    results = cluster.map(measure, items)
    return list(results)


FAILING = {
    "parallel_map": lambda _, items: mpreg_lab.parallel_map(measure, items),
    "iterator": from_iterator,
    "buffer": lambda cluster, items: list(cluster.map(measure, items, buffersize=2)),
    "values": lambda cluster, items: cluster.apply(pd.Series(items), measure),
    "rows": lambda cluster, items: cluster.apply(pd.DataFrame({"a": items}), lambda row: measure(row.a), axis=1),
    "on_error": lambda _, items: mpreg_lab.parallel_map(measure, items, on_error=None),
    "return_exceptions": lambda _, items: mpreg_lab.parallel_map(measure, items, return_exceptions=True),
}


@pytest.mark.weekly
@pytest.mark.parametrize("processes", [False, True])
def test_a_failed_loop_is_freed_without_the_garbage_collector(processes):
    with LocalCluster(1, processes=processes) as cluster, ExitStack() as afterwards:
        cluster.apply(pd.Series([1]), abs)
        gc.disable()
        afterwards.callback(gc.enable)
        left = weakref.WeakValueDictionary()
        for name, loop in FAILING.items():
            items = [Sample(1), Sample(0), Sample(2)]
            with suppress(ZeroDivisionError):
                loop(cluster, items)
            left.update({(name, "good"): items[0], (name, "bad"): items[1], (name, "run"): cluster.runs[-1]})
        del items
        mpreg_lab.parallel_map(abs, [1])

        with suppress(AssertionError):  # The next line names what is left.
            until(lambda: not left)
        assert list(left) == []


def test_an_exception_has_its_results_after_its_run_is_gone(cluster):
    error = failure(ENTRANCES["map"], cluster, [1, 2, 0])
    run = weakref.ref(cluster.runs[-1])
    cluster.runs.clear()
    until(lambda: run() is None)

    assert mpreg_lab.results_so_far(error) == {0: 6, 1: 3}
