"""Finds the places in the user's modules at which a difference between two processes is a change by the program.

Many values differ although both have imported the same file: paths, times, the order of a set, and what a function or
a library keeps for itself on first use. A place is only compared if the texts show another cause.
"""

from __future__ import annotations

import ast
import re
import sys
import warnings
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import PurePath
from types import FunctionType, ModuleType
from typing import NamedTuple

from mpreg_lab.earlier_cells import texts_of
from mpreg_lab.libraries import conventions
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.packing.module_versions import text_of

_ACCESS = r"(?:\.\w+|\[(?:[^][\n]|\[[^][\n]*\])*\]|\([^()\n]*\))"
_ASSIGNS = r" *(?:[-+*/%|&^]|//|\*\*)?=(?!=)"
_WRITES_ROWS = re.compile(r"execute\w*\((?!\W*(select|with|pragma)\b)", re.I)
_DATA = frozenset(("ndarray", "DataFrame", "Series"))
"""Libraries change these in too many ways to list. Their digests depend only on their contents."""


class _Module(NamedTuple):
    """The text of a module.

    Attributes:
        functions: The name and the text of each function and method.
        rest: The other statements.
        constants: The variables and class attributes that are assigned once, with a literal.
    """

    functions: tuple[tuple[str, str], ...] = ()
    rest: str = ""
    constants: frozenset[str] = frozenset()


class _Program(NamedTuple):
    """The cells or the script, and the names in them that stand for the user's modules."""

    texts: tuple[str, ...]
    modules: frozenset[str]


def modules_behind(names: Iterable[str]) -> list[str]:
    """Return some modules of the user, and those that they may have taken values from."""
    found, own = [*dict.fromkeys(names)], own_modules()
    for name in found:
        words = _words(text_of(name) or "")
        found += [other for other in own if other.rpartition(".")[2] in words and other not in found]
    return found


def comparable(places: Iterable[Place], reached: Collection[str]) -> list[Place]:
    """Return the places that must be equal even if the files are, given the names of the functions of the work."""
    variables, own = vars(sys.modules["__main__"]).copy(), own_modules()
    modules = {name for name, value in variables.items() if type(value) is ModuleType and value.__name__ in own}
    program = _Program(tuple(texts_of(variables)), frozenset(modules.union(*[name.split(".") for name in own])))
    texts = tuple([(name, text_of(name) or "") for name in own])
    found = []
    for place in places:
        value = place.value()
        is_mutable = not (type(value) in CONSTANTS or isinstance(value, FunctionType | PurePath))
        aliases = frozenset([name for name, each in variables.items() if each is value and is_mutable])
        kind = type(value).__name__ if is_mutable else ""
        if _is_only_code(value) or _may_be_changed(place, kind, texts, program, aliases, frozenset(reached)):
            found.append(place)
    return found


def _is_only_code(value: object) -> bool:
    if type(value) is not FunctionType or value.__closure__ or vars(value):
        return False
    defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
    return all(each is None or type(each) in (int, float, bool) for each in defaults)


@lru_cache(1024)
def _may_be_changed(
    place: Place,
    kind: str,
    texts: tuple[tuple[str, str], ...],
    program: _Program,
    aliases: frozenset[str],
    reached: frozenset[str],
) -> bool:
    """Judge one place. `kind` is the name of the class of its value, and empty if that is immutable."""
    name, own = place.attribute, _read(dict(texts).get(place.module, ""))
    packages = place.module.split(".")
    users = [_read(text) for other, text in texts if other != place.module and not _words(text).isdisjoint(packages)]
    functions = [each for module in (own, *users) for each in module.functions]
    # As in `get_model().fit(rows)`.
    getters = [each for each, code in functions if kind and f"return {name}\n" in f"{code}\n"]
    ways = frozenset((name, *getters))
    is_global = re.compile(rf"^ *global .*\b{re.escape(name)}\b", re.M).search
    writers = {each for each, code in functions if _changes(code, ways, kind) or is_global(code)}
    outside = (*program.texts, *[module.rest for module in users])
    is_named_data = kind in _DATA and any(not _words(text).isdisjoint(ways | aliases) for text in program.texts)
    is_constant = name in own.constants and not _changes(own.rest, ways, kind)
    if not writers and (is_constant or is_named_data):
        return True
    # What the functions of the work do to a variable, they also do on the node.
    setters = writers - reached
    return any(_changes(text, ways | aliases, kind) or _calls(text, setters, program.modules) for text in outside)


def _calls(text: str, functions: set[str], modules: Collection[str]) -> bool:
    """Whether a text may call one of these functions of the user. `json.load` is not the user's `load`."""
    if _words(text).isdisjoint(functions):
        return False
    calls = re.findall(r"(?:\b(\w+)\.)?\b(\w+)\(", text)
    return any(name in functions and (owner in modules or owner not in sys.modules) for owner, name in calls)


def _changes(text: str, names: frozenset[str], kind: str) -> bool:
    """Whether a text assigns one of these attributes, or changes an object that it reaches through such a name."""
    if not (present := names & _words(text)):
        return False
    named = "|".join(present)
    attribute = rf"(?<!self)\.({named})\b"
    if re.search(rf"{attribute}{_ASSIGNS}|^[\w., ]*{attribute},[\w., ]*=(?!=)|setattr\(.*\b({named})\b", text, re.M):
        return True
    for found in re.finditer(rf"(del )?\b(?:{named})\b({_ACCESS}+)(\(|{_ASSIGNS})?", text) if kind else ():
        path, end = found[2], found[3] or ""
        if found[1] or end.endswith("=") or any(map(_is_changing, re.findall(r"\.(\w+)\(", path + end))):
            return True
        if _WRITES_ROWS.search(text, *found.span()):
            return True
    return False


def _is_changing(method: str) -> bool:
    return bool(conventions.changes_container(method) or conventions.changes_object(method) or method == "seed")


@lru_cache(4096)
def _words(text: str) -> frozenset[str]:
    return frozenset(re.findall(r"\w+", text))


@lru_cache(256)
def _read(text: str) -> _Module:
    try:
        with warnings.catch_warnings(action="ignore", category=SyntaxWarning):  # The import has issued them.
            tree = ast.parse(text)
    except SyntaxError, ValueError:  # The file was edited after its import, or is compiled.
        return _Module()
    nodes = [*ast.walk(tree)]
    stores = Counter(each.id for each in nodes if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store))
    functions, constants = [], set[str]()
    for node in nodes:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                functions.append((name, ast.unparse(node)))
            case ast.Assign([target], value) | ast.AnnAssign(target, _, ast.expr() as value):
                constants.update(_constants_in(target, value))
    rest = [each for each in tree.body if not isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)]
    once = frozenset([name for name in constants if stores[name] == 1])
    return _Module(tuple(functions), "\n".join(map(ast.unparse, rest)), once)


def _constants_in(target: ast.expr, value: ast.expr) -> Iterator[str]:
    """Yield the names that an assignment gives a literal. An empty container is there to be filled."""
    match target, value:
        case ast.Tuple(targets), ast.Tuple(values):
            for pair in zip(targets, values, strict=False):
                yield from _constants_in(*pair)
        case ast.Name(name), _:
            with suppress(ValueError, TypeError):
                if ast.literal_eval(value) not in ([], {}, set()):
                    yield name
