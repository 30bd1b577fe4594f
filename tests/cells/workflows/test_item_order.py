"""Items and lines that depend on each other, or may destroy data, keep their order. Their look-alikes overlap."""

# ruff: noqa: PTH107, PTH110, PTH118, PTH123, PT012  # The reader must recognise these calls too.

import json
import os
import random
import shutil
import sqlite3
import subprocess
import tempfile
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, RunError, parse_workflow
from mpreg_lab.cells.workflows.export import to_notation
from mpreg_lab.cells.workflows.notation import parse
from mpreg_lab.errors import NotationError
from tests.notebook.magics.test_magics import run, shell  # noqa: F401


class Team:
    def __init__(self, name):
        self.name = name


@dataclass(frozen=True)
class Shop:
    name: str


class Model:
    def fit(self, n):
        self.n = n


rng, counts, model = np.random.default_rng(0), {}, Model()
old, fresh, numbers = ["old/0.txt", "old/1.txt"], ["new/0.txt", "new/1.txt"], [0, 1]
teams, shops = [Team("a"), Team("b")], [Shop("a"), Shop("b")]
seeded, stock, by_name, champion = teams[:1], {teams[0]: 1}, {"a": teams[0]}, teams[0]
routes, queries = {(teams[0], teams[1]): 5}, ["select 1", "select 2"]


def same(*values):
    return values


def invert(n):
    return 1 / n


def draw(n):
    return rng.integers(n + 1)


def count(n):
    counts[n] = 1


def record(n):
    with open("results.json") as file:
        known = json.load(file)
    with open("results.json", "w") as file:
        json.dump({**known, n: n}, file)


def through_disk(n):
    np.save("scratch.npy", [n])
    return np.load("scratch.npy")


def add_line(n, path="rows.txt"):
    with open(path, "a") as file:
        file.write(f"{n}\n")


def add_row(n):
    pd.DataFrame({"n": [n]}).to_csv("rows.csv", mode="a")


def write(path):
    Path(path).write_text("new")


def write_once(path):
    if not os.path.exists(path):
        write(path)


def convert(path):
    pd.read_csv(path).to_json(Path(path).with_suffix(".json"))


def ingest(path):
    number = int(Path(path).read_text())
    os.remove(path)
    return 1 / number


def archive(path):
    shutil.move(path, "archive")


def publish(path):
    path.replace(path.parent)


def with_temporary_folder(n):
    folder = tempfile.mkdtemp()
    write(os.path.join(folder, "part.txt"))
    shutil.rmtree(folder)


def with_own_scratch_file(n):
    path = f"scratch{n}.txt"
    write(path)
    os.remove(path)


def sql(text, path="shop.db"):
    with closing(sqlite3.connect(path)) as db, db:
        return db.execute(text).fetchall()


def sell(n):
    [(left,)] = sql("select n from stock")
    sql(f"update stock set n = {left - n}")


def program(command):
    return subprocess.run(command, shell=True, check=True)


def solve(n):
    program(f"solver {n}")
    return Path("solution.txt").read_text()


def trial(seed):
    random.seed(seed)
    return random.random()


def refit(n):
    model.fit(n)
    return model.n


def is_in(item, container):
    return item in container


def place(team):
    return teams.index(team)


def has_won(team):
    return team == champion


def left(team):
    return stock.get(team, 0)


def item_of(container, key):
    return container[key]


def distance(first, second):
    return routes[first, second]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("old", "new"):
        Path(name).mkdir()
    for number, path in enumerate(old):
        Path(path).write_text(str(number))
    Path("sim.py").write_text("import sys\nwith open('state.txt', 'w') as file:\n    file.write(sys.argv[1])")


def way_of(text, **flags):
    lines = parse(text, globals(), assigns=True, **flags)._lines.values()
    fan_outs = [line for line in lines if line.is_group or line.items is not None]
    return "one step" if not fan_outs else "in turn" if fan_outs[0].in_turn else "parallel"


