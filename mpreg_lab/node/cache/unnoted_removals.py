"""Tells from the code of a call whether it may have tried to remove a path that its cached result does not list.

1.2.0 and earlier noted no removal that found nothing, as in the first run of `path.unlink(missing_ok=True)`. Such a
result would stay a hit for good, while the lines below it append to the file.
"""

from __future__ import annotations

import dis
from collections.abc import Collection, Iterator
from types import CodeType, FunctionType

from mpreg_lab.libraries import conventions
from mpreg_lab.protocol.file_states import FileState
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import with_inner
from mpreg_lab.values.inspection.libraries import is_library

_OPTIONS = frozenset(("missing_ok", "ignore_errors", "onerror", "onexc"))
_TEMPORARY_FILES = frozenset(("mkstemp", "NamedTemporaryFile"))
_OS_REMOVE = frozenset(("os.remove", "posix.remove", "nt.remove"))


def may_have_missed_removal(parts: Parts, function_name: str, noted: Collection[FileState]) -> bool:
    """Whether a call has a removal that goes on if its path is missing."""
    if conventions.removes_files(function_name) and not any(each.is_output for each in noted):
        return True
    return any(_removes(code, parts) and _ignores_missing_path(code) for code in _own_code(parts))


def names_removal(parts: Parts) -> bool:
    """Whether the code of a call has any removal."""
    return any(_removes(code, parts) for code in _own_code(parts))


def _own_code(parts: Parts) -> Iterator[CodeType]:
    """Yield the user's code, unless it makes a temporary path, which has a new name in each run."""
    functions = [each for each in parts.references if type(each) is FunctionType]
    own = [each for each in functions if not is_library(each.__globals__.get("__name__"))]
    for code in (code for function in own for code in with_inner(function.__code__)):
        names = code.co_names
        if not any(map(conventions.makes_temporary_folder, names)) and _TEMPORARY_FILES.isdisjoint(names):
            yield code


def _removes(code: CodeType, parts: Parts) -> bool:
    if any(map(conventions.removes_files, code.co_names)):
        return True
    # Lists have a method of this name too.
    return "remove" in code.co_names and any(name in _OS_REMOVE for name, _ in library_names(parts))


def _ignores_missing_path(code: CodeType) -> bool:
    keywords = [each for each in code.co_consts if type(each) is tuple]
    if "suppress" in code.co_names or not all(map(_OPTIONS.isdisjoint, keywords)):
        return True
    found = list(dis.get_instructions(code))
    names = [each for each in found if each.opcode in dis.hasname]
    offsets = [each.offset for each in names if each.argval == "remove" or conventions.removes_files(each.argval)]
    guarded = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    if not any(entry.start <= offset < entry.end for entry in guarded for offset in offsets):
        return False
    operations = " ".join(each.opname for each in found)
    # An `except` with a class, or a bare one.
    return "CHECK_EXC_MATCH" in operations or "PUSH_EXC_INFO POP_TOP" in operations
