"""Finds the sets whose order the work of a loop would use. Their copies in other processes have another order."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import CodeType
from typing import Any

from mpreg_lab.values.inspection.bytecode import instructions, with_inner

_KEEP_ORDER = ("list", "tuple", "enumerate", "zip", "iter", "join", "array", "Series", "fromkeys")
_ITERATE = ("GET_ITER", "LIST_EXTEND", "UNPACK_SEQUENCE", "UNPACK_EX")


def sets_read_in_order(variables: Mapping[str, Any], codes: Iterable[CodeType]) -> list[str]:
    """Return the variables with such sets that some code iterates over. `word in words` needs no order."""
    sets = {name for name, value in variables.items() if type(value) in (set, frozenset)}
    iterated = set()
    for code in (inner for outer in codes for inner in with_inner(outer)) if sets else ():
        found = instructions(code)
        for before, load, after in zip(found, found[1:], found[2:], strict=False):
            is_argument = before.opname != "LOAD_CONST" and before.argval in _KEEP_ORDER
            if load.opname == "LOAD_GLOBAL" and load.argval in sets and (is_argument or after.opname in _ITERATE):
                iterated.add(load.argval)
    return sorted(name for name in iterated if not _keeps_order(variables[name]))


def _keeps_order(items: Any) -> bool:
    """Only the hashes of numbers are the same in each process. Even then, a removal can change the order."""
    return len(items) < 2 or ({*map(type, items)} <= {int, bool} and list(set(list(items))) == list(items))  # noqa: C414
