"""An item late in a batch is guarded like a single call, although the thread is prepared only once."""

import decimal
import functools
import os
import pickle
import random
import subprocess
import sys
import textwrap
import threading
import time
import warnings

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, current_step, parallel_map
from mpreg_lab.client.loop import adding
from mpreg_lab.engine.memory import Memory
from mpreg_lab.node.entry.run_batches import LargeInRanges
from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.values.items import MOST_BYTES
from tests.promises.ways import WAYS, forced

COUNT = 12
LATE = COUNT - 1
"""The last item. It is neither the first of its batch, nor the 2nd, 4th or 8th call of its function."""
WAIT_S = 60


@pytest.fixture(scope="module")
def process():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture
def shown(capsys):
    """Return a function that returns the output and the warnings so far."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield lambda: "".join([*capsys.readouterr(), *[str(each.message) for each in caught]])


@pytest.fixture
def define(request):
    """Return a function that runs a cell of a new notebook, and returns its `work`."""

    def define(source, **names):
        names |= {"__name__": "__main__", "LATE": LATE}
        exec(compile(textwrap.dedent(source), f"<{request.node.name}>", "exec"), names)
        return names["work"]

    return define


def in_one_batch(cluster, function, items=range(COUNT), **options):
    return list(cluster.options(**options).map(function, items, chunksize=len(items)))


def call_during_late_item(define, line, **names):
    """Call a function with this line on one thread, while the late item of its batch runs on another."""
    arrived, may_end = threading.Event(), threading.Event()
    source = f"""
        def work(item):
            {line}
            if item == LATE:
                arrived.set()
                may_end.wait({WAIT_S})
    """
    work = define(source, arrived=arrived, may_end=may_end, **names)
    with LocalCluster(1, slots=2 * COUNT) as cluster:
        results = cluster.map(work, range(COUNT), chunksize=COUNT)
        assert arrived.wait(WAIT_S)
        list(cluster.map(work, [0]))
        may_end.set()
        list(results)


def test_a_file_that_a_late_item_shares_with_another_thread_is_named(define, shown, tmp_path):
    with (tmp_path / "log").open("w") as log:
        call_during_late_item(define, "log.write('a')", log=log)

    assert "open file 'log'" in shown()


def test_a_batch_that_has_ended_uses_neither_its_file_nor_a_generator(define, shown, tmp_path):
    with (tmp_path / "log").open("w") as log, LocalCluster(1, slots=1) as cluster:
        work = define("def work(item): log.write('a'); random.seed(item)", log=log, random=random)
        in_one_batch(cluster, work)
        in_one_batch(cluster, work)

    assert shown() == ""


def test_a_generator_that_a_late_item_and_another_thread_seed_is_named(define, shown):
    call_during_late_item(define, "random.seed(item)", random=random)

    assert "seed the global generator of random" in shown()


@pytest.mark.parametrize("wrap", [functools.cache, functools.partial])
def test_seeding_is_found_in_a_wrapped_helper(define, shown, wrap):
    helper = define("def work(item): random.seed(item)", random=random)

    call_during_late_item(define, "helper(item)", helper=wrap(helper))

    assert "seed the global generator of random" in shown()


def test_a_late_draw_from_the_copy_of_a_generator_is_named(process, define, shown):
    work = define("def work(item): return item == LATE and dice[0].random()", dice=(random.Random(0),))

    in_one_batch(process, work)

    assert "random generator in 'dice'" in shown()


def test_late_items_that_draw_the_same_numbers_from_their_arguments_are_named(process, define, shown):
    work = define("def work(item): return item[0] >= LATE - 1 and item[1].random()")

    draws = in_one_batch(process, work, [(number, random.Random(0)) for number in range(COUNT)])

    assert draws[-1] == draws[-2]
    assert "the same random numbers" in shown()


if hasattr(os, "fork"):

    def test_the_fork_of_a_late_item_ends_with_its_function(process, define, tmp_path):
        source = """
            def work(item):
                with path.open("a") as file:
                    file.write(f"{item} ")
                if item == LATE - 2 and (child := os.fork()):
                    return os.waitpid(child, 0)[1]
                if item == LATE and os.getpid() != node:
                    os._exit(1)
                return 0
        """
        path = tmp_path / "starts"
        work = define(source, os=os, path=path, node=process.submit(os.getpid).result())

        assert in_one_batch(process, work) == [0] * COUNT
        assert sorted(map(int, path.read_text().split())) == list(range(COUNT))


def test_what_a_late_item_changes_in_the_process_or_its_context_does_not_reach_the_next(process, define):
    source = """
        def work(item):
            found = os.environ.get("SET_LATE"), decimal.getcontext().prec
            decimal.getcontext().prec = 3
            if item == LATE - 2:
                os.environ["SET_LATE"] = "yes"
            return found
    """

    assert set(in_one_batch(process, define(source, os=os, decimal=decimal))) == {(None, 28)}


def test_each_item_has_its_own_name_and_output(process, define, shown):
    work = define("def work(item): item % 3 and print(item); return step().step", step=current_step)

    names = in_one_batch(process, work)

    assert names == [f"work[{item}]" for item in range(COUNT)]
    printed = [f"{item}\n" if item % 3 else "" for item in range(COUNT)]
    assert [process.runs[-1].record.steps[name].printed for name in names] == printed
    assert shown() == "".join(printed)


def test_each_item_draws_what_it_would_with_its_seed_as_a_single_call(process, define):
    work = define("import random, numpy\ndef work(item): return random.gauss(0, 1), numpy.random.normal()")

    singly = list(process.options(seed=5, limit=1).map(work, range(COUNT)))

    assert in_one_batch(process, work, seed=5) == singly


BOUND = {
    "method": "work = Counter(list(range(100))).add",
    "object": "work = Counter(list(range(100)))",
    "nested": "work = Counter([[] for _ in range(100)])",
    "large": "work = Counter(list(range(100))); work.weights = bytearray(5 << 20)",
    "partial": "work = functools.partial(lambda item, rows: rows.append(item) or len(rows), rows=[0] * 100)",
    "closure in a list": "work = functools.partial(lambda item, add: add[0](item), add=[adder([0] * 100)])",
    "built-in method": "work = functools.partial(lambda item, pop: pop(), pop=list(range(102)).pop)",
    "with __del__": "Counter.__del__ = lambda self: None; work = Counter(list(range(100)))",
}


@pytest.mark.parametrize("options", [{}, {"limit": 1}], ids=["batched", "singly"])
@pytest.mark.parametrize("form", BOUND)
def test_each_item_has_its_own_copy_of_what_its_function_binds(process, define, form, options):
    source = f"""
        class Counter:
            def __init__(self, seen): self.seen = self.same = seen
            def add(self, item): self.seen.append(item); return len(self.same)
            __call__ = add
        def adder(rows): return lambda item: rows.append(item) or len(rows)
        {BOUND[form]}
    """

    assert set(in_one_batch(process, define(source, functools=functools), **options)) == {101}


CHANGES = {
    "list": ("[]", "kept.append(item)"),
    "before a failure": ("set()", "kept.add(item); raise KeyError"),
    "before a change of the process": ("[]", "kept.append(item); os.environ['SET_LATE'] = 'yes'"),
    "through another name": ("{'bad': 0}", "same = kept; same['bad'] += 1"),
    "large, through another name": ("list(range(100_000))", "same = kept; same.append(item)"),
    "large, of the same size": ("[0] * 100_000", "kept[item] += 1"),
    "deep in a large one": ("{key: [] for key in range(10_000)}", "kept[item].append(1)"),
}


@pytest.mark.parametrize("options", [{}, {"limit": 1}], ids=["batched", "singly"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_variable_that_only_one_late_item_changes_is_named_once(process, define, shown, change, options):
    value, line = CHANGES[change]
    work = define(f"kept = {value}\ndef work(item):\n    if item == LATE - 1: {line}", os=os)

    in_one_batch(process, work, range(LATE - 1), **options)
    assert shown() == ""
    in_one_batch(process, work, on_error=None, **options)
    assert shown().count("'kept' has changed") == 1


def test_a_large_variable_that_is_only_read_is_not_compared_for_each_call(process, define):
    source = """
        class Probe:
            def __reduce__(self):
                sys.reads_of_probe = getattr(sys, "reads_of_probe", 0) + 1
                return Probe, ()
        table = [Probe(), *range(100_000)]
        def helper(table): table[0] = 1
        def work(item): helper(table[:2]); return sys.reads_of_probe
    """
    process.register(define(source, sys=sys), name="reads_table")

    reads = in_one_batch(process, "reads_table", limit=1)

    assert reads[1] == reads[-1]


@pytest.mark.parametrize("words", [200, 30_000])
@pytest.mark.parametrize("star", [True, False], ids=["argument", "inside the item"])
def test_a_value_that_items_repeat_is_packed_once_and_each_call_has_a_copy(process, define, words, star):
    work = define("def work(item, table=None): table = table or item[1]; table.popitem(); return len(table)")
    table = {f"w{number}": number for number in range(words)}

    found = list(process.options(star=star).map(work, [(number, table) for number in range(200)]))

    assert found == [words - 1] * 200
    assert 0 < process.runs[-1].packed_bytes < len(pickle.dumps(table)) + 20 * len(found)


SLOW_TO_COPY = """
    class Table:
        def __init__(self): self.rows = list(range(1000))
        def __setstate__(self, state):
            until_s = time.thread_time() + 0.01
            while time.thread_time() < until_s: pass
            vars(self).update(state)
    def work(item, prices): prices.rows.append(item); return len(prices.rows) - 1000
    work.table = Table
