"""The variables that a node has changed in its copy of a function, until the notebook assigns them again.

A function that sets `scale = 10` changes nothing in its second run on a node. The notebook still lacks that value, so
each later run reports the variable again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import pairwise
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.values.comparing.fingerprint import fingerprint, only_references
from mpreg_lab.values.comparing.parts import Parts, parts_of
from mpreg_lab.values.inspection.bytecode import Instruction, instructions, mentions, with_inner
from mpreg_lab.values.inspection.libraries import module_with
from mpreg_lab.workflow.steps.wrappers import user_function

_changed: WeakKeyDictionary[FunctionType, frozenset[str]] = WeakKeyDictionary()


def with_earlier_changes(called: Any, names: Collection[str], before: Parts | None = None) -> list[str]:
    """Note the variables that a callable has just changed. Return them, and those that it has changed earlier.

    Args:
        before: What it reached before the call, if a variable that it fills on first use can be among the names.
    """
    if not names and not _changed:
        return []
    function = user_function(called)
    # The function of a module outlasts its registration, and the notebook can renew its variables at any time.
    if type(function) is not FunctionType or module_with(function.__globals__) is not None:
        return list(names)
    earlier = _changed.get(function, frozenset())
    if new := {name for name in names if name not in earlier and not _is_filled_on_first_use(name, before)}:
        _changed[function] = earlier | new
    return [*names, *sorted(earlier.difference(names))]


def _is_filled_on_first_use(name: str, before: Parts | None) -> bool:
    """Whether a variable had no value, and the code asks for that before it assigns one, as in `if model is None`."""
    if before is None or any(part.name == name and part.value is not None for part in before.found):
        return False
    variable = name.rpartition(".")[2]
    codes = [each.__code__ for each in before.references if type(each) is FunctionType]
    users = [instructions(inner) for code in codes if variable in mentions(code).names for inner in with_inner(code)]
    for found in users:
        # One test can stand for all that is loaded together, such as a tokenizer and its model.
        assigned = {variable, *(each.argval for each in found if each.opname == "STORE_GLOBAL")}
        is_tested = any(_tests(each, other) for each in users for other in assigned)
        uses = [each.opname.partition("_")[0] for each in found if each.argval == variable]
        # After `rates = load()`, a use of `rates` does not keep the next call from assigning it again.
        if {"LOAD", "STORE"} <= set(uses) and (uses[0] == "LOAD" or is_tested):
            return True
    return False


def _tests(found: list[Instruction], variable: str) -> bool:
    """Whether some instructions branch on a variable."""
    following = [then.opname for each, then in pairwise(found) if each.argval == variable and "LOAD" in each.opname]
    return any(name.startswith(("POP_JUMP", "TO_BOOL")) for name in following)


def restore_variables(function: Any, values: Mapping[str, Any]) -> None:
    """Give some variables of a function the values of the notebook, if they have others. Its other variables stay."""
    for part in parts_of(function, only_references).found:
        if part.name not in values or not part.is_variable:
            continue
        value = values[part.name]
        # An equal value stays, because other variables may have parts of it.
        if fingerprint(part.value).digest == fingerprint(value).digest:
            continue
        if type(part.owner) is dict:
            part.owner[part.attribute] = value
        elif isinstance(part.owner, type):
            setattr(part.owner, part.attribute, value)
    if type(inner := user_function(function)) is FunctionType and inner in _changed:
        _changed[inner] = _changed[inner].difference(values)
