"""Calls that would disturb each other, or whose copies would give a wrong value, raise or run in order."""

import copy
import functools
import random
import sqlite3
from contextlib import closing

import joblib
import numpy as np
import pytest

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.errors import RunError

pytestmark = pytest.mark.filterwarnings("ignore")

CODE = """
import enum, json, os, random, sqlite3, tempfile
from pathlib import Path
import numpy as np

rng = np.random.default_rng(0)
def draw(_): return rng.random()
class Model:
    def __init__(self, seed=0): self.rng = random.Random(seed)
    def run(self): return self.rng.random()
model = Model()
def draw_of_model(*_): return model.rng.random()
def draw_from(generator): return generator.random()
def draw_beside(values, generator): return values[0] + generator.random()
def draw_from_last(values): return values[-1].random()
def drawing(generator): return lambda: generator.random()
def with_fallback(generator): return (generator or rng).random()
legacy = np.random.RandomState(0)
def reseeding(number):
    legacy.seed(number)
    return legacy.rand()
rngs = np.random.default_rng(1).spawn(4)
def draw_own(key): return rngs[key].random()
def draw_in(item): return item["rng"].random()

class Team: ...
teams = [Team() for _ in range(4)]
seeded, points = {teams[1]}, dict.fromkeys(teams, 1)
def is_seeded(team): return team in seeded
def points_of(team): return points.get(team, 0)
def all_points(team): return sum(points[other] for other in points)
def rival_of_rival(team): return teams[team.rival].rival
for position, team in enumerate(teams):
    team.rival = position - 1

class Size(enum.Enum):
    SMALL, LARGE = 1, 2
prices = {Size.SMALL: 3, Size.LARGE: 5}
def price_of(size): return prices[size]

def folder(_): return {"folder": tempfile.TemporaryDirectory()}
def inside(_):
    with tempfile.TemporaryDirectory() as name:
        return [os.path.isdir(name)]

def scratch(number):
    Path(FOLDER, "scratch").write_text(str(number))
    return Path(FOLDER, "scratch").read_text()
def own_scratch(number):
    path = Path(FOLDER, f"scratch-{os.getpid()}")
    path.write_text(str(number))
    return path.read_text()
def remembered(key):
    path = Path(FOLDER, f"{key}.txt")
    if not path.exists():
        path.write_text(key * 2)
    return path.read_text()
def update(number):
    path = Path(FOLDER, "entries")
    old = path.read_text() if path.exists() else ""
    path.write_text(old + str(number))
def fill(number):
    np.lib.format.open_memmap(FOLDER + "/rows.npy", mode="r+")[number] = number
def fill_and_update(number):
    fill(number)
    update(number)
def fill_at_offset(number):
    part = np.memmap(FOLDER + "/rows.npy", "f8", "r+", offset=128 + 8 * number, shape=1)
    part[:] = number
def fill_by_name(number):
    rows = np.load(FOLDER + "/rows.npy", mmap_mode="r+")
    rows[number] += number + 0 * rows[0]
def fill_slice(number):
    rows = np.load(FOLDER + "/rows.npy", mmap_mode="r+")
    rows = rows[number : number + 1]
    rows[:] = number
def fill_row(number):
    rows = np.memmap(FOLDER + "/rows.npy", "f8", "r+", 128, (6, 1))
    rows = rows[number]
    rows[:] = number
def read_new_map(number):
    if not Path(FOLDER, "map").exists() or number == 1:  # as if both had looked at once
        np.arange(2.0).tofile(f"{FOLDER}/new {number}")
        os.replace(f"{FOLDER}/new {number}", FOLDER + "/map")
    return np.memmap(FOLDER + "/map", "f8", "r")[number]
def move_new_map(number):
    if not Path(FOLDER, "map").exists() or number == 1:
        np.memmap(f"{FOLDER}/new {number}", "f8", "w+", shape=2)[:] = 0, 1
        os.replace(f"{FOLDER}/new {number}", FOLDER + "/map")
    return np.memmap(FOLDER + "/map", "f8", "r")[number]
def replace_map(number):
    rows = np.load(FOLDER + "/rows.npy", mmap_mode="r+")
    rows[:] = rows + 1
def add_to_map(number):
    rows = np.lib.format.open_memmap(FOLDER + "/rows.npy", mode="r+")
    rows += number
def count_in_map(number):
    rows = np.memmap(FOLDER + "/rows.npy", mode="r+")
    rows[-1] += 1
def mapped_scratch(number):
    np.memmap(FOLDER + "/scratch", mode="w+", shape=1)[0] = number
    return np.memmap(FOLDER + "/scratch", mode="r+")[0]
def fill_new_map(number):
    is_new = not Path(FOLDER, "map").exists() or number == 1  # as if both had looked at once
    while number and not os.access(FOLDER + "/filled", os.F_OK): pass  # A write to a truncated map ends the process.
    np.memmap(FOLDER + "/map", mode="w+" if is_new else "r+", shape=2)[number] = 1
    os.makedirs(FOLDER + "/filled", exist_ok=True)
CREATE, UPDATE = "w+", "r+"
def fill_made_map(make, number):
    is_new = not Path(FOLDER, "map").exists() or number == 1
    while number and not os.access(FOLDER + "/filled", os.F_OK): pass
    if is_new: make(FOLDER + "/map", number)
    np.memmap(FOLDER + "/map", mode=UPDATE)[number] = 1
    os.makedirs(FOLDER + "/filled", exist_ok=True)
def fill_with_named_modes(number):
    is_new = not Path(FOLDER, "map").exists() or number == 1
    while number and not Path(FOLDER, "map").exists(): pass
    np.memmap(FOLDER + "/map", mode=CREATE if is_new else UPDATE, shape=2)
def write_zeros(path, number):
    np.zeros(2, "u1").tofile(path)
def move_zeros(path, number):
    np.memmap(f"{path}{number}", mode="w+", shape=2)
    os.replace(f"{path}{number}", path)
def map_zeros(path, number):
    np.memmap(path, mode=CREATE, shape=2)
def rename_new_map(number):
    if not Path(FOLDER, "map").exists() or number == 1:
        np.memmap(f"{FOLDER}/new {number}", "f8", "w+", shape=2)[:] = 0, 1
        Path(f"{FOLDER}/new {number}").replace(FOLDER + "/map")
    return np.memmap(FOLDER + "/map", "f8", "r")[number]
def download(number):
    path = Path(FOLDER, "download")
    if not path.exists():
        path.write_text("data")
    return len(path.read_text()) * 0 + number

def reserve(number):
    with sqlite3.connect(FOLDER + "/shop.db") as connection:
        (left,) = connection.execute("select n from stock").fetchone()
        connection.execute("update stock set n = ?", (left - 1,))
    connection.close()
    return left
"""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture
def names(tmp_path):
    names = {"__name__": "__main__", "FOLDER": str(tmp_path)}
    (tmp_path / "cell.py").write_text(CODE)
    exec(compile(CODE, tmp_path / "cell.py", "exec"), names)
    return names


