"""Names the item at which a loop of a workflow cell has failed inside one step.

Plain Python leaves that item in the loop variable, but a failed step returns no variables. They are read from the
frames of the exception, so a loop that succeeds pays nothing, and its code and cache key are those of the cell.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import PurePath
from types import CodeType, TracebackType

from mpreg_lab.workflow.parameters import parameters_of
from mpreg_lab.workflow.plan import is_expression
from mpreg_lab.workflow.steps.masking import Mask

_LONGEST = 200
_NEVER_CONTINUES = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")


def note_on_item(frames: TracebackType | None) -> str:
    """Return a note with the variables of the cell's loops around an error. Empty: it is in none."""
    texts: list[str] = []
    while frames is not None:
        frame = frames.tb_frame
        # Functions that the cell defines have its file too.
        if is_expression(frame.f_code) and frame.f_code.co_name.startswith("<"):
            for name in _variables_at(frame.f_code, frames.tb_lasti):
                if name in frame.f_locals:
                    texts += _described(name, frame.f_locals[name])
        frames = frames.tb_next
    return f"the item of the loop: {', '.join(texts)}" if texts else ""


def _described(name: str, value: object) -> Iterator[str]:
    """Yield a variable as the table of a loop shows it. A large value, such as a DataFrame, has only its class."""
    if isinstance(value, PurePath):  # A table shortens a long path to its class, which would not name the file.
        value = str(value)
    columns = {name: (value,)} if type(value) is str else parameters_of({name: [value]})
    for key, (short,) in columns.items():
        text = str(Mask()(short, key))
        if len(text) > _LONGEST:
            text = text[:_LONGEST] + "…"
        yield f"{key}={text!r}" if type(value) is str else f"{key}={text}"


@lru_cache(16)  # The items of a fan-out mostly fail at the same place.
def _variables_at(code: CodeType, offset: int) -> tuple[str, ...]:
    """Return the variables of the loops whose bodies have an instruction, the outermost first."""
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    # Since Python 3.12, a comprehension has no frame, and an error gives its variables their outer values back.
    restored = {each.argval for each in instructions if each.opname == "LOAD_FAST_AND_CLEAR"}
    names: list[str] = []
    for position, loop in enumerate(instructions):
        if loop.opname == "FOR_ITER" and loop.offset < offset < loop.argval:
            stores = _stores_of_item(instructions[position + 1 :])
            # If the item could not be unpacked, the variables still have the one before it.
            if stores and stores[-1].offset < offset and not _follows_break(instructions, position, offset):
                names += [name for store in stores for name in _assigned_by(store) if name not in restored]
    return tuple(dict.fromkeys(names))


def _follows_break(instructions: Sequence[dis.Instruction], loop: int, offset: int) -> bool:
    """Whether the loop at a position has dropped its iterator from the stack before an instruction.

    Since Python 3.12, a brief end of the code is copied to the place of a `break`, in the middle of the loop.
    """
    positions = {each.offset: position for position, each in enumerate(instructions)}
    seen = {loop}
    pending = [(loop + 1, 1, False)]  # The item is on top of the iterator.
    while pending:
        position, depth, has_left = pending.pop()
        if position in seen or position == len(instructions):
            continue
        seen.add(position)
        each = instructions[position]
        has_left |= depth < 0
        if each.offset == offset:
            return has_left
        if each.opcode in dis.hasjrel and each.argval in positions:
            effect = dis.stack_effect(each.opcode, each.arg, jump=True)
            pending.append((positions[each.argval], depth + effect, has_left))
        if not each.opname.startswith(_NEVER_CONTINUES):
            effect = dis.stack_effect(each.opcode, each.arg, jump=False)
            pending.append((position + 1, depth + effect, has_left))
    return False


def _stores_of_item(body: Sequence[dis.Instruction]) -> list[dis.Instruction]:
    """Return the instructions with which a loop assigns its item. Empty: a target is no variable."""
    stores = []
    unassigned = 1
    for instruction in body:
        if instruction.opname in ("UNPACK_SEQUENCE", "UNPACK_EX"):
            unassigned += dis.stack_effect(instruction.opcode, instruction.arg)
        elif instruction.opname.startswith("STORE_"):
            stores.append(instruction)
            unassigned -= len(_assigned_by(instruction))
        else:
            break
        if unassigned <= 0:
            return stores
    return []


def _assigned_by(store: dis.Instruction) -> tuple[str, ...]:
    """Return the variables of a store. Python 3.13 merges two instructions, as in STORE_FAST_LOAD_FAST."""
    names = store.argval if isinstance(store.argval, tuple) else (store.argval,)
    return names[: store.opname.count("STORE_")]
