"""Finds the input files that have changed since the steps of a run ended, for a rerun without the cache.

Only the cache observes which files a step opens, because that costs each step time. This module runs only for a rerun,
and guesses: a step may have read a file if its code names a reading function, and the path consists of texts that the
step has. So `pd.read_csv(f"data/{shop}.csv")` with the item "bern" leads to `data/bern.csv`.
If the guess misses a corrected file, its item fails again, and `note_on_reused_inputs` names the cause.
"""

# Most of these texts are no paths, and `Path.expanduser` raises for some.
# ruff: noqa: PTH111, PTH116, PTH118, PTH120

from __future__ import annotations

import dis
import os
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from itertools import islice
from pathlib import PurePath
from stat import S_ISREG
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.wrappers import contents_of, name_of

from .code_versions import Latest, functions_of, parts_without_data

_MOST_VALUES = 500
_MOST_ENTRIES = 50_000
_MOST_CHANGED = 50
"""Of the changed files in a folder, only the latest are compared with the texts of each step."""
_MOST_FOLDERS = 20
_LONGEST_PATH = 1000
_BETWEEN_PIECES = re.compile(r"[/\\]|\{[^{}]*\}|%\d*[sd]")
_WIDTH = re.compile(r"0\d")
"""In `f"{n:02}.csv"`, the constant "02" is no part of the name."""
_WRITING_MODE = re.compile(r"[wa][bt+]*|x[bt+]+|rb?\+b?|(read)?write")
_ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD", "IMPORT_FROM")
_WRITERS = (catalog.writes_file, catalog.writes_given_file, catalog.exports_file, catalog.exports_to_given_file)
_OF_OS = frozenset(("remove", "rename", "replace", "truncate", "O_WRONLY", "O_RDWR"))


class _Code(NamedTuple):
    """What a function and its helpers mention."""

    texts: set[str]
    reads: bool
    writes: bool


class _Folder(NamedTuple):
    """The names of the folders in a folder, and the times and names of its changed files."""

    folders: set[str]
    changed: list[tuple[float, str]]


class ChangedFiles:
    """The search for one rerun. It reads each function and each folder once.

    Args:
        earliest_at: No step is asked about an earlier time. All times are seconds since 1970.
    """

    def __init__(self, record: RunRecord, latest: Latest, earliest_at: float) -> None:
        self._record = record
        self._latest = latest
        self._earliest_at = earliest_at
        self._code: dict[str, _Code] = {}
        self._folders: dict[str, _Folder] = {}
        self._times: dict[str, float | None] = {}

    def may_write(self, step: Step) -> bool:
        """Whether the code of a step names a function that writes files."""
        return any(code.writes for code in self._code_of(step))

    def changed_for(self, step: Step, since_at: float) -> str:
        """Return a file that a step may have read, and that has changed since a time. Empty: none was found."""
        codes = self._code_of(step)
        if not any(code.reads for code in codes):
            return ""
        item = self._record._parameters_of(step.name).values()
        texts = _texts_in([*item, *step.args, *step.kwargs.values()]).union(*[code.texts for code in codes])
        incomplete = []
        for text in sorted(texts):
            if text not in self._times:
                self._times[text] = _changed_at(os.path.expanduser(text))
            changed_at = self._times[text]
            if changed_at is None:
                incomplete.append(text)
            elif changed_at > since_at:
                return text
        return next(self._composed(incomplete, since_at), "")

    def _composed(self, texts: list[str], since_at: float) -> Iterator[str]:
        """Yield the changed files whose paths can be put together from some texts."""
        pieces = {piece for text in texts for piece in _BETWEEN_PIECES.split(text) if piece}
        patterns = [piece for piece in pieces if "*" in piece and "." in piece]
        named = [path for text in texts for path in (text, os.path.dirname(text))]
        paths = [path for path in dict.fromkeys(["", *named]) if any(self._folder(path))]
        for path in islice(paths, _MOST_FOLDERS):
            folder = self._folder(path)
            paths += [os.path.join(path, name) for name in sorted(folder.folders & pieces)]
            for changed_at, name in folder.changed:
                if changed_at <= since_at:
                    break
                if _consists_of(name, pieces) or any(fnmatchcase(name, pattern) for pattern in patterns):
                    yield os.path.join(path, name)

    def _folder(self, path: str) -> _Folder:
        if path not in self._folders:
            folders = set()
            changed = []
            with suppress(OSError), os.scandir(os.path.expanduser(path) or os.curdir) as entries:
                for entry in islice(entries, _MOST_ENTRIES):
                    if entry.is_dir():
                        folders.add(entry.name)
                    elif (changed_at := _changed_at(entry.path) or 0.0) > self._earliest_at:
                        changed.append((changed_at, entry.name))
            self._folders[path] = _Folder(folders, sorted(changed, reverse=True)[:_MOST_CHANGED])
        return self._folders[path]

    def _code_of(self, step: Step) -> list[_Code]:
        found = []
        for key, function in functions_of(step):
            if key not in self._code:
                received = [each for _, each in functions_of(step) if type(each) is FunctionType]
                given = {each.__name__ for each in received if not is_library(each.__module__)}
                self._code[key] = _read(self._latest(step.function) if isinstance(function, str) else function, given)
            found.append(self._code[key])
        return found


