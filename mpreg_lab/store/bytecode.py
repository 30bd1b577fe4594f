"""Decide whether this Python has compiled a code object. Stores of format 1 do not name the Python that wrote them.

They were written by Python 3.11 or later, where bytecode shows its version:

- Each code object has the instruction RESUME. Its number is another one before 3.14.
- Instructions are followed by empty cache entries. Their count for RESUME differs between 3.14 and 3.15.
"""

from __future__ import annotations

import opcode
from collections.abc import Sequence
from typing import Any


def is_of_this_python(arguments: Sequence[Any]) -> bool:
    """Examine the code object with these arguments of `types.CodeType`, without creating it."""
    return len(arguments) == 18 and "RESUME" in _instructions(arguments[6])


def _instructions(code: bytes) -> set[str]:
    """Return their names. Empty if one of them is unknown, or has the wrong cache entries."""
    caches = opcode._inline_cache_entries  # type: ignore[attr-defined]  # Python has no public name for it.
    found: set[str] = set()
    start = 0
    while start + 1 < len(code):
        name = opcode.opname[code[start]]
        end = start + 2 + 2 * caches.get(name, 0)
        if name == "CACHE" or name not in opcode.opmap or any(code[start + 2 : end]):
            return set()
        found.add(name)
        start = end
    return found if start == len(code) else set()
