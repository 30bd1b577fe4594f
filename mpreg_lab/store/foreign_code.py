"""Keep code of another version of Python from being loaded. Python does not check bytecode, and would crash.

Functions and classes of a notebook are pickled with their bytecode. This module reads a pickle without executing it.
"""

from __future__ import annotations

import io
import pickletools
import re
from collections.abc import Iterator
from typing import Any, NamedTuple, NoReturn

from mpreg_lab.errors import StoreError
from mpreg_lab.values.payload import Packed, Payload
from mpreg_lab.values.unpickling import PYTHON as PYTHON

from .bytecode import is_of_this_python

_MAY_HAVE_CODE = re.compile(b"CodeType")
_NESTING = ("_load_separate", "_load_error")
"""Functions of `values.payload` whose first argument is a pickle. They return a substitute if it cannot be loaded."""


def without_foreign_code(packed: Packed, python: str | None) -> Packed:
    """Return a value that is safe to load: `packed` itself, unless it contains code of another Python.

    Otherwise, loading the returned value raises an error, in any process. In a workflow or an exception, only the
    arguments and exceptions with such code are affected.

    Args:
        python: The Python that has pickled the value. None: unknown, so its bytecode is examined.
    """
    head, buffers = packed
    if python == PYTHON or not _MAY_HAVE_CODE.search(head):
        return packed
    original = bytes(head)
    safe = _safe(original, python)
    return packed if safe is original else (safe, buffers)


def refuse(python: str | None) -> NoReturn:
    """Raise the error for code of another Python. Pickles call this function in place of that code."""
    theirs, that = (f"Python {python}",) * 2 if python else ("another version of Python", "the version that saved it")
    raise StoreError(
        f"it contains code of {theirs}, which Python {PYTHON} cannot run. Run the workflow again from its source, or "
        f"open the store with {that}"
    )


class _Refusal(NamedTuple):
    python: str | None

    def __reduce__(self) -> tuple[Any, ...]:
        return refuse, (self.python,)


def _safe(pickled: bytes, python: str | None) -> bytes:
    """Return the pickle itself if it has no foreign code, otherwise one of the same length that refuses this code."""
    changed: bytearray | None = None
    try:
        for part in _parts(pickled):
            if isinstance(part, _Nested):
                if (safe := _safe(part.pickled, python)) is not part.pickled:
                    if not part.is_ours:
                        break  # A library may load it, with its own unpickler.
                    changed = changed or bytearray(pickled)
                    changed[part.end - len(safe) : part.end] = safe
            elif python is not None or not is_of_this_python(part):
                break
            elif changed is None:
                return pickled  # One Python has written all of it.
        else:
            return pickled if changed is None else bytes(changed)
    except ValueError, LookupError:
        pass  # It is damaged, so it cannot be shown to be safe.
    # A pickle with code is longer than this one, and what follows the end of a pickle is ignored.
    return bytes(Payload(_Refusal(python)).pack()[0]).ljust(len(pickled), b"\0")


class _Name(NamedTuple):
    """A function or class that a pickle imports."""

    name: object


class _Nested(NamedTuple):
    """A pickle that is a bytes object in another one, where it ends at `end`."""

    pickled: bytes
    end: int
    is_ours: bool


_CODE_TYPE = object()


def _parts(pickled: bytes) -> Iterator[_Nested | list[Any]]:
    """Yield the arguments of each code object in a pickle, and the nested pickles that may contain further ones."""
    file = io.BytesIO(pickled)
    stack: list[Any] = []
    marks: list[int] = []
    memo: dict[object, Any] = {}
    passive: list[_Nested] = []
    """Nested pickles that are only data, unless the pickle calls something that could load them."""
    imports = False
    for opcode, argument, _ in pickletools.genops(file):
        name, takes = opcode.name, opcode.stack_before
        if name == "MARK":
            marks.append(len(stack))
        elif name == "MEMOIZE" or name.endswith("PUT"):
            memo[len(memo) if argument is None else argument] = stack[-1]
        elif name.endswith("GET"):
            stack.append(memo[argument])
        else:
            has_mark = pickletools.markobject in takes
            start = marks.pop() - takes.index(pickletools.markobject) if has_mark else len(stack) - len(takes)
            operands, stack[start:] = stack[start:], []
            below, value = stack[-1] if stack else None, argument
            if name in ("STACK_GLOBAL", "GLOBAL"):
                value, imports = _Name(operands[1] if operands else str(argument).rpartition(" ")[2]), True
            elif "TUPLE" in name:
                value = operands
                if below is _CODE_TYPE and has_mark:
                    yield operands
            elif name == "REDUCE" and operands == [_Name("_builtin_type"), ["CodeType"]]:
                value = _CODE_TYPE
            elif isinstance(argument, bytes) and argument.startswith(b"\x80") and _MAY_HAVE_CODE.search(argument):
                if isinstance(below, _Name) and below.name in _NESTING:
                    yield _Nested(argument, file.tell(), is_ours=True)
                else:
                    passive.append(_Nested(argument, file.tell(), is_ours=False))
            stack += [value] * len(opcode.stack_after)
    if imports:
        yield from passive
