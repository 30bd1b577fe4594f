"""Which libraries a package can use, according to its files. Unlike `library_users`, imports do not change that."""

from __future__ import annotations

import functools
import importlib.util
import os
import re
import sys
from collections.abc import Collection
from importlib.machinery import ModuleSpec
from pathlib import Path

from .distributions import all_distributions, distributions_of, requirements_of
from .library_users import LEAD_EVERYWHERE, LOAD_ANYTHING, library_of

_IMPORT = re.compile(r"(?m)^[ \t]*(?:from +(\w+)[\w.]* +import|import +([\w., ]+))")
_NOT_RUN_BY_IMPORT = re.compile(r'(?m)^(?:def|async|class|if __name__)\b.*\n(?:[ \t)#].*\n|\n)*|^r?"""[\s\S]*?"""')


def can_use(packages: Collection[str], library: str) -> bool:
    """Whether code that names these packages can use a library, also through others."""
    if library in packages or any(name in packages for name in LOAD_ANYTHING):
        return True
    named = set(packages).difference(LEAD_EVERYWHERE)
    installed = named - sys.stdlib_module_names
    if library not in sys.stdlib_module_names:
        named = installed
    elif installed:  # They do not declare which of Python's modules they use.
        return True
    if any(library in _reached_from(package) for package in named):
        return True
    return any(_has_import(package, library) for package in installed)


@functools.cache
def _has_import(package: str, library: str) -> bool:
    """Whether any module of a package imports a library at its top. Metadata can be incomplete."""
    spec = _spec_of(package)
    for root in (spec and spec.submodule_search_locations) or ():
        for folder, inner, names in os.walk(root):
            inner[:] = set(inner) - {"tests", "__pycache__"}
            for file in [Path(folder, name) for name in names if name.endswith(".py")]:
                text = _text_of(file)
                if library in text and library in _imports_in(_NOT_RUN_BY_IMPORT.sub("", text)):
                    return True
    return False


@functools.cache
def _reached_from(package: str) -> frozenset[str]:
    """Return all that a package needs, and its own optional libraries. Those of others would lead everywhere."""
    found = [package]
    for each in found:
        needed = _declared_by(each, optional=False) | _imported_by(each)
        if package not in sys.stdlib_module_names:
            needed -= sys.stdlib_module_names
        found += needed.difference(found, LEAD_EVERYWHERE)
    return frozenset(found) | _declared_by(package, optional=True)


def _declared_by(package: str, *, optional: bool) -> set[str]:
    names = {name for each in distributions_of(package).values() for name in requirements_of(each, optional=optional)}
    return {other for other, owners in all_distributions().items() if not names.isdisjoint(owners)} if names else set()


def _imported_by(package: str) -> set[str]:
    """Read the imports in the source. If a package declares what it needs, only those at the top of its first file."""
    spec = _spec_of(package)
    if spec is None:
        return set()
    is_declared = bool(distributions_of(package))
    files = {Path(spec.origin)} if spec.origin and spec.origin.endswith(".py") else set()
    if not is_declared:
        files.update(file for folder in spec.submodule_search_locations or () for file in Path(folder).rglob("*.py"))
    found: set[str] = set()
    for file in files:
        text = _text_of(file)
        if is_declared or package in sys.stdlib_module_names:
            text = _NOT_RUN_BY_IMPORT.sub("", text)
        found |= _imports_in(text)
    return found


def _spec_of(package: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(package)
    except ImportError, ValueError:
        return None


def _text_of(file: Path) -> str:
    try:
        return file.read_text("utf-8", "replace")
    except OSError:
        return ""


def _imports_in(text: str) -> set[str]:
    return {
        library_of(name.strip()) for origin, names in _IMPORT.findall(text) for name in (origin or names).split(",")
    }
