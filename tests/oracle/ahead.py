"""Draws cells that run in order, with changes between the sending of a call and its line that no reader of code sees.

python -m tests.oracle.ahead --seeds 1000
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from tests.notebook.in_order.cells import Cells
from tests.notebook.parallel.comparing import open_notebook
from tests.support.fast_nodes import send_all_calls

SETUP = """
from pathlib import Path
class Box:
    scale = 1
    def __init__(self, items): self.items = items
items = [1, 2]; table = pd.DataFrame({"n": [1, 2]}); array = np.arange(4.0); options = {"k": 1, "of": items}
box = Box([3]); level = 1; rng = np.random.default_rng(1); random.seed(1); np.random.seed(1)
a, b, c, d = [1], [2], [3], [4]
Path("n.txt").write_text("1"); os.environ["ORACLE_LEVEL"] = "1"
def total(value): return [slow(len(repr(value))), sum(map(ord, repr(value)))]
def of_globals(): return total((items, level, options["k"], array.sum(), table.n.sum(), box.items, Box.scale))
def of_outside(): return total((Path("n.txt").read_text(), os.environ["ORACLE_LEVEL"], sorted(os.listdir())))
def drawn(): return total((rng.integers(99), random.randrange(99), np.random.randint(99)))
def seeded(n): return total(np.random.default_rng(n).integers(99))
def same(value):
    slow(1)
    return value
def wrapped(value): return [slow(1), value]
def grown(value):
    value.append(slow(len(value)))
    return [len(value)]
def loud(value):
    print("got", value)
    return total(value)
def failing(value): return [slow(1) / (sum(map(ord, repr(value))) % 4)]
def unseen(number):
    slow(1)
    _changes[number]()
    return [number]
"""
_CHANGES = (
    "items.append(7)",
    "options.update(k=options['k'] + 1)",
    "array.__setitem__(1, array[1] + 1)",
    "table.__setitem__('n', table.n + 1)",
    "box.items.append(1)",
    "setattr(Box, 'scale', Box.scale + 1)",
    "globals().update(level=level + 1)",
    "globals().update(items=[*items, 0])",
    "Path('n.txt').write_text(str(int(Path('n.txt').read_text()) + 1))",
    "Path(f'{len(os.listdir())}.txt').touch()",
    "os.environ.update(ORACLE_LEVEL=os.environ['ORACLE_LEVEL'] + '1')",
    "rng.random()",
    "random.seed(5)",
    "np.random.rand()",
    *(f"{name}.append(9)" for name in "abcd"),
    *(f"globals().update({name}=[8])" for name in "abcd"),
)
# The functions are compiled from text when they are called, so the reader finds no code.
_HIDDEN = f"""
class _Changes:
    def __getitem__(self, number): return eval("lambda: " + {_CHANGES!r}[number])
_changes = _Changes()
"""
_CALLS = ("total(<v>)", "total(<v>)", "total((<v>, <v>))", "of_globals()", "of_globals()", "of_outside()", "drawn()")
_CALLS += ("seeded(<n>)", "same(<l>)", "wrapped(<l>)", "grown(<l>)", "loud(<v>)", "total(total(<v>))", "failing(<v>)")
_LINES = (
    *6 * ["<x> = <call>"],
    "<x>, <x> = <call>, <call>",
    "<x> = <call> + <call>",
    "<x> += <call>",
    "print(<call>)",
    "<x> = [total((<v>, n)) for n in range(3)]",
    "<x> = <l>",
    "<change>",
    "if len(<l>) % 2:\n    <x> = <call>",
    *3 * ["<x> = unseen(<c>)"],
)


def generate(seed: int) -> str:
    draws = random.Random(f"ahead {seed}")
    choices = {
        "<call>": _CALLS,
        "<change>": _CHANGES,
        "<c>": list(map(str, range(len(_CHANGES)))),
        "<x>": "abcd",
        "<l>": [*"abcd", "items"],
        "<v>": [*"abcdabcd", "items", "options", "array", "level", "box.items", "table"],
        "<n>": "123",
    }
    text = "\n".join(draws.choices(_LINES, k=draws.randint(3, 8)))
    for mark, texts in choices.items():
        while mark in text:
            text = text.replace(mark, draws.choice(texts), 1)
    return f"{text}\na, b, c, d, rng.random(), random.random(), np.random.rand()"


def compare(cells: Cells, seeds: Iterable[int]) -> tuple[list[str], int]:
    """Return the differences from plain Python, and how many calls the notebook has left to nodes."""
    failures, saved = [], 0
    for seed in seeds:
        try:
            saved += cells.compare(SETUP + _HIDDEN, generate(seed)).here
        except AssertionError as error:
            failures.append(f"seed {seed}: {error}")
    return failures, saved


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=300)
    options = parser.parse_args()
    send_all_calls()
    with tempfile.TemporaryDirectory() as folder, open_notebook(Path(folder)) as notebook:
        failures, saved = compare(Cells(notebook), range(options.first, options.first + options.seeds))
    sys.stdout.write("\n".join([*failures, f"{len(failures)} cells differ. Nodes have made {saved} calls.\n"]))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
