"""Where the modules of Python and of installed libraries are."""

from __future__ import annotations

import functools
import os
import sys
import sysconfig
from contextlib import suppress
from importlib.machinery import ModuleSpec
from pathlib import Path

_STANDARD_LIBRARY = sysconfig.get_path("stdlib") + os.sep
_STANDARD_FOLDERS = (str(Path(os.__file__).parent) + os.sep, str(Path(sys.base_prefix, "DLLs")) + os.sep)


def is_installed(spec: ModuleSpec | None) -> bool:
    """Return whether a module or package belongs to Python or a library."""
    if spec is None:
        return False
    if spec.origin in ("built-in", "frozen"):
        return True
    path = spec.origin or next(iter(spec.submodule_search_locations or ()), "")
    return _is_installed_at(path, spec.name.count("."))


@functools.cache
def _is_installed_at(path: str, depth: int) -> bool:
    if not {"site-packages", "dist-packages"}.isdisjoint(Path(path).parts):
        return True
    # In a browser tab, the standard library is a zip file. On Windows, its compiled modules are in a folder beside it.
    return path.startswith((_STANDARD_LIBRARY, *_STANDARD_FOLDERS)) or _is_recorded(Path(path), depth)


def _is_recorded(path: Path, depth: int) -> bool:
    """Whether an installer has put a module into another folder, as `pip install --target` does."""
    top = path.parent if path.name.startswith("__init__.") else path
    for _ in range(depth):
        top = top.parent
    starts = os.fsencode(f"\n{top.name}/"), os.fsencode(f"\n{top.name},")
    for record in top.parent.glob("*.dist-info/RECORD") if top.name else ():
        with suppress(OSError):
            if any(map((b"\n" + record.read_bytes()).__contains__, starts)):
                return True
    return False
