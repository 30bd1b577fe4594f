"""The names that code assigns and takes from outside are those that the compiler finds."""

import symtable
import textwrap

from mpreg_lab.cells.reading.scopes import assigned_names, outer_names
from mpreg_lab.support.parsing import parse_module

CAPTURES = {
    "try: f()\nexcept OSError as e: g(e)": ["e"],
    "try: f()\nexcept* OSError as e: g(e)": ["e"],
    "try: f()\nexcept OSError: g()": [],
    "match f():\n case [first, *others]: g(first, others)": ["first", "others"],
    "match f():\n case {'a': a, **rest}: g(a, rest)": ["rest", "a"],
    "match f():\n case f(x=[a] | (a, _)) as whole if a: b = g(whole)": ["whole", "a", "a", "b"],
    "match f():\n case [*_] | {} | _: g()": [],
}


def test_handlers_and_patterns_assign_their_names():
    for text, names in CAPTURES.items():
        [statement] = parse_module(text).body
        symbols = symtable.symtable(text, "<cell>", "exec").get_symbols()

        assert list(assigned_names(statement)) == names, text
        assert {symbol.get_name() for symbol in symbols if symbol.is_assigned()} == set(names), text


def test_a_function_does_not_take_the_names_of_its_handlers_and_patterns_from_outside():
    for text in CAPTURES:
        [function] = parse_module(f"def function():\n{textwrap.indent(text, ' ')}").body

        assert outer_names(function) - {"OSError"} == {"f", "g"}, text


def test_a_captured_name_that_is_declared_global_is_taken_from_outside():
    [function] = parse_module("def function(x):\n global a\n match x:\n  case [a, b]: return a, b").body

    assert outer_names(function) == {"a"}
