"""Draws loops whose lines pass on, share and change lists, so that most of them get stages, and in many ways."""

import os
import random
import textwrap

import pytest

from tests.notebook.stages.cells import fan_outs, last_run
from tests.notebook.stages.cells import notebook as notebook

SETUP = """
def made(n):
    return [n, 1]
def longer(a):
    print("longer", a)
    return [*a, len(a)]
def grown(a):
    a.append(7)
    return a
def same(a):
    return a
def both(a, b):
    return a + b, b
def size(a):
    return sum(a)
base = [5]
"""
BEGINNING = "out, table, count, a, b, c = [], {}, 0, [1], [2], [3]\n"
LINES = (
    *["X = made(n)", "X = longer(Y)", "out.append(size(Y))"] * 3,
    *("X = grown(Y)", "X = same(Y)", "X = Y", "X = Y[:1]", "X = [n]", "X = longer(made(n))", "X = same(base)"),
    *("a, b = both(Y, Z)", "Y.append(n)", "Y.append(count)", "Y[0] = size(Z)", "Y += [n]", "grown(Y)", "longer(Y)"),
    *("out.append(Y)", "out.append(grown(Y))", "out.append((len(Y), size(grown(Y)), len(Y)))", "table[n] = longer(Y)"),
    *("count += size(Y)", "print(n, Y, len(Z))", "print(size(Y))", "n = n + 1", "n = size(Y)", "base.append(n)"),
    *("if n == 2:\n  continue", "if size(Y) > 3:\n  continue", "if n % 2:\n  X = longer(Y)", "if count:\n  X = Y"),
    *("if n:\n  X = made(n)\nelse:\n  X = Y", "for k in range(2):\n  X = made(n + k)\n  out.append(size(Y))"),
    *("if out and type(out[0]) is list:\n  out[0].append(n)", "X = [size(Y) + k for k in Z[:2]]"),
)
SEEDS = int(os.environ.get("STAGE_SEEDS", "40"))


def cell_of(seed):
    chance = random.Random(seed)
    assigned, lines = [], []
    for form in ["X = made(n)"] * (seed % 4 > 0) + chance.choices(LINES, k=chance.randint(2, 5)):
        target = chance.choice("abc")
        first, second = chance.choices(assigned * 8 + list("abc"), k=2)
        lines.append(form.replace("X", target).replace("Y", first).replace("Z", second))
        assigned += [target] * ("X" in form)
    loop = "for n in range(3):\n" + textwrap.indent("\n".join(lines), "  ")
    return BEGINNING + loop


@pytest.mark.slow
def test_drawn_loops_leave_and_print_what_python_does(notebook):
    failures = []
    divided = 0
    for cell in map(cell_of, range(SEEDS)):
        plain, seen = notebook.both_as_workflow(SETUP, cell)
        if fan_outs(last_run(notebook)):
            divided += 1
            failures += [f"{cell}\n{difference}" for difference in seen.differences(plain)[:1]]

    assert not failures, "\n\n".join(failures)
    assert divided > SEEDS / 2
