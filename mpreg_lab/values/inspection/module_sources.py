"""Finds the file of a module of the user without importing it."""

from __future__ import annotations

import importlib.util
import sys
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from .libraries import would_be_library

Source = tuple[str, bytes, bool]
"""The path of a module, its text, and whether it is a package. The path of a namespace package is empty."""


def source_of(name: str) -> Source | None:
    """Return a module of the user, without importing it. None: there is no such module."""
    with suppress(ModuleNotFoundError, KeyError, FileNotFoundError, NotADirectoryError, ValueError):
        if not would_be_library(name) and (spec := _spec_of(name)) is not None:
            is_package = spec.submodule_search_locations is not None
            if spec.origin is None and is_package:
                return "", b"", True
            if spec.origin is not None and spec.origin.endswith(".py"):
                return spec.origin, Path(spec.origin).read_bytes(), is_package
    return None


def _spec_of(name: str) -> ModuleSpec | None:
    parent = name.rpartition(".")[0]
    if name in sys.modules or not parent or parent in sys.modules:
        return importlib.util.find_spec(name)
    found = _spec_of(parent)
    # By its last part, because a nested namespace package would look for its parent among the imported modules.
    return found and PathFinder.find_spec(name.rpartition(".")[2], [*(found.submodule_search_locations or ())])