def with_joblib(cluster, function, items):
    with joblib.parallel_config("mpreg", cluster=cluster):
        return joblib.Parallel(n_jobs=2, batch_size=1)(joblib.delayed(function)(item) for item in items)


@pytest.fixture(params=["map", "generator", "submit", "joblib"])
def loop(request, cluster):
    return {
        "map": lambda function, items: list(cluster.map(function, items)),
        "generator": lambda function, items: list(cluster.map(function, (item for item in items))),
        "submit": lambda function, items: [each.result() for each in [cluster.submit(function, x) for x in items]],
        "joblib": lambda function, items: with_joblib(cluster, function, items),
    }[request.param]


def test_draws_from_copies_of_a_variable_raise(loop, names):
    with pytest.raises(RunError, match=r"'rng'.*same random numbers"):
        loop(names["draw"], range(6))


@pytest.mark.parametrize("kind", [np.random.default_rng, np.random.RandomState, random.Random])
def test_draws_from_copies_of_an_argument_raise(loop, names, kind):
    names["rng"] = kind(1)

    with pytest.raises(RunError, match="same random numbers"):
        loop(names["draw_in"], [{"rng": names["rng"]}, {"rng": names["rng"]}])


def single_tasks(cluster, names, tasks):
    """Tasks of another function than the first are no items of a loop, and travel alone."""
    names |= {"delayed": joblib.delayed, "partial": functools.partial}
    with joblib.parallel_config("mpreg", cluster=cluster) if cluster else joblib.parallel_config("sequential"):
        return joblib.Parallel(n_jobs=2, batch_size=10, pre_dispatch="all")(eval(f"[delayed(abs)(0), *{tasks}]", names))


@pytest.mark.parametrize(
    "tasks",
    [
        "[delayed(draw_of_model)(0), delayed(draw_of_model)()] * 10",
        "[delayed(draw_from)(rng) for _ in range(4)]",
        "[delayed(draw_beside)(np.ones(300_000) * n, rng) for n in range(4)]",
        "[delayed(model.run)() for _ in range(4)]",
        "[delayed(partial(draw_from, rng))() for _ in range(4)]",
        "[delayed(drawing(rng))() for _ in range(4)]",
        "[delayed(draw_from_last)([*range(200), rng]) for _ in range(4)]",
    ],
)
def test_draws_raise_if_joblib_sends_each_task_alone(cluster, names, tasks):
    with pytest.raises(RunError, match="same random numbers"):
        single_tasks(cluster, names, tasks)


@pytest.mark.parametrize(
    "tasks",
    [
        "[delayed(draw_from)(each) for each in np.random.default_rng(0).spawn(4)]",
        "[delayed(draw_beside)(np.ones(300_000) * n, np.random.default_rng(n)) for n in range(4)]",
        "[delayed(Model(n).run)() for n in range(4)]",
        "[delayed(Model(7).run)() for _ in range(4)]",
        "[delayed(partial(draw_from, np.random.default_rng(n)))() for n in range(4)]",
        "[delayed(drawing(np.random.default_rng(n)))() for n in range(4)]",
        "[delayed(reseeding)(n) for n in range(4)]",
        "[delayed(with_fallback)(np.random.default_rng(0)) for _ in range(4)]",
        "[delayed(draw_own)(n) for n in range(4)]",
    ],
)
def test_single_tasks_of_joblib_may_draw_from_their_own_generators(cluster, names, tasks):
    found = single_tasks(cluster, names, tasks)

    assert found == single_tasks(None, names, tasks)


