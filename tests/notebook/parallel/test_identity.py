"""Under both magics, an object is the one that it would be in plain Python, or a message says that it is not."""

import sys
import textwrap

import pytest

PARALLEL, WORKFLOW = "%%mpreg_parallel --always", "%%mpreg_workflow --always"
under_both = pytest.mark.parametrize("magic", [PARALLEL, WORKFLOW], ids=["parallel", "workflow"])
EACH = "found = [pick(item) for item in items]"


def after(notebook, magic, setup, cell, question):
    """Return what a cell has shown, and the value of an expression after it."""
    notebook.begin(setup)
    seen = notebook.run(f"{magic}\n{cell};")
    assert seen.error is None, (setup, cell, seen.error)
    return seen, notebook.shell.ev(question)


def picking(definitions, item, picked):
    """Return a cell with three `items`, and a function that picks something for each."""
    return f"{definitions}\nitems = [{item} for n in range(3)]\ndef pick(item):\n    slow(0)\n    return {picked}"


HOLDERS = [
    ("class Order:\n    __slots__ = 'lines', 'unset'\n    def __init__(self, n): self.lines = [n]", "item.lines"),
    (
        "class Base:\n    __slots__ = ('__lines',)\n    def __init__(self, n): self.__lines = {'a': [n]}\n"
        "    def first(self): return self.__lines['a']\nclass Order(Base): pass",
        "item.first()",
    ),
    (
        "import dataclasses\n@dataclasses.dataclass(slots=True, frozen=True)\nclass Frozen:\n    lines: list\n"
        "def Order(n): return Frozen([n])",
        "item.lines",
    ),
    ("import msgspec\nclass Row(msgspec.Struct):\n    lines: list\ndef Order(n): return Row([n])", "item.lines"),
    ("import collections\ndef Order(n): return collections.UserDict(lines=[n])", "item['lines']"),
    ("class Order(list):\n    def __init__(self, n): self.lines = [n]", "item.lines"),
    ("def Order(n): return np.array([[None, [n]]], dtype=object)", "item[0, 1]"),
]


@under_both
def test_a_part_of_an_item_stays_that_object_whatever_holds_it(notebook, magic):
    for definitions, picked in HOLDERS:
        question = "[part is pick(item) for part, item in zip(found, items)]"
        seen, answer = after(notebook, magic, picking(definitions, "Order(n)", picked), EACH, question)

        assert (answer, seen.here) == ([True] * 3, 0), (definitions, seen.reasons)


@under_both
def test_an_item_that_a_result_holds_in_a_slot_or_a_cell_stays_that_object(notebook, magic):
    frozen = "import dataclasses\n@dataclasses.dataclass(slots=True, frozen=True)\nclass Box:\n    held: list"
    for picked, held in [("Box(item)", "box.held"), ("np.array([[None, item]], dtype=object)", "box[0, 1]")]:
        question = f"[{held} is item for box, item in zip(found, items)]"
        seen, answer = after(notebook, magic, picking(frozen, "[n]", picked), EACH, question)

        assert (answer, seen.here) == ([True] * 3, 0), picked


def test_a_model_among_the_items_gets_what_its_fit_has_put_into_the_slots_of_a_part(notebook):
    setup = """
        class State:
            __slots__ = "total"
            def __init__(self): self.total = 0
        class Model:
            def __init__(self): self.state = State()
            def fit(self, n): self.state.total = slow(n)
        models = [Model() for _ in range(3)]
        states = [model.state for model in models]
    """

    assert notebook.compare(setup, "for n, model in enumerate(models):\n    model.fit(n + 1)").here == 0


# --- `is` ---

OTHERS = "sum(1 for other in items if other is not item)"


@pytest.mark.weekly
@under_both
def test_a_function_finds_its_item_among_the_elements_of_a_variable(notebook, magic):
    kinds = ["[0]", "np.zeros(2)", "(n, 0.5)", "f'item {n}'", "n + 0.5", "pd.Series({'a': 1})"]
    for item in kinds:
        seen, answer = after(notebook, magic, picking("", item, OTHERS), EACH, "found")

        assert answer == [2, 2, 2], item
        assert seen.here == 0, (item, seen.reasons)
        assert "`is`" not in seen.printed + seen.said, item


@under_both
def test_identity_holds_however_the_function_gets_and_compares_the_objects(notebook, magic):
    for definitions, picked, cell in [
        ("", "[id(other) for other in items].count(id(item))", EACH),
        ("from operator import is_", "len([other for other in items if is_(other, item)])", EACH),
        ("", "sum(other['a'] is item['a'] for other in items)", EACH),
        ("", "sum(other is item[1] for other in items)", "found = [pick(pair) for pair in enumerate(items)]"),
        ("", "sum(other is item for other in items)", "found = [pick(item) for item in backwards]"),
        ("", "0", "found = [sum(slow(0) + 1 for other in items if None is not other is item) for item in items]"),
    ]:
        setup = picking(definitions, "{'a': [0]}", picked) + "\nbackwards = items[::-1]"

        assert after(notebook, magic, setup, cell, "found")[1] == [1, 1, 1], (picked, cell)


