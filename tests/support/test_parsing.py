"""Code is parsed correctly while something else in the process parses code too."""

import ast
import gc

import pytest

from mpreg_lab.support.parsing import literal_value, parse_expression, parse_module

LONG = f"[{'[1], ' * 3000}]"


@pytest.fixture
def interrupted():
    """Build another tree in each garbage collection, as a thread can that gets its turn there."""

    def parse_other(phase, info):
        parse_expression("1")

    gc.callbacks.append(parse_other)
    yield
    gc.callbacks.remove(parse_other)


@pytest.mark.usefixtures("interrupted")
def test_a_tree_is_whole_although_others_are_built_in_the_middle_of_it():
    assert ast.literal_eval(parse_module(LONG).body[0].value) == [[1]] * 3000
    assert literal_value(f" {LONG}") == [[1]] * 3000
    assert gc.isenabled()


def test_a_syntax_error_names_its_file():
    with pytest.raises(SyntaxError) as raised:
        parse_module("1 +", "cell")

    assert raised.value.filename == "cell"
