"""Reads from the code of a call what it would have done if a path that it found missing had existed.

    header = not exists(path); rows.to_csv(path, mode="a", header=header)   # It would have appended too.
    table = read_csv(path) if exists(path) else create(path)                # It would have read the file.
    if exists(folder): rmtree(folder)                                       # It would have emptied the folder.

Each of these calls tests a path and then creates it, and its operations show no more. Nodes may lack the source, so
this reads bytecode. A path is known by the last variable, attribute or text in its expression.
"""

from __future__ import annotations

import dis
import functools
import re
from collections.abc import Iterable, Iterator, Sequence
from types import CodeType
from typing import NamedTuple

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.comparing.library_names import Use
from mpreg_lab.values.inspection.bytecode import ATTRIBUTE, mentions, with_inner

_TESTS = frozenset(("exists", "lexists", "isfile", "is_file", "isdir", "is_dir", "access", "stat", "getsize"))
_LISTINGS = frozenset(("glob", "iglob", "rglob", "iterdir", "listdir", "scandir", "walk"))
_LOGGING = frozenset(("debug", "info", "warning", "error"))
_APPENDING_MODES = frozenset(("a", "ab", "at", "a+"))
_WRITING_MODES = frozenset(("w", "wb", "wt", "x", "xb", "xt"))
_REMOVING = re.compile(r"(os|posix|nt)\.(remove|rename|replace)|shutil\.move")
_CALLS = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
_Place = tuple[int, int]
_Word = str | tuple[CodeType, str]
"""A text, an attribute or a global variable; or a local variable with its function."""


class PathTests(NamedTuple):
    """What the tests of paths in some code can decide.

    Attributes:
        may_begin_logs: Whether the code appends, and removes nothing.
        beyond_headers: If so, the functions and lines of the tests that may decide more than how a file is begun.
        may_reset_folders: Whether it may empty a folder only if that exists.
        tries_to_create: Whether it may learn that from a `FileExistsError`, without a test.
    """

    may_begin_logs: bool = False
    beyond_headers: frozenset[tuple[CodeType, int]] = frozenset()
    may_reset_folders: bool = False
    tries_to_create: bool = False


class _Call(NamedTuple):
    """A call in some code, with the last name of its function, and the words of its object and its arguments."""

    code: CodeType
    line: int
    name: str
    words: tuple[_Word, ...]

    @property
    def may_append(self) -> bool:
        texts = [word if isinstance(word, str) else word[1] for word in self.words]
        return not _APPENDING_MODES.isdisjoint(self.words) or any(text.lower().endswith("mode") for text in texts)

    @property
    def only_writes(self) -> bool:
        if conventions.takes_mode(self.name):
            return self.may_append or not _WRITING_MODES.isdisjoint(self.words)
        return self.name.startswith("to_") or bool(catalog.writes_file(self.name))


def path_tests_in(codes: Sequence[CodeType], uses: Iterable[Use]) -> PathTests:
    """Judge the user's code of a call. `uses` has the functions of libraries that it names."""
    names = {name for code in codes for name in mentions(code).names}
    if any(map(conventions.removes_files, names)) or any(_REMOVING.fullmatch(use.name) for use in uses):
        empties = "rmtree" in names or not _LISTINGS.isdisjoint(names)
        tries = "FileExistsError" in names
        return PathTests(may_reset_folders=empties and (tries or not _TESTS.isdisjoint(names)), tries_to_create=tries)
    if all(_APPENDING_MODES.isdisjoint(mentions(code).texts) for code in codes):
        return PathTests()
    return PathTests(may_begin_logs=True, beyond_headers=_beyond_headers(tuple(codes)))


@functools.lru_cache(256)
def _beyond_headers(codes: tuple[CodeType, ...]) -> frozenset[tuple[CodeType, int]]:
    """Return the tests of all paths except those to which the code appends, and which it otherwise only writes."""
    calls = [call for code in codes for inner in with_inner(code) for call in _calls_in(inner, code)]
    writers = _without_reading(calls)

    def is_log(word: _Word) -> bool:
        uses = [call for call in calls if word in call.words and not _opens_nothing(call.name)]
        appends = any(call.may_append or call.name in writers for call in uses)
        return appends and all(call.only_writes or call.name in writers for call in uses)

    tests = [call for call in calls if call.name in _TESTS]
    return frozenset((test.code, test.line) for test in tests if not test.words or not is_log(test.words[-1]))


def _without_reading(calls: Sequence[_Call]) -> set[str]:
    """Return the names of the user's functions that call no reader, not even through each other."""
    own = {call.code.co_name for call in calls}
    readers = {call.code.co_name for call in calls if conventions.reads_file(call.name) and not call.only_writes}
    while callers := {call.code.co_name for call in calls if call.name in readers} - readers:
        readers |= callers
    return own - readers


def _opens_nothing(name: str) -> bool:
    return name in _TESTS or name in _LOGGING or bool(conventions.builds_path(name) or conventions.prints(name))


def _calls_in(code: CodeType, function: CodeType) -> Iterator[_Call]:
    """Yield the calls in some code, which is that of a function or lies inside it."""
    chains: dict[_Place, list[_Word]] = {}  # All links of `folder.parent.exists()` begin at one place in the source.
    latest: list[_Word] = []
    for each in dis.get_instructions(code):
        at = each.positions or dis.Positions()
        start = at.lineno or 0, at.col_offset or 0
        end = at.end_lineno or 0, at.end_col_offset or 0
        chain = chains.setdefault(start, [])
        if each.opname in ATTRIBUTE and not chain:  # A method on a line of its own has another place than its object.
            chain += latest
        if each.opname in _CALLS:
            name = chain.pop() if chain else ""
            name = name if isinstance(name, str) else name[1]
            arguments = [chains.pop(place) for place in sorted(chains) if start < place < end]
            words = (*chain, *(word for argument in arguments for word in argument))
            yield _Call(code, start[0], name, words)
            chain[:] = words if conventions.builds_path(name) else ()
        elif "LOAD_FAST" in each.opname or each.opname == "LOAD_DEREF":
            # From Python 3.13 on, one instruction can have two variables. The second has no place of its own.
            first, *unplaced = [(function, name) for name in _as_tuple(each.argval)]
            chain += [first] if each.opname.startswith("LOAD") else []
            chains.setdefault((start[0], start[1] + 1), []).extend(unplaced)
            latest = list(unplaced) or chain
            continue
        elif each.opname in (*ATTRIBUTE, "LOAD_GLOBAL", "LOAD_NAME", "LOAD_CONST") and type(each.argval) is str:
            chain.append(each.argval)
        latest = chain


def _as_tuple(names: str | tuple[str, ...]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else names
