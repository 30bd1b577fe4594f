"""Load the module of `--functions`."""

from __future__ import annotations

import importlib
import importlib.util
import linecache
import os
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple
from unicodedata import normalize

from mpreg_lab.engine.settings.assignments import AssignmentError, assignments
from mpreg_lab.examples import Functions
from mpreg_lab.support import files
from mpreg_lab.workflow.steps.attributes import attribute_of

from .usage import UsageError


class Offered(NamedTuple):
    """A module and its functions, by the resource that a node must hold, or "" for any node."""

    module: ModuleType
    functions: Functions


def load_offered(name: str, settings: Mapping[str, str] | None = None, *, for_job: bool = False) -> Offered:
    """Import a module or run a Python file, and return its functions.

    The name can be followed by a colon and an object: a function, a list of functions, or a mapping from resources to
    functions. By default, it is the module's FUNCTIONS or, if missing, all public functions that the module defines.

    Args:
        settings: The texts of `--set`, by the names of the variables. They hold until `assignments` is emptied.
        for_job: Whether the default leaves out lambdas and objects. A workflow finds them by their variables, as
            in a cell.

    Raises:
        UsageError: If the module cannot be imported, or has no such functions.
    """
    drive, rest = os.path.splitdrive(name)
    module_name, _, wanted = rest.partition(":")
    module_name, wanted = drive + module_name, normalize("NFKC", wanted)
    module = _load(module_name, settings or {})
    if not wanted and not hasattr(module, "FUNCTIONS"):
        return Offered(module, {"": _public(module, for_job=for_job)})
    found = getattr(module, wanted or "FUNCTIONS", None)
    given = found if isinstance(found, Mapping) else {"": found}
    offered = {str(resource): tuple(f) if isinstance(f, Iterable) else (f,) for resource, f in given.items()}
    functions = [function for group in offered.values() for function in group]
    if not functions or not all(map(callable, functions)):
        raise UsageError(
            f"{name!r} offers no functions: {wanted or 'FUNCTIONS'} must be a function, a list of functions, or a "
            f"mapping from resources to functions, not {found!r:.40}"
        )
    named = {resource: tuple([_named(module, each) for each in group]) for resource, group in offered.items()}
    return Offered(module, named)


@contextmanager
def loading(name: str) -> Iterator[None]:
    """Turn whatever the code of a module raises into a UsageError, because no step has run."""
    try:
        yield
    except AssignmentError as exc:
        raise UsageError(str(exc)) from exc
    except KeyboardInterrupt:
        raise
    except BaseException as exc:
        frames = traceback.extract_tb(exc.__traceback__)
        lines = [frame for frame in frames if frame.name in ("<module>", "nodes")]
        where = f" ({Path(lines[0].filename).name}, line {lines[0].lineno})" if lines else ""
        speaks_for_itself = isinstance(exc, ImportError | OSError | SyntaxError | ValueError)
        what = str(exc) if speaks_for_itself else f"{type(exc).__name__}: {exc}"
        raise UsageError(f"cannot load functions from {name!r}: {what}{where}") from exc


def _load(name: str, settings: Mapping[str, str]) -> ModuleType:
    is_file = name.lower().endswith(".py")
    if not is_file and (name.startswith((".", "~")) or os.sep in name or "/" in name):
        raise UsageError(
            f"cannot load functions from {name!r}: it is neither a file that ends with .py nor the name of a module. "
            "Write it like ./steps.py, or like steps or shop.steps"
        )
    with loading(name):
        return _run_file(files.user_path(name), settings) if is_file else _import(name, settings)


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


def _public(module: ModuleType, *, for_job: bool) -> tuple[Callable[..., Any], ...]:
    own = {
        name: value
        for name, value in vars(module).copy().items()
        if not name.startswith("_") and name != "nodes"
        if callable(value) and attribute_of(value, "__module__") == module.__name__
    }
    # After `old = clean` and a new `def clean`, the name must mean the new one. The last function of a name counts.
    names = sorted(own, key=lambda name: attribute_of(own[name], "__name__") == name)
    return tuple([_named(module, own[name]) for name in names if _has_name(own[name]) or not for_job])


def _has_name(function: object) -> bool:
    return attribute_of(function, "__name__") not in (None, "<lambda>")


def _named(module: ModuleType, function: Callable[..., Any]) -> Callable[..., Any]:
    """Give a lambda or an object the name of its variable, under which nodes offer it."""
    if _has_name(function):
        return function
    variable = next((name for name, value in vars(module).copy().items() if value is function), None)
    if variable is None:
        raise UsageError(f"{module.__name__} offers {function!r:.40}, which has no name. Assign it to a variable")
    named = partial(function)
    vars(named)["__name__"] = variable
    return named
