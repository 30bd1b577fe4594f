"""`seed=`: the numbers of an item depend only on the seed and on its position."""

import asyncio
import random
import sys
import threading
import warnings

import numpy as np
import pandas as pd
import pytest

import mpreg_lab
from mpreg_lab import DaskCluster, LocalCluster, RunError, Step, Workflow, current_step, parse_workflow
from mpreg_lab.engine.settings import seeds as seeding
from mpreg_lab.engine.settings.seeds import Seed
from tests.promises.entrances import ENTRANCES, MAGICS

COUNT = 300
NOTEBOOK = {"__name__": "__main__"}
exec(
    """
import random, time
import mpreg_lab

def draw(item):
    import numpy as np  # A node has not imported it before its first item.
    first = random.random()
    time.sleep(0.0002)  # Other threads get their chance to draw.
    return first, random.random(), float(np.random.random()), mpreg_lab.current_step().seed

def inner_loops(item):
    return [mpreg_lab.parallel_map(draw, range(3)) for _ in range(2)], random.random()

def fails_first(item):
    numbers = draw(item)
    if mpreg_lab.current_step().attempt == 1:
        raise OSError
    return numbers
""",
    NOTEBOOK,
)
draw = NOTEBOOK["draw"]

pytestmark = pytest.mark.filterwarnings("ignore:with seed=")


@pytest.fixture(scope="module")
def expected():
    """The numbers of one process that makes one call after the other."""
    with LocalCluster(1, processes=True, slots=1) as cluster:
        return list(cluster.options(seed=42).map(draw, range(COUNT)))


@pytest.fixture(scope="module")
def threads():
    with LocalCluster(2) as cluster:
        yield cluster


@pytest.mark.weekly
def test_three_nodes_with_several_slots_draw_the_same_numbers_as_one(expected):
    with LocalCluster(3, processes=True, slots=2) as cluster:
        assert mpreg_lab.parallel_map(draw, range(COUNT), seed=42) == expected
        assert mpreg_lab.parallel_map(draw, range(COUNT), seed=42, chunksize=7) == expected
        # The nodes have their own generators back.
        assert len({each[0] for each in [*cluster.map(draw, range(20)), *cluster.map(draw, range(20))]}) == 40


@pytest.mark.weekly
@pytest.mark.dask
@pytest.mark.slow
def test_dask_draws_the_same_numbers(expected):
    with DaskCluster(2, processes=True) as cluster:
        assert list(cluster.options(seed=42).map(draw, range(COUNT))) == expected


@pytest.mark.dask
@pytest.mark.slow
def test_a_function_in_its_dask_worker_has_its_own_seed_and_a_warning_about_the_rest(expected, capsys):
    def in_worker(item):
        import distributed

        distributed.get_worker()
        mpreg_lab.current_step().progress(0.5)
        return mpreg_lab.current_step().seed

    with DaskCluster(1, processes=True) as cluster:
        assert list(cluster.map(in_worker, range(3))) == [None] * 3
        assert "seed=" not in "".join(capsys.readouterr())
        assert list(cluster.options(seed=42).map(in_worker, range(3))) == [each[3] for each in expected[:3]]
        assert "".join(capsys.readouterr()).count("runs in its Dask worker") == 1


@pytest.mark.parametrize("entrance", [name for name in ENTRANCES if name not in ("joblib", *MAGICS)])
def test_a_failed_item_is_debugged_with_its_numbers(entrance, monkeypatch):
    def fails(item):
        numbers = draw(item)
        if numbers[3] == Seed(42, 37).narrow("own"):
            raise OSError(numbers)
        return 0

    errors = []
    monkeypatch.setattr("mpreg_lab.client.debug.post_mortem", lambda _, error: errors.append(error))
    with LocalCluster(2) as cluster:
        with pytest.raises(OSError, match=r"0\.") as raised:
            ENTRANCES[entrance](cluster, fails, list(range(50)), {"seed": 42})

        mpreg_lab.debug(raised.value)

    assert [error.args for error in errors] == [raised.value.args]


