"""Tells a call that only times itself from one whose result can depend on the date or the time.

    began = time.time()
    fit()
    print(datetime.now(), "done")         # printed: no part of the result
    return time.time() - began            # a difference of two readings: a duration
    return date.today() - birthday        # any other use: the call is outdated as soon as it has ended

Nodes often lack the source of a function, so this follows the readings through its instructions. A use that it does not
understand counts as a use of the date.
"""

from __future__ import annotations

import dis
from collections.abc import Mapping, Sequence
from enum import IntEnum
from types import CodeType
from typing import NamedTuple

from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.library_names import Reference
from mpreg_lab.values.inspection.bytecode import with_inner

_KEEP_READING = frozenset(("int", "float", "round", "timestamp"))
_FORMAT = frozenset(("str", "repr", "format", "strftime", "ctime", "asctime", "localtime", "gmtime", "fromtimestamp"))
_PRINT = frozenset(("print", "debug", "info", "warning", "error", "critical", "exception", "set_description"))
_BUILD_TEXT = ("FORMAT_", "CONVERT_VALUE", "BUILD_STRING", "BUILD_TUPLE")
_WITHOUT_RESULT = ("STORE_", "POP_", "RETURN_VALUE", "RAISE_", "DELETE_", "LIST_", "SET_ADD", "MAP_ADD", "DICT_")
_WITHOUT_EFFECT = ("NOP", "NOT_TAKEN", "EXTENDED_ARG", "RESUME")
_VARIABLES = ("_FAST", "_GLOBAL", "_NAME", "_DEREF")
_NOTHING = "None"
"""The name of that constant, and of the empty entry of the stack beside a function."""
_MOST_PASSES = 8


class _Time(IntEnum):
    """What a value has of the clock."""

    NONE = 0
    READING = 1
    """A reading, possibly with an offset, as a deadline has. It drops out of the difference of two."""
    DERIVED = 2
    """Anything else that depends on the clock, such as the hour or a formatted date."""


_Place = tuple[CodeType | None, str]
"""A local variable with its code, or the name of any other variable or attribute."""


class _Value(NamedTuple):
    """An entry of the stack.

    Attributes:
        name: The variable and the attributes from which it was loaded.
        place: Where it was stored, if it is a reading.
    """

    time: _Time = _Time.NONE
    name: Reference = ()
    place: _Place | None = None


def only_measures(clocks: Mapping[CodeType, Mapping[Reference, str]]) -> bool:
    """Whether some functions only subtract, compare and print their readings of the clock.

    Args:
        clocks: The code of all functions of a call, each with the names by which it reaches functions of the clock.
    """
    known: dict[_Place, _Time] = {}
    for _ in range(_MOST_PASSES):
        flow = _Flow(known)
        for code, names in clocks.items():
            for inner in with_inner(code):
                flow.follow(inner, names)
        if (found := flow.places()) == known:
            # Other code can read a global variable or an attribute. One that is subtracted is the start of a timer.
            return not flow.escapes and all(place[0] is not None or place in flow.subtracted for place in known)
        known = found
    return False


