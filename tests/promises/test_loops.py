"""What the manual promises about a loop. Each promise is written once, and runs in the cells of `table.py`."""
# ruff: noqa: T201 - what functions print is tested here

import decimal
import io
import itertools
import os
import re
import signal
import threading
import time
import traceback
import urllib.request
import warnings
from collections import Counter
from contextlib import contextmanager, redirect_stderr
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np
import pandas as pd
import pytest

import mpreg_lab
from mpreg_lab import NodeLostError, RunError, StepTimeoutError, current_step
from tests.promises.entrances import ENTRANCES, MAGICS
from tests.promises.failing import FAILING
from tests.promises.on_nodes import value
from tests.promises.table import CLUSTERS, FEW_OPTIONS, FORMS, IN_PROCESSES, NO_OPTIONS, PROMISES, covers, promise
from tests.promises.ways import WAYS
from tests.support.limited_service import LimitedService
from tests.support.waiting import wait_for

ITEMS = range(70_100, 70_164)
"""Enough for items to travel together. No position, line number or process id in a message looks like one of them."""
BAD = ITEMS[40]
FEW = ITEMS[34:46]
ONCE = Counter(ITEMS)

SETTINGS_STAY = dict.fromkeys(("parallel_cell", "workflow_cell"), "A setting that an item makes stays, as in Python.")
PACKAGE = str(Path(mpreg_lab.__file__).parent)


def with_bad_as(replacement, items=ITEMS):
    return [replacement if item == BAD else item for item in items]


# --- results ---


@promise()
def test_results_are_in_order_and_each_item_runs_once_on_a_node(loop):
    starts = loop.starts

    def work(item):
        return f"{starts.add(item)} on {current_step().node in ('a', 'b')}"

    assert loop(work, ITEMS) == [f"{item} on True" for item in ITEMS]
    assert starts.counts() == ONCE
    assert loop.shown() == ""


@promise(without={"fan_out": "A workflow without steps is refused."})
def test_no_item_and_one_item_are_loops_too(loop):
    def work(item):
        return -value(item)

    assert loop(work, []) == []
    assert loop(work, [3]) == [-3]


@promise()
def test_a_loop_has_the_latest_variables_and_helpers(loop):
    loop.notebook["value"] = value
    work = loop.define("""
        factor = 2
        def helper(number): return number * factor
        def work(item): return helper(value(item))
    """)

    assert loop(work, [1, 2]) == [2, 4]
    loop.define("factor = 3")
    assert loop(work, [1, 2]) == [3, 6]
    loop.define("def helper(number): return number + factor")
    assert loop(work, [1, 2]) == [4, 5]


@promise(without={"parallel_cell": "Brief iterations travel together as one call, which is not split."})
def test_a_slow_item_does_not_hold_up_the_next_while_a_node_is_idle(loop):
    starts = loop.starts
    patience_s = loop.patience_s

    def work(item):
        if starts.add(item) == BAD:
            return wait_for(lambda: BAD + 1 in starts.counts(), patience_s)
        return True

    assert all(loop(work, ITEMS))


# --- copies ---


@promise(without=dict.fromkeys(MAGICS, "A cell changes the original, as Python does."))
def test_an_item_changes_a_copy_of_its_argument(loop):
    def work(item):
        value(item).append(0)
        return len(value(item))

    shared = [0]

    assert loop(work, [shared] * len(ITEMS)) == [2] * len(ITEMS)
    assert shared == [0]


@promise(
    without=dict.fromkeys(("submit", "fan_out", "joblib", "workflow_cell"), "Each batch can get a new copy.")
    | {"parallel_cell": "A loop that changes a variable runs in order."},
    clusters=("processes",),
)
def test_a_global_model_is_loaded_once_for_a_thread_although_it_changes(loop):
    work = loop.define("""
        import threading, types
        model = types.SimpleNamespace(calls=0)
        def work(item):
            model.calls += 1
            return threading.get_ident() if model.calls == 1 else 0
    """)

    loaded_by = [thread for thread in loop(work, ITEMS, node="a") if thread]

    assert 0 < len(loaded_by) == len(set(loaded_by))


FILLS_A_LIST = """
    collected_CELL = []
    def work(item):
        collected_CELL.append(1)
        return 0
"""