WAYS = {
    ("draw(x)", "numbers"): "one step",
    ("count(x)", "numbers"): "one step",
    ("record(x)", "numbers"): "one step",
    ("through_disk(x)", "numbers"): "one step",
    ("sell(x)", "numbers"): "one step",
    ("is_in(x, seeded)", "teams"): "one step",
    ("place(x)", "teams"): "one step",
    ("has_won(x)", "teams"): "one step",
    ("left(x)", "teams"): "one step",
    ("item_of(stock, x)", "teams"): "one step",
    ("distance(champion, x)", "teams"): "one step",
    ("same(x in seeded)", "teams"): "one step",
    ("add_line(x)", "numbers"): "in turn",
    ("add_line(1, x)", "['a.txt', 'a.txt']"): "in turn",
    ("add_row(x)", "numbers"): "in turn",
    ("write('last.txt')", "numbers"): "in turn",
    ("write(x)", "old"): "in turn",
    ("write(f'old/{x}.txt')", "numbers"): "in turn",
    ("shutil.copy(x, 'old')", "fresh"): "in turn",
    ("ingest(x)", "old"): "in turn",
    ("same(ingest(x))", "old"): "in turn",
    ("archive(x)", "old"): "in turn",
    ("publish(Path(x))", "old"): "in turn",
    ("sql(f'insert into t values ({x})')", "numbers"): "in turn",
    ("solve(x)", "numbers"): "in turn",
    ("program(f'rm {x}')", "old"): "in turn",
    ("program(f'echo {x} >> all.txt')", "numbers"): "in turn",
    ("program(f'python sim.py {x}')", "numbers"): "in turn",
    ("write(x)", "fresh"): "parallel",
    ("write(f'old/{x}.txt')", "['north', 'south']"): "parallel",
    ("write(f'{x}.py')", "range(3)"): "parallel",
    ("write(f'new/{x}.txt')", "numbers"): "parallel",
    ("write_once(x)", "old"): "parallel",
    ("convert(x)", "old"): "parallel",
    ("add_line(1, f'{x}.txt')", "numbers"): "parallel",
    ("with_temporary_folder(x)", "numbers"): "parallel",
    ("with_own_scratch_file(x)", "numbers"): "parallel",
    ("sql(x)", "queries"): "parallel",
    ("sql('create table t(n)', f'{x}.db')", "numbers"): "parallel",
    ("program(f'solver {x} > new/{x}.txt')", "numbers"): "parallel",
    ("trial(x)", "numbers"): "parallel",
    ("is_in(x, shops)", "shops"): "parallel",
    ("is_in(x.name, by_name)", "teams"): "parallel",
    ("item_of(by_name, x)", "by_name"): "parallel",
}


@pytest.mark.parametrize(
    "form", ["out = [{} for x in {}]", "out = {{1: {} for x in {}}}", "out = []\nfor x in {1}: out.append({0})"]
)
def test_all_forms_of_a_loop_get_the_same_checks(form):
    assert {loop: way for loop in WAYS if (way := way_of(form.format(*loop))) != WAYS[loop]} == {}


def test_items_that_are_declared_independent_overlap_unless_they_would_disturb_each_other():
    for item, way in {
        "count(x)": "parallel",
        "ingest(x)": "parallel",
        "record(x)": "in turn",
        "sell(x)": "in turn",
    }.items():
        assert way_of(f"out = [{item} | retries(1) for x in old]") == way, item
        assert way_of(f"out = [{item} for x in old]", are_independent=True) == way, item
        assert way_of(f"out = [{item} | limit(4) for x in old]") == "parallel", item


def test_items_on_threads_do_not_overlap_if_they_seed_or_fit():
    for item in ("trial(x)", "refit(x)"):
        assert way_of(f"out = [{item} for x in numbers]", on_threads=True, are_independent=True) == "in turn"


def test_objects_that_the_cell_makes_are_looked_up_in_one_step():
    lines = "made = make_{}()\nfirst = made[:1]\nout = [is_in(x, first) for x in made]"
    functions = "def make_teams(): return [Team(n) for n in 'ab']\ndef make_shops(): return [Shop(n) for n in 'ab']\n"

    assert [way_of(functions + lines.format(kind)) for kind in ("teams", "shops")] == ["one step", "parallel"]


WAITS = {
    "a = invert(0)\nos.remove('old/0.txt')": True,
    "a = invert(0)\nb = ingest('old/0.txt')": True,
    "a = invert(0)\nwrite('old/0.txt')": True,
    "a = invert(0)\nPath('new/0.txt').replace('old/0.txt')": True,
    "a = invert(0)\nsql('delete from inbox')": True,
    "a = invert(0)\nprogram('rm -r old')": True,
    "a = invert(0)\nb = [write(path) | retries(1) for path in old]": True,
    "a = invert(0)\nb = list(map(os.remove, old))": True,
    "paths = ['old/0.txt']\na = invert(0)\nb = [write(path) for path in paths]": True,
    "add_line(1)\nadd_line(2)": True,
    "a = invert(0)\nwrite('new/0.txt')": False,
    "a = invert(0)\nwrite('old/0.txt') | after()": False,
    "a = invert(0)\nb = sql('select 1')": False,
    "a = invert(0)\nwith_temporary_folder(1)": False,
    "add_line(1, 'a.txt')\nadd_line(2, 'b.txt')": False,
}


def waits(text, **flags):
    return any(line.after for line in parse(text, globals(), **flags)._lines.values())


def test_a_line_that_may_destroy_data_waits_for_the_lines_above_it():
    assert {text for text, expected in WAITS.items() if waits(text) != expected} == set()


def test_lines_on_threads_wait_if_they_seed_or_change_a_global_variable():
    for text in ("a = trial(1)\nb = trial(2)", "a = refit(1)\nb = refit(2)"):
        assert (waits(text, on_threads=True), waits(text)) == (True, False), text


