"""Finds the attributes of libraries that the user's code assigns, as in `Image.MAX_IMAGE_PIXELS = None`.

Python reports no such assignment, and libraries change their own attributes too, so a comparison could not tell. The
texts of the cells, of the files that they run, of the script and of the user's modules therefore say where to look.
They never say what the value is: a match in code that has not run only sends a value that the node has too.

Each text is read once. Its names are resolved again after a cell, an import, or the binding of one of them.
"""

from __future__ import annotations

import ast
import linecache
import os
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from mpreg_lab.support.private_names import warn_of_missing
from mpreg_lab.system.installed import is_installed
from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, is_importable, is_library, module_of, own_modules
from mpreg_lab.values.inspection.library_users import OF_THE_KERNEL, library_of
from mpreg_lab.workflow.steps.attributes import attribute_of

ABSENT: Any = object()
Place = tuple[str, str]
"""A module, and the attributes that lead from it to a value, with dots."""
Places = dict[Place, frozenset[str]]
"""Each has the code that assigns it: `OUTSIDE`, `INSIDE`, or the name of a function that does so in each call."""
OUTSIDE, INSIDE = "outside of functions", "inside a function"
ONCE = "in a function with a global variable"
"""Added for a function that can remember its first call, as a set-up with `global model` does."""

_MAY_ASSIGN = re.compile(r"\.\w+[\w., )]*[-+*/%&|^<>]*=(?!=)|setattr")
_ASSIGNMENT = re.compile(r"(?<![\w.])(\w+(?:\.\w+)+) *(?:[-+*/%&|^]{0,2}|<<|>>)=(?!=)")
_SEVERAL_TARGETS = re.compile(r"(?m)(?:^|;) *\(?([\w.]+(?:, *[\w.]+)+)\)? *=(?!=)")
_SETATTR = re.compile(r"""\bsetattr\(\s*([\w.]+),\s*(?:["'](\w+)["']|\w)""")
_IN_EACH_CALL = re.compile(r"(?m)^(?: {1,4}|\t)([\w.]+) *=(?!=)")
_IMPORT = re.compile(r"(?:from +([\w.]+) +)?import +(\([^)]*|[\w., ]+)")
_ALIAS = re.compile(r"\n[ \t]*(\w+) *= *([\w.]+) *(?![^\n#])")
_STRING = "|".join(rf"{quote * 3}[\s\S]*?{quote * 3}|{quote}(?:[^{quote}\\\n]|\\.)*{quote}" for quote in "\"'")
_ANNOTATION = r"(?:^|(?<=[(,]))[ \t]*(?!else|try|finally|except)[\w.]+: [^=\n():#'\"]*(?==)"
_NO_ASSIGNMENT = re.compile(rf"""(?m)("\w+"|'\w+')|{_STRING}|#.*|\.setattr\(|{_ANNOTATION}""")
"""Its group has the strings that can be the name of an attribute."""
_CODE_IN_STRINGS = re.compile(r"\b(?:run_cell_magic|run_line_magic|exec)\((?!'writefile')(.*)")
_RUNS_FILE = re.compile(r"(?:%run |'run',|\brun_path\(|\bexec\()(.*)")
_NO_SETTINGS = ("logging", "warnings", "asyncio", "concurrent", "multiprocessing", "signal", "threading")
"""Nodes follow the first two in another way, and need their own state of the others. They change no results."""


class _Text(NamedTuple):
    """What some code says.

    Attributes:
        targets: The dotted names that it assigns, each as in `Places`. They end with "*" if a name is computed.
        bindings: The dotted names for which a name can stand, after an import or `name = a.b` in any scope.
    """

    targets: dict[str, set[str]]
    bindings: dict[str, set[str]]


class _Search(NamedTuple):
    state: object
    names: tuple[str, ...]
    """The variables of the program with which targets begin. `kinds` has their classes."""
    kinds: list[type]
    places: Places


_cells: dict[str, list[str]] = {}
"""Each cell, with the texts of the files that it has run."""
_modules: dict[str, tuple[object, _Text]] = {}
"""By name, with the `__spec__`, which a reload replaces."""
_latest = _Search(None, (), [], {})