class _Flow:
    """One pass over the code, given what the last one has found in variables and attributes."""

    def __init__(self, known: Mapping[_Place, _Time]) -> None:
        self._known = known
        self._stored: dict[_Place, set[_Time]] = {}
        self._stack: list[_Value] = []
        self._clocks: Mapping[Reference, str] = {}
        self.subtracted: set[_Place | None] = set()
        self.escapes = False

    def places(self) -> dict[_Place, _Time]:
        """Return the places that get something of the clock. One that can also have a given date is no reading."""
        found = self._stored.items()
        return {place: max(times) if len(times) == 1 else _Time.DERIVED for place, times in found if max(times)}

    def follow(self, code: CodeType, clocks: Mapping[Reference, str]) -> None:
        self._clocks = clocks
        for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
            self._stored.setdefault(_place_of(code, name), set()).add(_Time.NONE)
        for each in dis.get_instructions(code):
            if each.is_jump_target:
                self._lose(self._pop(len(self._stack)))
            if each.opname not in _WITHOUT_EFFECT:
                self._execute(code, each)
            if each.jump_target is not None:
                self._lose(self._pop(len(self._stack)))
        self._lose(self._pop(len(self._stack)))

    def _execute(self, code: CodeType, instruction: dis.Instruction) -> None:
        operation, value, stack = instruction.opname, instruction.argval, self._stack
        effect = dis.stack_effect(instruction.opcode, instruction.arg, jump=False)
        if operation == "STORE_ATTR":
            stored, _ = self._pop(2)
            self._store((None, f".{value}"), stored)
        elif operation == "LOAD_ATTR":
            (owner,) = self._pop(1)
            stack += [self._attribute(owner, value), *[_Value()] * effect]
        elif operation.startswith(("LOAD_", "STORE_")) and any(map(operation.__contains__, _VARIABLES)):
            self._access(code, operation, value, effect)
        elif (operation.startswith("LOAD_") and effect > 0) or operation == "PUSH_NULL":
            stack += [_Value(name=(_NOTHING,) if value is None else ())] * effect
        elif operation == "COPY":
            stack.append(stack[-value] if len(stack) >= value else _Value())
        elif operation == "SWAP":
            values = self._pop(value)
            values[0], values[-1] = values[-1], values[0]
            stack += values
        elif operation == "POP_TOP":
            self._pop(1)
        elif operation in ("CALL", "CALL_KW"):
            function, *arguments = self._pop(1 - effect)
            stack.append(self._call(function, arguments))
        elif operation in ("BINARY_OP", "COMPARE_OP"):
            stack.append(self._operate("-" if operation == "COMPARE_OP" else instruction.argrepr, *self._pop(2)))
        elif operation.startswith(_BUILD_TEXT):
            stack.append(self._derived(self._pop(1 - effect)))
        else:
            count = -effect if operation.startswith(_WITHOUT_RESULT) else 1 - effect
            count = count if operation.startswith(("BUILD_", "POP_")) else max(1, count)
            self._lose(self._pop(count))
            stack += [_Value()] * (count + effect)

    def _access(self, code: CodeType, operation: str, names: str | tuple[str, ...], effect: int) -> None:
        """Load or store variables. One instruction can do that for two."""
        actions = [word for word in operation.split("_") if word in ("LOAD", "STORE")]
        for action, name in zip(actions, (names,) if isinstance(names, str) else names, strict=False):
            place = _place_of(code, name)
            if action == "STORE":
                self._store(place, *self._pop(1))
            else:
                self._stack.append(_Value(self._known.get(place, _Time.NONE), (name,), place))
        if operation == "LOAD_GLOBAL":
            self._stack += [_Value(name=(_NOTHING,))] * (effect - 1)

    def _attribute(self, owner: _Value, name: str) -> _Value:
        if owner.time:
            return _Value(owner.time if name in _KEEP_READING else _Time.DERIVED)
        place = None, f".{name}"
        return _Value(self._known.get(place, _Time.NONE), (*(owner.name or ("",)), name), place)

    def _call(self, function: _Value, arguments: Sequence[_Value]) -> _Value:
        given = [each for each in arguments[1:] if each.name != (_NOTHING,)]
        name = function.name[-1] if function.name else ""
        if clock := self._clocks.get(function.name):
            if not catalog.formats_date(clock):
                return _Value(_Time.READING)
            if len(given) <= clock.endswith("strftime"):  # It has no time to format, and takes the present one.
                return _Value(_Time.DERIVED)
            return self._derived(given)
        if name in _PRINT:
            return _Value()
        if function.time:
            self._lose(given)
            return _Value(function.time)
        if name in _KEEP_READING and given:
            self._lose(given[1:])
            return given[0]
        if name in _FORMAT:
            return self._derived(given)
        self._lose(given)
        return _Value()

    def _operate(self, symbol: str, left: _Value, right: _Value) -> _Value:
        symbol = symbol.removesuffix("=")
        if left.time == right.time == _Time.READING and symbol == "-":
            self.subtracted |= {left.place, right.place}
            return _Value()
        if left.time == _Time.READING and not right.time and symbol in ("+", "-", "*"):
            return _Value(_Time.READING, place=left.place)
        return self._derived([left, right])

    def _derived(self, values: Sequence[_Value]) -> _Value:
        return _Value(_Time.DERIVED if any(map(self._has_clock, values)) else _Time.NONE)

    def _store(self, place: _Place, value: _Value) -> None:
        self.escapes |= value.name in self._clocks
        if value.name != (_NOTHING,):  # A timer can begin as None.
            self._stored.setdefault(place, set()).add(value.time)

    def _lose(self, values: Sequence[_Value]) -> None:
        self.escapes |= any(map(self._has_clock, values))

    def _has_clock(self, value: _Value) -> bool:
        return bool(value.time) or value.name in self._clocks

    def _pop(self, count: int) -> list[_Value]:
        """Remove values, the lowest first. Those from before a jump are unknown, and have nothing of the clock."""
        start = max(0, len(self._stack) - count)
        values, self._stack[start:] = self._stack[start:], []
        return [_Value()] * (count - len(values)) + values


def _place_of(code: CodeType, name: str) -> _Place:
    is_local = name in code.co_varnames and name not in code.co_cellvars
    return code if is_local else None, name
