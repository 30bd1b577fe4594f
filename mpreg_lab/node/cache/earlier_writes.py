"""Outdates the result of a line whose files are not all tracked, if a line before it has written since.

    simulate(size)        # runs a program
    field = read(0)       # opens f"result_{0}.h5" in native code

Nodes have observed both facts, so a line whose files are all compared keeps its hit.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from mpreg_lab.engine.tracking.ledger import NETWORK, SUBPROCESS
from mpreg_lab.engine.tracking.sqlite_rows import digest_of_rows
from mpreg_lab.engine.tracking.unseen import CLOCK, DATE
from mpreg_lab.protocol.file_states import Observed
from mpreg_lab.protocol.lookups import EarlierWrite
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.record import StepTable
from mpreg_lab.workflow.scheduling.rows import Rows
from mpreg_lab.workflow.steps.names import line_of

AFTER_ALL = 1e18
"""Later than any result. JSON has no infinity."""
_MOST_WRITES = 8
"""More are merged, so that the call below a large fan-out stays small."""
_ANY_FILE, _MANY_FILES = "", "*"
_NO_FILES = frozenset((CLOCK, DATE, NETWORK))
Disturbed = Mapping[int, tuple[str, ...]]
"""`Observed.disturbed` by the keys of steps."""


def write_of(step: str, note: CacheNote, disturbed: Collection[str]) -> EarlierWrite | None:
    """Return what a step has written when its result was computed. None: nothing, or it was not observed."""
    files = (*note.written, *disturbed)
    is_tracked = _NO_FILES.issuperset(note.untracked)
    if note.computed_at is None or (not files and is_tracked):
        return None
    if not files and SUBPROCESS in note.untracked:
        files = (_ANY_FILE,)
    if files and note.more_files:
        return EarlierWrite(note.computed_at, line_of(step), (_MANY_FILES,))
    compared = tuple(dict.fromkeys(path.removesuffix("-wal") for path in files))
    return EarlierWrite(note.computed_at, line_of(step), files, compared if disturbed and is_tracked else ())


def has_compared_writes(step: str, note: CacheNote, disturbed: Collection[str]) -> bool:
    """Whether a step has written a database and further files, all of which `without_equal_rows` compares."""
    write = write_of(step, note, disturbed) if note.written and not note.untracked else None
    return write is not None and bool(write.databases)


def databases_after(writes: Collection[EarlierWrite]) -> dict[str, str]:
    """Return digests of the databases that some steps have written, by their paths. Empty: it has no digest."""
    last = {path: write.at for write in sorted(writes) for path in write.databases}
    return {path: digest_of_rows(path, at) for path, at in last.items()}


def without_equal_rows(writes: Collection[EarlierWrite], noted: Mapping[str, str]) -> list[EarlierWrite]:
    """Leave out the steps that have only written the same rows and files again. A writer of SQLite is never a hit.

    Args:
        noted: What `databases_after` has returned for the cached result.
    """
    now = databases_after(writes) if noted else {}
    equal = {path for path, digest in now.items() if digest and noted.get(path) == digest}
    return [write for write in writes if not write.databases or not equal.issuperset(write.databases)]


def missed_write(seen: Observed, computed_at: float, writes: Collection[EarlierWrite], *, is_item: bool) -> str:
    """Return a step that may have changed an input of a call whose tracked files are unchanged. Empty: none has."""
    untracked = set(seen.untracked) - _NO_FILES
    later = [write for write in writes if write.at > computed_at]
    if untracked == {SUBPROCESS}:
        compared = {*seen.read, *seen.written}
        written = {path for write in writes for path in write.files}
        # If the command of an item names one of the files, the others are those of other items.
        if is_item and (_MANY_FILES in written or not compared.isdisjoint(written)):
            compared |= written - {_ANY_FILE}
        later = [write for write in later if not compared.issuperset(write.files)]
    return later[-1].step if later and untracked else ""


class EarlierWrites:
    """Knows the writes of the steps whose results a step of a cell uses, and of all that it waits for."""

    def __init__(self, table: StepTable, rows: Rows, cell: CellLines, disturbed: Disturbed) -> None:
        self._disturbed = disturbed
        self._table, self._rows, self._cell = table, rows, cell
        self._passed_on: dict[int, tuple[EarlierWrite, ...]] = {}

    def before(self, key: int) -> tuple[EarlierWrite, ...]:
        """Return the writes before a step. The node of a chain adds those of its earlier calls."""
        needs = [need for need in self._rows.needs[key] if self._table.status[need].succeeded]
        todo = needs.copy()
        while todo:  # Recursion would fail for a long cell.
            last = todo.pop()
            if last in self._passed_on:
                continue
            sources = self._sources(last)
            if missing := [each for each in sources if each not in self._passed_on]:
                todo += [last, *missing]
            else:
                self._passed_on[last] = self._through(last, sources)
        return self._through(key, needs)

    def _sources(self, key: int) -> Collection[int]:
        """Return the steps whose writes a step passes on. A cell omits the waits that follow from others."""
        note = self._table.cache.get(key)
        if note is None or write_of(self._table.names[key], note, self._disturbed.get(key, ())) is None:
            return self._rows.needs[key]
        return self._rows.awaited.get(key, ())

    def _through(self, key: int, needs: Collection[int]) -> tuple[EarlierWrite, ...]:
        # In a lookup, steps without the cache only stand for earlier results.
        awaited = () if self._rows.steps[key].cache_only else self._rows.awaited.get(key, ())
        writes: set[EarlierWrite] = set()
        for need in needs:
            writes.update(self._passed_on[need])
            name, note = self._table.names[need], self._table.cache.get(need)
            if note is not None and note.computed_at is not None:
                if write := write_of(name, note, self._disturbed.get(need, ())):
                    writes.add(write)
            elif need in awaited and not self._cell.is_part(name):
                writes.add(EarlierWrite(AFTER_ALL, line_of(name)))
        if len(writes) <= _MOST_WRITES:
            return tuple(sorted(writes))
        writes = {replace(write, databases=()) for write in writes}  # One of them stands for the others.
        with_files = [write for write in writes if write.files]
        if not with_files:
            return (max(writes),)
        is_unknown = any(_ANY_FILE in write.files for write in with_files)
        return max(writes), replace(max(with_files), files=(_ANY_FILE if is_unknown else _MANY_FILES,))