def assigned_places() -> Places:
    """Return the places that the code of this program assigns. Takes a few microseconds if nothing has happened."""
    global _latest  # it mirrors state of the process
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    shell = get_shell and get_shell()
    main = sys.modules.get("__main__")
    namespace = getattr(shell, "user_ns", None) or getattr(main, "__dict__", {})
    history = namespace.get("In") if shell else None
    # It also has the cells without history, such as those of `%%capture` and of `%run other.ipynb`.
    compiler = getattr(shell, "compile", None)
    table = getattr(compiler, "_filename_map", None)
    if table is None and compiler is not None:
        table = getattr(linecache, "_ipython_cache", None)  # IPython 7, as on Colab
    compiled = table or ()
    state = len(sys.modules), id(main), len(history) if type(history) is list else 0, len(compiled)
    latest = _latest
    if latest.state == state and latest.kinds == [type(namespace.get(name)) for name in latest.names]:
        return latest.places

    if compiler is not None and (table is None or not hasattr(shell, "_main_mod_cache")):
        warn_of_missing("IPython", "its tables of executed code", "nodes can lack what `%run` assigns to a library")
    cells = [*map(str, history)] if type(history) is list else []
    if cells:
        _cells.pop(cells[-1], None)  # A cell that runs again can find other files.
    cells += ["".join(linecache.getlines(name)) for name in list(compiled)]
    texts = [text for cell in cells for text in _with_files(cell)]
    texts += map(_file_text, list(getattr(shell, "_main_mod_cache", ())))  # These have run, as with `%run $path`.
    if not is_installed(getattr(main, "__spec__", None)):
        texts.append(_file_text(getattr(main, "__file__", "")) or "\n".join(sys.orig_argv))
    of_program = _joined(map(_read_cell, texts))
    names = tuple({target.partition(".")[0] for target in of_program.targets})
    kinds = [type(namespace.get(name)) for name in names]
    places = _resolved(of_program, namespace)
    for name, module in sorted(own_modules().items()):
        if name in ("sitecustomize", "usercustomize"):  # Each process runs these when it starts.
            continue
        variables = vars(module)
        if name not in _modules or _modules[name][0] is not variables.get("__spec__"):
            _modules[name] = variables.get("__spec__"), _read_module(variables)
        for place, setters in _resolved(_modules[name][1], variables).items():
            places[place] = places.get(place, frozenset()) | setters
    places = {place: setters for place, setters in places.items() if library_of(place[0]) not in _NO_SETTINGS}
    _latest = _Search(state, names, kinds, places)
    return places


def places_in(texts: Iterable[str], namespace: Mapping[str, object]) -> Places:
    """Return the places that some texts name, also in comments. Cached iterations have these in their keys."""
    return _resolved(_Text({target: {OUTSIDE} for text in texts for target in _cached_targets(text)}, {}), namespace)


def owner_at(place: Place) -> tuple[Any, str]:
    """Return the object that has a place in this process, and the name of its attribute. None: there is none."""
    *path, name = place[1].split(".")
    owner = sys.modules.get(place[0])
    for attribute in path:
        owner = attribute_of(owner, attribute)
    return owner, name


def value_at(place: Place) -> Any:
    """Return the present value of a place, or `ABSENT`."""
    owner, name = owner_at(place)
    if issubclass(type(owner), type):
        return vars(owner).get(name, ABSENT)
    if issubclass(type(owner), ModuleType):
        with suppress(AttributeError):
            return object.__getattribute__(owner, name)  # It follows properties, but not the module's `__getattr__`.
        return ABSENT
    return attribute_of(owner, name, ABSENT)


# --- reading ---


def _with_files(cell: str) -> list[str]:
    if cell not in _cells:
        words = re.findall(r"[\w~./-]+", " ".join(_RUNS_FILE.findall(cell)).replace("\\n", " "))
        _cells[cell] = [_file_text(word.removesuffix(".py") + ".py") for word in words]
    return [cell, *_cells[cell]]


def _file_text(path: object) -> str:
    if type(path) is str and path.endswith(".py"):
        with suppress(OSError):
            return Path(os.path.expanduser(path)).read_text("utf-8", "replace")  # noqa: PTH111  # It does not raise.
    return ""


@cache  # IPython keeps all of its cells anyway.
def _read_cell(text: str) -> _Text:
    """Read some code, and the code that it passes to magics such as `%%time`."""
    found = [_read(text)]
    for literal in re.findall(_STRING, "\n".join(_CODE_IN_STRINGS.findall(text))):
        with suppress(SyntaxError, ValueError):
            found.append(_read_cell(ast.literal_eval(literal)))
    return _joined(found)


