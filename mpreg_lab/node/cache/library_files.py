"""Guesses from the code of a call whether libraries have opened files that its cached result does not list.

Below our wrappers, 1.2.0 and earlier noted such a file only if a text of the call named it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Sequence
from itertools import takewhile
from pathlib import PurePath
from types import FunctionType

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import ATTRIBUTE, Instruction, instructions, with_inner
from mpreg_lab.values.inspection.libraries import is_library

_WRITING_METHODS = ("to_", "save", "write_", "writeto", "sink_", "export", "tofile", "dump_")
"""The beginnings of the catalog's writers that no object of the standard library has, unlike `write` or `mkdir`."""
_PASSES_VALUE = ("LOAD_CONST", "LOAD_FAST", "LOAD_GLOBAL", "LOAD_DEREF", "KW_NAMES")


def may_use_other_files(parts: Parts, noted: Collection[str]) -> bool:
    """Whether a call names a reader or writer of a library, and does not plainly give it one of these real paths."""
    names = [name.split(".") for name, _ in library_names(parts)]
    of_libraries = {name[-1] for name in names if name[0] not in sys.stdlib_module_names and _uses_file(name[-1])}
    explained = set()
    for function in parts.references:
        if type(function) is not FunctionType or is_library(function.__globals__.get("__name__")):
            continue
        found = [each for code in with_inner(function.__code__) for each in instructions(code)]
        for place, (operation, name) in enumerate(found):
            if operation not in (*ATTRIBUTE, "LOAD_GLOBAL"):
                continue
            is_writer = operation in ATTRIBUTE and _is_writing_method(name, found[place + 1 :])
            # Without arguments, `to_csv` returns a text.
            if name in of_libraries or (is_writer and found[place + 1] != ("CALL", 0)):
                if _given_path(found[place + 1 :], function) not in noted:
                    return True
                explained.add(name)
    return not of_libraries <= explained


def _is_writing_method(name: str, following: Sequence[Instruction]) -> bool:
    if not name.startswith(_WRITING_METHODS) or conventions.uses_own_path(name):
        return False
    if catalog.writes_file(name) or catalog.exports_file(name):
        return True
    may_write = catalog.writes_given_file(name) or catalog.exports_to_given_file(name)
    return bool(may_write) and not _has_only_options(following)


def _uses_file(name: str) -> bool:
    return any(matches(name) for matches in (conventions.reads_file, catalog.writes_file, catalog.exports_file))


def _has_only_options(following: Sequence[Instruction]) -> bool:
    """Whether a call plainly has no path, so that it returns a text, as `to_json(orient="records")` does."""
    constants = [*takewhile(lambda each: each.opname in ("LOAD_CONST", "KW_NAMES"), following)]
    is_called = following[len(constants)].opname in ("CALL", "CALL_KW")
    texts = [value for _, value in constants if type(value) is str]
    return is_called and not any("." in text and not text.startswith("%") for text in texts)  # "%.2f" is a format.


def _given_path(following: Sequence[Instruction], function: FunctionType) -> str | None:
    """Return the real path that is the first argument of a call. None: an argument is computed, or it is no file."""
    arguments = [*takewhile(lambda each: each.opname in _PASSES_VALUE, following)]
    if not arguments or following[len(arguments)].opname not in ("CALL", "CALL_KW"):
        return None
    operation, value = arguments[0]
    if operation == "LOAD_GLOBAL":
        value = function.__globals__.get(value)
    elif operation != "LOAD_CONST":
        return None
    is_file = isinstance(value, str | PurePath) and os.path.isfile(value)  # noqa: PTH113  # It raises for no text.
    return os.path.realpath(value) if is_file else None
