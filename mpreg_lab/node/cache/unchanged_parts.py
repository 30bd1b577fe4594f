"""Tells whether the parts of a function are still as they were read. That is much faster than finding them again."""

from __future__ import annotations

import re
from collections.abc import Callable
from types import CellType, CodeType, FunctionType, GetSetDescriptorType, MemberDescriptorType, ModuleType
from typing import Any

from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint
from mpreg_lab.values.comparing.indirect_parts import inspects_process
from mpreg_lab.values.comparing.parts import CODE, Part, Parts

_COUNT_BY_IDENTITY = CONSTANTS | {
    *(FunctionType, ModuleType, CodeType, MemberDescriptorType, GetSetDescriptorType, re.Pattern),
    *(type, property, staticmethod, classmethod),
}
"""The digest of such an object never changes. What a function, a class or a module contains has parts of its own."""
_EMPTY_CELL = CellType()


class UnchangedParts:
    """The state of some parts, apart from the arguments of a call.

    Args:
        parts: They have just been read.
    """

    def __init__(self, parts: Parts) -> None:
        self._can_tell = not inspects_process(parts)
        self._functions = [each for each in parts.references if type(each) is FunctionType]
        self._containers = [each for each in parts.references if isinstance(each, (type, ModuleType))]
        self._namespaces = [part.owner for part in parts.found if type(part.owner) is dict]
        self._variables = [part for part in parts.found if part.is_variable]
        self._mutable = [part for part in parts.found if _can_be_modified(part)]
        # They are kept alive, so that no other objects get their addresses.
        self._definitions = self._read_definitions()
        self._addresses = list(map(id, self._definitions))
        self._sizes = self._read_sizes()

    def are_current(self, read: Callable[[Any], Fingerprint]) -> bool:
        """Return whether reading the parts again would give the same ones. False also if that is not certain."""
        if not self._can_tell or self._read_sizes() != self._sizes:
            return False
        if list(map(id, self._read_definitions())) != self._addresses:
            return False
        for part in self._variables:
            if part.current() is not part.value:
                return False
        return all(_are_equal(read(part.value), part.fingerprint) for part in self._mutable)

    def _read_definitions(self) -> list[object]:
        found: list[object] = []
        for function in self._functions:
            found += function.__code__, function.__defaults__, function.__kwdefaults__, function.__dict__
        return found

    def _read_sizes(self) -> list[int]:
        """Return numbers that change if a name is defined that was missing, and therefore has no part."""
        sizes = list(map(len, self._namespaces))
        sizes += [len(vars(each)) for each in self._containers]
        for function in self._functions:
            sizes += len(function.__globals__), len(function.__dict__)
            if function.__closure__:
                sizes.append(function.__closure__.count(_EMPTY_CELL))
        return sizes


def _can_be_modified(part: Part) -> bool:
    # The part of an argument has None as its value.
    return part.attribute != CODE and type(part.value) not in _COUNT_BY_IDENTITY


def _are_equal(now: Fingerprint, before: Fingerprint) -> bool:
    if now.unknown or now.digest != before.digest:
        return False
    return list(map(id, now.references)) == list(map(id, before.references))
