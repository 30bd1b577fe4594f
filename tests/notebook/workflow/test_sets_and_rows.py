"""Results stay with their members of a set, and rows stay shared, or a message names the difference."""

import warnings

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import earlier_cells
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import NotationError
from mpreg_lab.notebook.settings import reset
from mpreg_lab.values.comparing import sharing

NOTEBOOK = """
import collections, dataclasses, functools, operator, pickle
import joblib, numpy as np, pandas as pd
import mpreg_lab
from mpreg_lab import Step, Workflow
cluster = mpreg_lab.LocalCluster(2, processes=True, slots=1)
def revenue(shop): return 100 * int(shop.split()[1])
def revenues(members): return [revenue(member) for member in members]
def load(): return {f"shop {n}" for n in range(12)}
def of_global(_): return [revenue(shop) for shop in shops]
def of_default(_, members=load()): return revenues(members)
def of_row(row): return revenues(row["shops"])
def with_members(_):
    members = load()
    return members, revenues(members)
def is_known(shop): return shop in shops
def in_order(members): return [revenue(member) for member in sorted(members)]
def count(members):
    total = 0
    for member in members:
        total += revenue(member) > 300
    return total + len(members)
def unique(text):
    shops = set(text.split())
    return [word for word in shops]
def first(shops): return [shop for shop in shops][0]
class Chain:
    def __init__(self): self.members = load()
    def totals(self, _): return revenues(self.members)
    def size(self, _): return len(self.members)
class Caller(Chain):
    def __call__(self, _): return self.totals(0)
class Directory:
    def filter(self, wanted): return sorted(load() & wanted)
directory = Directory()
Area = dataclasses.make_dataclass("Area", ["name", "outlets"])
Pair = collections.namedtuple("Pair", "name branches")
def appended(members):
    rows = []
    rows.append([revenue(member) for member in members])
    return rows[0]
def sorted_later(members):
    found = list(members)
    found.sort()
    return found
def used_before_sorting(members):
    found = list(members)
    totals = revenues(found)
    found.sort()
    return totals
def as_set(members):
    found = []
    for member in members:
        found.append(member.upper())
    return set(found)
def reachable(graph):
    seen, todo = set(), ["north"]
    while todo:
        for other in graph.get(todo.pop(), ()):
            if other not in seen:
                seen.add(other)
                todo.append(other)
    return len(seen)
size_of, show = len, print
def measured(members):
    amount = len
    return size_of(members) + amount(members)
def as_text(members): return " ".join(map(str, members))
def look_up(basket, baskets): return basket in baskets, sum(len(each) for each in baskets)
def tag(tags): return len(operator.iadd(tags, ["vip"]))
def customers(n=3): return pd.DataFrame({"spent": range(n), "tags": [[k] for k in range(n)]})
"""
WORKFLOW = "%%mpreg_workflow --assign -o run\n"


@pytest.fixture(scope="module")
def shell():
    shell = InteractiveShell()
    shell.run_cell("%load_ext mpreg_lab")
    earlier_cells.forget()
    said(shell, f"%mpreg config view none\n{NOTEBOOK}")
    yield shell
    shell.run_line_magic("unload_ext", "mpreg_lab")
    for cluster in running_clusters():
        cluster.stop()
    reset()
    shell.history_manager.end_session()
    shell.reset(new_session=False)
    shell.restore_sys_module_state()
    InteractiveShell.clear_instance()


def said(shell, cell):
    """Run a cell, and return its messages."""
    with capture_output() as shown, warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        result = shell.run_cell(cell, store_history=True)
    result.raise_error()
    return [*(shown.stdout + shown.stderr).splitlines(), *(str(each.message) for each in warned)]


@pytest.fixture
def notebook(shell):
    said(shell, "shops, closed = load(), {'shop 1', 'shop 2'}\nchains = {'north': load()}")
    return shell