@pytest.mark.parametrize("keys", [[0, 1, 2, 3], [0, 1, 2, 3, 1]], ids=["own", "shared"])
def test_each_call_may_have_its_own_generator_in_a_list(loop, names, keys):
    if len(keys) == 4:
        assert loop(names["draw_own"], keys) == [names["draw_own"](key) for key in keys]
    else:
        with pytest.raises(RunError, match=r"'rngs'.*same random numbers"):
            loop(names["draw_own"], keys)


def test_generators_with_one_seed_may_draw_equal_numbers(loop, names):
    generators = [np.random.default_rng(5) for _ in range(4)]

    assert loop(names["draw_from"], generators) == [np.random.default_rng(5).random()] * 4


def test_a_call_may_draw_from_its_own_copy_of_a_shared_generator(loop, names):
    original = np.random.RandomState(5)
    items = [{"original": original, "rng": copy.deepcopy(original)} for _ in range(4)]

    assert loop(names["draw_in"], items) == [np.random.RandomState(5).random()] * 4


def test_the_member_of_an_enum_is_found_in_a_dict(loop, names):
    assert loop(names["price_of"], list(names["Size"])) == [3, 5]


@pytest.mark.parametrize("function", ["is_seeded", "points_of"])
def test_a_lookup_of_a_copied_item_raises(loop, names, function):
    with pytest.raises(RunError, match="__eq__"):
        loop(names[function], names["teams"])


def test_a_function_may_read_the_collection_of_its_item(loop, names):
    assert loop(names["all_points"], names["teams"]) == [4] * 4


def test_an_attribute_of_an_item_may_be_a_position_in_the_list_of_items(loop, names):
    assert loop(names["rival_of_rival"], names["teams"]) == [2, -1, 0, 1]


def test_a_returned_temporary_directory_raises(loop, names):
    with pytest.raises(RunError, match="mkdtemp"):
        loop(names["folder"], range(2))
    assert loop(names["inside"], range(2)) == [[True]] * 2


@pytest.mark.parametrize(
    "function", ["scratch", "update", "fill_and_update", "mapped_scratch", "replace_map", "add_to_map", "count_in_map"]
)
def test_a_shared_file_raises(cluster, names, function, tmp_path):
    np.save(tmp_path / "rows.npy", np.zeros(6))

    with pytest.raises(RunError, match="another has used it"):
        list(cluster.map(names[function], range(6)))


@pytest.mark.parametrize("function", ["fill", "fill_at_offset", "fill_by_name", "fill_slice", "fill_row"])
def test_calls_may_fill_one_memory_map(cluster, names, function, tmp_path):
    np.save(tmp_path / "rows.npy", np.zeros(6))

    list(cluster.map(names[function], range(6)))

    assert np.load(tmp_path / "rows.npy").tolist() == [*range(6)]


@pytest.mark.parametrize("function", ["fill_new_map", "fill_with_named_modes"])
def test_calls_that_each_make_a_missing_memory_map_raise(cluster, names, function):
    with pytest.raises(RunError, match="changed 'map'"):
        list(cluster.map(names[function], range(2)))


@pytest.mark.parametrize("make", ["write_zeros", "move_zeros", "map_zeros"])
def test_calls_that_each_make_a_file_and_then_fill_a_part_of_it_raise(cluster, names, make):
    with pytest.raises(RunError, match="changed 'map'"):
        list(cluster.map(eval(f"lambda number: fill_made_map({make}, number)", names), range(2)))


@pytest.mark.parametrize("function", ["read_new_map", "move_new_map", "rename_new_map"])
def test_calls_may_each_make_a_missing_file_that_they_map_to_read_it(cluster, names, function):
    assert list(cluster.map(names[function], range(2))) == [0, 1]


def test_each_process_may_have_a_scratch_file(cluster, names):
    assert list(cluster.map(names["own_scratch"], range(6))) == [*"012345"]


def test_some_items_of_a_workflow_may_use_one_file_in_turn(names):
    with LocalCluster(1, processes=True, slots=1) as alone:
        alone.function(names["remembered"])
        run = alone.run(parse_workflow("texts = [remembered(key) for key in ['a', 'b', 'a']]", names).workflow)

        assert run["texts"] == ["aa", "bb", "aa"]


def test_a_file_that_is_made_once_may_be_shared(cluster, names):
    assert list(cluster.map(names["download"], range(6))) == [*range(6)]


@pytest.mark.parametrize("buffersize", [None, 4])
def test_calls_that_read_and_write_one_table_run_in_order(cluster, names, tmp_path, buffersize):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
        connection.execute("create table stock as select 20 as n")

    assert list(cluster.map(names["reserve"], range(12), buffersize=buffersize)) == [*range(20, 8, -1)]
