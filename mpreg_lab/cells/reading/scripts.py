"""Reads a script that a cell runs, to tell which files it names, and whether one run of it can affect another.

The commands `python sim.py north` and `python manage.py migrate` look alike. Only the script shows the difference.
"""

from __future__ import annotations

import ast
import functools
import warnings
from collections.abc import Iterable
from pathlib import Path

from mpreg_lab.libraries import catalog, conventions

from .file_changes import FileChange, changes_of_command
from .library_calls import Act, LibraryCall
from .objects import Value
from .places import paths_of
from .survey import FILES, Surveyor
from .texts import GAP, files_in, may_be_equal

_MOST_BYTES = 20_000
"""A command can also name a large file of data."""


def files_named_in(path: str) -> list[str]:
    """Return the paths at the beginning of a script or an input file in any language. Empty if it cannot be read."""
    try:
        if not Path(path).is_file():  # Opening a pipe would block.
            return []
        with Path(path).open("rb") as file:
            return files_in([file.read(_MOST_BYTES).decode(errors="replace")])
    except OSError, ValueError:
        return []


def has_independent_runs(path: str) -> bool:
    """Whether a script is known to read nothing that it writes. False if it is missing or cannot be read."""
    try:
        return Path(path).is_file() and _is_independent(Path(path).read_text("utf-8"))
    except OSError, SyntaxError, ValueError, RecursionError:
        return False


def changes_of_script(path: str) -> tuple[FileChange, ...]:
    """Return the changes of files that a script for Python or a shell shows. Empty if it cannot be read."""
    try:
        if not path.endswith((".py", ".sh", ".bash")) or not Path(path).is_file():
            return ()
        source = Path(path).read_text("utf-8")
        return _changes_in(source) if path.endswith(".py") else tuple(changes_of_command(source))
    except OSError, SyntaxError, ValueError, RecursionError:
        return ()


@functools.lru_cache(16)
def _changes_in(source: str) -> tuple[FileChange, ...]:
    with warnings.catch_warnings(action="ignore"):  # The script reports its invalid escapes when it runs.
        module = ast.parse(source)
    reader = _ScriptReader()
    return tuple([change for statement in module.body for change in reader.survey(statement).effects.file_changes])


@functools.lru_cache(16)
def _is_independent(source: str) -> bool:
    with warnings.catch_warnings(action="ignore"):  # The script reports its invalid escapes when it runs.
        module = ast.parse(source)
    if not all(map(_is_harmless_import, ast.walk(module))):
        return False
    reader = _ScriptReader()
    # As in `commands[name]()`, a script can reach its functions in ways that are not followed.
    called = {ast.unparse(node.func) for node in ast.walk(module) if isinstance(node, ast.Call)}
    others = [node.name for node in module.body if isinstance(node, ast.FunctionDef) and node.name not in called]
    for statement in [*module.body, *(ast.parse(f"{name}()").body[0] for name in others)]:
        facts = reader.survey(statement)
        effects = facts.effects
        if facts.side_effects.keys() - {FILES} or effects.accesses or Act.REMOVES_FILE in effects.acts:
            return False
        if facts.may_write:
            return False
    if any(GAP not in path or path == GAP for path in reader.outputs):  # All runs may write this file.
        return False
    return not any(may_be_equal(read, written) for read in reader.inputs for written in reader.outputs)


def _is_harmless_import(node: ast.AST) -> bool:
    """Whether a node imports no module of the user, whose code is not read."""
    match node:
        case ast.Import(names):
            modules = [each.name for each in names]
        case ast.ImportFrom(module, names):
            modules = [f"{module}.{each.name}" for each in names]
        case _:
            return True
    known = (name == "os" or catalog.only_computes(name) or catalog.of_command_line(name) for name in modules)
    return all(known) and not any(name.endswith("*") for name in modules)


class _ScriptReader(Surveyor):
    """Also notes the paths that a script reads and writes. An unknown one is a `GAP`."""

    def __init__(self) -> None:
        super().__init__({})
        self.inputs: set[str] = set()
        self.outputs: set[str] = set()

    def is_known(self, origin: str) -> bool:
        return super().is_known(origin) or bool(catalog.of_command_line(origin))

    def on_library_call(self, call: LibraryCall, result: Value, *, is_in_function: bool) -> Iterable[Act]:
        acts = set(call.acts())
        uses_open_file = conventions.uses_open_file(call.name) and not call.origin
        if not (uses_open_file or call.origin.startswith("json.") or Act.MAKES_FOLDER in acts):
            paths = list(paths_of(call, acts))
            for path in paths:
                (self.outputs if path.writes else self.inputs).add(path.address)
            if Act.LISTS_FILES in acts or (Act.READS_FILE in acts and not paths):
                self.inputs.add(GAP)
            if Act.WRITES_FILE in acts and not paths:
                self.outputs.add(GAP)
        return super().on_library_call(call, result, is_in_function=is_in_function)