@pytest.mark.weekly
def test_all_entrances_draw_the_same_numbers(expected, threads):
    seeded = threads.options(seed=np.int64(42))
    threads.register(draw)
    cell = parse_workflow("drawn = [draw(item) | seed(42) for item in range(300)]", {}).workflow

    assert list(seeded.map(draw, range(COUNT), buffersize=16)) == expected
    assert [future.result() for future in [seeded.submit(draw, item) for item in range(COUNT)]] == expected
    assert seeded.apply(pd.DataFrame({"x": range(COUNT)}), draw, axis=1).tolist() == expected
    assert list(threads.run(cell)["drawn"]) == expected
    assert threads.options(seed=42, seed_position=17).submit(draw, None).result() == expected[17]


def test_a_step_without_a_seed_has_none_next_to_steps_with_one(expected, threads):
    threads.register(draw)
    steps = [Step(f"drawn[{i}]", "draw", (i,), seed=42 if i % 3 else None) for i in range(COUNT)]

    run = threads.run(Workflow(steps))

    assert [run[step.name][3] for step in steps] == [each[3] if i % 3 else None for i, each in enumerate(expected)]


def test_the_streams_of_items_seeds_and_libraries_differ(expected, threads):
    drawn = [*expected, *threads.options(seed=41).map(draw, range(COUNT))]
    drawn += threads.options(seed=43).map(draw, range(COUNT))

    assert len({number for each in drawn for number in each}) == 3 * 4 * COUNT
    firsts = np.array([each[:3] for each in drawn])
    assert abs(np.corrcoef(firsts[1:].T, firsts[:-1].T) - np.eye(6)).max() < 0.15


@pytest.mark.slow
def test_no_two_items_of_a_long_loop_have_the_same_seed_for_their_own_generators():
    seeds = {Seed(42, position).narrow("own") for position in range(200_000)}

    assert len(seeds) == 200_000
    assert max(seeds) < 2**32


def test_a_retry_draws_the_same_numbers(expected, threads):
    assert list(threads.options(seed=42, retries=1).map(NOTEBOOK["fails_first"], range(10))) == expected[:10]


def test_the_jitter_of_a_retry_takes_no_numbers_from_the_global_generator(threads):
    def fails_first(item):
        if current_step().attempt == 1:
            raise OSError
        return item

    before = random.getstate()

    assert list(threads.options(retries=1, backoff=0.001, jitter=0.5).map(fails_first, range(3))) == [0, 1, 2]
    assert random.getstate() == before


def test_a_saved_failure_is_debugged_with_the_numbers_of_its_step(expected, threads, tmp_path, monkeypatch):
    def fails(item):
        raise OSError(draw(item))

    threads.register(fails)
    run = threads.submit(Workflow([Step("drawn[2]", "fails", (0,), seed=42)]))
    run.join()
    run.save_failure(None, tmp_path / "failure")
    errors = []
    monkeypatch.setattr("mpreg_lab.client.debug.post_mortem", lambda _, error: errors.append(error))

    run.load_failure(tmp_path / "failure").debug()

    assert [error.args[0] for error in errors] == [expected[2]]


def test_the_seed_and_the_position_belong_to_the_cache_key(expected, threads):
    def cached(items, **options):
        return list(threads.options(cache=True, **options).map(draw, items))

    unseeded = cached("aab")
    other = cached("aab", seed=43)

    assert cached("aab", seed=42) == expected[:3]
    assert cached("baa", seed=42) == expected[:3]
    assert cached("aab", seed=43) == other != expected[:3]
    assert cached("aab") == unseeded
    assert [each[3] for each in unseeded] == [None] * 3


def test_threads_say_that_they_share_generators_and_leave_those_of_the_caller_alone(threads, capsys):
    before = random.getstate(), np.random.get_state()[1].tolist(), np.random.get_state()[2]

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        list(threads.options(seed=1).map(draw, range(20)))

    assert (random.getstate(), np.random.get_state()[1].tolist(), np.random.get_state()[2]) == before
    assert ("".join(capsys.readouterr()) + str([each.message for each in caught])).count("processes=True") == 1


def test_an_item_keeps_its_numbers_while_it_waits_for_a_loop_with_a_seed(expected, threads):
    def outer(item):
        first = random.random()
        inner = mpreg_lab.parallel_map(draw, range(3), seed=42)
        return first, random.random(), inner

    assert list(threads.options(seed=42).map(outer, range(3))) == [(*each[:2], expected[:3]) for each in expected[:3]]