@contextmanager
def may_raise_on_threads(loop, variable):
    """A cell cannot repeat the work of threads, which has changed the notebook's own objects. It names the variable."""
    try:
        yield
    except RunError as error:
        if loop.cell.entrance not in MAGICS or loop.cell.cluster != "threads" or f"'{variable}" not in str(error):
            raise


@promise(may_stay=True)
def test_a_change_of_a_global_variable_arrives_or_is_named(loop):
    loop(loop.define(FILLS_A_LIST), ITEMS)

    assert len(loop.notebook[f"collected_{loop.number}"]) == len(ITEMS) or "collected" in loop.shown()


@promise(may_stay=True)
def test_a_change_that_only_one_late_item_makes_arrives_or_is_named(loop):
    loop.notebook.update(value=value, BAD=BAD)

    with may_raise_on_threads(loop, "odd_ones"):
        loop(loop.define("odd_ones = []\ndef work(item): return value(item) == BAD and odd_ones.append(1)"), ITEMS)

        assert loop.notebook["odd_ones"] == [1] or "'odd_ones'" in loop.shown()


@promise(without={"parallel_cell": "The change arrives, so there is no notice."}, clusters=IN_PROCESSES)
def test_a_notice_appears_once_in_each_loop_and_not_at_a_line_of_the_package(loop):
    work = loop.define(FILLS_A_LIST)
    for loops in (1, 2):
        loop(work, FEW)

        notices = [line for line in loop.shown().splitlines() if "collected" in line]
        has_arrived = len(loop.notebook[f"collected_{loop.number}"]) == loops * len(FEW)
        assert len(notices) == 1 or (has_arrived and not notices)
        assert PACKAGE not in "".join(notices)


def check_draws(loop, source):
    loop.define(source, "draw")
    if loop.cell.entrance in ("parallel_cell", "workflow_cell"):  # It runs in order, so no item can wait for another.
        with may_raise_on_threads(loop, "model_"):
            assert len(set(loop(loop.define("def work(item): return draw()"), FEW))) == len(FEW)
        return
    loop.notebook.update(starts=loop.starts, wait_for=wait_for)
    # The first item waits for another, so that both nodes draw. On one node, the draws would differ by chance.
    work = loop.define("""
        def work(item):
            if (number := starts.add(item)) % 100 == 0:
                wait_for(lambda: max(starts.counts()) > number)
            return draw()
    """)
    for items in (range(12), range(100, 112)):
        try:
            outcome = len(set(loop(work, items)))
        except RunError as error:
            outcome = "random" in str(error) and "an error"

        assert outcome in (len(items), "an error")


@promise(may_stay=True)
def test_repeated_draws_from_a_global_generator_raise(loop):
    source = """
        import random
        generator_CELL = random.Random(0)
        def draw(): return generator_CELL.random()
    """
    check_draws(loop, source)


@promise(may_stay=True)
def test_repeated_draws_from_a_generator_inside_an_object_raise(loop):
    source = """
        import random
        class Model:
            def __init__(self): self.generator = random.Random(0)
        model_CELL = Model()
        def draw(): return model_CELL.generator.random()
    """
    check_draws(loop, source)


@promise(without=NO_OPTIONS)
def test_with_a_seed_the_draws_of_an_item_depend_only_on_the_seed_and_its_position(loop):
    source = """
        import random
        import numpy as np
        import mpreg_lab
        def work(item): return f"{random.random()} {np.random.random()} {mpreg_lab.current_step().seed}"
    """
    work = loop.define(source)

    draws = loop(work, FEW, seed=42)

    assert loop(work, ITEMS, seed=42)[: len(FEW)] == draws
    assert len(set(" ".join(draws + loop(work, FEW, seed=43)).split())) == 2 * 3 * len(FEW)


# --- settings ---


@promise()
def test_items_have_the_settings_of_the_caller(loop):
    def work(item):
        return f"{decimal.getcontext().prec} {np.geterr()['divide']} {pd.get_option('display.precision')}"

    with decimal.localcontext(prec=9), np.errstate(divide="raise"), pd.option_context("display.precision", 2):
        assert set(loop(work, FEW)) == {"9 raise 2"}
    assert set(loop(work, FEW)) == {"28 warn 6"}


