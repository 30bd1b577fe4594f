"""Reading nested loops takes no exponential time, and still follows values from one iteration to the next."""

import ast

import pytest

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.objects import Existing


class CountingReader(Reader):
    names = 0

    def on_name(self, value):
        self.names += 1


def read(head, depth):
    lines = [" " * level + head for level in range(depth)]
    lines.insert(-1, " " * (depth - 1) + "target = []")
    lines += [" " * depth + code for code in ("target.append(1)", "target = kept")]
    reader = CountingReader(Existing({"kept": []}), {"kept", "target"})
    return reader, reader.read(ast.parse("\n".join(lines)).body[0], is_shown=False)


@pytest.mark.parametrize("head", ["for _ in (1, 2):", "while True:"])
def test_further_levels_do_not_repeat_the_body(head):
    assert read(head, 7)[0].names == read(head, 4)[0].names


@pytest.mark.parametrize("depth", [3, 4, 9])
def test_a_change_through_the_variable_of_the_previous_iteration_is_found(depth):
    reader, effects = read("for _ in (1, 2):", depth)

    assert reader.variable("kept") <= effects.changes
