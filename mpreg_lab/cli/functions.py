"""Load the module of `--functions`."""

from __future__ import annotations

import importlib
import importlib.util
import linecache
import os
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple
from unicodedata import normalize

from mpreg_lab import files
from mpreg_lab.engine.assignments import AssignmentError, assignments
from mpreg_lab.examples import Functions

from .usage import UsageError


class Offered(NamedTuple):
    """A module and its functions, by the resource that a node must hold, or "" for any node."""

    module: ModuleType
    functions: Functions


def load_offered(name: str, settings: Mapping[str, str] | None = None) -> Offered:
    """Import a module or run a Python file, and return its functions.

    The name can be followed by a colon and an object: a function, a list of functions, or a mapping from resources to
    functions. By default, it is the module's FUNCTIONS or, if missing, all public functions that the module defines.

    Args:
        settings: The texts of `--set`, by the names of the variables. They hold until `assignments` is emptied.

    Raises:
        UsageError: If the module cannot be imported, or has no such functions.
    """
    drive, rest = os.path.splitdrive(name)
    module_name, _, wanted = rest.partition(":")
    module_name, wanted = drive + module_name, normalize("NFKC", wanted)
    module = _load(module_name, settings or {})
    if not wanted and not hasattr(module, "FUNCTIONS"):
        return Offered(module, {"": _public(module)})
    found = getattr(module, wanted or "FUNCTIONS", None)
    given = found if isinstance(found, Mapping) else {"": found}
    offered = {str(resource): tuple(f) if isinstance(f, Iterable) else (f,) for resource, f in given.items()}
    functions = [function for group in offered.values() for function in group]
    if not functions or not all(map(callable, functions)):
        raise UsageError(
            f"{name!r} offers no functions: {wanted or 'FUNCTIONS'} must be a function, a list of functions, or a "
            f"mapping from resources to functions, not {found!r:.40}"
        )
    return Offered(module, offered)


def _load(name: str, settings: Mapping[str, str]) -> ModuleType:
    try:
        return _run_file(files.user_path(name), settings) if name.lower().endswith(".py") else _import(name, settings)
    except AssignmentError as exc:
        raise UsageError(str(exc)) from exc
    except (ImportError, OSError, SyntaxError, ValueError) as exc:
        lines = [frame for frame in traceback.extract_tb(exc.__traceback__) if frame.name == "<module>"]
        where = f" ({Path(lines[0].filename).name}, line {lines[0].lineno})" if lines else ""
        raise UsageError(f"cannot load functions from {name!r}: {exc}{where}") from exc


def _import(name: str, settings: Mapping[str, str]) -> ModuleType:
    if "" not in sys.path and str(Path.cwd()) not in sys.path:
        sys.path.insert(0, "")  # Installed commands do not import from the current directory by default.
    if settings:
        assignments.use({name: settings})
        assignments.prepare(name)
        sys.modules.pop(name, None)
    return importlib.import_module(name)


def _run_file(path: Path, settings: Mapping[str, str]) -> ModuleType:
    """Run a file as a module. As with `python FILE`, it can import the modules in its folder."""
    source, file = files.read_python(path), str(path.absolute())
    if (folder := str(path.resolve().parent)) not in sys.path:
        sys.path.insert(0, folder)
    # Tracebacks cannot read UTF-16. Without a modification time, linecache does not look for the file.
    linecache.cache[file] = (len(source), None, [f"{line}\n" for line in source.split("\n")], file)
    spec = importlib.util.spec_from_file_location(path.stem, file, loader=SourceFileLoader(path.stem, file))
    assert spec is not None
    code = compile(source, file, "exec", dont_inherit=True)
    if settings:
        assignments.use({spec.name: settings})
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    assignments.execute(module, code, source)
    return module


def _public(module: ModuleType) -> tuple[Callable[..., Any], ...]:
    own = (value for name, value in vars(module).copy().items() if not name.startswith("_") and name != "nodes")
    return tuple(value for value in own if callable(value) and getattr(value, "__module__", "") == module.__name__)
