"""Lets a child import the user's modules as the program would, wherever its worker runs.

At each import of a module that is no library, the child asks the program for its file. It uses an equal one of its own
machine if there is one, because data files may be next to it. Otherwise, it writes a copy.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import FrameType

from mpreg_lab.system.files import remove
from mpreg_lab.system.installed import is_installed
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.values.inspection.module_sources import Source

_PACKAGE = __name__.partition(".")[0]


class ProgramFinder:
    """Precedes the finders of Python in `sys.meta_path` of a child.

    Args:
        ask: Returns `source_of` in the program. Raises ImportError if that fails.
        folder: Where copies are written.

    Attributes:
        own: The names of the modules that the program has provided.
    """

    def __init__(self, ask: Callable[[str], Source | None], folder: Path) -> None:
        self._ask, self._folder = ask, folder
        self._process = os.getpid()  # A fork cannot ask.
        self.own: set[str] = set()
        self._others: set[str] = set()

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Return the program's version of a module. None: the other finders decide."""
        package, parent = name.partition(".")[0], name.rpartition(".")[0]
        if package in sys.stdlib_module_names or (parent and parent not in self.own) or os.getpid() != self._process:
            return None
        later = [finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec")]
        local = next(filter(None, (finder.find_spec(name, path) for finder in later)), None)
        # Libraries import many others, and try missing ones again and again.
        if not parent and _is_library_importing() and (name in self._others or is_installed(local)):
            return local
        if (source := self._ask(name)) is None:
            self._others.add(name)
            return local
        self.own.add(name)
        return self._spec_for(name, source, local)

    def refresh(self) -> None:
        """Update the files of the imported modules, so that the changed ones can be reloaded."""
        for name in sorted(self.own.intersection(sys.modules)):
            module, source = sys.modules[name], self._ask(name)
            if source is not None and source[0] and not _has_text(getattr(module, "__file__", None), source[1]):
                file = self._write(name, source)
                file.touch()
                module.__file__ = str(file)

    def _spec_for(self, name: str, source: Source, local: ModuleSpec | None) -> ModuleSpec | None:
        origin, text, is_package = source
        if local is not None and (not origin or _has_text(local.origin, text)):
            return local
        spec: ModuleSpec | None
        if origin:
            file = Path(origin) if _has_text(origin, text) else self._write(name, source)
            spec = importlib.util.spec_from_file_location(name, file)
            root = str(file.parents[is_package])
            if "." not in name and root not in sys.path:  # For processes that steps start.
                sys.path.append(root)
        else:
            spec = ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = [str(self._folder.joinpath(*name.split(".")))]
        if spec is not None and spec.submodule_search_locations is not None and local is not None:
            spec.submodule_search_locations += local.submodule_search_locations or ()  # For compiled modules.
        return spec

    def _write(self, name: str, source: Source) -> Path:
        file = self._folder.joinpath(*name.split("."), *["__init__"] * source[2]).with_suffix(".py")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(source[1])
        os.utime(file, (0, 0))  # Otherwise, it would count as edited since the start of this process.
        remove(Path(importlib.util.cache_from_source(str(file))))  # It can have the same time and size.
        return file


def _has_text(path: str | None, text: bytes) -> bool:
    try:
        return Path(path or "").read_bytes().replace(b"\r\n", b"\n") == text.replace(b"\r\n", b"\n")
    except OSError:
        return False


def _is_library_importing() -> bool:
    """Whether the code that imports belongs to another library than this one."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and str(frame.f_globals.get("__name__")).startswith(("importlib", "_frozen_importlib")):
        frame = frame.f_back
    name = "" if frame is None else str(frame.f_globals.get("__name__"))
    return name.partition(".")[0] != _PACKAGE and is_library(name)
