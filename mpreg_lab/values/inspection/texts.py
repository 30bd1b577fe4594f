"""The variables that a text can name: libraries evaluate formulas, queries and SQL with those of their caller."""

from __future__ import annotations

import functools
import re
from itertools import islice
from typing import Any

from mpreg_lab.support.parsing import parse_expression

_IDENTIFIER = re.compile(r"(?<![\w.])[^\W\d]\w*")
_MARKED = re.compile(r"(?<![\w.])@([^\W\d]\w*)|(?<![\w.])([^\W\d]\w*)\(")
"""Variables in a query of pandas, `price > @LIMIT`, and functions that are called."""
_FORMULA_OR_SQL = re.compile(r"~(?![/\w]*/)|\b(select|pivot|summarize|describe)\b.*\bfrom\b|^\s*from\s", re.I | re.S)
_FORMULA = re.compile(r"\s*\w[^~:\\]*~(?!\w*/)")
_ENCLOSED = re.compile(r"\(.*\)|\{.*\}|`.*`", re.S)
_PROSE = re.compile(r"\w\s+\w|[,!?]|~\s*$")
_OPERATOR = re.compile(r"[*+<>=\[]|\s[-/%&|]\s")
_OF_IPYTHON = re.compile(r"In|Out|exit|quit|get_ipython|__\w+__|_+|_i+|_i?\d+|_[iod]h")
_LONGEST, _MOST_ITEMS = 10_000, 200


def is_users_variable(name: str) -> bool:
    """Whether a variable of a notebook is the user's, as `_table` is. IPython's `_3` and `Out` only keep outputs."""
    return not _OF_IPYTHON.fullmatch(name) and not name.startswith(("_mpreg", "__"))


def words_in(text: str) -> list[str]:
    """Return all words of a text that can be names of variables, except those that IPython defines."""
    return [name for name in _IDENTIFIER.findall(text) if not _OF_IPYTHON.fullmatch(name)]


@functools.lru_cache(4096)
def names_in(text: str) -> tuple[str, ...]:
    """Return the words of a text that looks like code. Messages, paths and names of columns do not."""
    if _FORMULA_OR_SQL.search(text) or (_OPERATOR.search(text) and _is_expression(text)):
        return tuple(words_in(text))
    return tuple(words_in(" ".join(variable or function for variable, function in _MARKED.findall(text))))


def is_formula(text: str) -> bool:
    """Whether a text looks like the formula of a model. In `about ~10 rows`, no operator stands between the words."""
    return bool(_FORMULA.match(text)) and not _PROSE.search(_ENCLOSED.sub("()", text))


def texts_in(value: Any) -> list[str]:
    """Return the strings in a value, also in the first items of lists, tuples, sets and dicts."""
    if type(value) in (list, tuple, dict):  # A shortcut for flat ones, because this is done for each call.
        items = list(islice(value.values() if type(value) is dict else value, _MOST_ITEMS - 1))
        if (kinds := set(map(type, items))).isdisjoint((list, tuple, dict, set, frozenset)):
            return [item for item in items if type(item) is str and len(item) < _LONGEST] if str in kinds else []
    todo, found = [value], []
    for item in islice(todo, _MOST_ITEMS):
        kind = type(item)
        if kind is str and len(item) < _LONGEST:
            found.append(item)
        elif kind in (list, tuple, dict):
            todo += islice(item.values() if kind is dict else item, _MOST_ITEMS)
        elif kind in (set, frozenset) and len(item) < _MOST_ITEMS:
            todo += sorted(each for each in item if type(each) is str)
    return found


def _is_expression(text: str) -> bool:
    if "\\" in text:  # Parsing it could cause a warning about escape sequences.
        return False
    try:
        parse_expression(re.sub(r"(?<=\d)(?=[^\W\d_ejx])", " ", text).strip())
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return False
    return True
