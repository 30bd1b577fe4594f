"""Finds the statements that use a state of their process which the flow of a cell does not follow.

    def code_of(shop, codes={}):  # Each node would number the shops on its own.
        return codes.setdefault(shop, len(codes))

`dividing.py` leaves them in the notebook. The line below them may write their results to a database, and the warning
of a node would come too late for that.
"""

from __future__ import annotations

import ast
import functools
import re
import sys
from collections.abc import Iterable, Mapping
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.cells.reading.objects import may_change
from mpreg_lab.cells.reading.set_flow import name_of
from mpreg_lab.cells.reading.set_search import Reach
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.inspection.bytecode import mentions, written_by
from mpreg_lab.values.inspection.libraries import imported, is_library, is_of_library, module_of

from .flow import Statement

_ASK_PROCESS = frozenset(("hash", "globals", "__subclasses__"))
_CONTAINERS = (list, dict, set)
_REGISTERS = re.compile(r"\b(?:register_\w+|codecs\.register|field_size_limit)\(")


def uses_process_state(statement: Statement, values: Mapping[str, Any]) -> bool:
    """Whether a statement may give another result on a node, given the values of the variables that it reads."""
    if any(each.is_in_memory for each in statement.effects.accesses) or _has_started_patches() or _has_registered():
        return True
    nodes = list(ast.walk(statement.node))
    names = {name_of(node) for node in nodes if isinstance(node, ast.Name | ast.Attribute)}
    if not _ASK_PROCESS.isdisjoint(names) or any(map(_may_define_memory, nodes)):
        return True
    modules = [each for each in values.values() if type(each) is ModuleType and not is_library(each.__name__)]
    used = [*values.values(), *(vars(module)[name] for module in modules for name in names & vars(module).keys())]
    callbacks = list(_callbacks_in(value for name, value in values.items() if name not in statement.changed))
    reach = Reach([*used, *callbacks], names)
    return (
        any(map(_is_cached, (*used, *(value for _, value in reach.variables))))
        or any(map(_has_state, reach.functions))
        or any(may_change(each.__code__) for each in callbacks)
    )


def writes_variable(function: FunctionType) -> bool:
    """Whether a function visibly changes or assigns a variable that is not its own."""
    variables = function.__globals__
    written = written_by(function.__code__)
    # `np.append` is no write, but a variable that does not exist yet can be assigned.
    known = [variables[name] for name in written if name in variables]
    return bool(written) and not (known and all(type(each) is ModuleType for each in known))


def _has_started_patches() -> bool:
    """Whether `mock.patch(...).start()` is in effect. Nodes would call what it replaces."""
    return bool(getattr(getattr(imported("unittest.mock"), "_patch", None), "_active_patches", ()))


def _has_registered() -> bool:
    """Whether a cell has added to a registry of a library, as `csv.register_dialect` does. Nodes lack the entry."""
    cells = vars(sys.modules["__main__"]).get("In")
    return type(cells) is list and any(_REGISTERS.search(str(cell)) for cell in cells)


def _may_define_memory(node: ast.AST) -> bool:
    """Whether it is such a function. Once the notebook has defined it, its object tells."""
    if not isinstance(node, ast.FunctionDef):
        return False
    defaults = (*node.args.defaults, *node.args.kw_defaults)
    has_container = any(isinstance(each, ast.List | ast.Dict | ast.Set | ast.Call) for each in defaults)
    return has_container or any("cache" in ast.unparse(each) for each in node.decorator_list)


def _callbacks_in(values: Iterable[Any]) -> Iterable[FunctionType]:
    """Yield the user's code in lists and dicts, and that of callable objects. The reader may not see their calls."""
    for value in values:
        if type(value) in (list, tuple, dict):
            found: Iterable[Any] = only_references(value).references
        else:
            found = [vars(base).get("__call__") for base in type(value).__mro__]
        yield from (each for each in found if type(each) is FunctionType and not is_of_library(each))


def _is_cached(value: object) -> bool:
    return type(value) is functools._lru_cache_wrapper and not is_library(module_of(value))


def _has_state(function: FunctionType) -> bool:
    code = function.__code__
    if function.__name__ != "__hash__" and not _ASK_PROCESS.isdisjoint(mentions(code).names):
        return True
    defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
    if any(isinstance(each, _CONTAINERS) for each in defaults) and may_change(code):
        return True
    # The flow follows the variables of the notebook.
    return function.__globals__.get("__name__") != "__main__" and writes_variable(function)
