"""The names that code assigns, and those that it takes from outside."""

import ast
import symtable

from mpreg_lab.cells.reading.scopes import assigned_names, outer_names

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
        [statement] = ast.parse(text).body
        symbols = symtable.symtable(text, "<cell>", "exec").get_symbols()

        assert list(assigned_names(statement)) == names, text
        assert {symbol.get_name() for symbol in symbols if symbol.is_assigned()} == set(names), text


def test_the_captured_names_of_a_function_count_as_outer_so_that_cache_keys_stay():
    [function] = ast.parse("def function():\n try: f()\n except OSError as e: return e").body

    assert outer_names(function) == {"f", "OSError", "e"}
