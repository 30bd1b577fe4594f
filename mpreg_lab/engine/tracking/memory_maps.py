"""Tells a call that fills its own part of a `numpy.memmap` from one that writes where the other calls do.

No event shows the writes, so this reads the code that has opened the map. It cannot compare computed indexes.
"""

from __future__ import annotations

import dis
import functools
from itertools import pairwise
from types import CodeType, FrameType

from mpreg_lab.values.inspection.bytecode import Instruction, instructions
from mpreg_lab.values.inspection.libraries import is_library


def opens_map(frame: FrameType | None) -> bool:
    """Whether a frame opens the file of a memory map."""
    return frame is not None and frame.f_code.co_qualname == "memmap.__new__"


def may_fill_own_part(frame: FrameType | None) -> bool:
    """Whether a frame opens a memory map, and its caller does not write at a place that is the same in each call."""
    if not opens_map(frame):
        return False
    while frame is not None and is_library(str(frame.f_globals.get("__name__"))):
        frame = frame.f_back
    return frame is None or not _writes_fixed_part(frame.f_code, frame.f_lasti)


@functools.lru_cache(256)
def _writes_fixed_part(code: CodeType, call_offset: int) -> bool:
    """Whether the result of a call is written with a constant index or as a whole, as in `m[:] = a` and `m += a`."""
    if any(type(names) is tuple and "offset" in names for names in code.co_consts):  # Each call can map another part.
        return False
    store = next(each for each in dis.get_instructions(code) if each.offset > call_offset)
    if not store.opname.startswith("STORE_FAST"):
        return False
    name = store.argval[0] if type(store.argval) is tuple else store.argval
    steps = instructions(code)
    if any(_is_subscript(each) and after == ("STORE_FAST", name) for each, after in pairwise(steps)):
        return False  # As in `m = m[number]`, the name now has a part.
    for first, second, third in zip(steps, steps[1:], steps[2:], strict=False):
        if first == ("LOAD_FAST", name) and second.opname == "LOAD_CONST" and third.opname in ("STORE_SUBSCR", "COPY"):
            return True
        if second.opname == "BINARY_OP" and third == ("STORE_FAST", name) and second.argval in _IN_PLACE:
            return True
    return False


def _is_subscript(step: Instruction) -> bool:
    return step.opname == "BINARY_SLICE" or (step.opname == "BINARY_OP" and step.argval == _SUBSCRIPT)


(_SUBSCRIPT,) = (
    each.argval for each in dis.get_instructions(compile("a[b]", "<operator>", "eval")) if each.opname == "BINARY_OP"
)
_IN_PLACE = frozenset(
    each.argval
    for operator in ("+", "-", "*", "/", "|", "&")
    for each in dis.get_instructions(compile(f"a {operator}= b", "<operator>", "exec"))
    if each.opname == "BINARY_OP"
)
