"""If a release of a library lacks a private name that this package uses, one feature stops, and says so."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

from .user_warnings import warn_caller

_P = ParamSpec("_P")
_T = TypeVar("_T")
_said: set[tuple[str, str]] = set()


def warn_of_missing(library: str, name: str, consequence: str) -> None:
    """Say once in a process what does not work with this version of a library."""
    if (library, consequence) in _said:
        return
    _said.add((library, consequence))
    version = _version_of(library)
    text = f"{library} {version} lacks {name}, so {consequence}. Upgrade mpreg_lab, or use another version of {library}"
    warn_caller(text, RuntimeWarning, repeats=False, module=__name__, is_doubt=False)


def _version_of(library: str) -> str:
    from importlib import metadata  # The import takes 20 ms.

    if library in sys.stdlib_module_names:
        return f"of Python {sys.version.split()[0]}"
    try:
        # A library that is being imported has no `__version__` yet.
        return getattr(sys.modules.get(library), "__version__", None) or metadata.version(library)
    except metadata.PackageNotFoundError:
        return "(unknown version)"


def uses_private(library: str, consequence: str, *, otherwise: Any) -> Callable[[Callable[_P, _T]], Callable[_P, _T]]:
    """Let a function warn and return `otherwise` if an attribute or a module of the library is missing."""

    def decorate(function: Callable[_P, _T]) -> Callable[_P, _T]:
        @functools.wraps(function)
        def guarded(*args: _P.args, **kwargs: _P.kwargs) -> _T:
            try:
                return function(*args, **kwargs)
            except (AttributeError, KeyError) as error:
                warn_of_missing(library, str(getattr(error, "name", None) or error), consequence)
                result: _T = otherwise
                return result

        return guarded

    return decorate
