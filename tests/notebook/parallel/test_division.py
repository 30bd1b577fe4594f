"""`divide` gives each line of a loop its part, without running any."""

import ast
import random

import pytest

from mpreg_lab.parallel_loops.analysis.division import divide, lines_in
from mpreg_lab.parallel_loops.analysis.variables import LoopContext
from mpreg_lab.parallel_loops.scope import Scope


def lines_of(body, **context):
    variables = {"__name__": "__main__", "random": random, "rng": random.Random(0), "out": [], "total": 0, "count": 0}
    exec("def fit(x):\n  for _ in range(x): x = divmod(x, 3)[0]\n  return x", variables)
    division = divide(ast.parse(body).body, ["x"], LoopContext(Scope.of_cell(variables), **context))
    return list(lines_in(division.lines))


@pytest.mark.parametrize(
    ("body", "parts"),
    [
        ("y = fit(x); z = fit(y)", "work work"),
        ("y = fit(x); out.append(y); total += y", "work after after"),
        ("count += 1; y = fit(count)", "before work"),
        ("y = fit(rng.random())", "before work"),
        ("y = fit(total); total += y", "after after"),
        ("y = fit(x); total += y; z = fit(total)", "work after after"),
        ("y = fit(x)\nif y > 1:\n  out.append(y)", "work work after"),
    ],
)
def test_a_line_is_work_unless_it_needs_earlier_iterations(body, parts):
    assert [line.part for line in lines_of(body)] == parts.split()


def test_the_slow_call_of_an_ordered_line_is_work():
    (line,) = lines_of("out.append(fit(x))")

    assert (line.part, list(map(ast.unparse, line.hoisted))) == ("after", ["fit(x)"])


def test_an_ordered_line_names_its_variable_and_what_it_needs_from_the_work():
    *_, line = lines_of("y = fit(x)\nunused = fit(y)\ntotal = max(total, y)")

    assert (line.reason.line, line.reason.variable) == (3, "total")
    assert line.sends & {"y", "unused"} == {"y"}


def test_only_the_draws_of_a_seeded_generator_keep_their_order():
    body = "noise = random.random(); y = fit(noise)"

    assert lines_of(body)[0].part == "work"
    assert lines_of(body, seeded=["random"])[0].part == "before"