@pytest.mark.parametrize(
    "cell",
    [
        "totals = [revenue(shop) for shop in shops]\npairs = dict(zip(shops, totals))",
        "totals = revenues(shops)\npairs = {shop: total for shop, total in zip(shops, totals)}",
        "totals = appended(shops)\npairs = dict(zip(shops, totals))",
        "totals = np.max([[0, revenue(s)] for s in shops], axis=1).tolist()\npairs = dict(zip(shops, totals))",
        "totals = revenues(members=shops)\npairs = dict(zip([*shops], totals))",
        "totals, pairs = [], {}\nfor shop in shops:\n    pairs[shop] = revenue(shop)\n    totals += [pairs[shop]]",
        "totals = [revenue(s) for s in shops]\npairs = {s: totals[n] for n, s in enumerate(shops) if s in shops}",
        "shops = {'shop 1', 'shop 5', 'shop 7', 'shop 9'}\ntotals = revenues(shops)\npairs = dict(zip(shops, totals))",
    ],
)
def test_steps_iterate_over_a_set_of_the_notebook_in_its_order(notebook, cell):
    assert said(notebook, WORKFLOW + cell) == []

    assert notebook.ev("type(shops) is set and totals == revenues(shops)")
    assert notebook.ev("pairs == {shop: revenue(shop) for shop in shops}")


def test_an_own_method_with_the_name_of_one_that_iterates_gets_the_set(notebook):
    assert said(notebook, WORKFLOW + "found = directory.filter(closed)") == []

    assert notebook.ev("found") == ["shop 1", "shop 2"]


def test_a_step_can_look_up_a_set_among_frozen_sets(notebook):
    said(notebook, "baskets = {frozenset('ab'), frozenset('bcd')}")

    assert said(notebook, WORKFLOW + "found = look_up({'a', 'b'}, baskets)") == []

    assert notebook.ev("found") == (True, 5)


def test_the_refusal_of_a_step_names_the_line_that_calls_the_function(notebook):
    with pytest.raises(NotationError, match=r"the set 'shops' in of_global\(\).*sorted") as refused:
        said(notebook, WORKFLOW + "n = len(shops)\ntotals = of_global(0) | retries(1)")

    assert refused.value.line == 3


def test_a_loop_over_a_set_stays_parallel(notebook):
    said(notebook, WORKFLOW + "totals = [revenue(shop) for shop in shops]\npairs = dict(zip(shops, totals))")

    assert notebook.ev("sum(name.startswith('totals[') for name in run.record.steps)") == 12


@pytest.mark.parametrize(
    "cell",
    [
        "made = load()\ntotals = [revenue(shop) for shop in made]",
        "shops.add('shop 20')\ntotals = list(map(revenue, shops))",
        "totals = revenues(chains['north'])",
        "totals = appended(chains['north'])",
        "totals = used_before_sorting(chains['north'])",
        "made = load()\ntotals = np.isin(list(made), ['shop 1']).tolist()",
        "area = Area('north', load())\ntotals = revenues(area.outlets)",
        "name, members = Pair('north', load())\ntotals = revenues(members)",
        "totals = of_global(0)",
        "totals = [revenue(s) for s in shops - closed]\npairs = dict(zip(shops - closed, totals))",
        "made, totals = with_members(0)",
        "made = load()\ntotals = ','.join(str(revenue(s)) for s in made)",
        "made = load()\nrows = [f'{s}' for s in made]\ntotals = ' '.join(rows)",
    ],
)
def test_any_other_use_of_the_order_in_a_cell_has_that_of_the_notebook(notebook, cell):
    said(notebook, WORKFLOW + cell)
    totals = notebook.ev("totals")
    said(notebook, cell)

    assert totals == notebook.ev("totals")


