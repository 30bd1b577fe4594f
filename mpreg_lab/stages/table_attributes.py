"""Finds out whether some code may read an attribute that was set on a table, as in `table.weight = 10`.

The copy of a table lacks such attributes, and a node need not fail without one: `hasattr` gives another answer. So the
search has no limit. It reads each level of a value in bulk, because a list can have millions of objects.
"""

from __future__ import annotations

import ast
import gc
import re
import sys
from collections.abc import Iterator, Mapping
from itertools import chain, compress
from types import FrameType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.workflows.flow import Flow
from mpreg_lab.values.adapters.pandas import names_set_on
from mpreg_lab.values.comparing.fingerprint import Fingerprint
from mpreg_lab.values.comparing.object_parts import has_cells, is_of_process
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import TABLE_NAMES
from mpreg_lab.values.comparing.snapshots import LEAVES, addresses_of
from mpreg_lab.values.copies.class_rules import package_of
from mpreg_lab.values.inspection.bytecode import instructions, mentions, with_inner
from mpreg_lab.values.inspection.libraries import is_library, is_of_library

_CODE = (FunctionType, type, ModuleType)
_TESTS = frozenset(("getattr", "hasattr", "AttributeError"))
_LITERAL_TEST = re.compile(r"LOAD_(FAST|DEREF|GLOBAL) LOAD_CONST (LOAD_(CONST|FAST|DEREF|GLOBAL) )?CALL\b")
"""The arguments of `hasattr(table, "unit")` or `getattr(table, "unit", None)`."""


def attribute_warnings(flow: Flow | None, variables: Mapping[str, object]) -> Iterator[str]:
    """Warn of the lines with options that would miss an attribute without an error. Their calls must run on nodes."""
    for statement in () if flow is None else flow.steps:
        if not statement.written.options and not statement.written.inner_options:
            continue
        names = [name for name, version in statement.inputs.items() if version is None and name in variables]
        used = {name: variables[name] for name in names}
        tested = _tested_attributes(used)
        if tested != set() and (attribute := lost_attribute(statement.node, used, among=tested)):
            yield (
                f"line {statement.node.lineno}: the copy of a table on a node lacks its attribute {attribute!r}. "
                f"The result may differ from that of plain Python. Use .attrs[{attribute!r}] instead"
            )


def _tested_attributes(variables: Mapping[str, object]) -> set[str] | None:
    """Return the attributes for which the functions among some variables test. None: any. It reads no data."""
    parts = Parts(only_code)
    for name, value in variables.items():
        parts.add(name, value)
    codes = [each.__code__ for each in parts.references if type(each) is FunctionType]
    tested = set()
    for code in chain.from_iterable(map(with_inner, codes)):
        if _TESTS.isdisjoint(code.co_names):
            continue
        found = instructions(code)
        for position, each in enumerate(found):
            if type(each.argval) is not str or each.argval not in _TESTS:
                continue
            arguments = found[position + 1 : position + 5]
            if each.argval == "AttributeError" or not _LITERAL_TEST.match(" ".join(one.opname for one in arguments)):
                return None
            count = [one.opname for one in arguments].index("CALL")
            if arguments[count].argval != count:
                return None  # hasattr(load("a"), name)
            tested.add(arguments[1].argval)
    return tested


def lost_attribute(code: ast.AST, variables: Mapping[str, object], among: set[str] | None = None) -> str:
    """Return an attribute of a table that some code may read, and that a copy lacks. Empty: there is none.

    Args:
        among: The attributes that count. None: all.
    """
    if "pandas" not in sys.modules:
        return ""
    search = _Search()
    parts = Parts(search.read)
    for name in sorted({each.id for each in free_names(code)} & variables.keys()):
        parts.add(name, variables[name])
    attached = names_set_on(search.tables)
    if not attached:
        return ""
    named: set[object] = {node.attr for node in ast.walk(code) if isinstance(node, ast.Attribute)}
    named.update(node.value for node in ast.walk(code) if isinstance(node, ast.Constant))
    for function in parts.references:
        if type(function) is FunctionType and not is_library(function.__globals__.get("__name__")):
            mentioned = mentions(function.__code__)
            named.update(mentioned.names, mentioned.texts)
    if among is not None:
        named &= among
    return min(attached & named, default="")


class _Search:
    """Collects the `tables` in values. Each object is read once."""

    def __init__(self) -> None:
        self.tables: list[Any] = []
        self._seen: dict[int, Any] = {}

    def read(self, value: Any) -> Fingerprint:
        """Search a value, and return the functions, classes and modules in it, which `Parts` then follows."""
        code: list[Any] = []
        level = [value]
        while level:
            kinds = {kind for kind in set(map(type, level)) if not _is_closed(kind)}
            new = self._unseen(_of_kinds(level, kinds))
            self.tables += _of_kinds(new, set(filter(_is_table, kinds)))
            of_code = {kind for kind in kinds if issubclass(kind, _CODE)}
            code += filter(_is_of_user, _of_kinds(new, of_code))
            level = gc.get_referents(*_of_kinds(new, kinds - of_code))
            # The garbage collector does not look into arrays.
            for array in filter(has_cells, _of_kinds(new, {kind for kind in kinds if kind.__name__ == "ndarray"})):
                level += array.ravel().tolist()
        return Fingerprint(b"", tuple(code))

    def _unseen(self, objects: list[Any]) -> list[Any]:
        found = dict(zip(addresses_of(tuple(objects)), objects, strict=True))
        for address in found.keys() & self._seen.keys():
            del found[address]
        self._seen |= found
        return list(found.values())


def _of_kinds(objects: list[Any], kinds: set[type]) -> list[Any]:
    return list(compress(objects, map(kinds.__contains__, map(type, objects)))) if kinds else []


def _is_closed(kind: type) -> bool:
    """Whether the objects of a class have no parts, or lead to nearly all objects of the process."""
    return kind in LEAVES or kind is FrameType or is_of_process(kind)


def _is_table(kind: type) -> bool:
    """Whether a class is DataFrame or Series. The copies of their subclasses keep all attributes."""
    return kind.__name__ in TABLE_NAMES and package_of(kind) == "pandas"


def _is_of_user(code: Any) -> bool:
    return not (is_library(code.__name__) if isinstance(code, ModuleType) else is_of_library(code))
