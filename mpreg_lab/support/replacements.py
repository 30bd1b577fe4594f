"""What takes the place of a library's function while a patch applies, and the way back to that function."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any


class Replacement:
    """Stands for a function of a module. It is no function itself, so that it does not become a method of a class.

    It equals the original, because tables have functions as keys: `os.supports_fd`, and those of compilers such as
    Numba. It has the attributes of the original, and is pickled by its name.
    """

    def __init__(self, owner: Any, name: str, original: Callable[..., Any]) -> None:
        self._original = original
        functools.update_wrapper(self, original, updated=())
        self.__module__ = owner.__name__
        self._name: str = name

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._original(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)

    @property  # type: ignore[misc]
    def __class__(self) -> type:  # for `inspect`, and for `autospec` of a mock
        return self._original.__class__

    def __eq__(self, other: object) -> bool:
        return bool(original_of(self) == original_of(other))

    def __hash__(self) -> int:
        return hash(self._original)

    def __repr__(self) -> str:
        return repr(self._original)

    def __reduce__(self) -> str | tuple[Any, ...]:
        if getattr(sys.modules.get(self.__module__), self._name, None) is self:
            return str(self._name)
        import pkgutil  # It is rarely needed, and slow to import.

        return pkgutil.resolve_name, (f"{self.__module__}:{self._name}",)


def original_of(value: Any) -> Any:
    """Return the function for which a `Replacement` stands. Other values are returned as they are."""
    return original_of(value._original) if issubclass(type(value), Replacement) else value


def as_in_module(value: Any, name: str) -> Any:
    """Return the `Replacement` that has taken the name of a function, or else the function. Pickle needs that one."""
    present = getattr(sys.modules.get(getattr(value, "__module__", "")), name, None)
    return present if original_of(present) is value else value
