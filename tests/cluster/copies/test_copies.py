"""Where a copy differs from its original, a step still does what plain Python does, or a warning names the cause."""

from __future__ import annotations

import importlib
import pickle
import random
import subprocess
import sys
import threading
import warnings
from contextlib import suppress

import joblib
import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, RunError, Step, Workflow
from mpreg_lab.values.copies.differences import CopyWarning


@pytest.fixture(scope="module")
def threads():
    with LocalCluster(2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def processes():
    with LocalCluster(1, processes=True) as cluster:
        yield cluster


@pytest.fixture(params=["threads", "processes"])
def cluster(request):
    return request.getfixturevalue(request.param)


def run_cell(text, names=None):
    names = {"__name__": "__main__"} if names is None else names
    exec(text, names)
    return names


class Counter:
    def __init__(self):
        self.lock, self.count = threading.Lock(), 0

    def add(self, _):
        with self.lock:
            self.count += 1


def test_a_value_that_cannot_be_copied_is_shared_with_one_warning(threads):
    counter = Counter()
    with pytest.warns(CopyWarning, match="Counter cannot be copied.*lock") as warned:
        list(threads.map(counter.add, range(5)))

    assert (counter.count, len(warned)) == (5, 1)


def test_an_event_is_shared_without_a_warning(threads):
    event = threading.Event()
    threads.submit(event.set).result()

    assert event.is_set()


def test_references_to_a_result_and_to_its_part_refer_to_one_copy(threads):
    threads.register(lambda: {"rows": []}, name="make")
    threads.register(lambda whole, part: whole["rows"] is part, name="is_part")

    assert threads.run(Workflow([Step("a", "make"), Step("b", "is_part", (Ref("a"), Ref("a")["rows"]))]))["b"]


class Market:
    def __init__(self, rng):
        self.rng = rng

    def day(self, _):
        return self.rng.random()

    def name(self, day):
        return f"day {day}"


@pytest.mark.parametrize("make", [np.random.default_rng, np.random.RandomState, random.Random])
def test_steps_that_draw_the_same_random_numbers_raise(cluster, make):
    with warnings.catch_warnings(action="ignore"), pytest.raises(RunError, match="same random numbers"):
        list(cluster.map(Market(make(1)).day, range(4)))

    with warnings.catch_warnings(record=True, action="always") as warned:
        assert list(cluster.map(Market(make(1)).name, [1, 2])) == ["day 1", "day 2"]
        drawn = list(cluster.map(Market.day, [Market(make(seed)) for seed in range(3)], range(3)))
    assert drawn == [make(seed).random() for seed in range(3)]
    assert not warned


GENERATORS = """
import functools, random, types
import numpy as np
from tests.cluster.copies import test_copies

model = types.SimpleNamespace(parts={"noise": np.random.default_rng(1)}, rate=2)
sources = [random.Random(seed) for seed in range(40)]
class Dice:
    source = np.random.RandomState(1)
    def roll(self): return self.source.random()
class Names:
    def __init__(self): self.source = random.Random(1)
    def seed_instance(self, seed): self.source.seed(seed)
names = Names()

def in_object(_): return model.parts["noise"].random()
def in_list(_): return sources[33].random()
def in_class(_): return Dice().roll()
def in_default(_, source=random.Random(1)): return source.random()
def in_module(_): return test_copies.MARKET.day(0)
def one_item(item): return model.parts["noise"].random() if item == 377 else 0
def with_closure(source): return lambda _: source.random()
def without_draw(item): return model.rate * item
def seeded(item):
    names.seed_instance(item)
    return names.source.random()
"""
MARKET = Market(random.Random(1))


def until_refused(results):
    """Use the results of a loop, which raises at the second call that reports a draw."""
    with suppress(RunError):
        list(results)


def warnings_of(work):
    """Return the warnings about random numbers that Python shows with its default filter."""
    with warnings.catch_warnings(record=True, action="default") as warned:
        work()
    return [str(each.message) for each in warned if "random" in str(each.message)]


def assert_each_loop_raises(cluster, function, variable):
    for _ in range(2):
        with warnings.catch_warnings(action="ignore"), pytest.raises(RunError, match=variable):
            list(cluster.map(function, range(400)))


def test_each_loop_that_draws_from_a_generator_inside_a_variable_raises(processes):
    names = run_cell(GENERATORS)
    variables = {"in_object": "model", "in_list": "sources", "in_class": "source", "in_default": "defaults"}
    for name, variable in (variables | {"in_module": "MARKET"}).items():
        assert_each_loop_raises(processes, names[name], variable)


def test_a_single_call_that_draws_from_a_variable_gets_a_warning(processes):
    function = run_cell(GENERATORS)["one_item"]

    assert ["model" in text for text in warnings_of(lambda: list(processes.map(function, range(400))))] == [True]


def test_each_loop_that_draws_from_a_global_generator_raises(processes):
    names = run_cell("import random\ncoin = random.Random(1)\ndef toss(_): return coin.random()")

    assert_each_loop_raises(processes, names["toss"], "'coin'")


def test_each_loop_that_spawns_from_a_global_seed_sequence_raises(processes):
    names = run_cell("""
import numpy as np
root = np.random.SeedSequence(1)
def spawns(_): return np.random.default_rng(root.spawn(1)[0]).random()
def reads(item): return np.random.default_rng([root.entropy, item]).random()
""")

    assert_each_loop_raises(processes, names["spawns"], "'root'")
    assert warnings_of(lambda: list(processes.map(names["reads"], range(50)))) == []


SEEDED_MODULE = """
import os, {library} as library
SEED = 0
{seeding}
def draws(_): return library.random()
def draws_never(item): return library.random() if item < 0 else item
def seeds(item):
    library.seed(item)
    return library.random()
"""


@pytest.mark.parametrize("library", ["random", "numpy.random"])
def test_draws_from_a_generator_that_each_node_seeds_on_import_get_a_warning(library, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)

    def load(name, seeding):
        name += library.replace(".", "_")
        (tmp_path / f"{name}.py").write_text(SEEDED_MODULE.format(library=library, seeding=seeding))
        importlib.invalidate_caches()
        return importlib.import_module(name)

    def loop(function, **options):
        return warnings_of(lambda: until_refused(cluster.options(**options).map(function, range(20))))

    with LocalCluster(1, processes=True, slots=1) as cluster:
        unseeded = load("unseeded_", "library.seed(os.getpid())\nif __name__ == '__main__': library.seed(0)")
        assert loop(unseeded.draws) == []

        seeded = load("seeded_", "library.seed(SEED)")
        for _ in range(2):
            assert ["library.seed(SEED) in seeded_" in text for text in loop(seeded.draws)] == [True]
        assert loop(seeded.draws, seed=1) == []
        assert len(loop(seeded.draws)) == 1
        assert loop(seeded.draws_never) == []
        assert loop(seeded.seeds) == []


SEEDS_OF_IMPORTS = {
    "restored": ("state = r.get_state()\nr.seed(1)\nr.rand()\nr.set_state(state)", False),
    "only_drawn": ("r.rand()", False),
    "entropy": ("r.seed(1)\nr.seed()", False),
    "helper": ("def fix(number): r.seed(number + 1)\nfix(1)", True),
    "by_name": ("from numpy.random import seed as fix\nclass Config: fix(2)", True),
    "state": ("r.set_state(r.RandomState(3).get_state())", True),
}


def test_the_seed_of_an_import_is_observed_however_it_is_set(tmp_path, monkeypatch):
    for name, (code, _) in SEEDS_OF_IMPORTS.items():
        (tmp_path / f"late_{name}.py").write_text(f"import numpy.random as r\n{code}\nr.rand()")
    monkeypatch.syspath_prepend(tmp_path)
    names = run_cell("def call(module, name): return getattr(__import__(module).r, name)()")

    def warned(name, function):
        texts = warnings_of(lambda: list(cluster.map(names["call"], [f"late_{name}"], [function])))
        return [f"in late_{name}" in text for text in texts]

    with LocalCluster(1, processes=True, slots=1) as cluster:
        for name, (_, repeats) in SEEDS_OF_IMPORTS.items():
            assert warned(name, "get_state") == [], name
            assert warned(name, "rand") == [True] * repeats, name
            assert warned(name, "seed") + warned(name, "rand") == [], name


def test_a_loop_with_one_item_for_each_node_raises_for_repeated_numbers():
    function = run_cell(GENERATORS)["with_closure"](random.Random(1))
    with LocalCluster(2, processes=True, slots=1) as cluster:
        for _ in range(2):
            with pytest.raises(RunError, match="same random numbers"):
                warnings_of(lambda: list(cluster.map(function, range(2))))


def test_generators_whose_draws_do_not_repeat_cause_no_warning(processes):
    names = run_cell(GENERATORS)

    def work():
        assert list(processes.map(names["without_draw"], range(50))) == list(range(0, 100, 2))
        # The slots of a node share `names`, so another call could seed it between a seed and its draw.
        seeded = processes.options(n_jobs=1).map(names["seeded"], range(50))
        assert list(seeded) == [random.Random(i).random() for i in range(50)]
        calls = [processes.submit(names["with_closure"](random.Random(seed)), 0) for seed in range(5)]
        assert [call.result() for call in calls] == [random.Random(seed).random() for seed in range(5)]

    assert warnings_of(work) == []


MARKERS = """
class Marker: ...
AUTO, MISSING = Marker(), object()
def is_auto(choice): return choice is AUTO
def missing(choice): return choice is MISSING, MISSING
"""


def test_a_plain_object_is_recognized_as_a_marker(cluster):
    names = run_cell(MARKERS)

    assert cluster.submit(names["missing"], names["MISSING"]).result() == (True, names["MISSING"])


def test_a_comparison_with_the_original_of_an_argument_causes_a_warning(cluster):
    names = run_cell(MARKERS)

    with pytest.warns(CopyWarning, match="is_auto.*AUTO.*Enum"):
        cluster.submit(names["is_auto"], names["AUTO"]).result()
    assert cluster.submit(names["is_auto"], "auto").result() is False


def fill(out, i):
    out[i] = i + 1


def test_tasks_of_joblib_write_to_the_file_of_a_memory_map(cluster, tmp_path):
    for length in (3, 200_000):
        out = np.memmap(tmp_path / str(length), "f8", "w+", shape=length)
        with joblib.parallel_config("mpreg", cluster=cluster):
            joblib.Parallel(2)(joblib.delayed(fill)(out, i) for i in range(3))

        assert out[:3].tolist() == [1, 2, 3]


CHECKPOINT = """
import io, joblib, multiprocessing, pickle
class Checkpoint:
    version = {0}
    class Part: ...
def main(x): return x * {0}
def save():
    file = io.BytesIO()
    joblib.dump(Checkpoint.Part(), file)
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pickle.dumps(Checkpoint()), pickle.loads(pickle.dumps(Checkpoint())).version, pool.map(main, [1])
def other(): return main(1)
def save_argument(value): return type(pickle.loads(pickle.dumps(value))) is type(value)
"""


def test_a_step_can_pickle_classes_and_functions_of_the_notebook_by_name(processes):
    names = run_cell(CHECKPOINT.format(1))
    earlier = names["Checkpoint"]()
    for version in (1, 2):
        run_cell(CHECKPOINT.format(version), names)
        processes.register(names["save"])
        processes.register(names["other"])
        assert processes.submit(names["save_argument"], earlier).result()

        saved, found, computed = processes.call("save")

        assert (found, computed) == (version, [version])
        assert pickle.SHORT_BINUNICODE + b"\x08__main__" in saved
        assert b"mpreg_lab" not in saved


class Scratch:
    def __init__(self, path):
        self.path = path

    def __del__(self):
        self.path.unlink()


def test_a_result_that_stands_for_something_outside_is_not_cached(threads, tmp_path):
    def scratch(path):
        path.touch()
        return [Scratch(path)]

    def mapped(path):
        return np.memmap(path, mode="w+", shape=2)

    for function in (scratch, mapped):
        threads.register(function)
        workflow = Workflow([Step("s", function.__name__, (tmp_path / function.__name__,), cache=True)])

        assert "not cached" in threads.run(workflow).record.steps["s"].printed


def saved_and_mapped(path, number):
    np.save(path, [number])
    return np.load(path, mmap_mode="r")


def test_a_stored_or_cached_memory_map_does_not_change_with_its_file(tmp_path):
    with LocalCluster(1, transport="ws", store=tmp_path / "store") as cluster:
        cluster.register(saved_and_mapped)
        runs = [
            cluster.run(Workflow([Step("s", "saved_and_mapped", (tmp_path / "a.npy", number), cache=True)]))
            for number in (1, 1)
        ]
    np.save(tmp_path / "a.npy", [2])

    assert runs[1]["s"].tolist() == [1]
    with LocalCluster(1, store=tmp_path / "store") as cluster:
        assert [run["s"].tolist() for run in cluster.runs] == [[1], [1]]


@pytest.mark.weekly
def test_threads_can_copy_one_polars_frame_at_the_same_time():
    """In a process of its own, because the fault stops all threads."""
    script = (
        "import sys, polars as pl\nfrom mpreg_lab import LocalCluster\nsys.setswitchinterval(1e-5)\n"
        "frame = pl.DataFrame({'a': pl.Series(['x', None]).cast(pl.Enum(['x', 'y']))})\n"
        "with LocalCluster(4) as cluster:\n"
        "    print(all(frame.equals(each) for each in cluster.map(lambda _: frame, range(3000))))"
    )

    assert subprocess.check_output([sys.executable, "-c", script], text=True, timeout=30) == "True\n"


@pytest.mark.parametrize("processes", [False, True])
def test_a_lambda_in_an_attribute_refers_to_the_copy_of_its_object(processes):
    class Model:
        def __init__(self):
            self.rate = 1
            self.predict, self.hooks = (lambda x: self.rate * x), [lambda: self.rate]

    def tune(model, rate):
        model.rate = rate
        return model.predict(10), model.hooks[0]()

    model = Model()
    with LocalCluster(1, processes=processes) as cluster:
        assert (cluster.submit(tune, model, 5).result(), model.predict(10)) == ((50, 5), 10)
