"""In a loop, the global variables of a sent function belong to the node, and what it binds belongs to the call."""

import os
import textwrap
import warnings

import pandas as pd
import pytest
from IPython.core.interactiveshell import _modified_open

from mpreg_lab import LocalCluster
from mpreg_lab.errors import RunError

pytestmark = pytest.mark.slow

COUNT = 12
CELL = """
import functools, os, random, time, types
import numpy as np

class Model:
    def __init__(self): self.weights, self.words = bytes(100_000), []
    def __getstate__(self): return {"weights": self.weights, "words": self.words}
    def __setstate__(self, state): vars(self).update(state, load=os.urandom(8))

model = Model()

def tag(item, own, large=None):
    time.sleep(0.005)
    model.words.append(item)
    own.append(item)
    return model.load, len(own)

class Tagger:
    def __init__(self, large): self.own, self.large = [], large
    def tag(self, item): return tag(item, self.own)
"""


@pytest.fixture(scope="module")
def node():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


def define(source, **names):
    names["__name__"] = "__main__"
    exec(CELL + textwrap.dedent(source), names)
    return names["work"]


@pytest.mark.parametrize("cache", [False, True])
@pytest.mark.parametrize(
    "form",
    [
        "lambda item: tag(item, [])",
        "functools.partial(tag, own=[])",
        "functools.partial(tag, own=[], large=np.ones(600_000))",
        "functools.partial(tag, own=[], large=Model())",
        "functools.partial(tag, own=[], large=random.Random(1))",
        "Tagger(None).tag",
        "Tagger(np.ones(600_000)).tag",
    ],
)
def test_a_global_model_is_loaded_once_and_bound_values_are_copied(node, form, cache):
    work = define(f"work = {form}")

    found = list(node.options(cache=cache).map(work, range(COUNT)))

    assert set(found) == {(found[0][0], 1)}
    if cache:
        assert list(node.options(cache=True).map(work, range(COUNT))) == found


def test_the_same_holds_for_the_keywords_of_apply(node):
    work, large = define("work = tag, np.ones(600_000)")

    found = node.apply(pd.Series(range(COUNT)), work, own=[], large=large)

    assert set(found) == {(found[0][0], 1)}


def test_each_call_can_write_into_its_large_array(node):
    work = define("""
        def add(item, array):
            array[0] += 1
            return tag(item, [])[0], array[0]
        work = functools.partial(add, array=np.ones(600_000))
    """)

    found = list(node.map(work, range(COUNT)))

    assert set(found) == {(found[0][0], 2)}


def test_an_unchanged_bound_model_is_used_again_although_a_global_one_changes(node):
    work = define("""
        class SlowToLoad(Model):
            def __setstate__(self, state):
                until_s = time.thread_time() + 0.05
                while time.thread_time() < until_s: pass
                super().__setstate__(state)
        work = functools.partial(lambda item, bound: tag(item, []) and bound.load, bound=SlowToLoad())
    """)

    assert len(set(node.options(n_jobs=1).map(work, range(COUNT)))) <= 3


@pytest.mark.parametrize("form", ["lambda item: read()", "Reader().get", "functools.partial(Reader().get)"])
@pytest.mark.parametrize("size", [1, 100_000])
def test_all_cached_items_depend_on_a_file_that_the_first_has_read_into_a_variable(node, tmp_path, form, size):
    source = """
        text = None
        def read():
            global text
            if text is None:
                with open(bytes.fromhex(hidden)) as file:
                    text = file.read()
            return text
        class Reader:
            def __init__(self): self.data = bytes(size)
            def get(self, item): return read()
    """
    path = tmp_path / "text"

    for text in ("old", "newer", "the newest"):
        path.write_text(text)
        # Defined again, because in plain Python the variable would keep the old text too.
        work = define(f"{source}    work = {form}", size=size, hidden=os.fsencode(path).hex())
        assert set(node.options(cache=True, n_jobs=1).map(work, range(COUNT))) == {text}


def test_a_method_that_arrives_again_has_the_variables_of_the_other_methods(node):
    work = define("""
        class Pair(Tagger):
            def has_one_model(self, item): return self.tag(item)[0] == model.load
        work = Pair(bytes(100_000)).has_one_model
    """)

    for loop in range(3):
        assert all(node.options(cache=True).map(work, [(loop, item) for item in range(COUNT)]))


def test_the_cache_of_a_loader_with_the_open_of_ipython_outlasts_a_loop(node):
    source = """
        @functools.cache
        def table():
            with open(os.devnull):
                return os.urandom(8)
        work = lambda item: table()
    """
    work = define(source, open=_modified_open)

    assert len({load for _ in range(3) for load in node.options(n_jobs=1).map(work, range(3))}) == 1


def test_each_loop_raises_for_a_global_generator_behind_a_lambda(node):
    work = define("dice = random.Random(1); work = lambda item: dice.random()")

    for _ in range(3):
        with warnings.catch_warnings(action="ignore"), pytest.raises(RunError, match="'dice'"):
            list(node.map(work, range(COUNT)))


DATABASE = """
import sqlite3
connection = None
def query(item, unused=None):
    global connection
    if connection is None:
        connection = sqlite3.connect(":memory:")
    return connection.execute("select ?, random()", (item,)).fetchone()
"""


@pytest.mark.parametrize("form", ["lambda item: query(item)", "query"])
def test_a_connection_that_an_item_opens_stays_on_its_thread(node, form):
    # With a rate, the slot is often free, and could then pass to another thread.
    rows = node.options(rate=1000).map(define(f"{DATABASE}work = {form}"), range(500))

    assert [item for item, _ in rows] == list(range(500))


@pytest.mark.parametrize("form", ["lambda item: query(item)", "functools.partial(query, unused=[])"])
def test_items_are_cached_after_one_has_opened_a_connection(node, form):
    work = define(f"{DATABASE}work = {form}")
    cached = node.options(cache=True)
    first = list(cached.map(work, range(60)))

    # New items come between the known ones.
    items = [*range(30), -1, *range(30, 60), -2]
    again = list(cached.map(work, items))

    assert [row for row in again if row[0] >= 0] == first