def may_change_files(function: Any) -> bool:
    """Whether a function or one of its helpers names a way to write, move or remove a file, or to run a program."""
    try:
        parts = parts_without_data(function.code[0] if isinstance(function, StandIn) else function)
    except Exception:  # noqa: BLE001  # It reads objects of the user.
        return True
    functions = [each for each in parts.references if type(each) is FunctionType]
    if function is not None and not functions and _changes_files(name_of(function)):
        return True
    # The mode can be a variable, a default, or an argument of a helper. There, one letter is more often a key.
    texts = [part.value for part in parts.found] + [text for each in functions for text in each.__defaults__ or ()]
    texts += [text for each in functions for text in mentions(each.__code__).texts if len(text) > 1]
    has_mode = any(type(text) is str and _WRITING_MODE.fullmatch(text) for text in texts)
    return any(_may_change_files(each.__code__, has_mode) for each in functions)


@lru_cache(1024)
def _may_change_files(code: CodeType, has_mode: bool) -> bool:
    found = mentions(code)
    opens = any(conventions.opens_file(name) or catalog.may_write(name) for name in found.names)
    if (opens or "mmap_mode" in found.texts) and (has_mode or any(map(_WRITING_MODE.fullmatch, found.texts))):
        return True
    return any(map(_changes_files, found.names)) or ("os" in found.names and not _OF_OS.isdisjoint(found.names))


def _changes_files(name: str) -> bool:
    return any(matches(name) for matches in (*_WRITERS, catalog.hints_at_write, conventions.removes_files))


def _read(function: Any, given: set[str]) -> _Code:
    """Read a function of a step. `given` names the user's functions among its arguments, which are read too."""
    names: set[str] = set()
    texts: set[str] = set()
    try:
        if isinstance(function, StandIn):
            function = function.code[0]
        parts = parts_without_data(function)
        # A list among the variables usually has the files of all items.
        texts |= _texts_in([part.value for part in parts.found if type(part.value) not in (list, tuple, set)])
        texts |= _texts_in(contents_of(function))
        functions = [each for each in parts.references if type(each) is FunctionType]
        # The user's own `load` shows by its code whether it reads.
        own = given | {each.__name__ for each in functions}
        names |= {name_of(function)} - own
        texts |= _texts_in([each.__defaults__ for each in functions])
        codes = [each.__code__ for each in functions]
        for code in codes:
            for each in dis.get_instructions(code):
                if each.opcode in dis.hasname and (each.argval not in own or each.opname in _ATTRIBUTES):
                    names.add(each.argval)
            constants = _texts_in([each for each in code.co_consts if type(each) is not int])
            texts |= {text for text in constants if not _WIDTH.fullmatch(text)}
            codes += [each for each in code.co_consts if type(each) is CodeType]
    except Exception:  # noqa: BLE001  # It reads objects of the user. Unknown code may use any file that it is given.
        return _Code(texts, reads=True, writes=True)
    names = set(filter(str.isidentifier, names))
    has_mode = any(map(conventions.opens_file, names)) and any(map(_WRITING_MODE.fullmatch, texts))
    has_mode |= not names.isdisjoint(("O_WRONLY", "O_RDWR"))
    writes = has_mode or any(is_writer(name) for is_writer in _WRITERS for name in names)
    # In `open(path, "a")` and in `connect(path)`, the name of a reader shows no input. Nor does `readlines` then.
    of_own_file = {name for name in names if conventions.opens_file(name) or conventions.uses_open_file(name)}
    readers = names - {"connect"} - (of_own_file if writes else set())
    return _Code(texts, any(map(conventions.reads_file, readers)), writes)


def _texts_in(values: Iterable[Any]) -> set[str]:
    """Return the first strings, paths and whole numbers in some values and their containers."""
    found: set[str] = set()
    todo = list(values)
    for value in islice(todo, _MOST_VALUES):
        kind = type(value)
        if kind in (list, tuple, set, dict):
            todo += islice(value.values() if kind is dict else value, _MOST_VALUES)
        elif kind is int and value.bit_length() < 64:
            found.update(f"{value:0{width}}" for width in range(1, 7))
        elif issubclass(kind, str):
            found.add(str.__str__(value))  # A subclass, such as an enum, can show another text or raise.
        elif issubclass(kind, PurePath):
            found.add(str(value))
    # On Windows, a look at a path with two leading separators would contact another machine.
    texts = [text for text in found if 0 < len(text) <= _LONGEST_PATH and not text.startswith(("//", "\\\\"))]
    return set(filter(str.isprintable, texts))


def _consists_of(name: str, pieces: Collection[str]) -> bool:
    """Whether a name is a sequence of pieces. No number is divided, so that item 1 does not claim `11.csv`."""
    ends = [0]
    for end in range(1, len(name) + 1):
        is_in_number = end < len(name) and name[end - 1 : end + 1].isdigit()
        if not is_in_number and any(name[start:end] in pieces for start in ends):
            ends.append(end)
    return ends[-1] == len(name)


def _changed_at(path: str) -> float | None:
    """Return when a file was last written, or moved to its place. None: it is no file."""
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return None
    if not S_ISREG(status.st_mode):
        return None
    now = runtime.time()
    # A file from an archive can have a time in the future.
    return max([at for at in (status.st_mtime, status.st_ctime) if at <= now], default=0.0)
