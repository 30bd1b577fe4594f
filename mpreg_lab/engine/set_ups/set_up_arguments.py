"""Which calls of a function with `per_node` have the same arguments, and therefore share a value."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Hashable, Mapping
from functools import cached_property
from typing import Any

from mpreg_lab.values.comparing.fingerprint import CONSTANTS, fingerprint
from mpreg_lab.workflow.steps.attributes import signature_of


class ArgumentsKey:
    """Equal for calls with the same arguments, whether these are given by position, by name or by their default.

    Each step receives its own copy of an object. Objects that Python compares by identity are therefore also equal if
    their contents are.
    """

    def __init__(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        self._objects: list[_Contents] = []
        self._key = self._comparable(_by_name(function, args, kwargs) if args or kwargs else ())

    def __hash__(self) -> int:
        return hash(self._key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ArgumentsKey) and self._key == other._key

    def read(self) -> None:
        """Read the contents of the objects now, because a set-up may change them."""
        for each in self._objects:
            _ = each.state

    def _comparable(self, value: Any) -> Hashable:
        kind: Any = type(value)
        if kind is tuple:
            return tuple(map(self._comparable, value))
        if kind in CONSTANTS or kind.__hash__ is not object.__hash__ or inspect.isroutine(value):
            return kind, value
        self._objects.append(contents := _Contents(value))
        return contents


class _Contents:
    """An object that is equal to itself, and to copies of it."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def __hash__(self) -> int:
        return hash(type(self._value))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Contents) and (self._value is other._value or self.state == other.state)

    @cached_property
    def state(self) -> Hashable:
        found = fingerprint(self._value)
        return found.digest, found.addresses, found.references


def _by_name(function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[Any, ...]:
    """Return the names and values of the arguments that differ from their defaults."""
    try:
        signature = signature_of(function)
        given = signature.bind(*args, **kwargs).arguments
    except TypeError, ValueError:  # The signature is unknown, or the set-up will raise this error.
        return args, tuple(sorted(kwargs.items()))
    found = []
    for name, value in given.items():
        parameter = signature.parameters[name]
        if parameter.kind is parameter.VAR_KEYWORD:
            found.append((name, tuple(sorted(value.items()))))
        elif not (type(value) in CONSTANTS and type(value) is type(parameter.default) and value == parameter.default):
            found.append((name, value))
    return tuple(found)
