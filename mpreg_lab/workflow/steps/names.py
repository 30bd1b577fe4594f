"""Names of steps. Python normalises them in source code (NFKC), but not in strings: a micro sign becomes a mu."""

from __future__ import annotations

import unicodedata
from collections.abc import Collection, Iterable
from itertools import chain
from typing import Any, TypeVar

from mpreg_lab.types import FunctionName, Resource, StepName

S = TypeVar("S", bound=str)


def normal_name(name: S) -> S:
    """Return a name as Python reads it in source code. A text that is not a name, or a dotted name, is unchanged."""
    if not isinstance(name, str) or name.isascii():
        return name
    head, bracket, index = name.partition("[")  # A step of a fan-out.
    if not all(part.isidentifier() for part in head.split(".")):
        return name
    return unicodedata.normalize("NFKC", head) + bracket + index  # type: ignore[return-value]  # S is a NewType


def known_name(name: S, *known: Collection[str]) -> S:
    """Return the known name that Python considers the same as `name`. `name` itself if it is known, or none is."""
    if not isinstance(name, str) or name.isascii() or any(name in names for names in known):
        return name
    normal = normal_name(name)
    if any(normal in names for names in known):
        return normal
    others: Iterable[Any] = chain(*known)
    return next((other for other in others if normal_name(other) == normal), name)


def by_name(values: dict[str, Any]) -> dict[str, Any]:
    """Return a dict that also finds its keys in another spelling."""
    return values if all(map(str.isascii, values)) else _ByName(values)


class _ByName(dict[str, Any]):
    def __getitem__(self, name: str) -> Any:
        return super().__getitem__(known_name(name, self.keys()))

    def __contains__(self, name: Any) -> bool:
        return super().__contains__(known_name(name, self.keys()))

    def get(self, name: str, default: Any = None, /) -> Any:
        return super().get(known_name(name, self.keys()), default)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def line_of(step: str) -> StepName:
    """Return the name of a step without its position in a fan-out: `scores` for `scores[3]`."""
    name, bracket, position = step.rpartition("[")
    return StepName(name if name and bracket and position[-1:] == "]" and position[:-1].isdecimal() else step)


def resource_of_function(function: str) -> Resource:
    """Return the resource that a node holds for as long as it offers a function.

    A step that carries a copy of a function asks for it, if that function is registered on certain nodes.
    """
    return Resource(f"{function}()")


def functions_among(resources: Iterable[str]) -> dict[Resource, FunctionName]:
    """Return the resources that `resource_of_function` has made, with their functions."""
    return {Resource(name): FunctionName(name.removesuffix("()")) for name in resources if name.endswith("()")}