@pytest.mark.parametrize(
    ("cell", "subject"),
    [
        ("mpreg_lab.parallel_map(of_global, range(3));", "of_global() uses"),
        ("list(cluster.map(revenues, [[], shops]));", "revenues() uses"),
        ("list(cluster.map(of_row, [{'shops': shops}]));", "revenues() uses"),
        ("list(cluster.map(of_default, range(2)));", "revenues() uses"),
        ("list(cluster.map(Caller(), range(2)));", "revenues() uses"),
        ("list(cluster.map(with_members, range(2)));", "revenues() uses"),
        ("cluster.submit(functools.partial(of_default, 0), shops).result();", "revenues() uses"),
        ("cluster.submit(revenues, members=shops).result();", "revenues() uses"),
        ("cluster.run(Workflow([Step('a', 'revenues', (shops,))]));", "revenues() uses"),
        ("mpreg_lab.apply(pd.Series([shops, closed]), revenues);", "revenues() uses"),
        ("mpreg_lab.apply(pd.DataFrame({'shops': [shops, closed]}), of_row, axis=1);", "revenues() uses"),
        (
            "with joblib.parallel_config('mpreg'):\n    joblib.Parallel(2)([joblib.delayed(of_global)(0)] * 2)",
            "of_global() uses",
        ),
    ],
)
def test_a_loop_or_a_call_that_uses_the_order_of_a_copy_gets_one_warning(notebook, cell, subject):
    (message,) = [line for line in said(notebook, cell) if "set" in line]

    assert message.startswith(subject)
    assert "sorted(" in message


@pytest.mark.parametrize(
    "cell",
    [
        WORKFLOW + "known = [is_known(shop) for shop in ('shop 1', 'a')]\nn = len(shops)\nm = count(chains['north'])",
        WORKFLOW + "made = load()\ntotals = [revenue(shop) for shop in sorted(made)]\nboth = made & shops",
        WORKFLOW + "made = load()\npairs = {shop: revenue(shop) for shop in made}\nn = sum(len(s) for s in made)",
        WORKFLOW + "totals = [revenue(shop) for shop in chains['north']]\nwords = unique('a b')",
        WORKFLOW + "made = load()\nnames = sorted(list(made)), sorted([*made], key=revenue)\nboth = {*made, *shops}",
        WORKFLOW + "made = load()\nt = customers()\nn = t.spent.isin(list(made)).sum()",
        WORKFLOW + "made = load()\nt = customers().drop(columns=list(made), errors='ignore')",
        WORKFLOW + "made = load()\narea = Area('north', made)\npair = Pair('north', made)\ndata = pickle.dumps(made)",
        WORKFLOW + "names = sorted_later(chains['north'])\nupper = as_set(chains['north'])\nn = reachable(chains)",
        WORKFLOW + "n = len(shops)\nshop = first(['a', 'b'])",
        "list(cluster.map(revenue, shops)), list(cluster.map(is_known, ['a'])), list(cluster.map(unique, ['a b']));",
        "list(cluster.map(in_order, [shops])), list(cluster.map(count, [shops]));",
        "list(cluster.map(Chain().size, 'a'));",
        "cluster.submit(first, {1, 2, 3}).result(), cluster.submit(revenues, {'shop 1'}).result();",
    ],
)
def test_code_that_tests_counts_or_sorts_gets_no_warning(notebook, cell):
    assert said(notebook, cell) == []


@pytest.mark.parametrize(
    "cell",
    [
        WORKFLOW + "made = load()\nprint('all:', ', '.join(made))\nprint(*made, sep=' ')\nshow(made, list(made))",
        WORKFLOW + "made = load()\ntext = '; '.join(f'{s}: {revenue(s)}' for s in made) + f'{list(made)[:3]}'",
        WORKFLOW + "made = load()\nprint('%s' % list(made), '{}'.format(list(made)), 'all: ' + str(list(made)))",
        WORKFLOW + "made = load()\ntext = ' '.join([s.upper() for s in made]) + as_text(made)",
        WORKFLOW + "made = load()\nn = measured(made) + size_of(list(made)) + measured(chains['north'])",
        "list(cluster.map(measured, [shops])), cluster.submit(as_text, shops).result();",
    ],
)
def test_printing_joining_or_counting_a_set_gets_no_warning(notebook, cell):
    assert [line for line in said(notebook, cell) if "set" in line] == []