@under_both
def test_two_variables_of_a_loop_are_one_object_if_their_generator_yields_it_twice(notebook, magic):
    setup = "def pairs():\n    rows = [[0], [0]]\n    yield from ((a, b) for a in rows for b in rows)\n"
    setup += "def are_same(a, b): return a is b"
    _, answer = after(notebook, magic, setup, "found = [are_same(a, b) for a, b in pairs()]", "found")

    assert answer == [True, False, False, True]


@under_both
def test_a_comparison_with_a_marker_or_within_an_item_leaves_the_items_apart(notebook, magic):
    for picked in ("len(items) + (item is UNSET)", "len(items) + (type(item) is int)", "3 + (item[0] is item[1])"):
        setup = picking("UNSET = object()", "[[n], [n]]", picked)
        seen, answer = after(notebook, magic, setup, "found = [pick(item) for item in items]", "found")

        assert (answer, seen.here) == ([3, 3, 3], 0), picked
        assert "`is`" not in seen.printed + seen.said, picked


# --- views ---

VIEWS = [
    ("np.arange(6.0) + n", "item[1::2]", "item[1] = 50", "part[0]"),
    ("np.ones((2, 3))", "{'turned': item.T}", "item[1, 2] = 50", "part['turned'][2, 1]"),
    ("{'signal': np.zeros(4)}", "item['signal'][::-1]", "item['signal'][3] = 50", "part[0]"),
    ("np.zeros(3, 'f8,i4')", "item['f1']", "item['f1'][2] = 50", "part[2]"),
    ("np.zeros(4)", "np.lib.stride_tricks.sliding_window_view(item, 2)", "item[1] = 50", "part[1, 0]"),
    ("bytearray(4)", "np.frombuffer(item, 'B')", "item[1] = 50", "part[1]"),
    ("pd.DataFrame({'a': [1.0, n], 'b': [3.0, 4.0]})", "item['b'].to_numpy()", "item.iloc[1, 1] = 50", "part[1]"),
    ("n", "GRID[item]", "GRID[item, 1] = 50", "part[1]"),
]


@under_both
def test_a_returned_view_sees_a_later_change_of_its_array(notebook, magic):
    for item, picked, change, read in VIEWS:
        seen, _ = after(notebook, magic, picking("GRID = np.zeros((3, 2))", item, picked), EACH, "0")
        notebook.run(f"for item in items:\n    {change}")

        assert notebook.shell.ev(f"[{read} for part in found]") == [50] * 3, picked
        assert (seen.here, "view" in seen.printed + seen.said) == (0, False), picked


@under_both
def test_a_view_that_cannot_be_made_again_is_made_in_the_notebook(notebook, magic):
    for item in ("np.ones((4, 2))[:, 0]", "np.ma.array([1.0, 1.0, 2.0])", "np.array([1, 1, None])"):
        _, answer = after(notebook, magic, picking("", item, "item[:2]"), EACH, "[part.tolist() for part in found]")

        assert answer == [[1, 1]] * 3
        assert notebook.shell.ev("all(map(np.shares_memory, found, items))"), item


@under_both
def test_a_returned_memoryview_is_one(notebook, magic):
    question = "[getattr(part, 'obj', None) is item for part, item in zip(found, items)]"
    _, answer = after(notebook, magic, picking("", "bytearray(4)", "memoryview(item)[:2]"), EACH, question)

    assert answer == [True] * 3


@under_both
def test_a_change_of_a_returned_column_reaches_its_table_only_if_it_does_in_python(notebook, magic):
    setup = picking("", "pd.DataFrame({'a': [1.0, 2.0]})", "item['a']")
    answers = []
    for first_line in ("# plain", magic):
        seen, _ = after(notebook, first_line, setup, EACH, "0")
        notebook.run("found[0].iloc[0] = 50")
        answers.append(notebook.shell.ev("items[0].iloc[0, 0]"))

    assert answers[0] == answers[1] or "may be a view" in seen.printed + seen.said
    assert answers[1] == 1 or answers[0] == 50


def test_an_array_that_a_step_returns_as_it_got_it_is_that_array_without_a_message(notebook):
    setup = "def made(n): return np.full(4, slow(n))\ndef same(array): return array"

    seen, is_same = after(notebook, WORKFLOW, setup, "first = made(1)\nsecond = same(first)", "second is first")

    assert is_same
    assert "view" not in seen.printed + seen.said


