"""Gives the checks of `engine.items` the variables of a loop, and turns their findings into its reasons."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.items.reach import Reach
from mpreg_lab.engine.items.source import REMOVES_FILES, ItemSource
from mpreg_lab.engine.items.source_files import SourceLedger
from mpreg_lab.engine.items.watch import SourceWatch
from mpreg_lab.engine.output import are_standard
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared

_CHECK_REST = 50
"""The variables are compared again after this multiple of the time that it takes."""
_ALWAYS_CHECKED = 3
"""They are compared after each of so many first items in any case."""
_REDIRECTS = Reason(0, "gets its items from code that replaces sys.stdout or sys.stderr", Cause.DEPENDENT)


class LazySource(ItemSource):
    """An iterator that runs code for each item.

    Args:
        streams: Standard output and standard error before its first item.

    Attributes:
        obstacle: Why it must not be read ahead at all.
        needs_trial: Whether to read its second item only after the first iteration.
        keeps_items: Whether it was seen to keep an object that it has yielded.
    """

    def __init__(self, items: Iterator[Any], reach: Reach, prepared: Prepared, streams: tuple[Any, Any]) -> None:
        super().__init__(items, reach)
        self.obstacle: Reason | None = None
        self.keeps_items = False
        self._shared = self.shared(prepared.read_by_body(), prepared.addresses_of)
        if not prepared.options.independent and (name := self.visibly_changed(self._shared, prepared.addresses_of)):
            self.obstacle = _reason(f"changes {name!r}")
        if self.removes_files:
            self.obstacle = _reason(REMOVES_FILES)
        if not self.of_globals.isdisjoint(prepared.changing):  # The loop may have the object under another name.
            self.obstacle = _reason("reads what the loop changes")
        # The progress bars of libraries replace the streams too, but pass on what is printed.
        self._streams = streams if self.own_code else None
        if self._has_redirected():
            self.obstacle = _REDIRECTS
        self.needs_trial = bool(self._shared) or self.may_write
        self._files = SourceLedger() if self.own_code and not prepared.options.independent else None
        self._watch: SourceWatch | None = None
        self._count = 0
        self._next_check_s = 0.0

    def _has_redirected(self) -> bool:
        return self._streams is not None and not are_standard(self._streams)

    def begin(self) -> None:
        """Note the state of the shared variables and of the settings, unless that has been done."""
        self._watch = self._watch or SourceWatch(self._shared, None if self._files is None else self.names)

    def watching(self) -> AbstractContextManager[None]:
        """Return the context in which to read an item."""
        return nullcontext() if self._files is None else self._files.making_item()

    def change_so_far(self, *, has_ended: bool) -> Reason | None:
        """Return what has changed since `begin`. Call it after each item."""
        if self._files is not None and self._files.effect:
            return _reason(self._files.effect)
        if self._has_redirected():
            return _REDIRECTS
        if self._watch is None or self._watch.is_idle:
            return None
        self._count += 1
        began_s = runtime.monotonic()
        if began_s < self._next_check_s and self._count > _ALWAYS_CHECKED and not has_ended:
            return None
        changed = self._watch.changed_variable() or self._watch.changed_setting()
        self._next_check_s = began_s + _CHECK_REST * (runtime.monotonic() - began_s)
        return _reason(f"changes {changed}") if changed else None

    def keeps(self, item: Any) -> bool:
        self.keeps_items = self.keeps_items or super().keeps(item)
        return self.keeps_items


def _reason(text: str) -> Reason:
    return Reason(0, f"gets its items from code that {text}", Cause.DEPENDENT)
