"""Reads items for an entrance that lists them before their work runs.

The first item is always in its turn, and so is one whose predecessor's work has ended. After reading such an item, the
caller asks `judge` whether it may read on. Then `check` raises if reading on has changed what earlier items need.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from mpreg_lab.errors import RunError
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import IMMUTABLE

from .reach import Reach
from .snapshots import Snapshots
from .source import REMOVES_FILES, ItemSource, WorkVariables
from .source_files import SourceLedger
from .watch import SourceWatch

TIED = "gives its items an iterator that it reads too"
_END: Any = object()
_COLLECTIONS: tuple[Iterable[Any], ...] = ([], (), set(), {}, {}.values(), {}.items())
_OF_COLLECTIONS = frozenset(type(iter(each)) for each in _COLLECTIONS)
"""These iterators run no code, whatever their items are."""


class ReadAhead:
    """The iterators of one loop.

    Args:
        functions: The functions that do the work, as far as they are known.

    Attributes:
        obstacle: Why no item may be read before the work of the last one has ended. It continues "the code that makes
            the items". Empty: no reason is known.
        needs_trial: Whether only the second item can show an obstacle.
        has_written: Whether making the first item has written a file.
        changes_settings: Whether that is the obstacle.
    """

    def __init__(self, functions: Iterable[Any], snapshots: Snapshots) -> None:
        self.snapshots = snapshots
        self._functions = [function for function in functions if function is not None]
        self._work: WorkVariables | None = None
        self._sources: list[ItemSource] = []
        self._watches: list[SourceWatch] = []
        self._watched: set[str | None] = set()
        self._ledger: SourceLedger | None = None
        self._is_judged = False
        self.obstacle = ""
        self.needs_trial = False
        self.has_written = False
        self.changes_settings = False

    @property
    def has_sources(self) -> bool:
        """Whether an iterator has been added."""
        return bool(self.snapshots.sources)

    def add(self, items: Iterable[Any]) -> Iterator[Any]:
        """Note an iterable before its first item, and return the iterator to read."""
        iterator = iter(items)
        self.snapshots.sources.append(iterator)
        try:
            reach = Reach([iterator])
            if not reach.is_lazy:
                return iterator
            source = ItemSource(iterator, reach)
            self._watch(source)
        except Exception as error:  # noqa: BLE001  # Looking at values runs code of their classes.
            if type(iterator) not in _OF_COLLECTIONS:
                self.obstacle = self.obstacle or f"cannot be examined ({type(error).__name__})"
            return iterator
        if not self._is_judged:
            self._sources.append(source)
        if source.removes_files:
            self.obstacle = self.obstacle or REMOVES_FILES
        if not source.may_use_files:
            return iterator
        self._ledger = self._ledger or SourceLedger()
        return _observed(iterator, self._ledger)

    def can_reach(self, value: Any) -> bool:
        """Whether the code that makes the items can reach an object."""
        return any(source.can_reach(value) for source in self._sources)

    def changes(self, value: Any) -> bool:
        """Whether that code visibly changes an object or one of its parts."""
        addresses = Reach([value]).addresses
        return any(source.visibly_changed(["value"], lambda _: addresses) for source in self._sources)

    def _watch(self, source: ItemSource) -> None:
        self._work = work = self._work or WorkVariables(self._functions)
        shared = source.shared(work.values, work.addresses_of)
        assigned = list(filter(source.assigns, work.parts))
        changed = assigned[0].name if assigned else source.visibly_changed(shared, work.addresses_of)
        if changed and not self.obstacle:
            self.obstacle = f"changes {changed!r}"
        self.needs_trial |= bool(shared) and not source.is_expression
        # An inner loop has a new iterator for each outer item. The first watch of a variable sees all changes.
        shared = {name: value for name, value in shared.items() if name not in self._watched}
        assigned = [part for part in assigned if part.name not in self._watched]
        names = source.names if source.own_code and None not in self._watched else None
        self._watched.update(shared, (part.name for part in assigned), () if names is None else (None,))
        if not (watch := SourceWatch(shared, names, assigned)).is_idle:
            self._watches.append(watch)

    def judge(self, item: Any) -> None:
        """Look at what reading an item in its turn has done. The functions in the first one are work too."""
        self.obstacle = self.obstacle or self._change()
        if self._ledger is not None:
            self.has_written = bool(self._ledger.written)
            self._ledger.conflict = ""
        if self._sources and not self._is_judged and type(item) not in IMMUTABLE:
            known = set(map(id, self._functions))
            if further := [code for code in fingerprint(item).references if id(code) not in known]:
                self._functions += further
                self._work = None
        self._is_judged = True
        self.begin()

    def begin(self) -> None:
        """Take the present state as the one that further items must keep. The work may have changed it."""
        self._watches.clear()
        self._watched.clear()
        for source in self._sources:
            self._watch(source)

    def check(self, *, only_files: bool = False) -> None:
        """Raise RunError if reading has changed what the work of earlier items may need."""
        change = self._file_conflict() if only_files else self._change()
        if change:
            raise error_of(change)

    def _file_conflict(self) -> str:
        return "" if self._ledger is None else self._ledger.conflict

    def _change(self) -> str:
        for watch in self._watches:
            if setting := watch.changed_setting():
                self.changes_settings = True
            if name := setting or watch.changed_variable():
                return f"changes {name}"
        return self._file_conflict()


def error_of(cause: str) -> RunError:
    """Return the error for items that cannot have the state of their turn."""
    remedy = "Let it yield lists, as itertools.batched does" if cause == TIED else "Let it yield all that an item needs"
    return RunError(
        f"the items are read before their work runs, but the code that makes them {cause}. "
        f"{remedy}, or use a plain loop"
    )


def _observed(items: Iterator[Any], ledger: SourceLedger) -> Iterator[Any]:
    while True:
        with ledger.making_item():
            item = [next(items, _END)]
        if item[0] is _END:
            return
        yield item.pop()  # No reference stays here, because callers count them.
