"""The lines that a rerun repeats, so that it draws the same numbers."""

import ast
import random

from mpreg_lab.notebook.in_order.rerunning import lines_from_seed

TOO_DEEP_TO_EXAMINE = "+".join(["1"] * 2000)


def test_a_line_that_cannot_be_examined_may_have_set_the_seed():
    nodes = ast.parse(f"random.seed({TOO_DEEP_TO_EXAMINE})\nx = random.random()").body
    assert lines_from_seed(nodes, {1}, {"random": random}) == {0, 1}


def test_such_a_line_is_not_repeated_for_a_line_that_draws_nothing():
    nodes = ast.parse(f"total = {TOO_DEEP_TO_EXAMINE}\nx = 2").body
    assert lines_from_seed(nodes, {1}, {}) == set()
