"""Finds the places in the user's modules at which a difference between two processes is a change by the program.

Many values differ although both have imported the same file: paths, times, the order of a set, and what a function or
a library keeps for itself on first use. A place is only compared if the texts show another cause.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import lru_cache
from types import FunctionType
from typing import NamedTuple

from mpreg_lab.earlier_cells import texts_of
from mpreg_lab.libraries import conventions
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.packing.module_versions import text_of

_ACCESS = r"(?:\.\w+|\[[^\]\n]*\]|\([^()\n]*\))"
_ASSIGNS = r" *(?:[-+*/%|&^]|//|\*\*)?=(?!=)"
_WRITES_ROWS = re.compile(r"execute\w*\((?!\W*(select|with|pragma)\b)", re.I)


class _Module(NamedTuple):
    """The text of each function and method, and the variables and class attributes that are assigned a literal."""

    functions: tuple[tuple[str, str], ...]
    literals: frozenset[str]


def comparable(places: Iterable[Place], reached: Collection[str]) -> list[Place]:
    """Return the places that must be equal even if the files are, given the names of the functions of the work."""
    program, texts = vars(sys.modules["__main__"]), {name: text_of(name) or "" for name in own_modules()}
    cells = tuple(texts_of(program))
    found = []
    for place in places:
        value = place.value()
        others = _users_of(place.module, tuple(texts.items()))
        is_container = type(value) not in (FunctionType, int, float, bool, str, type(None))
        aliases = frozenset([name for name, each in program.copy().items() if each is value and is_container])
        if _is_only_code(value) or _may_be_changed(
            place.attribute, texts.get(place.module, ""), cells + others, aliases, frozenset(reached)
        ):
            found.append(place)
    return found


@lru_cache(256)
def _users_of(module: str, texts: tuple[tuple[str, str], ...]) -> tuple[str, ...]:
    """Return the texts of the other modules that name a module or one of its packages."""
    names = module.split(".")
    return tuple([text for name, text in texts if name != module and any(each in text for each in names)])


def _is_only_code(value: object) -> bool:
    if type(value) is not FunctionType or value.__closure__ or vars(value):
        return False
    defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
    return all(each is None or type(each) in (int, float, bool) for each in defaults)


@lru_cache(1024)
def _may_be_changed(
    name: str, text: str, outside: tuple[str, ...], aliases: frozenset[str], reached: frozenset[str]
) -> bool:
    module = _read(text)
    # A function that names the variable may return it, as in `get_model().fit(rows)`.
    ways = frozenset((name, *[function for function, code in module.functions if re.search(rf"\b{name}\b", code)]))
    writers = {
        function
        for function, code in module.functions
        if _changes(code, ways) or re.search(rf"^ *global .*\b{name}\b", code, re.M)
    }
    if not writers and name in module.literals:
        return True
    setters = "|".join(writers - reached)
    return any(_changes(each, ways | aliases) or (setters and re.search(rf"\b({setters})\b", each)) for each in outside)


@lru_cache(4096)
def _changes(text: str, names: frozenset[str]) -> bool:
    """Whether a text assigns one of these attributes, or changes an object that it reaches through such a name."""
    named = "|".join(map(re.escape, names))
    if re.search(rf"""\.({named}){_ASSIGNS}|\bsetattr\(.*\b({named})\b|\bdel .*\b({named})[.\[]""", text):
        return True
    for found in re.finditer(rf"\b(?:{named})({_ACCESS}+)(\(|{_ASSIGNS})?", text):
        path, end = found[1], found[2] or ""
        methods = re.findall(r"\.(\w+)\(", path + end)
        if end.endswith("=") or any(map(_is_changing, methods)) or _WRITES_ROWS.search(text, *found.span()):
            return True
    return False


def _is_changing(method: str) -> bool:
    return bool(conventions.changes_container(method) or conventions.changes_object(method) or method == "seed")


@lru_cache(256)
def _read(text: str) -> _Module:
    functions, literals = [], set()
    with suppress(SyntaxError, ValueError):  # The file was edited after its import, or is compiled.
        statements = list(ast.parse(text).body)
        for node in statements:
            match node:
                case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                    functions.append((name, ast.unparse(node)))
                case ast.ClassDef():
                    statements += node.body
                case ast.Assign([target], value) | ast.AnnAssign(target, _, ast.expr() as value):
                    with suppress(ValueError, TypeError):
                        ast.literal_eval(value)
                        literals |= {each.id for each in ast.walk(target) if isinstance(each, ast.Name)}
    return _Module(tuple(functions), frozenset(literals))