def test_an_async_function_has_its_seed_and_is_told_of_the_global_generators(expected, threads, capsys):
    async def own_seed(item):
        await asyncio.sleep(0)
        return current_step().seed

    threads.register(own_seed)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        seeds = list(threads.options(seed=42).map("own_seed", range(5)))

    assert seeds == [each[3] for each in expected[:5]]
    assert "async function" in "".join(capsys.readouterr()) + str([each.message for each in caught])


@pytest.mark.parametrize("seed", [-1, 1.5, True, "42", 2**63])
def test_a_seed_must_be_a_whole_number(seed):
    with pytest.raises(mpreg_lab.InvalidStepError, match=r"^seed must be a whole number"):
        mpreg_lab.parallel_map(abs, [1], seed=seed)


def test_inner_loops_derive_their_seeds_from_their_item(threads):
    def numbers(cluster, seed):
        return list(cluster.options(seed=seed).map(NOTEBOOK["inner_loops"], range(3)))

    found = numbers(threads, 42)
    other = numbers(threads, 43)
    with LocalCluster(2, processes=True, slots=2) as cluster:
        assert numbers(cluster, 42) == found

    drawn = [each[0] for loops, _ in found + other for loop in loops for each in loop]
    assert len(set(drawn)) == 36


def test_items_whose_inner_loops_register_a_function_do_not_wait_for_each_other():
    with LocalCluster(2, slots=4) as cluster:
        for number in range(5):  # It is a race.
            source = f"""
def inner{number}(item): return item
def outer(item):
    first = random.random()
    return first, mpreg_lab.parallel_map(inner{number}, range(2)), random.random()
"""
            exec(source, NOTEBOOK)
            setattr(sys.modules["__main__"], f"inner{number}", NOTEBOOK[f"inner{number}"])
            try:
                found = list(cluster.options(seed=1).map(NOTEBOOK["outer"], range(8), timeout=60))
            finally:
                delattr(sys.modules["__main__"], f"inner{number}")

            plain = cluster.options(seed=1).map(lambda _: (random.random(), [0, 1], random.random()), range(8))
            assert found == list(plain)


def test_joblib_in_an_item_draws_the_numbers_of_the_item(expected, threads):
    import joblib

    def outer(item):
        return tuple(joblib.Parallel(backend="mpreg")(joblib.delayed(lambda: random.random())() for _ in range(2)))

    assert list(threads.options(seed=42).map(outer, range(3))) == [each[:2] for each in expected[:3]]


def test_an_item_is_told_that_its_single_calls_have_no_seed(threads):
    def outer(seed):
        return mpreg_lab.options(seed=seed).submit(abs, -1).result()

    assert list(threads.options(seed=1).map(outer, [5])) == [1]
    with pytest.warns(RuntimeWarning, match="not reproducible. Use map"):
        assert list(threads.options(seed=1).map(outer, [None])) == [1]


def test_a_lock_around_an_inner_loop_is_named_at_the_line_that_waits_for_it(threads, monkeypatch):
    lock = threading.Lock()
    is_wanted = threading.Event()
    told = []

    def show(message, category, file, line, *_):
        if "holds a lock" in str(message):
            told.append((file, line))
            lock.release()

    def outer(item):
        if not lock.locked() and not is_wanted.is_set():
            lock.acquire()
            while not is_wanted.is_set():
                mpreg_lab.parallel_map(abs, [1])
        else:
            is_wanted.set()
            lock.acquire()

    threads.register(outer)
    with warnings.catch_warnings(action="always"):
        warnings.showwarning = show
        futures = [threads.options(seed=1).submit("outer", item) for item in range(2)]
        assert is_wanted.wait(30)
        # Not earlier, because a busy machine can stop an item at any other line for as long.
        monkeypatch.setattr(seeding, "_STUCK_S", 0.05)
        for future in futures:
            future.result(30)

    assert told == [(__file__, outer.__code__.co_firstlineno + 7)]


# Any item can be the first to draw. With the filter "error", the others raise the warning on their threads.
@pytest.mark.filterwarnings("ignore:several steps")
def test_a_loop_with_a_seed_is_not_told_to_get_one(threads):
    def use(generator):
        return generator.random()

    with pytest.raises(RunError) as raised:
        list(threads.options(seed=1).map(use, [random.Random(1)] * 4))

    text = str(raised.value)
    assert "current_step().seed" in text
    assert "a seed=" not in text