@promise(without=SETTINGS_STAY)
def test_the_context_that_an_item_changes_reaches_neither_others_nor_the_caller(loop):
    def work(item):
        found = f"{decimal.getcontext().prec} {np.geterr()['divide']}"
        decimal.getcontext().prec = 3
        np.seterr(divide="ignore")
        return found

    assert set(loop(work, ITEMS)) == {"28 warn"}
    assert (decimal.getcontext().prec, np.geterr()["divide"]) == (28, "warn")


@promise(without=SETTINGS_STAY, clusters=IN_PROCESSES)
def test_an_option_of_pandas_that_an_item_sets_reaches_no_other(loop):
    def work(item):
        found = pd.get_option("display.precision")
        pd.set_option("display.precision", 2)
        return found

    # Items travel together only once they are known to be brief.
    for _ in range(3):
        assert set(loop(work, ITEMS)) == {6}


@promise(without=SETTINGS_STAY, clusters=IN_PROCESSES)
def test_the_environment_that_an_item_changes_reaches_no_other(loop):
    def work(item):
        found = os.environ.get("SET_BY_AN_ITEM", "unset")
        os.environ["SET_BY_AN_ITEM"] = "set"
        return found

    assert set(loop(work, ITEMS)) == {"unset"}


# --- output ---


@promise()
def test_output_appears_once_in_the_order_of_the_items(loop):
    def work(item):
        if value(item) % 7 == 0:
            print("at", value(item))
        return 0

    loop(work, ITEMS)

    lines = loop.shown().splitlines()
    assert lines == [f"at {item}" for item in ITEMS if item % 7 == 0]


@promise()
def test_the_warning_of_an_item_is_shown(loop):
    def work(item):
        if value(item) == BAD:
            warnings.warn("an odd item", stacklevel=1)
        return 0

    loop(work, ITEMS)

    assert loop.shown().count("UserWarning: an odd item") == 1


@promise(may_stay=True)
def test_figures_arrive_or_a_message_says_where_they_went(loop):
    def work(item):
        plt.switch_backend("agg")
        plt.figure()
        return 0

    try:
        loop(work, [1, 2])

        assert len(plt.get_fignums()) == 2 or "figure" in loop.shown()
    finally:
        plt.close("all")


class Terminal(io.StringIO):
    """Creates a file when it shows a count."""

    def __init__(self, path):
        super().__init__()
        self.path = path

    def isatty(self):
        return True

    def write(self, text):
        if " done" in text:
            self.path.touch()
        return super().write(text)


@promise(without=dict.fromkeys(("fan_out", "joblib", *MAGICS), "It has its own view in a notebook."), slow=True)
def test_progress_counts_items(loop):
    shown = loop.folder / "shown"

    def work(item):
        return value(item) != BAD or wait_for(shown.exists)

    loop.end_earlier_calls()
    with pytest.MonkeyPatch.context() as patch, redirect_stderr(Terminal(shown)) as terminal:
        patch.delenv("MPREG_PROGRESS", raising=False)
        loop(work, ITEMS)

    assert set(re.findall(r"\d+ of (\d+) done", terminal.getvalue())) == {str(len(ITEMS))}


# --- errors ---


def failure(loop):
    """Return the exception of a loop in which one item fails."""
    starts = loop.starts

    def invert(item):
        return 1 // int(starts.add(item) - BAD)

    with pytest.raises(ZeroDivisionError) as raised:
        loop(invert, ITEMS)
    return raised.value


def message_of(error):
    return "".join(traceback.format_exception_only(error))


def files_in(error):
    return re.findall(r'File "(.*)", line', "".join(traceback.format_exception(error)))


@promise()
def test_the_exception_of_an_item_is_raised_with_its_line_and_no_item_runs_twice(loop):
    error = failure(loop)

    assert "return 1 // int(" in "".join(traceback.format_exception(error))
    assert set(loop.starts.counts().values()) == {1}


@promise()
def test_an_error_shows_the_item(loop):
    assert str(BAD) in message_of(failure(loop))


@promise(without=dict.fromkeys(("fan_out", *MAGICS), "An error names the line or the variable of the cell."))
def test_an_error_names_the_function(loop):
    name = {"lambda": "lambda", "method": "process"}.get(loop.cell.form, "invert")

    assert re.search(f"step '<?{name}", message_of(failure(loop)))


