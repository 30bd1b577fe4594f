"""A line that replaces a value owns it."""

import os
import re
from collections import Counter

import pytest

from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import printed, run

shell = test_magics.shell
pytestmark = pytest.mark.slow

NOTEBOOK = """
import functools, operator, os, sys
import pandas as pd
def note(event):
    with open(LOG, "a") as log:
        log.write(f"{event} {os.getpid()}\\n")
class Probe:
    def __reduce__(self):
        note("read")
        return rebuilt, ()
def rebuilt():
    note("rebuilt")
    return Probe()
def lists(size=5000):
    return [[number] for number in range(size)]
def probed():
    return [*lists(2503), [Probe()], *lists(2496)]
def table(make):
    return pd.DataFrame({"tags": make()})
def unseen(function, value):
    vars(operator)["call"](function, value)
    return value
def spoiled(value):
    first = value[0] if type(value) is list else value["tags"].iloc[0]
    unseen(getattr(first, "app" + "end"), "spoiled")
    return value
"""
TABLE = "data = table(probed)\ndata['size'] = data['tags'].map(len)\ndata = data.sort_values('size')"
PASSES = {
    # The readings on the node. The first pickle of the user's class ends early, and is repeated with its code.
    TABLE: 1 + 3,
    TABLE + "\nsize = len(data)": 1 + 3 + 2,
    "data = probed()\ndata = data[::-1]\ndata = sorted(data, key=len)": 1 + 3,
    "data = table(probed)\ndata.insert(0, 'n', 1)\ndata = data.dropna()": 1 + 3,
    "size = 0\nwhile not size:\n    data = probed()\n    size = len(data)": 1 + 1,
}


@pytest.mark.weekly
def test_each_version_is_read_once_and_the_notebook_loads_the_last_one_once(shell, tmp_path):
    log = tmp_path / "passes"
    run(shell, f"%mpreg start 1 --processes\nLOG = {str(log)!r}\n{NOTEBOOK}")

    found = {}
    for cell in PASSES:
        run(shell, "data = None")
        log.write_text("")
        run(shell, f"%%mpreg_workflow --assign\n{cell}")
        events = [line.split() for line in log.read_text().splitlines()]
        here = Counter(event for event, process in events if int(process) == os.getpid())
        found[cell] = sum(event == "read" for event, _ in events)

        assert len(shell.user_ns["data"]) == 5000, cell
        assert here == {"rebuilt": 1}, cell
    assert found == PASSES


SHARING = """
@functools.cache
def kept(size):
    return lists(size)
def marked(size):
    cells = lists(size)
    sys.addresses = list(map(id, cells))
    return pd.DataFrame({"tags": cells})
def with_marks(data):
    return data.assign(is_same=list(map(id, data["tags"])) == sys.addresses)
def with_kept(size):
    return pd.DataFrame({"tags": kept(size)[:1] + lists(size)})
calls = []
def with_hook(size):
    return [*lists(size), [lambda _: calls.append(1)]]
def hooked(data):
    return unseen(data[-1][0], data)
"""
SEEN_BY_OTHERS = {
    "first = lists(SIZE)\ndata = unseen(len, first)\ndata = spoiled(data)": "first",
    "data = lists(SIZE)\nhead = operator.getitem(data, 0)\ndata = spoiled(data)": "head",
    "data = unseen(len, outside)\ndata = unseen(len, data)\ndata = spoiled(data)": "outside",
    "first = marked(SIZE)\ndata = spoiled(first)": "first['tags'][0]",
}


