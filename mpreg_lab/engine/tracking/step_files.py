"""The observer of a step that runs beside others, so that its cell or its loop can tell if they have shared a file.

It needs the replacements of the cache only for tests of paths. Of native code, it sees whether the files change that
the cell names.
"""

from __future__ import annotations

import inspect
import os
import re
import sys
from collections.abc import Collection
from contextlib import AbstractContextManager, suppress
from pathlib import PurePath
from types import FrameType

from mpreg_lab.effects import Effect, Version
from mpreg_lab.protocol.file_states import Aspect
from mpreg_lab.system.paths import is_of_system
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.findings import LOOKS, PROGRAMS, SHARED_MAPS, STAMP, Findings, StampedFile

from . import hooks
from .hooks import path_of
from .observer import Observer, version_of
from .watch import observing

_MOST_FILES = 100
"""Of a step with more, only the first are compared with those of other steps."""
_OF_LIBRARY = re.compile(r"[/\\]\.|cache|\.lock$", re.I)
"""A library keeps such a path for itself, and expects several processes there."""
_DOWNLOADS = re.compile(r"[/\\][\w-]+[_-]data(sets)?[/\\]")
"""A folder in the home folder for the downloads of a library, such as `scikit_learn_data`."""


class StepFiles(Observer):
    """The files that a call uses in the current context, inside of `watching`. The calls of a batch take turns.

    Args:
        watched: See `LOOKS`, `PROGRAMS`, `SHARED_MAPS` and `STAMP` in `findings`.
    """

    needs_all_files = False

    def __init__(self, watched: Collection[str]) -> None:
        super().__init__()
        self._sees_looks = LOOKS in watched
        self._sees_programs = PROGRAMS in watched
        self._shares_maps = SHARED_MAPS in watched
        self._named = [each.removeprefix(STAMP) for each in watched if each.startswith(STAMP)][:_MOST_FILES]
        self._stamps: dict[tuple[str, str], Version] = {}
        self._made_maps: set[str] = set()

    def watching(self) -> AbstractContextManager[None]:
        """Return the context of one call."""
        for text in self._named:
            with suppress(OSError):  # The working directory was removed.
                path = os.path.abspath(os.path.expanduser(text))
                if path.isprintable():
                    self._stamps[text, path] = version_of(path)
        return observing(self) if self._sees_looks else hooks.also_reporting_to(self)

    def findings(self) -> Findings | None:
        """Return the files of the last call. None: it has none."""
        files: list[tuple[str, Effect]] = []
        if (effects := self.take()) is not None:
            files += [(path, Effect.READ) for path in (*effects.read, *effects.listed)]
            files += [(path, effect) for path, effect in effects.changed.items() if effect is not Effect.MADE]
        files += [(path, Effect.MADE) for path in sorted(self._made_maps)]
        self._made_maps.clear()
        stamped = [StampedFile(text, path, version_of(path) != stamp) for (text, path), stamp in self._stamps.items()]
        self._stamps.clear()
        return Findings(files=tuple(files), stamped=tuple(stamped)) if files or stamped else None

    def look(self, path: str, aspect: Aspect, *, own: bool = False) -> tuple[str, ...]:
        if self._sees_looks and own and (name := self._path(path, own=True)):
            self._listed.add(name + os.sep if aspect == "names" else name)
        return ()

    def log(self, path: str, *, own: bool = False) -> None:
        self.change(path, Effect.LOGGED, own=own)

    def map(self, path: str, *, own: bool = False) -> None:
        if not self._shares_maps:
            super().map(path, own=own)
        elif (name := self._path(path, own=own)) in self._changed:
            self._made_maps.add(name)

    def knows_all_about(self, path: str) -> bool:
        return False

    def run_program(self, words: list[str]) -> None:
        if self._sees_programs:
            super().run_program(words)

    def remove(self, path: str, *, own: bool = False) -> None:
        if name := self._path(path, own=own):  # Also a file that is missing, because its writer comes too late.
            self._changed[name] = Effect.REMOVED

    def move(self, source: str, target: str, *, own: bool = False) -> None:
        # A library fills a cache for several processes by renaming a complete file.
        is_near = os.path.abspath(target).startswith(os.getcwd() + os.sep)
        if own or is_near or _was_given(os.path.abspath(target)):
            self.remove(source, own=own)
            self.change(target, own=own)

    def _path(self, path: str, *, own: bool) -> str:
        name = super()._path(path, own=True)
        if not name.isprintable() or len(self._read) + len(self._listed) + len(self._changed) >= _MOST_FILES:
            return ""
        return "" if name and not own and _looks_private(name) and not _was_given(name) else name


def are_noted() -> bool:
    """Whether the files of the current context are compared with those of other steps."""
    return type(hooks.second_observer()) is StepFiles


def _looks_private(path: str) -> bool:
    """Whether a library that uses a file seems to keep it for itself."""
    folder = os.getcwd()
    home = os.path.expanduser("~")
    is_near = path.startswith(folder + os.sep)
    if path.startswith(home) and _DOWNLOADS.match(path, len(home)) and (folder == home or not is_near):
        return True
    if is_near:  # The project itself can be in a hidden folder.
        return bool(_OF_LIBRARY.search(path, len(folder)))
    return bool(_OF_LIBRARY.search(path)) or is_of_system(os.path.normcase(path))


def _was_given(path: str) -> bool:
    """Whether the user's call of a library, which has led here, has a path among its arguments."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and str(frame.f_globals.get("__name__")).startswith("mpreg_lab."):
        frame = frame.f_back
    called = None
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if not is_library(module) or module.startswith("mpreg_lab."):
            break
        called, frame = frame, frame.f_back
    if called is None:
        return False
    names, more, keywords, variables = inspect.getargvalues(called)
    values = [variables.get(name) for name in names]
    if more and type(variables.get(more)) is tuple:
        values += variables[more]
    if keywords and type(variables.get(keywords)) is dict:
        values += variables[keywords].values()
    return any(
        issubclass(type(each), str | PurePath) and path_of(each) and os.path.abspath(path_of(each)) == path
        for each in values
    )
