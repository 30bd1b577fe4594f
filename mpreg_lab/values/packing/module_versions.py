"""Digests of the user's modules, for a comparison with a process that imports them itself and must not be changed."""

from __future__ import annotations

import hashlib
import importlib
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from mpreg_lab.values.inspection.module_sources import source_of

from .module_state import Place, content_at

_imported: dict[str, str] = {}
"""The digest of each file at the last request before its import, or else at the first one after it."""


def text_of(name: str) -> str | None:
    """Return the present text of a module, without importing it. None: it has no such file."""
    with suppress(ImportError, OSError):
        if path := getattr(sys.modules.get(name), "__dict__", {}).get("__file__"):
            status = Path(path).stat()
            return _read(path, status.st_mtime_ns, status.st_size)
        if (source := source_of(name)) is not None:
            return _decoded(source[1])
    return None


def digests_of_files(names: Iterable[str]) -> dict[str, str]:
    """Return the digests of the files of some modules. A module that this process cannot find is left out."""
    return {name: _digest(text) for name in names if (text := text_of(name)) is not None}


def digests_of_imports(names: Iterable[str]) -> dict[str, str]:
    """Return the digests of some modules as a node has imported them, even if their files were replaced since."""
    importlib.invalidate_caches()  # The user may just have copied one.
    found = digests_of_files(names)
    for name, digest in found.items():
        if name not in sys.modules or name not in _imported:
            _imported[name] = digest
    return {name: _imported[name] for name in found}


def digests_at(places: Iterable[Place]) -> list[str | None]:
    """Return the digest of each place. Empty: the module lacks it. None: the module cannot be imported."""
    found: list[str | None] = []
    for place in places:
        try:
            importlib.import_module(place.module)
        except Exception, SystemExit:  # noqa: BLE001 - runs code of the user; the step reports it
            found.append(None)
            continue
        found.append("")
        with suppress(AttributeError, KeyError):
            found[-1] = content_at(place).digest
    return found


@lru_cache(1024)
def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


@lru_cache(1024)
def _read(path: str, *_version: int) -> str:
    return _decoded(Path(path).read_bytes())


def _decoded(text: bytes) -> str:
    return text.decode("utf-8-sig", "replace").replace("\r\n", "\n")
