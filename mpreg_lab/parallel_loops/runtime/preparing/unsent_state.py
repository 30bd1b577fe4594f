"""Finds state of this process that the nodes lack: a patch, a setting made by a call, or a changed object in a cache.

Only texts show where to look, so this is a guess. A wrong match keeps a loop in order.
"""

from __future__ import annotations

import ast
import gc
import linecache
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from types import ModuleType
from typing import Any

from mpreg_lab import earlier_cells
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.survey import Surveyor
from mpreg_lab.engine.settings.open_contexts import FOLLOWED
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.inspection.library_users import library_of, users_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_OTHER_NAME = re.compile(r"(?m)\bpatch +as +(\w+)|^ *(\w+) *= *(?:\w+\.)*patch(?:\.\w+)? *$")
_SETTER = re.compile(r"(?m)(?:^|[;:]) *((?:\w+\.)*(?:set(?!attr\b)|register|add_)\w*)\(")
_CHANGE = r"(?:\[[^\]]*\]|\.\w+)*(?:(?:\[[^\]]*\]|\.\w+) *[-+*/|]?=(?!=)|\.(?:append|extend|add|update|pop)\()"
"""What follows an object in a statement that changes it."""
_LEAVES_RESULTS_ALONE = re.compile("seed|thread|log|verbos|progress", re.I)


def active_patch(scope: Scope, file: str) -> Reason | None:
    """Return why a loop must stay where a patch of the user holds, and where a mock can record its calls."""
    mock = sys.modules.get("unittest.mock")
    kind, of_dict = getattr(mock, "_patch", None), getattr(mock, "_patch_dict", None)
    texts = [] if kind is None else _texts(scope, file)
    uses = re.compile(_any_patch(texts))
    texts = [text for text in texts if uses.search(text)]
    # Nothing lists the patches of `with` and of decorators. The search takes some hundredths of a second.
    for each in gc.get_referrers(kind, of_dict) if texts else ():
        if type(each) is of_dict and _is_active(each) and any(".dict(" in text for text in texts):
            return Reason(0, "runs while mock.patch replaces the entries of a dict", Cause.CLUSTER)
        if type(each) is kind and hasattr(each, "temp_original"):
            named = re.compile(rf"""[."']{re.escape(each.attribute)}["']|\b{re.escape(each.attribute)}=""")
            if any(map(named.search, texts)):
                return Reason(0, f"runs while mock.patch replaces {each.attribute!r}", Cause.CLUSTER)
    return None


def _any_patch(texts: list[str]) -> str:
    """Return a pattern for the use of `patch`, also under a name that an import or an assignment has given it."""
    names = {name for text in texts if "patch" in text for pair in _OTHER_NAME.findall(text) for name in pair if name}
    return rf"\b(?:{'|'.join(['patch', *names])})[.(]"


def _is_active(patch: Any) -> bool:
    """Whether a `patch.dict` is active. Nodes get the environment anyway."""
    original, present = patch._original, patch.in_dict
    if original is None or present is os.environ:
        return False
    return len(original) != len(present) or any(present.get(key) is not value for key, value in original.items())


def called_setter(scope: Scope, file: str, libraries: Collection[str], names: Collection[str]) -> Reason | None:
    """Return why the work may miss a call such as `calendar.setfirstweekday(6)`.

    Args:
        libraries, names: The packages that the work uses, and the names in its code. It may make the call itself.
    """
    for path in sorted({path for text in _texts(scope, file) for path in _setters_in(text)}):
        first, *attributes = path.split(".")
        if path.rpartition(".")[2] in names:
            continue
        *owners, setter = _along(scope.variables.get(first, scope.notebook.get(first)), attributes)
        if not callable(setter) or not all(isinstance(owner, ModuleType) for owner in owners):
            continue
        library = library_of(owners[-1].__name__ if owners else module_of(setter))
        is_unsent = library not in (*FOLLOWED, "builtins") and is_library(library)
        if is_unsent and not users_of(library).isdisjoint(libraries):
            return Reason(0, f"may need the effect of {path}(), which is not sent to the nodes", Cause.CHECK)
    return None


def changed_cache(scope: Scope, file: str, memoized: Iterable[object]) -> Reason | None:
    """Return why the work may need the notebook's own objects from a `functools.cache`. Each node fills another."""
    for name in sorted(str(getattr(function, "__name__", "")) for function in memoized):
        call = rf"\b{re.escape(name)}\((?:[^()]|\([^()]*\))*\)"
        for text in _texts(scope, file):
            variables = re.findall(rf"\b(\w+) *= *(?:\w+\.)*{call}", text) if name in text else None
            if variables is not None and re.search(f"(?:{_any_of(call, variables)}){_CHANGE}", text):
                return Reason(0, f"uses {name!r}, whose cached objects other lines change", Cause.CHECK)
    return None


def remembered_draw(scope: Scope, memoized: Iterable[Any]) -> Reason | None:
    """Return why a `functools.cache` must be the notebook's. Each node would remember another id for the same key."""
    for function in memoized:
        surveyor = Surveyor({**scope.notebook, "mpreg_function": function.__wrapped__}, may_be_cached=False)
        try:
            facts = surveyor.peek(ast.parse("mpreg_function()").body[0])
        finally:
            surveyor.release()
        if facts.has_new_values or Act.DRAWS in facts.effects.acts:
            name = getattr(function, "__name__", "a function")
            return Reason(0, f"uses {name!r}, whose cache keeps random values", Cause.CHECK)
    return None


def _any_of(call: str, variables: list[str]) -> str:
    return "|".join([call, *(rf"(?<![\w.]){variable}" for variable in variables)])


def _along(value: object, attributes: list[str]) -> Iterator[Any]:
    yield value
    for attribute in attributes:
        value = attribute_of(value, attribute)
        yield value


def _texts(scope: Scope, file: str) -> list[str]:
    return [*earlier_cells.texts_of(scope.notebook), "".join(linecache.getlines(file))]


@lru_cache(1024)
def _setters_in(text: str) -> tuple[str, ...]:
    return tuple(path for path in _SETTER.findall(text) if not _LEAVES_RESULTS_ALONE.search(path))