def _read_module(variables: Mapping[str, object]) -> _Text:
    """Reading takes 30 microseconds for each line. A quick search shows that most modules do not need it."""
    text = _file_text(variables.get("__file__"))
    lines = [line for line in text.split("\n") if _MAY_ASSIGN.search(line)]
    names = set(map(library_of, _targets("\n".join(lines))))
    is_needed = names and (any(name in variables for name in names) or not names.isdisjoint(_bindings(text)))
    return _read(text if is_needed or "setattr(\n" in text else "")


def _read(text: str) -> _Text:
    code = _NO_ASSIGNMENT.sub(r"\1", text)
    found = _Text(defaultdict(set), _bindings(code))
    for statement in re.split(r"\n(?=\w)", code):
        function = re.match(r"(?:async )?def (\w+)", statement)
        for target in _targets(statement):
            if re.search(r"\bglobal\b", statement):
                found.targets[target].add(ONCE)
            if function and target in _IN_EACH_CALL.findall(statement):
                found.targets[target].add(function[1])
            else:
                found.targets[target].add(INSIDE if re.search(r"\b(def|lambda)\b", statement) else OUTSIDE)
    return found


def _bindings(code: str) -> dict[str, set[str]]:
    found = defaultdict(set)
    for package, names in _IMPORT.findall(code):
        for name, *alias in filter(None, map(str.split, names.lstrip("(").split(","))):
            if package:
                found[alias[-1] if alias else name].add(f"{package}.{name}")
            else:
                found[alias[-1] if alias else library_of(name)].add(name if alias else library_of(name))
    for name, value in _ALIAS.findall(f"\n{code}"):
        found[name].add(value)
    return found


def _targets(code: str) -> set[str]:
    unpacked = " ".join(_SEVERAL_TARGETS.findall(code)).replace(",", " ").split()
    found = [*_ASSIGNMENT.findall(code), *unpacked]
    found += [f"{owner}.{name or '*'}" for owner, name in _SETATTR.findall(code)]
    return {target for target in found if "." in target and not target.startswith("self.")}


_cached_targets = cache(_targets)


def _joined(texts: Iterable[_Text]) -> _Text:
    joined = _Text(defaultdict(set), defaultdict(set))
    for text in texts:
        for whole, part in zip(joined, text, strict=True):
            for name, entries in part.items():
                whole[name] |= entries
    return joined


# --- resolving ---


def _resolved(text: _Text, namespace: Mapping[str, object]) -> Places:
    """Return the places in the order of their targets, which is part of cache keys."""
    found: Places = {}
    for target in sorted(text.targets, key=lambda target: target.rsplit(".", 1)):
        first, *attributes, name = target.split(".")
        for owner, path in _meanings(first, text.bindings, namespace):
            place = _place_of(owner)
            for attribute in (*path, *attributes):
                owner = attribute_of(owner, attribute)
                place = _place_of(owner) or (place and (*place, attribute))
            if not place or not is_library(place[0]) or library_of(place[0]) in OF_THE_KERNEL:
                continue
            for each in _plain_attributes(owner) if name == "*" else [name]:
                key = place[0], ".".join((*place[1:], each))
                found[key] = found.get(key, frozenset()) | text.targets[target]
    return found


def _meanings(
    name: str, bindings: Mapping[str, set[str]], namespace: Mapping[str, object], seen: tuple[str, ...] = ()
) -> Iterator[tuple[Any, list[str]]]:
    """Yield what a name can stand for: an object, and the attributes to follow from it."""
    if name in namespace:
        yield namespace.get(name), []
    for bound in sorted(bindings.get(name, ())) if name not in seen else ():
        first, *path = bound.split(".")
        if first in sys.modules:
            yield sys.modules[first], path
        for owner, before in _meanings(first, bindings, namespace, (*seen, name)) if len(seen) < 2 else ():
            yield owner, before + path


def _plain_attributes(owner: object) -> list[str]:
    attributes = dict(attribute_of(owner, "__dict__", {}))
    return sorted(name for name, value in attributes.items() if type(value) in PLAIN_OPTIONS and name[0] != "_")


def _place_of(value: Any) -> tuple[str, ...]:
    """Return the module and the attributes by which another process finds its own such object. Empty: it has none."""
    kind = type(value)
    if issubclass(kind, ModuleType):
        return (value.__name__,)
    if issubclass(kind, type):
        return (module_of(value), value.__qualname__) if is_importable(value) else ()
    home = module_of(kind)
    if home != "builtins" and is_library(home):
        for module in (library_of(home), home):
            for name, each in getattr(sys.modules.get(module), "__dict__", {}).copy().items():
                if each is value:
                    return module, name
    return ()
