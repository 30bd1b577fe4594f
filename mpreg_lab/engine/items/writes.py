"""The objects that some code visibly changes, by their names. Unlike `written_by`, it includes local variables.

settings["rate"] = rate     # settings
self.position += 1          # self, but not its parts
model.partial_fit(batch)    # model
train(model)                # model: the call has no other purpose
"""

from __future__ import annotations

import builtins
import dis
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise, takewhile
from types import CodeType
from typing import NamedTuple

from mpreg_lab.libraries.calls import CallShape, Certainty, change_of_first_argument, change_of_owner, shows
from mpreg_lab.values.inspection.bytecode import ATTRIBUTE, chains_in, with_inner

_VARIABLES = ("LOAD_FAST", "LOAD_GLOBAL", "LOAD_DEREF", "STORE_FAST_LOAD_FAST")
_STORES = ("STORE_SUBSCR", "STORE_SLICE", "STORE_ATTR", "DELETE_SUBSCR", "DELETE_ATTR")


class Write(NamedTuple):
    """A change of an object.

    Attributes:
        target: Its variable, with attributes: "self.model".
        is_deep: Whether its parts may change too.
        callee: If it is an argument of a call such as `random.shuffle`: "random", which must be a module.
    """

    target: str
    is_deep: bool
    callee: str = ""


@lru_cache(1024)
def writes_in(code: CodeType) -> frozenset[Write]:
    """Return the writes of some code and of the functions inside it."""
    found: set[Write] = set()
    for inner in with_inner(code):
        steps = list(dis.get_instructions(inner))
        unused = {each.offset for each, then in pairwise(steps) if then.opname == "POP_TOP"}
        for chain in chains_in(inner).values():
            found.update(_writes_of(chain, steps, unused))
    return frozenset(found)


def _writes_of(chain: list[dis.Instruction], steps: list[dis.Instruction], unused: set[int]) -> Iterator[Write]:
    root = _root_of(chain, steps)
    links = [each for each in chain if not each.opname.startswith(_VARIABLES)]
    path = [root, *(each.argval for each in takewhile(lambda each: each.opname in ATTRIBUTE, links))]
    if not root:
        return
    if store := next((each for each in links if each.opname in _STORES), None):
        # In `self.count += 1`, the attribute is loaded too.
        is_direct = all(each.opname != "BINARY_OP" or each.argrepr != "[]" for each in links)
        names = path[:-1] if store.opname.endswith("ATTR") and path[1:][-1:] == [store.argval] else path
        yield Write(".".join(names), is_deep=not is_direct)
    for each, call in zip([None, *links], links, strict=False):
        if not call.opname.startswith("CALL") or call.opname.startswith("CALL_INTRINSIC"):
            continue
        is_unused = call.offset in unused
        arguments = [_name_in(step) for step in steps if chain[0].offset < step.offset < call.offset]
        if each is not None and each.opname in ATTRIBUTE:
            change = change_of_owner(CallShape(each.argval, is_method=True, is_unused=is_unused))
            if change.certainty >= Certainty.LIKELY and not shows(each.argval):
                yield Write(".".join(path[:-1] if path[-1] == each.argval else path), is_deep=True)
            if change_of_first_argument(CallShape(each.argval, is_method=False)) >= Certainty.CERTAIN:
                yield from (Write(name, is_deep=True, callee=root) for name in arguments if name)
        elif is_unused and not shows(root) and (root in ("setattr", "delattr") or not hasattr(builtins, root)):
            yield from (Write(name, is_deep=True) for name in arguments if name)


def _root_of(chain: list[dis.Instruction], steps: list[dis.Instruction]) -> str:
    """Return the variable with which a chain begins. Empty: it has none."""
    if name := _name_in(chain[0]):
        return name
    # One instruction can load two variables, and has the position of the first: `value, settings` and then `key`.
    before = [each for each in steps if each.offset < chain[0].offset][-2:]
    return next((each.argval[1] for each in reversed(before) if _name_in(each) and _is_pair(each)), "")


def _is_pair(step: dis.Instruction) -> bool:
    return type(step.argval) is tuple


def _name_in(step: dis.Instruction) -> str:
    if not step.opname.startswith(_VARIABLES):
        return ""
    return str(step.argval[0] if _is_pair(step) else step.argval)
