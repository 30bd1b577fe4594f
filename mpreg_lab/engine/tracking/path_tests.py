"""Reads from the code of a call what it would have done if a path that it found missing had existed.

    header = not exists(path); rows.to_csv(path, mode="a", header=header)   # It would have appended too.
    table = read_csv(path) if exists(path) else create(path)                # It would have read the file.
    if exists(folder): rmtree(folder)                                       # It would have emptied the folder.

Each of these calls tests a path and then creates it, and its operations show no more. Nodes may lack the source, so
this reads bytecode. A path is known by the last variable, attribute or text in its expression, or by all of them if
the last is only a suffix.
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
_MOVES = frozenset(("move", "rename"))
_NAME_PARTS = frozenset(("dirname", "basename", "splitext"))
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
        before_resets: The functions and lines of the tests after which it may empty or move an existing folder.
        tries_to_create: Whether it may learn of such a folder from a `FileExistsError`, without a test.
    """

    may_begin_logs: bool = False
    beyond_headers: frozenset[tuple[CodeType, int]] = frozenset()
    before_resets: frozenset[tuple[CodeType, int]] = frozenset()
    tries_to_create: bool = False

    @property
    def may_reset_folders(self) -> bool:
        """Whether the code may empty a folder only if that exists."""
        return self.tries_to_create or bool(self.before_resets)


class _Call(NamedTuple):
    """A call in some code, with the last name of its function, and the words of its object and its arguments."""

    code: CodeType
    line: int
    name: str
    words: tuple[_Word, ...]
    offset: int

    @property
    def path(self) -> set[_Word]:
        """The words by which the path of a test is known."""
        is_suffix = any(isinstance(word, str) and word.startswith(".") for word in self.words[-1:])
        return set(self.words if is_suffix else self.words[-1:])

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
    removes = any(map(conventions.removes_files, names)) or any(_REMOVING.fullmatch(use.name) for use in uses)
    empties = removes and ("rmtree" in names or not _LISTINGS.isdisjoint(names))
    found = PathTests(tries_to_create=empties and "FileExistsError" in names)
    if (empties or not _MOVES.isdisjoint(names)) and not _TESTS.isdisjoint(names):
        found = found._replace(before_resets=_before_resets(tuple(codes), empties=empties))
    if removes or all(_APPENDING_MODES.isdisjoint(mentions(code).texts) for code in codes):
        return found
    return found._replace(may_begin_logs=True, beyond_headers=_beyond_headers(tuple(codes)))


@functools.lru_cache(256)
def _before_resets(codes: tuple[CodeType, ...], *, empties: bool) -> frozenset[tuple[CodeType, int]]:
    """Return the tests that decide more than a creation. Unless the code `empties` folders, those of moved paths."""
    calls = [call for code in codes for inner in with_inner(code) for call in _calls_in(inner, code)]
    moves = [call for call in calls if call.name in _MOVES]
    tests = [call for call in calls if call.name in _TESTS]
    tests = [test for test in tests if empties or any(test.path.issubset(move.words) for move in moves)]
    return frozenset((test.code, test.line) for test in tests if not _only_decides_creation(test, calls))


def only_guard(tests: Iterable[tuple[CodeType, int]]) -> bool:
    """Whether the tests in some lines only raise an error or make a folder if their paths are missing."""
    for code, line in tests:
        calls = list(_calls_in(code, code))
        for test in [call for call in calls if call.name in _TESTS and call.line == line]:
            if not (_only_decides_creation(test, calls) or _only_raises(test)):
                return False
    return True


def _only_raises(test: _Call) -> bool:
    """Whether a test is that of `if not exists(path): raise ...`."""
    body, _ = _branch_for_missing(test)
    leaving = [each.opname for each in body if any(word in each.opname for word in ("JUMP", "RETURN", "RAISE"))]
    return leaving == ["RAISE_VARARGS"]


def _branch_for_missing(test: _Call) -> tuple[list[dis.Instruction], list[dis.Instruction]]:
    """Return the instructions under `if not exists(path):`, and the later ones. Both are empty for other tests."""
    later = [each for each in dis.get_instructions(test.code) if each.offset > test.offset]
    jump, *later = [each for each in later if each.opname not in ("TO_BOOL", "EXTENDED_ARG", "NOP")]
    if not (jump.opname.startswith("POP_JUMP") and jump.opname.endswith("IF_TRUE")) or jump.argval < jump.offset:
        return [], []
    body = [each for each in later if each.offset < jump.argval]
    return body, later[len(body) :]


def _only_decides_creation(test: _Call, calls: Sequence[_Call]) -> bool:
    """Whether a test is that of `if not exists(folder): makedirs(folder)`, without `else` or further effects."""
    body, rest = _branch_for_missing(test)
    if not rest:
        return False
    if len(rest) <= 2 and _outline(body[-len(rest) :]) == _outline(rest):  # Each branch has the function's `return`.
        body = body[: -len(rest)]
    if any(word in each.opname for each in body for word in ("JUMP", "RETURN", "RAISE", "STORE", "YIELD")):
        return False
    names = [call.name for call in calls if call.code is test.code and test.offset < call.offset < rest[0].offset]
    return all(conventions.makes_folder(name) or _opens_nothing(name) for name in names)


def _outline(instructions: Iterable[dis.Instruction]) -> list[tuple[str, int | None]]:
    return [(each.opname, each.arg) for each in instructions]


@functools.lru_cache(256)
def _beyond_headers(codes: tuple[CodeType, ...]) -> frozenset[tuple[CodeType, int]]:
    """Return the tests of all paths except those to which the code appends, and which it otherwise only writes."""
    calls = [call for code in codes for inner in with_inner(code) for call in _calls_in(inner, code)]
    writers = _without_reading(calls)

    def is_log(path: set[_Word]) -> bool:
        uses = [call for call in calls if path.issubset(call.words) and not _opens_nothing(call.name)]
        appends = any(call.may_append or call.name in writers for call in uses)
        return appends and all(call.only_writes or call.name in writers for call in uses)

    tests = [call for call in calls if call.name in _TESTS]
    return frozenset((test.code, test.line) for test in tests if not test.words or not is_log(test.path))


def _without_reading(calls: Sequence[_Call]) -> set[str]:
    """Return the names of the user's functions that call no reader, not even through each other."""
    own = {call.code.co_name for call in calls}
    readers = {call.code.co_name for call in calls if conventions.reads_file(call.name) and not call.only_writes}
    while callers := {call.code.co_name for call in calls if call.name in readers} - readers:
        readers |= callers
    return own - readers


def _opens_nothing(name: str) -> bool:
    is_known = name in _TESTS or name in _LOGGING or name in _NAME_PARTS
    return is_known or bool(conventions.builds_path(name) or conventions.prints(name))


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
            owner = [] if chain == ["os", "path"] else chain  # A global variable can be named `path` too.
            words = (*owner, *(word for argument in arguments for word in argument))
            yield _Call(code, start[0], name, words, each.offset)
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