@promise()
def test_a_traceback_has_no_frames_of_the_package_or_of_pandas(loop):
    libraries = (PACKAGE, str(Path(pd.__file__).parent))
    error = failure(loop)

    if loop.cell.entrance in MAGICS:  # The shell has shown it, without hidden frames.
        shown = loop.shown()
        assert "return 1 // int(" in shown
        assert not re.search(r"(mpreg_lab|pandas)[\\/]", shown), shown
    else:
        assert [file for file in files_in(error) if file.startswith(libraries)] == []


@promise()
def test_the_debugger_has_the_item_or_the_error_says_how_to_get_it(loop):
    error = failure(loop)

    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    assert "item" in frame.f_locals or "debug" in message_of(error)


@promise(without=NO_OPTIONS | dict.fromkeys(("fan_out", *MAGICS), "Its options are text, not keywords."))
def test_a_wrong_option_is_named_without_frames_of_the_package(loop):
    with pytest.raises(TypeError, match="retrys") as raised:
        loop(lambda item: 0, FEW, retrys=1)

    assert [file for file in files_in(raised.value) if file.startswith(PACKAGE)] == []


# --- options ---


def failing_at_bad(loop):
    starts = loop.starts

    def work(item):
        if starts.add(item) == BAD:
            raise KeyError("bad")
        return value(item)

    return work


@promise(without=NO_OPTIONS)
def test_only_the_failed_item_is_retried(loop):
    starts = loop.starts

    def work(item):
        if starts.add(item) == BAD and current_step().attempt == 1:
            raise KeyError("once")
        return value(item)

    only = {} if loop.cell.entrance in FEW_OPTIONS else {"retry_on": LookupError}

    assert loop(work, ITEMS, retries=3, **only) == list(ITEMS)
    assert starts.counts() == ONCE + Counter([BAD])


@promise(without=NO_OPTIONS)
def test_retries_end_at_their_number_and_leave_out_other_exceptions(loop):
    with pytest.raises(KeyError, match="bad"):
        loop(failing_at_bad(loop), FEW, retries=2)
    assert loop.starts.counts()[BAD] == 3
    if loop.cell.entrance in FEW_OPTIONS:
        return

    with pytest.raises(KeyError, match="bad"):
        loop(failing_at_bad(loop), FEW, retries=2, retry_on=OSError)
    assert loop.starts.counts()[BAD] == 3 + 1


@promise(without=FEW_OPTIONS)
def test_on_error_replaces_the_result_of_the_failed_item(loop):
    assert loop(failing_at_bad(loop), ITEMS, on_error=-1) == with_bad_as(-1)
    assert loop.starts.counts() == ONCE


@promise(without=FEW_OPTIONS | {"submit": "A future that is skipped raises."})
def test_on_error_skips_the_failed_item(loop):
    assert loop(failing_at_bad(loop), ITEMS, on_error="skip") == [item for item in ITEMS if item != BAD]


@promise(without=FEW_OPTIONS | {"submit": "The futures of a function count together across loops."})
def test_max_failures_allows_that_many_and_no_more(loop):
    work = failing_at_bad(loop)

    assert loop(work, [BAD, *FEW], on_error=-1, max_failures=2) == with_bad_as(-1, [BAD, *FEW])
    with pytest.raises(Exception, match="max_failures=2"):
        loop(work, [BAD, BAD, *FEW], on_error=-1, max_failures=2)


@promise(without=FEW_OPTIONS)
def test_a_timeout_that_is_not_reached_changes_nothing(loop):
    assert loop(failing_at_bad(loop), ITEMS, timeout=200, on_error=-1) == with_bad_as(-1)
    assert loop.starts.counts() == ONCE


@promise(without=NO_OPTIONS)
def test_a_timeout_ends_a_stuck_item(loop):
    over = loop.folder / "over"

    try:
        with pytest.raises(StepTimeoutError):
            loop(lambda item: wait_for(over.exists), [BAD], timeout=0.05)
    finally:
        over.touch()


# A thread cannot be ended, and on Dask the time counts from when a worker takes the task.
@pytest.mark.weekly_except("parallel_map-function-processes-measured")
@promise(without=FEW_OPTIONS, clusters=("processes",), slow=True)
def test_the_timeout_of_a_stuck_item_costs_no_other(loop):
    def work(item):
        if value(item) == BAD:
            sum(itertools.repeat(0))  # It keeps the GIL, so the node can neither report nor hand back other items.
        return value(item)

    loop(work, range(20), node="a")

    assert loop(work, ITEMS, timeout=3, on_error=-1, node="a") == with_bad_as(-1)


