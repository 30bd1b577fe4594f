"""Tells a variable that a module fills on first use, such as a model or a memo, from one that the program has set."""

from __future__ import annotations

import re
import sys
from collections.abc import Collection
from itertools import pairwise
from types import FunctionType, ModuleType

from mpreg_lab.earlier_cells import source_of, texts_of
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import instructions, mentions
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.packing.module_state import Place, functions_in


def is_filled_by(parts: Parts, place: Place) -> bool:
    """Return whether some parts fill a variable themselves, and no other code can have changed its value."""
    if place.kind:
        return False
    name, module = place.attribute, sys.modules[place.module]
    used = {each: mentions(each.__code__) for each in functions_in(vars(module))}
    readers = [each for each in used if name in used[each].variables]
    writers = [each for each in used if name in used[each].assigned]
    # A function that assigns without reading is a setter. Of two that share a container, one may be.
    if not {*writers} <= {*readers} or (not writers and len(readers) != 1):
        return False
    ways = {name, *[each.__name__ for each in readers if _returns(each, name)]}
    reached = {each for each in parts.references if type(each) is FunctionType}
    others = used.keys() - reached
    # Functions that the work does not use can change the value too, if the program has called them.
    while users := {each for each in others if not ways.isdisjoint(used[each].variables)}:
        if any(each.__name__ != each.__qualname__ for each in users):  # No text shows which method is called.
            return False
        ways |= {each.__name__ for each in users}
        others -= users
    return not _is_named_outside(module, ways)


def _returns(function: FunctionType, name: str) -> bool:
    steps = pairwise(instructions(function.__code__))
    return any(first == ("LOAD_GLOBAL", name) and second.opname == "RETURN_VALUE" for first, second in steps)


def _is_named_outside(module: ModuleType, names: Collection[str]) -> bool:
    """Whether a cell or another module of the user reads one of these names of a module, or imports it."""
    program = vars(sys.modules["__main__"])
    users = [(vars(each), [source_of(vars(each))]) for each in own_modules().values() if each is not module]
    own, wanted = module.__name__.rpartition(".")[2], "|".join(map(re.escape, names))
    for variables, texts in (*users, (program, texts_of(program))):
        aliases = "|".join(map(re.escape, (own, *[key for key, value in variables.copy().items() if value is module])))
        imported = rf"\b{re.escape(own)} +import +(\*|(\([^)]*|.*)\b({wanted})\b)"
        if any(map(re.compile(rf"\b({aliases})\.({wanted})\b|{imported}").search, texts)):
            return True
    return False
