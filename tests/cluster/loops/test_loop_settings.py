"""The options of a loop as a whole: `n_jobs`, `desc`, `progress` and `star`."""

import itertools
import subprocess
import sys
import threading
import time
import traceback

import pandas as pd
import pytest

import mpreg_lab
from mpreg_lab import LocalCluster
from mpreg_lab.client.calls import progress
from mpreg_lab.node.execution import executor


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, slots=3) as cluster:
        yield cluster


def span(item):
    began = time.monotonic()
    time.sleep(0.04 if item % 97 == 96 else 0.001)  # The slow ones make nodes hand the rest of a batch back.
    return began, time.monotonic()


def most_at_once(spans):
    changes = sorted(change for began, ended in spans for change in ((began, 1), (ended, -1)))
    return max(itertools.accumulate(step for _, step in changes))


LOOPS = {
    "map": lambda executor, function, items: list(executor.map(function, items)),
    "chunks": lambda executor, function, items: list(executor.map(function, items, chunksize=50)),
    "buffer": lambda executor, function, items: list(executor.map(function, items, buffersize=20)),
    "apply": lambda executor, function, items: list(executor.apply(pd.Series(items), function)),
    "submit": lambda executor, function, items: [f.result() for f in [executor.submit(function, i) for i in items]],
}


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(("n_jobs", "most"), [(1, 1), (-5, 2)])
def test_n_jobs_limits_the_calls_at_once(cluster, loop, n_jobs, most):
    spans = LOOPS[loop](cluster.options(n_jobs=n_jobs), span, range(300))

    assert len(spans) == 300
    assert most_at_once(spans) <= most


MEETING = threading.Barrier(4)
GO_ON = threading.Event()


def meet(item):
    return MEETING.wait(30)


def wait_to_go_on(item):
    return GO_ON.wait(30)


def test_n_jobs_calls_do_run_at_once(cluster):
    assert sorted(cluster.options(n_jobs=4).map(meet, range(4))) == [0, 1, 2, 3]


def test_a_loop_at_its_limit_does_not_hold_up_another(cluster):
    limited = cluster.options(n_jobs=1).map(lambda item: wait_to_go_on(item), range(5))

    assert list(cluster.map(lambda item: item, range(200), timeout=20)) == list(range(200))
    GO_ON.set()
    assert list(limited) == [True] * 5


def test_n_jobs_keeps_batches(cluster, monkeypatch):
    sizes = []
    make_batch = executor.make_batch

    def counted(job, calls, *args):
        sizes.append(len(calls))
        make_batch(job, calls, *args)

    monkeypatch.setattr(executor, "make_batch", counted)

    assert list(cluster.options(n_jobs=2).map(abs, range(1000), chunksize=100)) == list(range(1000))
    assert max(sizes) == 100


def test_n_jobs_goes_on_after_failures_and_retries(cluster):
    def fails_first(item):
        if item % 7 == 0 and mpreg_lab.current_step().attempt == 1:
            raise OSError
        return 1 // (item % 50)

    results = cluster.options(n_jobs=2, retries=1, on_error=None).map(fails_first, range(200), timeout=30)

    assert list(results) == [1 // (item % 50) if item % 50 else None for item in range(200)]


@pytest.mark.weekly
@pytest.mark.slow
def test_n_jobs_sizes_the_automatic_cluster():
    program = (
        "import mpreg_lab\n"
        "for n_jobs in (1, 3, 2):\n"
        "    assert mpreg_lab.parallel_map(abs, [-1, -2], n_jobs=n_jobs) == [1, 2]\n"
        "    print(len(mpreg_lab.find_cluster().nodes))"
    )

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=100)

    assert done.stdout.split() == ["1", "3", "3"]


def test_star_unpacks_items_like_starmap(cluster):
    items = [(2, 3), [3, 2], (2, 5, 7), (4, 2)]
    expected = list(itertools.starmap(pow, items))
    starred = cluster.options(star=True)

    assert mpreg_lab.parallel_map(pow, items, star=True) == expected
    assert list(starred.map(pow, iter(items), buffersize=2)) == expected
    assert starred.apply(pd.Series(items), pow).tolist() == expected
    assert starred.apply(pd.DataFrame({"a": [2, 3], "b": [3, 2]}), max, axis=1, args=(0,)).tolist() == [3, 3]
    with pytest.raises(TypeError, match="item 1 is 5"):
        mpreg_lab.parallel_map(pow, [(1, 2), 5], star=True)


def test_desc_names_the_progress_line_and_progress_hides_it(cluster, monkeypatch, capsys):
    monkeypatch.delenv(progress.SETTING, raising=False)
    monkeypatch.setattr(progress, "MOMENT_S", 0)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    drawn = threading.Event()
    draw = progress._draw
    monkeypatch.setattr(progress, "_draw", lambda text: (draw(text), drawn.set()))

    mpreg_lab.parallel_map(drawn.wait, [30], desc="resting")
    assert "resting" in capsys.readouterr().err
    mpreg_lab.parallel_map(time.sleep, [0.3], desc="resting", progress=False)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        ({"processes": 4}, "n_jobs="),
        ({"nb_workers": 4}, "n_jobs="),
        ({"progress_bar": True}, "progress=False"),
        ({"total": 3}, "desc="),
        ({"initializer": print}, "per_node"),
        ({"njobs": 2}, "'n_jobs'"),
        ({"n_jobs": 0}, "must not be 0"),
        ({"n_jobs": 1.5}, "whole number"),
        ({"progress": "no"}, "True or False"),
    ],
)
def test_a_wrong_option_gets_a_hint_and_no_frames_of_the_package(cluster, options, hint):
    with pytest.raises((TypeError, ValueError), match=hint) as raised:
        mpreg_lab.parallel_map(abs, [1], **options)

    assert [frame.filename for frame in traceback.extract_tb(raised.tb)] == [__file__]


def test_apply_says_where_its_options_belong(cluster):
    with pytest.raises(TypeError) as raised:
        mpreg_lab.apply(pd.Series([1]), lambda value: value, n_jobs=2)

    assert "options(n_jobs=...).apply" in "".join(raised.value.__notes__)
