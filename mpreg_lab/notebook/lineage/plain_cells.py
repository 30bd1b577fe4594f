"""Reads the text of a cell that IPython has run itself, and gives versions to the names that it has left."""

from __future__ import annotations

__lazy_modules__ = ["IPython.core.inputtransformer2"]  # A job runs cells without IPython.

import ast
import builtins
import re
import warnings
from collections.abc import Hashable, Mapping

from IPython.core.inputtransformer2 import TransformerManager

from mpreg_lab.cells.reading.passed_names import NotebookReader, PassedNames, Write

from .cell_log import LoggedCell
from .executions import Execution

_AROUND_PYTHON = re.compile(r"\A(\s*%%(time|capture|prun|mpreg_parallel|mpreg_functions)\b.*)+")
_TIMED = re.compile(r"^([ \t]*(?:[\w, ]+=[ \t]*)?)%time[ \t]+", re.MULTILINE)
_RUNS_NOTHING = re.compile(r"\s*%%mpreg(\s|_workflow|.*--(dry-run|help))")


def is_plain(text: str) -> bool:
    """Whether IPython runs the lines of a cell in the notebook."""
    return _RUNS_NOTHING.match(text) is None


def names_in(text: str, reader: NotebookReader, *, assigns: bool = True) -> PassedNames:
    """Return the names of the next cell. There are none if it is not Python."""
    text = _TIMED.sub(r"\1", _AROUND_PYTHON.sub("", text))
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # The cell itself has shown them.
            tree = _parse(text)
        return reader.read(tree, assigns=assigns)
    except SyntaxError, ValueError, RuntimeError, MemoryError:
        return PassedNames()


def _parse(text: str) -> ast.Module:
    try:
        return ast.parse(text)
    except SyntaxError:
        return ast.parse(TransformerManager().transform_cell(text))  # type: ignore[no-untyped-call]


def correct(names: PassedNames, logged: LoggedCell) -> bool:
    """Let what was observed overrule the text. Return whether the cell has assigned names that it does not show."""
    if logged.rebound is None:
        return False
    for name, write in list(names.writes.items()):
        if name in logged.rebound or write.kind in ("change", "import"):
            continue
        if logged.has_failed or (write.is_optional and name not in logged.scalars):
            del names.writes[name]
        if write.is_optional:
            names.reads.add(name)
    unseen = sorted(name for name in logged.rebound - names.writes.keys() if not name.startswith("_"))
    if "*" in names.writes:
        del names.writes["*"]
        names.writes |= dict.fromkeys(unseen, Write("import", 0))
        return False
    names.writes = dict.fromkeys(unseen, Write("value")) | names.writes
    return bool(unseen) and "%mpreg" not in logged.text and "%%capture" not in logged.text


def give_versions(execution: Execution, logged: LoggedCell, owners: Mapping[str, Execution]) -> None:
    """Fill in the versions and the constants of an execution.

    Args:
        owners: Where the variables came from when it began.
    """
    for name, write in execution.writes.items():
        sources = {
            each: owners.get(each)
            for each in sorted(write.sources)
            if (each not in owners[each].imports if each in owners else not hasattr(builtins, each))
        }
        owner = owners.get(name)
        # `pd.options.display.width = 200` leaves an import.
        is_import = write.kind == "import" or (write.kind == "change" and owner is not None and name in owner.imports)
        if is_import:
            execution.imports.add(name)
        if write.formula is not None and not sources:
            execution.constants.add(name)
        # `rows = []` is no equal constant if another cell has filled the list.
        is_reset = owner is not None and owner.cell is not execution.cell and owner.kind_of(name) == "change"
        version: Hashable = object()
        if name in logged.scalars:
            version = repr(logged.scalars[name])
        elif write.formula is not None and name not in sources and (is_import or not is_reset):
            version = write.formula, *[source and source.versions.get(each) for each, source in sources.items()]
        execution.versions[name] = version
