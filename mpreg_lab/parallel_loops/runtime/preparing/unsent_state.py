"""Finds state of this process that the nodes lack: a patch, a setting made by a call, or a changed object in a cache.

Only texts show where to look, so this is a guess. A wrong match keeps a loop, or a line of steps, in the notebook.
"""

from __future__ import annotations

import ast
import functools
import gc
import linecache
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab import earlier_cells
from mpreg_lab.cells.reading.dropped_state import dropped_by, has_own_getstate, methods_of
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.process_uses import ProcessUse, ProcessUses
from mpreg_lab.cells.reading.survey import Surveyor
from mpreg_lab.cluster.sending.library_versions import upgraded_libraries
from mpreg_lab.engine.settings.open_contexts import FOLLOWED
from mpreg_lab.libraries import catalog
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of, own_modules
from mpreg_lab.values.inspection.library_users import library_of, users_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_OTHER_NAME = re.compile(r"(?m)\bpatch +as +(\w+)|^ *(\w+) *= *(?:\w+\.)*patch(?:\.\w+)? *$")
_SETTER = re.compile(r"(?m)(?:^|[;:]) *((?:\w+\.)*(?:set(?!attr\b)|register|add_)\w*)\(")
_CALL = re.compile(r"\b([\w.]+)\((?!\))")
_SQL_SETTER = re.compile(
    r"""(?i)\b((?:\w+\.)?(?:sql|execute|query))\(\s*[fr]?["']+\s*"""
    r"(set|pragma|use|attach|create)\b(?! +(?:threads|memory))"
)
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


class UnsentState:
    """What this process has and the nodes lack. Usually there is nothing, and no value is searched.

    Args:
        texts: The cells that have run.
        definitions: Statements that have not run yet, and may define classes.
    """

    def __init__(self, texts: Sequence[str], variables: dict[str, Any], definitions: Iterable[ast.AST] = ()) -> None:
        self._variables = variables
        self._setters = dict(_called_setters(texts, variables))
        self._upgraded = upgraded_libraries()
        of_modules = [value for module in own_modules().values() for value in vars(module).copy().values()]
        values = [*variables.copy().values(), *of_modules]
        self._changed_caches = {id(value): name for value in values if (name := _changed_cache(texts, value))}
        self._dropped = {kind: dropped_by(methods_of(kind)) for kind in filter(has_own_getstate, values)}
        self._dropped = {kind: names for kind, names in self._dropped.items() if names}
        classes = [each for each in definitions if isinstance(each, ast.ClassDef)]
        found = {each.name: dropped_by([m for m in each.body if isinstance(m, ast.FunctionDef)]) for each in classes}
        self._will_drop = {kind: names for kind, names in found.items() if names}

    @property
    def is_empty(self) -> bool:
        """Whether no work can need it."""
        return not (self._setters or self._upgraded or self._changed_caches or self._dropped or self._will_drop)

    def need_of(self, code: Sequence[ast.AST], values: Iterable[object] = ()) -> ProcessUse | None:
        """Return why some code seems to need this process, given further values that it uses."""
        if self.is_empty:
            return None
        nodes = [node for tree in code for node in ast.walk(tree)]
        used = {node.id for node in nodes if isinstance(node, ast.Name)}
        parts = Parts(only_references)
        for number, value in enumerate([*values, *map(self._variables.get, sorted(used))]):
            parts.add(str(number), value)
        codes = [mentions(each.__code__) for each in parts.references if is_own_function(each)]
        names = {node.attr for node in nodes if isinstance(node, ast.Attribute)}.union(used, *(c.names for c in codes))
        imports = [module for each in codes for _, module, _ in each.imports]
        imports += [each.name for node in nodes if isinstance(node, ast.Import) for each in node.names]
        libraries = parts.libraries.union(map(library_of, imports))
        for library in self._upgraded:
            if not users_of(library).isdisjoint(libraries):
                reason = f"uses {library}, of which the nodes import another version than this process has"
                return ProcessUse(code[0], reason, "Restart the kernel")
        for path, library in self._setters.items():
            # The work may make the call itself, or have a connection of its own.
            own = path.removesuffix("()").rpartition(".")[2] if path.endswith("()") else "connect"
            if own not in names and not users_of(library).isdisjoint(libraries):
                return ProcessUse(code[0], f"may need the effect of {path}, which is not sent to the nodes")
        for part in parts.found:
            if name := self._changed_caches.get(id(part.value)):
                return ProcessUse(code[0], f"uses {name!r}, whose cached objects other lines change")
        reached = set(map(id, parts.references))
        dropped = {kind.__name__: lost for kind, lost in self._dropped.items() if id(kind) in reached}
        for kind, lost in (dropped | {kind: self._will_drop[kind] for kind in used & self._will_drop.keys()}).items():
            if lost := lost & names:
                return ProcessUse(code[0], f"uses a {kind}, whose __getstate__ leaves out {min(lost)!r}")
        return None


def unsent_need(scope: Scope, file: str, loop: ast.For, functions: Collection[FunctionType]) -> Reason | None:
    """Return why a loop seems to need this process, given the functions of the user that its work reaches."""
    variables = scope.notebook | scope.variables
    # The division has kept the lines with `hash` in the notebook.
    calls = (
        use for use in ProcessUses(loop.body, variables, functions).of_calls() if not isinstance(use.node, ast.Name)
    )
    need = next(calls, None) or UnsentState(_texts(scope, file), variables).need_of([loop], functions)
    return None if need is None else Reason(0, need.reason, Cause.CHECK)


def _called_setters(texts: Iterable[str], variables: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield calls such as `csv.field_size_limit(10)`, each with the library that it changes."""
    for path, statement in sorted({call for text in texts for call in _setters_in(text)}):
        first, *attributes = path.split(".")
        *owners, setter = _along(variables.get(first), attributes)
        if not callable(setter) or not all(isinstance(owner, ModuleType) for owner in owners):
            continue
        library = library_of(owners[-1].__name__ if owners else module_of(setter)).lstrip("_")
        origin = f"{library}.{path.rpartition('.')[2]}"
        if catalog.sets_on_argument(origin) or catalog.sets_environment(origin):
            continue
        if statement:
            if library == "duckdb":  # Its functions use a default connection, which each process has for itself.
                yield f"{statement.upper()} on the default connection of DuckDB", library
        elif library not in (*FOLLOWED, "builtins", "calendar") and is_library(library):
            yield f"{path}()", library


def _changed_cache(texts: Iterable[str], function: object) -> str:
    """Return the name of a function with `functools.cache` if the notebook changes its results. Nodes have others."""
    name = str(getattr(function, "__name__", "")) if type(function) is functools._lru_cache_wrapper else ""
    call = rf"\b{re.escape(name)}\((?:[^()]|\([^()]*\))*\)" if name else ""
    for text in texts if name else ():
        variables = re.findall(rf"\b(\w+) *= *(?:\w+\.)*{call}", text) if name in text else None
        if variables is not None and re.search(f"(?:{_any_of(call, variables)}){_CHANGE}", text):
            return name
    return ""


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


@functools.lru_cache(1024)
def _setters_in(text: str) -> tuple[tuple[str, str], ...]:
    """Return the functions that a cell calls to set something, each with the first word of its SQL if it has any."""
    paths = [*_SETTER.findall(text), *filter(catalog.sets_up_process, _CALL.findall(text))]
    return (*((path, "") for path in paths if not _LEAVES_RESULTS_ALONE.search(path)), *_SQL_SETTER.findall(text))