def test_a_parallel_loop_keeps_the_order_of_the_sets_that_it_returns(notebook):
    said(notebook, "%%mpreg_parallel --always\npairs = [with_members(n) for n in range(4)]")

    assert notebook.ev("all(revenues(members) == totals for members, totals in pairs)")


def test_a_loop_on_threads_keeps_the_order_of_the_sets_that_it_returns(notebook):
    # The order of these numbers depends on their history, and not on the hash seed.
    made = "members = set(range(0, 6144, 8))\n    members -= set(range(0, 6048, 8))"
    said(notebook, f"def listed(_):\n    {made}\n    return members, list(members)")

    said(notebook, "%%mpreg_parallel --always --threads\npairs = [listed(n) for n in range(4)]")

    assert notebook.ev("all(list(members) == order for members, order in pairs)")
    assert said(notebook, "%%mpreg_parallel --always --threads\nfound = [of_global(n) for n in range(4)]") == []


@pytest.mark.weekly
@pytest.mark.parametrize("size", [1000, 1001])
@pytest.mark.parametrize(
    "cell",
    [
        "rows = sorted(rows, key=lambda row: -row['n'])",
        "by_n = {row['n']: row for row in rows}\nrows = list(by_n.values())",
        "by_n = dict(enumerate(rows))\nrows = [row for _, row in sorted(by_n.items())]",
        "rows = list(rows)\nrows = tuple(reversed(rows))",
    ],
)
def test_many_rows_stay_those_of_an_index(shell, cell, size):
    said(shell, f"rows = [{{'n': n}} for n in range({size})]\nindex = list(rows)")

    assert said(shell, WORKFLOW + cell) == []

    assert shell.ev("all(index[row['n']] is row for row in rows)")


@pytest.mark.parametrize(
    "cell",
    [
        "large = table[table.spent > 0]",
        "large = table[table.spent > 0].copy()\nlarge['double'] = 2 * large.spent\nlarge['size'] = large.tags.map(len)",
        "table['double'] = 2 * table.spent\nlarge = table[table.spent > 0]",
        "table = table.sort_values('spent', ascending=False)\nlarge = table.iloc[:2]",
    ],
)
def test_a_selection_of_a_table_keeps_the_lists_in_its_cells(shell, cell):
    said(shell, "table = customers()\nlists = list(table.tags)")

    assert said(shell, WORKFLOW + cell) == []

    assert shell.ev("[lists[tags[0]] is tags for tags in large.tags]") == [True, True]


@pytest.mark.parametrize(
    "change",
    [
        "for tags in large['tags']:\n    tags.append('vip')",
        "large['size'] = large.tags.map(tag)",
        "large['a'] = 1\nlarge['b'] = 2\nn = large.tags.map(tag).sum()",
    ],
)
def test_a_change_of_such_a_list_reaches_the_table_that_shares_it(shell, change):
    said(shell, f"{WORKFLOW}table = customers()\nlarge = table[table.spent > 0].copy()\n{change}")

    assert shell.ev("list(table.tags), list(large.tags)") == ([[0], [1, "vip"], [2, "vip"]], [[1, "vip"], [2, "vip"]])


def test_sharing_beyond_the_end_of_the_search_gets_a_message(shell, monkeypatch):
    monkeypatch.setattr(sharing, "_MOST_OBJECTS", 50)
    said(shell, "rows = [[n] for n in range(200)]\nindex = rows[:3]")
    on_threads = "%%mpreg_workflow --assign --threads\n"

    assert said(shell, on_threads + "fresh = list(map(list, rows))") == []
    (message,) = said(shell, on_threads + "rows = sorted(rows, reverse=True)")

    assert "'rows' shares objects with 'index'" in message