@promise(without=FEW_OPTIONS)
def test_a_limit_counts_items(loop):
    busy = loop.folder / "busy"

    def work(item):
        busy.mkdir()  # It raises while another item is running.
        time.sleep(0.002)
        busy.rmdir()
        return value(item)

    assert loop(work, FEW, limit=1) == list(FEW)


@promise(without=NO_OPTIONS, slow=True)
def test_a_rate_counts_items(loop):
    with LimitedService(at_once=2, per_second=len(FEW) - 1, work_s=0.0) as service:
        url = service.url

        def work(item):
            with urllib.request.urlopen(f"{url}/{value(item)}") as answer:
                return int(answer.read())

        assert loop(work, FEW, rate=8) == list(FEW)
    assert service.refused == 0


@promise(without=FEW_OPTIONS)
def test_items_run_on_the_chosen_node(loop):
    def work(item):
        return current_step().node

    assert set(loop(work, ITEMS, node="b")) == {"b"}


@promise(without=NO_OPTIONS)
def test_the_cache_computes_only_new_items(loop):
    # The clock tells whether a result is new. A file of starts would be an output, which the cache watches.
    number = loop.number

    def work(item):
        return f"{number} {value(item)} {time.perf_counter_ns()}"

    first = loop(work, FEW, cache=True)
    second = loop(work, [*FEW, 7], cache=True)

    assert second[:-1] == first
    assert [int(result.split()[1]) for result in second] == [*FEW, 7]


# --- crashes and Cancel ---


def crashing_at_bad(loop):
    starts = loop.starts

    def work(item):
        if starts.add(item) == BAD and starts.counts()[BAD] == 1:
            current_step()  # It raises in the process of the tests.
            os._exit(3)
        return value(item)

    return work


@promise(clusters=IN_PROCESSES, slow=True)
def test_a_crash_is_an_error_and_no_item_runs_twice(loop):
    with pytest.raises(NodeLostError):
        loop(crashing_at_bad(loop), ITEMS)

    assert set(loop.starts.counts().values()) == {1}


@promise(without=FEW_OPTIONS, clusters=IN_PROCESSES)
def test_a_crash_costs_only_the_running_item(loop):
    assert loop(crashing_at_bad(loop), ITEMS, on_error=-1) == with_bad_as(-1)
    assert loop.starts.counts() == ONCE


# Python drops an interrupt that arrives while the garbage collector runs, and pytest reports that.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@promise()
def test_an_interrupt_cancels_the_remaining_items_and_the_cluster_goes_on(loop):
    starts = loop.starts
    ended = threading.Event()

    def work(item):
        starts.add(item)
        time.sleep(0.1)
        return 0

    def interrupt():
        wait_for(lambda: starts.counts() or ended.is_set())
        while not ended.is_set():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            ended.wait(2)

    interrupting = threading.Thread(target=interrupt)
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012  # The interrupt can come as soon as the thread runs.
        try:
            interrupting.start()
            loop(work, ITEMS)
        finally:
            ended.set()
            interrupting.join()

    # Calls start in the order of their submission, so items that were not cancelled would come first.
    assert loop(lambda item: value(item), FEW) == list(FEW)
    assert len(starts.counts()) < len(ITEMS)


# --- the table itself ---


def test_each_pair_occurs_for_each_promise():
    for name, cells in PROMISES.items():
        columns = list(zip(*cells, strict=True))
        pairs = list(itertools.combinations(columns, 2))
        if set(columns[0]) == set(MAGICS):  # Two entrances have too few cells for the pairs without an entrance.
            pairs = pairs[: len(columns) - 1]
        for first, second in pairs:
            assert set(zip(first, second, strict=True)) == set(itertools.product(first, second)), name
    cells = PROMISES["results_are_in_order_and_each_item_runs_once_on_a_node"]
    assert [set(column) for column in zip(*cells, strict=True)] == [
        set(ENTRANCES),
        set(FORMS),
        set(CLUSTERS),
        set(WAYS),
    ]


def test_each_word_in_the_list_of_failing_cells_stands_for_a_cell():
    for name, entries in FAILING.items():
        for where in entries:
            covered = [cell for cell in PROMISES[name] if covers(where, cell)]
            assert covered, (name, where)
            assert set(where.split()) <= set(itertools.chain(*covered)), (name, where)
