"""Work that draws without a seed that was meant for it gets one warning, and other work gets none."""

import importlib
import random
import sys
from types import SimpleNamespace

import numpy as np
import polars as pl
import pytest
from nbformat.v4 import new_output

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.testing.saved_outputs import CellComparison
from tests.support.waiting import until

CODE = """
import functools, random
import numpy as np
from numpy.random import seed as seed_by_name

def draw(*_):
    return float(np.random.random())

def calm(*_):
    return 0

def seed_all(number):
    random.seed(number)
    np.random.seed(number)

def seed_imported(number):
    seed_by_name(number)

def seed_unseen(number):
    getattr(np.random, "se" + "ed")(number)

def load(number, *_):
    seed_all(number)
    return draw()

def load_imported(number, *_):
    seed_by_name(number)
    return draw()

def load_and_restore(number, *_):
    state = np.random.get_state()
    np.random.seed(number)
    draw()
    np.random.set_state(state)

def load_and_forget(number, *_):
    np.random.seed(number)
    draw()
    np.random.seed()

def simulate(number):
    if number is not None:
        np.random.seed(number)
    return draw()

@functools.cache
def prepare():
    np.random.seed(3)

def draw_prepared(_):
    prepare()
    return draw()

def seed_first(item):
    return simulate(0 if item == 0 else None)

def is_watched(item):
    is_replaced = type(random.seed) is not type(random.gauss)
    random.seed(item)
    return is_replaced
"""
NAMES = {"__name__": "__main__"}
exec(CODE, NAMES)
user = SimpleNamespace(**NAMES)
MISSED = "without the seed"


@pytest.fixture(scope="module")
def nodes():
    with LocalCluster({"a": ["a"], "b": ["b"]}, processes=True, slots=1) as cluster:
        for name in ("calm", "draw", "load", "load_and_restore", "load_imported", "seed_all"):
            cluster.function(NAMES[name])
        yield cluster


@pytest.fixture
def node(nodes):
    """One of two nodes, without an unused seed or an open run of another test."""
    for name in "ab":
        future = nodes.options(resources=[name]).submit(user.load, 0)
        future.result()
    end_run_of(future)
    return nodes.options(resources=["a"])


def end_run_of(future):
    """End the run that futures share, as a pause does. It shows each warning only once."""
    future.row.run.close()
    until(lambda: future.row.run.done)


def said(capsys):
    return "".join(capsys.readouterr())


def step(name, function, *args, on="a", **options):
    return Step(name, function.__name__, args, resources=[on], **options)


@pytest.mark.parametrize("seeder", ["seed_all", "seed_imported", "seed_unseen"])
def test_the_first_draw_after_an_unused_seed_names_it(node, capsys, seeder):
    node.submit(NAMES[seeder], 1).result()
    node.submit(user.calm).result()
    assert said(capsys) == ""

    draws = [*node.map(user.draw, range(3)), *node.map(user.draw, range(3))]

    text = said(capsys)
    assert text.count(MISSED) == 1
    assert f"{seeder}()" in text
    assert "seed=" in text
    assert np.random.RandomState(1).random() not in draws


def test_a_future_misses_the_seed_of_its_input_after_a_pause(node, capsys):
    loaded = node.submit(user.load, 1)
    loaded.result()
    end_run_of(loaded)

    node.submit(user.draw, loaded).result()

    assert said(capsys).count(MISSED) == 1


def test_the_next_future_misses_an_unused_seed_on_another_node(nodes, node):
    with nodes.open_run() as run:
        node.submit(user.seed_all, 1).result()
        nodes.options(resources=["b"]).submit(user.draw).result()

    assert [MISSED in notice.text for notice in run.notices] == [True]


def test_a_step_on_another_node_misses_a_seed_further_up(nodes, node):
    steps = [step("data", user.load, 1), step("clean", user.calm, Ref("data"))]

    run = nodes.run(Workflow([*steps, step("fit", user.draw, Ref("clean"), on="b")]))

    (notice,) = run.notices
    assert MISSED in notice.text
    assert "'data'" in notice.text


def test_steps_that_only_wait_continue_a_seed(nodes, node, capsys):
    steps = [step("x", user.seed_all, 4), step("y", user.draw, after=["x"]), step("z", user.draw, after=["x", "y"])]

    run = nodes.run(Workflow(steps))
    node.submit(user.draw).result()

    assert [run["y"], run["z"]] == np.random.RandomState(4).random(2).tolist()
    assert (run.notices, said(capsys)) == ((), "")


def test_a_call_misses_the_seed_of_its_cached_helper(nodes, node, capsys):
    nodes.function(user.draw_prepared)
    for item in range(3):
        node.submit("draw_prepared", item).result()

    text = said(capsys)
    assert text.count(MISSED) == 1
    assert "prepare()" in text


def test_items_miss_the_seed_of_the_first_one(node, capsys):
    draws = list(node.map(user.seed_first, range(3)))

    were_one_batch = draws == np.random.RandomState(0).random(3).tolist()
    assert said(capsys).count(MISSED) == (0 if were_one_batch else 1)


