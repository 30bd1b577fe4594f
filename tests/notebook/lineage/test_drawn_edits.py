"""After any edits of a notebook, the cells that `%mpreg graph` lists give the variables of a run from the top."""

import random
import re

import pytest

from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.lineage.cell_names import cell_names
from tests.notebook.lineage import test_lineage

shell = test_lineage.shell
cells = test_lineage.cells

LISTS = ("a", "b", "c", "d")
MAGICS = ["", "", "", "%%mpreg_workflow\n", "%%mpreg_parallel\n"]
FIRST = ["K = 1", "def shift(xs): return [x + K for x in xs]", "a = read(2)", "b = [7]"]
LINES = [
    "{new} = [{n}]",
    "{new} = read({n})",
    "{new} = shift({old})",
    "{new} = {old} + {other}",
    "{new} = [x * K + {n} for x in {old}]",
    "{old} = {old} + [{n}]",
    "{old}.append({n})",
    "{old}[0] += {n}",
    "K = {n}",
    "def shift(xs): return [x + {n} * K for x in xs]",
    "len({old})",
]


def variables_after(texts):
    """Return the variables that plain Python leaves."""
    names = {"read": lambda limit: list(range(limit))}
    for text in texts:
        exec(re.sub(r"^%%.*", "", text), names)
    return {name: names[name] for name in (*LISTS, "K") if name in names}


class DrawnNotebook:
    """The cells of a page in JupyterLab, which each have an id. For odd seeds, a live graph reports their order."""

    def __init__(self, cells, seed, deleted):
        self.deleted = deleted
        self.is_graph_open = seed % 2
        self.cells = cells
        self.random = random.Random(seed)
        self.texts = {}
        self.ids = {}
        self.history = []
        for position in range(len(FIRST) + self.random.randint(2, 5)):
            self.texts[f"c{position}"] = FIRST[position] if position < len(FIRST) else self.draw(position)
            self.run(f"c{position}")
        self.texts["report"] = "%%mpreg_workflow\nreport = repr((a, b, K));"
        self.run("report")

    def draw(self, position):
        known = [name for name in variables_after(list(self.texts.values())[:position]) if name in LISTS]
        choose = self.random.choice
        lines = [
            choose(LINES).format(new=choose(LISTS), old=choose(known), other=choose(known), n=self.random.randint(1, 9))
            for _ in range(choose([1, 1, 2]))
        ]
        return choose(MAGICS) + "\n".join(lines)

    def run(self, cell):
        if self.is_graph_open:
            cell_names(self.cells.shell.user_ns).lineage.note_page(list(self.texts))
        number = self.cells.shell.execution_count
        self.ids[number] = cell
        self.history.append(f"[{number}] {cell}: {self.texts[cell]!r}")
        self.cells.plain(self.texts[cell], cell)

    def edit(self):
        """Change, repeat, insert or delete a cell, if the notebook then still works from the top."""
        page = list(self.texts.items())
        position = self.random.randrange(len(page) - 1)
        cell, text = page[position]
        kinds = ["number", "number", "repeat"]
        if position >= len(FIRST):
            kinds += ["rewrite", "rewrite", "delete", "insert" if self.is_graph_open else "rewrite"]
        match kind := self.random.choice(kinds):
            case "number":
                page[position] = cell, re.sub(r"[1-9]", str(self.random.randint(1, 9)), text)
            case "rewrite":
                page[position] = cell, self.draw(position)
            case "insert":
                cell = f"new{len(self.history)}"
                page.insert(position, (cell, self.draw(position)))
            case "delete":
                del page[position]
        try:
            variables_after(dict(page).values())
        except NameError:
            return
        self.texts = dict(page)
        self.history.append(f"{kind} {cell}: {' '.join(self.texts)}")
        if kind == "delete":
            self.deleted.append(cell)
            if self.is_graph_open:
                cell_names(self.cells.shell.user_ns).lineage.note_page(list(self.texts))
            self.cells.plain("pass")
            self.deleted.clear()
        else:
            self.run(cell)

    def listed(self):
        graph = self.cells.plain("%mpreg graph")
        self.history.append(graph)
        return [self.ids[int(each)] for each in re.findall(r"\d+", "".join(re.findall("Run in this order.*", graph)))]


@pytest.mark.parametrize(
    "seeds",
    [
        range(12),
        (85, 144, 202, 215, 246, 340, 351, 379),  # Each needs a rule that the first ones do not.
        *(pytest.param(range(first, first + 100), marks=pytest.mark.weekly) for first in range(12, 400, 100)),
    ],
    ids=str,
)
def test_the_listed_cells_give_the_variables_of_a_run_from_the_top(cells, monkeypatch, seeds):
    deleted = []
    monkeypatch.setattr(current_cell, "_request", lambda: {"metadata": {"deletedCells": deleted}})
    names = cells.shell.user_ns
    for seed in seeds:
        for name in (*LISTS, "_mpreg_cell_names"):
            names.pop(name, None)
        cells.plain(f"{test_lineage.SETUP.partition('plain')[2]}", "setup")
        notebook = DrawnNotebook(cells, seed, deleted)
        assert notebook.listed() == [], seed

        for _ in range(3):
            for _ in range(notebook.random.randint(1, 2)):
                notebook.edit()
            for cell in notebook.listed():
                notebook.run(cell)

            left = notebook.listed()
            expected = variables_after(notebook.texts.values())
            story = "\n".join([f"seed {seed}", *notebook.history])
            assert {name: names[name] for name in expected} == expected, story
            assert names["report"] == repr((expected["a"], expected["b"], expected["K"])), story
            assert left == [], story
