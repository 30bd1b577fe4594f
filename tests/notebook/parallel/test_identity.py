"""Under both magics, an object is the one that it would be in plain Python, or a message says that it is not."""

import pytest

PARALLEL, WORKFLOW = "%%mpreg_parallel --always", "%%mpreg_workflow --assign"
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