def test_work_that_seeds_for_itself_causes_no_warning(node, capsys):
    for function in (user.load, user.load_imported, user.load_and_restore, user.load_and_forget, user.simulate):
        node.submit(function, 1).result()
        node.submit(user.simulate, None).result()
        list(node.map(function, range(30)))
        node.submit(user.draw).result()
    list(node.map(user.seed_all, range(30)))
    node.submit(user.draw).result()

    assert said(capsys) == ""


def test_dependent_steps_that_need_no_seed_get_no_warning(nodes, node):
    functions = user.calm, user.load, user.load_imported, user.load_and_restore
    steps = [step(each.__name__, each, 2, Ref("data"), on="b") for each in functions]
    steps.append(step("seeded", user.draw, Ref("data"), on="b", seed=1))
    steps.append(step("after_restoring", user.draw, Ref("restored"), on="b"))

    run = nodes.run(Workflow([step("data", user.load, 1), step("restored", user.load_and_restore, 1), *steps]))

    assert run.notices == ()


def test_only_the_first_items_that_seed_themselves_are_watched(node):
    assert sum(node.map(user.is_watched, range(200))) <= 2


def test_a_whole_round_of_draws_does_not_look_like_a_seed():
    for name, generator in ("random", random.Random(1)), ("numpy.random", np.random.RandomState(1)):
        assert GLOBAL_GENERATORS[name].is_undrawn(generator)
        for _ in range(312):
            generator.random()
            assert not GLOBAL_GENERATORS[name].is_undrawn(generator)


@pytest.mark.weekly
def test_an_unused_seed_of_pytorch_is_missed(node, capsys):
    torch = pytest.importorskip("torch")

    node.submit(lambda: torch.manual_seed(1) and torch.rand(1).item()).result()
    node.submit(lambda: torch.rand(1).item()).result()
    assert MISSED not in said(capsys)
    node.submit(lambda: torch.manual_seed(1) and None).result()
    node.submit(lambda: torch.rand(1).item()).result()
    assert said(capsys).count(MISSED) == 1


SAMPLING = """
import polars as pl
def seed():
    pl.set_random_seed(2)
def pick():
    return pl.int_range(10_000, eager=True).sample(5).to_list()
"""


def test_a_seed_of_polars_stays_only_if_an_import_has_set_it(tmp_path, monkeypatch, capsys):
    endings = {"as_script": "if __name__ == '__main__':\n    seed()", "on_import": "seed()"}
    for name, ending in endings.items():
        (tmp_path / f"{name}.py").write_text(SAMPLING + ending)
        monkeypatch.setitem(sys.modules, name, None)  # So that the end of the test removes it.
        del sys.modules[name]
    monkeypatch.syspath_prepend(tmp_path)
    script = importlib.import_module("as_script")
    pl.set_random_seed(2)
    expected = [script.pick(), script.pick()]

    with LocalCluster(1, processes=True, slots=1) as cluster:
        cluster.submit(script.pick).result()
        assert said(capsys) == ""
        module = importlib.import_module("on_import")
        assert [cluster.submit(module.pick).result() for _ in range(2)] == expected
        assert said(capsys).count("import of on_import") == 1
        cluster.submit(script.seed).result()
        assert cluster.submit(script.pick).result() not in expected
        assert said(capsys).count(MISSED) == 1


def test_only_a_real_draw_of_polars_misses_its_seed(node, capsys):
    node.submit(lambda: pl.set_random_seed(1)).result()

    node.submit(lambda: random.Random(1).sample(range(9), 2)).result()
    list(node.map(lambda n: np.random.default_rng(n).shuffle([1, 2]), range(3)))
    assert said(capsys) == ""
    node.submit(lambda: pl.Series(range(9)).sample(2).to_list()).result()
    assert said(capsys).count(MISSED) == 1


def test_the_draws_of_a_seeded_call_do_not_count_for_a_later_call_beside_it(tmp_path, capsys):
    def reach(name, awaited):
        (tmp_path / name).touch()
        until((tmp_path / awaited).exists)

    def simulate():
        np.random.seed(2)
        reach("seeded", "started")
        np.random.random()
        reach("drawn", "ended")

    with LocalCluster(1, processes=True, slots=2) as cluster:
        loaded = cluster.submit(user.load, 1)
        loaded.result()
        beside = cluster.submit(simulate)
        until((tmp_path / "seeded").exists)
        cluster.submit(lambda _: reach("started", "drawn"), loaded).result()
        (tmp_path / "ended").touch()
        beside.result()

    assert MISSED not in said(capsys)


def test_nbval_passes_outputs_that_were_saved_without_the_warning(nodes, node, capsys):
    compare = CellComparison(lambda new, saved: new == saved)
    nodes.register(lambda n: n + int(random.random()), name="jitter")

    def outputs(n, prepare):
        node.submit(prepare, 1).result()
        node.submit("jitter", n).result()
        node.submit(prepare, 1).result()
        run = nodes.run(Workflow([Step("a", "jitter", (n,), resources=["a"])]))
        data, metadata = run._repr_mimebundle_()
        view = new_output("display_data", data, metadata=metadata)
        return [new_output("stream", text=said(capsys)), view]

    saved = outputs(1, user.calm)
    new = outputs(1, user.seed_all)

    assert all(MISSED in str(output) for output in new)
    assert compare(new, saved)
    assert not compare(outputs(2, user.seed_all), saved)
