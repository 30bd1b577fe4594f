"""Observes what the code that makes the items does to files, which earlier iterations may still need.

An example is a generator that downloads each item to the same path. The ledger keeps the first such effect, and only
reports it: it neither prevents nor undoes anything.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from mpreg_lab.effects import Effect
from mpreg_lab.engine.tracking import hooks
from mpreg_lab.engine.tracking.observer import Observer, version_of


class SourceLedger(Observer):
    """Receives the operations during `next`. New files disturb no earlier iteration, and neither does a log.

    Attributes:
        effect: What has happened to a file that was there before the item, such as "removes 'a.txt'". Empty: nothing.
        conflict: The same for a file that was written for an earlier item. Others can be from an earlier execution.
        written: The files that were written for the items so far.
    """

    def __init__(self) -> None:
        super().__init__()
        self.effect = ""
        self.conflict = ""
        self.written: set[str] = set()
        self._writing: set[str] = set()
        self._new: set[str] = set()

    @contextmanager
    def making_item(self) -> Iterator[None]:
        """Watch in this context. It needs only audit events, so no function is replaced."""
        with hooks.also_reporting_to(self):
            yield
        for name, stamp in self._given.items():  # These are the words of commands.
            if version_of(name) != stamp:
                self._writing.add(name)
                if stamp is not None:
                    self._note("changes", name)
        self.take()
        self.written |= self._writing
        self._writing.clear()
        self._new.clear()

    def change(self, path: str, effect: Effect = Effect.REPLACED, *, own: bool = False) -> None:
        name = self._path(path, own=own)
        if name and effect is Effect.REPLACED:
            self._writing.add(name)
        if name and not os.path.lexists(name):
            self._new.add(name)
        elif name and effect is Effect.REPLACED:
            self._note("overwrites", name)

    def write_all(self, path: str, *, own: bool = False) -> None:
        self.change(path, Effect.MADE, own=own)  # It can add files to a folder. Which it replaces is not known.

    def remove(self, path: str, *, own: bool = False) -> None:
        name = self._path(path, own=own)
        if name and os.path.lexists(name):
            self._note("removes", name)

    def _note(self, verb: str, name: str) -> None:
        is_new = name in self._new or any(name.startswith(folder + os.sep) for folder in self._new)
        was_missing = name in self._given and self._given[name] is None
        if not (is_new or was_missing):
            text = f"{verb} {name.removeprefix(os.getcwd() + os.sep)!r}"  # noqa: PTH109
            self.effect = self.effect or text
            self.conflict = self.conflict or (text if name in self.written else "")