def test_owning_a_value_changes_no_version_and_hides_no_change(shell):
    run(shell, f"%mpreg start 1 --processes\n{NOTEBOOK}{SHARING}")
    magic = "%%mpreg_workflow --assign -o done\n"

    for size in (5, 5000):
        run(shell, f"SIZE = {size}\noutside = lists(SIZE)")
        for make in ("marked", "with_kept", "with_kept"):
            said = printed(shell, magic + f"data = {make}(SIZE)\ndata = spoiled(data)\ndata = spoiled(data)")
            done = shell.user_ns["done"]

            assert "has changed" not in said
            assert [len(done[name]["tags"][0]) for name in ("data (1)", "data (2)", "data")] == [1, 2, 3]
            assert done.rerun(from_step="data")["data"]["tags"][0] == [0, "spoiled", "spoiled"]
        for cell, changed in SEEN_BY_OTHERS.items():
            found = []
            for first_line in ("", magic):
                run(shell, "outside, calls = lists(SIZE), []")
                run(shell, first_line + cell)
                found.append(shell.ev(f"repr({changed})"))
            assert found[0] == found[1], (size, cell)
        for option in ("", " | retries(1)"):
            said = printed(shell, f"{magic}data = with_hook(SIZE){option}\ndata = hooked(data)")
            assert re.search("has changed (a copy of )?'calls'", said)

    run(shell, magic + "data = marked(SIZE)\ndata['size'] = 1\ndata = with_marks(data)")
    assert shell.user_ns["data"]["is_same"].all()


WRAPPERS = """
class Wrapper:
    def __init__(self, inner):
        self.inner = inner
    def __getattr__(self, name):
        return getattr(self.inner, name)
def wrappers():
    return [[Wrapper(cell)] for cell in lists()]
def count(data, number):
    return sum(cell[0].count(number) for cell in data["tags"])
"""


@pytest.mark.weekly
def test_steps_on_its_node_can_use_a_table_whose_cells_cannot_be_unpickled(shell):
    run(shell, f"%mpreg start 1 --processes\n{NOTEBOOK}{WRAPPERS}")

    run(shell, "%%mpreg_workflow -o done\ndata = table(wrappers)\nfound = count(data, 7)\nabsent = count(data, -1)")

    done = shell.user_ns["done"]
    assert (done["found"], done["absent"]) == (1, 0)


UNLOADABLE = """
class Token(str):
    def __new__(cls, text, tag):
        return super().__new__(cls, text)
class Stop:
    def __init__(self):
        self.number = 1
        self.near = {self}
    def __hash__(self):
        return self.number
def with_one(make):
    return pd.DataFrame({"tags": [*lists(2503), [make()], *lists(2496)]})
def odd_one(data, describe):
    return describe(data["tags"][2503][0])
"""


@pytest.mark.weekly
def test_one_cell_that_a_pickle_would_not_restore_keeps_its_table_an_object(shell):
    run(shell, f"%mpreg start 1 --processes\n{NOTEBOOK}{UNLOADABLE}")
    cell = "data = with_one(make)\nfound = odd_one(data, is_right)\nsize = len(data)"

    for made, check in {
        "Token('cat', 'noun')": "value == 'cat'",
        "Stop()": "value in value.near",
    }.items():
        run(shell, f"def make(): return {made}\ndef is_right(value): return {check}")
        run(shell, f"%%mpreg_workflow -o done\n{cell}")

        assert shell.user_ns["done"]["found"] is True, made


def test_a_set_in_one_cell_of_a_large_table_keeps_its_order(shell):
    run(shell, f"%mpreg start 1 --processes\n{NOTEBOOK}")
    run(shell, "def odd(): return set(range(1, 901, 64)) - set(range(1, 301, 64))")
    run(shell, "def make(): return [*lists(2503), odd(), *lists(2496)]")
    run(shell, "def order(data): return [*data['tags'][2503]]")

    run(shell, "%%mpreg_workflow -o done\ndata = table(make)\nfound = order(data)\nsize = len(data)")

    assert shell.user_ns["done"]["found"] == list(shell.user_ns["odd"]())

    run(shell, "def make(): return [*lists(2503), {'a': [odd()]}, *lists(2496)]")
    run(shell, "def order(data): return [*data['tags'][2503]['a'][0]]")
    run(shell, "%%mpreg_workflow -o done\ndata = table(make)\nfound = order(data)\nsize = len(data)")

    assert shell.user_ns["done"]["found"] == list(shell.user_ns["odd"]())