@under_both
def test_a_view_in_two_places_is_one_object(notebook, magic):
    setup = "grid = np.zeros((4, 2))\nkept = []\ndef rows_from(rows, n): return rows[int(slow(0)) + n :]"
    cell = "for n in range(3):\n    view = rows_from(grid, n)\n    kept.append(view)"

    _, answer = after(notebook, magic, setup, f"if not kept:\n{textwrap.indent(cell, '    ')}", "view is kept[-1]")

    assert answer is True
    assert notebook.shell.ev("np.shares_memory(view, grid)")


def test_a_view_that_only_a_temporary_keeps_has_no_message(notebook):
    setup = "columns = list(np.ones((4, 3)).T)\ntotals = []"
    cell = "for column in columns:\n    head = column[:2]\n    totals.append(slow(head.sum()))"
    seen, answer = after(notebook, PARALLEL, setup, cell, "len(totals)")

    assert (answer, seen.here, "view" in seen.said) == (3, 0, False)


# --- the objects of modules and classes ---

CATALOGUE = """
import numpy as np
class Product:
    tags = ["new"]
    def __init__(self, n): self.prices = [n]
PRODUCTS = {n: Product(n) for n in range(3)}
STOCK = np.zeros((3, 2))
def product(n): return PRODUCTS[n]
def is_first(each): return each is PRODUCTS[0]
"""


@pytest.fixture(scope="module")
def catalogue(tmp_path_factory):
    folder = tmp_path_factory.mktemp("modules")
    (folder / "shop_catalogue.py").write_text(CATALOGUE, encoding="utf-8")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        yield "import shop_catalogue as shop"
        sys.modules.pop("shop_catalogue", None)


@under_both
def test_a_returned_object_of_a_module_a_class_or_a_variable_is_that_object(notebook, catalogue, magic):
    definitions = f"{catalogue}\nfrom shop_catalogue import product\nLOCAL = [[0], [1], [2]]"
    for picked in ("shop.product(item)", "product(item).prices", "shop.Product.tags", "LOCAL[item]"):
        question = "[part[0] is pick(item)[0] for part, item in zip(found, items)]"
        seen, answer = after(notebook, magic, picking(definitions, "n", f"[{picked}]"), EACH, question)

        assert (answer, seen.here) == ([True] * 3, 0), picked


@under_both
def test_a_returned_view_of_the_array_of_a_module_shares_its_memory(notebook, catalogue, magic):
    question = "[np.shares_memory(part, shop.STOCK[n]) for n, part in enumerate(found)]"

    assert after(notebook, magic, picking(catalogue, "n", "shop.STOCK[item]"), EACH, question)[1] == [True] * 3


@under_both
def test_the_function_of_a_module_knows_its_own_object_among_the_items(notebook, catalogue, magic):
    setup = picking(catalogue, "shop.product(n)", "shop.is_first(item)")

    assert after(notebook, magic, setup, EACH, "found")[1] == [True, False, False]


def test_a_line_that_changes_the_copy_of_an_object_of_a_module_is_repeated(notebook, catalogue):
    setup = f"{catalogue}\nimport operator\ndef extend(each): return len(operator.iadd(each.prices, [9]))"
    cell = "first = shop.product(0)\ncount = extend(first)\ndel first\n0"
    seen, answer = after(notebook, WORKFLOW, setup, cell, "shop.product(0).prices.count(9)")

    assert "line 3 must run once more" in seen.printed
    assert answer == 1


PARTS_OF_GRAPHS = ("graph.nodes[n]", "graph[n]", "graph.edges(data=True)", "graph.degree", "graph.subgraph([n, 3])")
GRAPH_CELLS = {
    "loop": (PARALLEL, "found = [pick(G, n) for n in range(3)]"),
    "items": (PARALLEL, "found = [pick(each, 1) for each in [G, G]]"),
    "steps": (WORKFLOW, "first = pick(G, 0)\nsecond = pick(G, 1)\nfound = [first, second]"),
    "changing line": (WORKFLOW, "H = G.copy()\nfirst = pick(H, 0)\nH.add_edge(0, 3)\nfound = [first]"),
}


@pytest.mark.parametrize("case", GRAPH_CELLS)
def test_a_part_or_a_view_of_a_graph_shows_its_later_changes(notebook, case):
    pytest.importorskip("networkx")
    magic, cell = GRAPH_CELLS[case]
    changes = "G.add_edges_from([(0, 3), (1, 3)]), nx.set_node_attributes(G, 7, 'size')"
    question = f"({changes}, [repr(list(part.edges) if isinstance(part, nx.Graph) else part) for part in found])"
    for part in PARTS_OF_GRAPHS:
        setup = f"import networkx as nx\nG = nx.path_graph(4)\ndef pick(graph, n):\n    slow(0)\n    return {part}"
        _, wanted = after(notebook, "# plain", setup, cell, question)

        seen, answer = after(notebook, magic, setup, cell, question)

        assert answer == wanted, part
        assert magic != PARALLEL or part.startswith("graph.subgraph") or seen.here == 0, part