@pytest.mark.parametrize(
    "text",
    [
        "out = [ingest(path) for path in old]",
        "paths = same(*old)\nout = [ingest(path) for path in paths]",
        "paths = same(*old)\nout = {path: ingest(path) for path in paths}",
        "a = invert(0)\nos.remove(old[1])",
        "a, b = invert(0), os.remove(old[1])",
        "a = invert(0)\nb = same(ingest(old[1]))",
    ],
)
def test_a_failure_leaves_the_files_of_later_items_and_lines(text):
    with LocalCluster(2) as cluster, pytest.raises((RunError, ZeroDivisionError)):
        for each in (ingest, invert, same):
            cluster.register(each)
        cluster.register(os.remove, name="os.remove")
        cluster.run(parse_workflow(text, globals()).workflow)

    assert Path(old[1]).exists()


@pytest.mark.parametrize("items", ["numbers = [1, 2, 3]", "numbers = same(1, 2, 3)"])
def test_stages_with_options_do_not_race_for_a_table(items):
    sql("create table stock as select 9 as n")
    text = f"{items}\nfor n in numbers:\n    sold = sell(n) | retries(1)\n    last = sold"
    with LocalCluster(2) as cluster:
        cluster.register(same)
        done = cluster.run(parse_workflow(text, globals()).workflow)

    assert done.workflow.step("each sold[2]").after == ("each sold[1]",)
    assert sql("select n from stock") == [(3,)]


def test_items_in_turn_can_be_exported():
    text = to_notation(parse_workflow("out = [ingest(path) for path in old]", globals()).workflow)

    assert parse_workflow(text, globals()).workflow.step("out[1]").after == ("out[0]",)


def test_overwriting_items_keep_their_cached_results(shell):  # noqa: F811
    shell.run_cell(
        "%mpreg start 2\ndef save(n):\n    with open(f'new/{n}.txt', 'w') as file:\n        file.write('x')",
        store_history=True,
    )
    for _ in range(2):
        run(shell, "%%mpreg_workflow --cache -o done\nout = [save(n) for n in range(3)]")

    assert {step.status.name for step in shell.user_ns["done"].record.steps.values()} == {"CACHED"}


def test_a_call_in_an_argument_is_made_for_each_item_of_a_result():
    workflow = parse_workflow("ns = same(1, 2)\nout = [same(n, random.random()) for n in ns]", globals()).workflow
    with LocalCluster(1) as cluster:
        cluster.register(same)
        first, second = cluster.run(workflow)["out"]

    assert first[1] != second[1]


def test_a_line_with_options_that_needs_the_originals_is_refused():
    text = "def tally():\n    global total\n    total = size\nsize = same(1)\ntally() | retries(1)"

    with pytest.raises(NotationError, match=r"'total'.*options"):
        parse(text, globals(), assigns=True)


CELLS = {
    "a loop assigns to an item": ("p = {}\ndef rate(p): return p['x'] * 2", "out = [rate(p) for p['x'] in (1, 2)]"),
    "a sparse matrix shares an array": (
        "import numpy as np, scipy.sparse as sp\nw = np.arange(3.0)\nm = sp.csr_matrix((w, [0, 1, 2], [0, 3]))",
        "w *= 2\nout = float(m.sum())",
    ),
    "a series shares an array": (
        "import numpy as np, pandas as pd\nw = np.arange(3.0)\ns = pd.Series(w, copy=False)",
        "w *= 2\nout = float(s.sum())",
    ),
    "a handler collects records": (
        "import logging\nseen = []\nclass Keep(logging.Handler):\n    def emit(self, record): seen.append(record.msg)\n"
        "log = logging.getLogger('item_order')\nlog.handlers[:] = [Keep()]\ndef work(): log.warning('slow')",
        "a = work()\nout = list(seen)",
    ),
    "a filter of warnings follows a step": (
        "import warnings\ndef work():\n    warnings.warn('item_order')\n    return 1",
        "out = work()\nwarnings.filterwarnings('error', 'item_order')",
    ),
    "items seed on threads": (
        "import random, time\ndef trial(n):\n    random.seed(n)\n    time.sleep(0.01)\n    return random.random()",
        "out = [trial(n) for n in range(4)]",
    ),
    "items draw from one generator": (
        "import numpy as np\nrng = np.random.default_rng(0)\ndef draw(n): return int(rng.integers(99))",
        "first = [draw(n) for n in range(4)]\nout = first, draw(0)",
    ),
}


@pytest.mark.parametrize("name", CELLS)
@pytest.mark.filterwarnings("ignore:item_order")
def test_a_cell_of_steps_gives_the_result_of_plain_python(shell, name):  # noqa: F811
    setup, cell = CELLS[name]
    shell.run_cell(f"%mpreg start 2\n{setup}", store_history=True)

    run(shell, f"%%mpreg_workflow\n{cell}")

    plain = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("warnings.filters", [])
        exec(f"{setup}\n{cell}", plain)
    assert shell.user_ns["out"] == plain["out"]