"""


@pytest.fixture
def _early_advice(process):
    """Let the node name copies that have taken a fraction of a second."""
    setting = "from mpreg_lab.node.loops import copy_costs; copy_costs.WORTH_ADVICE_S = {}"
    process.submit(exec, setting.format(0.15), {}).result()
    yield
    process.submit(exec, setting.format(WORTH_ADVICE_S), {}).result()


@pytest.mark.usefixtures("_early_advice")
@pytest.mark.parametrize("way", WAYS[1:])
def test_costly_copies_are_named_once_and_share_values_saves_them(process, define, shown, way):
    work = define(SLOW_TO_COPY, time=time)
    items = pd.Series(range(60))

    with forced(way):
        shared = process.options(share_values=True).apply(items, work, args=(work.table(),))
        assert shown() == ""
        copied = process.apply(items, work, args=(work.table(),))

    assert sorted(shared) == list(range(1, 61))
    assert set(copied) == {1}
    (notice,) = shown().splitlines()
    assert "Table 'prices'" in notice
    assert "share_values=True" in notice


@pytest.mark.parametrize("options", [{}, {"limit": 1}], ids=["batches", "singly"])
@pytest.mark.usefixtures("_early_advice")
def test_costly_copies_of_a_value_that_items_repeat_are_named(process, define, shown, options):
    table = define(SLOW_TO_COPY, time=time).table()

    assert set(process.options(**options).map(len, [(number, table) for number in range(40)])) == {2}

    (notice,) = shown().splitlines()
    assert "the Table in its arguments" in notice


@pytest.mark.usefixtures("_early_advice")
def test_the_time_for_loading_distinct_items_gets_no_notice(process, define, shown):
    table = define(SLOW_TO_COPY, time=time).table

    with forced("own_rows"):
        found = parallel_map(define("work = lambda table: len(table.rows)"), [table() for _ in range(30)])

    assert found == [1000] * 30
    assert shown() == ""


def test_with_share_values_threads_use_the_object_of_the_caller_and_return_copies(process, define, shown):
    source = """
        class Client:
            def __init__(self): self.lock, self.asked = threading.Lock(), []
            def get(self, item): self.asked.append(item); return self.asked
        work = Client().get
    """
    get = define(source, threading=threading)

    found = in_one_batch(process, get, threads=True, n_jobs=1, share_values=True)

    assert sorted(get.__self__.asked) == list(range(COUNT))
    assert sorted(map(len, found)) == list(range(1, COUNT + 1))
    assert shown() == ""


def test_share_values_is_a_flag_of_loops(process):
    with pytest.raises(TypeError, match="share_values must be True or False"):
        process.options(share_values="table")
    with pytest.raises(TypeError, match=r"share_values= is an option of map\(\)"):
        process.options(share_values=True).submit(abs, 1)


def in_ranges(run):
    return sum(len(results) for _, results in run.briefs.ranges)


def test_results_stay_in_their_range_up_to_a_size_and_may_be_changed(process, define):
    work = define("def work(size): return np.zeros(size, 'uint8')", np=np)
    parallel_map(work, [1])
    for size, stay in ((adding._RESULT_BYTES - 1000, True), (adding._RESULT_BYTES, False)):
        found = parallel_map(work, [size] * COUNT, chunksize=3)

        found[-1] += 1
        assert [(len(each), each.sum()) for each in found] == [(size, 0)] * LATE + [(size, size)]
        assert (in_ranges(process.runs[-1]) > 0) == stay


def test_only_so_many_large_results_wait_in_ranges_and_the_others_can_move_to_disk(process, define, monkeypatch):
    work = define("def work(item): return bytes([item]) * 100_000")
    monkeypatch.setattr(adding, "_RANGE_BYTES", 450_000)
    idle = []
    make_idle = Memory.idle
    monkeypatch.setattr(Memory, "idle", lambda *args: (idle.append(args[1].copy()[0]), make_idle(*args)))

    results = process.map(work, range(COUNT), chunksize=3)
    run = process.runs[-1]
    run.join(WAIT_S)
    parallel_map(abs, [1])  # By now, the entry node has carried out its orders.

    assert 0 < in_ranges(run) <= 4
    assert set(idle) == {key for key in range(COUNT) if key not in run.briefs}
    assert list(results) == list(map(work, range(COUNT)))


def test_results_that_the_caller_has_released_make_room_for_others():
    large = LargeInRanges()
    first = [bytes(MOST_BYTES + 1), None]
    second = [(b"", bytes(MOST_BYTES + 1))]

    assert large.admit(first, 2 * MOST_BYTES)
    assert large.admit([bytes(MOST_BYTES)], 0)
    assert not large.admit(second, 2 * MOST_BYTES)
    first[0] = ...
    assert large.admit(second, 2 * MOST_BYTES)


def test_large_results_of_a_batch_are_saved(define, tmp_path):
    work = define("def work(item): return np.full(20_000, item)", np=np)
    with LocalCluster(1, processes=True, slots=1, store=tmp_path) as cluster:
        found = in_one_batch(cluster, work)

    with LocalCluster(1, store=tmp_path) as cluster:
        saved = [cluster.runs[0][f"work[{item}]"] for item in range(COUNT)]

    assert [each.mean() for each in found] == [each.mean() for each in saved] == list(range(COUNT))


def test_items_that_on_error_has_replaced_keep_their_own_exceptions_and_lines(process, define):
    source = """
        def work(item):
            if item % 2: raise ValueError(f"odd {item}")
            raise ValueError(f"even {item}")
    """

    assert in_one_batch(process, define(source), on_error=None) == [None] * COUNT

    run = process.runs[-1]
    run.join(WAIT_S)
    for item in range(COUNT):
        line, message = (3, f"odd {item}") if item % 2 else (4, f"even {item}")
        assert run.errors[f"work[{item}]"].args == (message,)
        text = run.record.steps[f"work[{item}]"].failure.traceback
        assert text.startswith("Traceback")
        assert text.endswith(f"line {line}, in work\nValueError: {message}\n")


def test_output_and_objects_of_a_notebook_class_stay_in_their_range_and_outlive_a_crash(define, shown, tmp_path):
    source = """
        class Answer:
            def __init__(self, item): self.item = item
            def twice(self): return 2 * self.item
        def work(item):
            if item == LATE: os._exit(1)
            print(item)
            return Answer(item)
    """
    work = define(source, os=os)
    with LocalCluster(1, processes=True, slots=1, store=tmp_path) as cluster:
        list(cluster.map(work, range(LATE), chunksize=3))
        run = cluster.runs[-1]
        lines = shown()
        *answers, lost = in_one_batch(cluster, work, on_error=None)

    assert in_ranges(run) > 0
    assert lines.split() == list(map(str, range(LATE)))
    assert lines in shown()
    assert lost is None
    assert {type(answer) for answer in answers} == {work.__globals__["Answer"]}
    program = (
        f"import mpreg_lab; cluster = mpreg_lab.LocalCluster(1, store={str(tmp_path)!r}); run = cluster.runs[0]\n"
        "print(run['work[8]'].twice(), run.record.steps['work[8]'].printed)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["16", "8"]
