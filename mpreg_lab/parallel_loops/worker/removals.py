"""Keeps the work from destroying files ahead of its turn. An earlier iteration may yet fail.

Before the work overwrites a file, the journal keeps the old content: see `claims.py`.

The work may remove what its iteration has made. Any other call of `os.remove`, `shutil.move` and the like is put off:
it becomes an entry of the trace, and the notebook makes the call at its place. An iteration that could notice that,
because it uses the path again, is ended, and the notebook runs it. So is one that bypasses the replaced functions: its
audit event comes before the effect. One that has made a request or run a program must not run twice, so it makes its
calls itself, and the journal keeps the files.
"""


# Paths are texts, as in `engine/tracking`.
# ruff: noqa: PTH107, PTH112, PTH114, PTH117, PTH118, PTH119, PTH120, PTH207, PTH208

from __future__ import annotations

import functools
import glob
import inspect
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pkgutil import resolve_name
from typing import Any, NamedTuple, NoReturn

from mpreg_lab.effects import Effect, Effects, Version
from mpreg_lab.engine.tracking import hooks
from mpreg_lab.engine.tracking.network_errors import keep_out_of_cache
from mpreg_lab.engine.tracking.observer import Observer, version_of
from mpreg_lab.engine.tracking.watch import observing
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.support.replacements import Replacement
from mpreg_lab.support.tree_removal import tolerate_replacements

from .claims import Claims, has_new_file, is_file_name, is_input, short
from .journal import Use
from .trace import Event, Recorder

_PATHS = {
    "os": {"remove": 1, "unlink": 1, "rmdir": 1, "rename": 2, "replace": 2},
    "shutil": {"rmtree": 1, "move": 2},
}
"""The functions that are put off, with the number of their paths."""
_PROGRAMS = ("rm", "mv", "rmdir", "unlink", "del", "move")
_current: ContextVar[GuardingObserver | None] = ContextVar("mpreg_guarding_ledger", default=None)


class NeedsNotebook(BaseException):
    """Ends an iteration that only the notebook can run. It is no Exception, so that the work does not catch it."""


class _PutOff(NamedTuple):
    position: int
    stamp: Version


class GuardingObserver(Observer):
    """Notes what the iterations of a batch do outside of the process, and prevents what they must not do yet.

    Args:
        claims: None: no change of a file could be undone, as under a debugger.

    Attributes:
        refused: Why the notebook must run the current iteration, such as "removes 'a.txt'". Empty: it need not.
        kind_of_refusal: See `Refusal`.
        may_have_used_driver: Tells whether the current iteration may have made a request in native code.
    """

    def __init__(self, recorder: Recorder, claims: Claims | None = None) -> None:
        super().__init__()
        self._recorder = recorder
        self._claims = claims
        self.refused = ""
        self.kind_of_refusal = "refused"
        self.may_have_used_driver: Callable[[], bool] = bool
        self._made: dict[str, int] = {}
        """The paths that did not exist before the iteration, each with `Recorder.handovers` at that time."""
        self._overwritten: set[str] = set()
        self._put_off: dict[str, _PutOff] = {}

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Observe and guard the current context."""
        token = _current.set(self)
        _patches.hold(self)
        try:
            with observing(self):
                yield
        finally:
            _patches.release(self)
            _current.reset(token)
            if self._claims is not None:
                with hooks.unreported(None):
                    self._claims.close()

    def take(self) -> Effects | None:
        for name, put_off in self._put_off.items():
            if version_of(name) != put_off.stamp:  # Native code has written to it.
                self.refused = self.refused or _uses_again(name)
        if self._put_off or self.refused:
            keep_out_of_cache(f"it {self.refused or 'removes or moves a file'}")
        self._put_off.clear()
        self._made.clear()
        self._overwritten.clear()
        if self._claims is not None:
            self._claims.next_iteration()
        return super().take()

    def _must_finish(self) -> bool:
        """Whether the current iteration may have done what the notebook must not repeat."""
        return bool(self._reached) or self.may_have_used_driver()

    def claim(self, path: str, use: Use, *, own: bool = True, is_input: bool = False) -> None:
        """Let the journal prepare for a change of a file. End the iteration if it must not make that change."""
        name = super()._path(path, own=own)
        if not name or self._claims is None:
            return
        refusal = self._claims.ask(name, use, len(self._recorder.trace), is_input=is_input)
        if refusal is not None:
            self.kind_of_refusal = self.kind_of_refusal if self.refused else refusal.kind
            self.end_iteration(refusal.text)

    def _claim_all(self, path: str, use: Use = Use.WRITES) -> None:
        """Claim a file, or those below a folder."""
        self.claim(path, use)
        for folder, _, names in () if os.path.islink(path) else os.walk(path):
            for name in names:
                self.claim(os.path.join(folder, name), use)

    def refuse(self, reason: str) -> None:
        """End the iteration because of a removal. If it must finish here, make the calls that were put off instead."""
        if not self._must_finish():
            self.end_iteration(reason)
        keep_out_of_cache("it removes or moves a file")
        positions = sorted({each.position for each in self._put_off.values()})
        self._put_off = {}
        trace = self._recorder.trace
        for position in positions:
            function, names, options = trace[position][1]
            trace[position] = Event.STDOUT.value, ""  # The recorder knows other entries by their positions.
            for name in names:
                self._claim_all(name)
            super().remove(names[0], own=True)
            resolve_name(function)(*names, **options)  # Inside a report, it is not put off.

    def end_of_call(self) -> None:
        """Note that the work has returned. What is reported from now on has already happened."""

    def end_iteration(self, reason: str) -> NoReturn:
        """Leave the iteration to the notebook."""
        self.refused = self.refused or reason
        raise NeedsNotebook(reason)

    # --- the replaced functions ---

    def put_off(self, origin: hooks.Origin, function: str, paths: list[str], options: dict[str, Any]) -> bool:
        """Leave a call to the notebook. Return False if the work makes it, or fails with it."""
        source = self._path(paths[0], own=origin.own)
        if not source:
            return False
        if not os.path.lexists(source):
            self.read(source, own=origin.own)  # An earlier iteration may have yet to write it.
            return False
        # A line in the notebook may need a file that the work has made, as in `archive.write(path)`.
        if self._made_at(source) == self._recorder.handovers:
            return False
        names = [source, *map(os.path.abspath, paths[1:])]
        if not _would_work(function, names):
            return False
        if function == "shutil.move":
            names[1] = _target_of(*names)
        for name in names[1:]:
            self._path(name, own=True)
        if source not in self._changed:
            self._read.setdefault(source, version_of(source))
        trace = self._recorder.trace
        self.forget_readings()
        self._put_off |= {name: _PutOff(len(trace), version_of(name)) for name in names}
        trace.append((Event.REMOVAL.value, (function, names, options)))
        return True

    def _made_at(self, name: str) -> int | None:
        return next((self._made[each] for each in _with_folders(name) if each in self._made), None)

    # --- what the hooks report ---

    def remove(self, path: str, *, own: bool = False) -> None:
        name = self._path(path, own=own)
        if name and os.path.lexists(name) and self._made_at(name) is None:
            self.refuse(f"removes or moves {short(name)}, which must wait for the earlier iterations")
            self._claim_all(name)
        if name and version_of(name) is not None:
            self._changed.setdefault(name, Effect.REPLACED)  # A repetition would make and remove it again.

    def change(self, path: str, effect: Effect = Effect.REPLACED, *, own: bool = False) -> None:
        if effect in (Effect.REPLACED, Effect.APPENDED):
            self.claim(path, Use.WRITES if effect is Effect.REPLACED else Use.APPENDS, own=own)
        if self._put_off and effect is Effect.REPLACED:
            self._remove_for_overwriting(self._absolute(path))
        self._note_if_new(path, own=own)
        super().change(path, effect, own=own)

    def write_all(self, path: str, *, own: bool = False) -> None:
        self._claim_all(path)
        super().write_all(path, own=own)

    def write_unseen(self, path: str) -> None:
        claims, self._claims = self._claims, None  # It has happened, so the file no longer has its old content.
        try:
            super().write_unseen(path)
        finally:
            self._claims = claims

    def connect(self, path: str) -> None:
        self._note_if_new(path, own=True)
        super().connect(path)

    def run_program(self, words: list[str]) -> None:
        for word in re.split(r"[\s;&|()`]+", " ".join(words)):  # A shell needs no space between commands.
            if os.path.basename(word) in _PROGRAMS:
                self.refuse(f"runs {word}, which must wait for the earlier iterations")
                for path in [path for each in words[1:] for path in glob.glob(each)]:
                    self._claim_all(path, Use.NAMES)
        has_output = has_new_file(words)
        for word in words:
            is_program = os.path.isabs(word) and os.access(word, os.X_OK)
            if not is_program and (os.path.isfile(word) or is_file_name(word)):  # noqa: PTH113
                self.claim(word, Use.NAMES, is_input=is_input(word, has_output=has_output))
        super().run_program(words)

    def name(self, text: str, *, own: bool = True, is_argument: bool = False) -> None:
        self._note_if_new(text, own=own)
        super().name(text, own=own)

    def _note_if_new(self, path: str, *, own: bool) -> None:
        name = self._path(path, own=own)
        if name and name not in self._overwritten and not os.path.lexists(name):
            self._made.setdefault(name, self._recorder.handovers)

    def _remove_for_overwriting(self, name: str) -> None:
        """To delete a file and to write it anew is to overwrite it, which the work may do."""
        put_off = self._put_off.get(name)
        trace = self._recorder.trace
        if put_off is None or trace[put_off.position][1][0] not in ("os.remove", "os.unlink"):
            return
        trace[put_off.position] = Event.STDOUT.value, ""  # The recorder knows other entries by their positions.
        del self._put_off[name]
        self._overwritten.add(name)
        os.remove(name)  # Inside a report, it is not put off.

    def _path(self, path: str, *, own: bool) -> str:
        name = super()._path(path, own=own)
        if name and self._put_off:
            for each in _with_folders(name):
                if each in self._put_off:
                    self.refuse(_uses_again(each))
        return name

    def _note_listing(self, folder: str) -> None:
        for name in self._put_off:
            if folder in _with_folders(name):
                self.refuse(_uses_again(name))
        super()._note_listing(folder)


def _with_folders(name: str) -> Iterator[str]:
    yield name
    while (folder := os.path.dirname(name)) != name:
        name = folder
        yield name


def _would_work(function: str, names: list[str]) -> bool:
    """Whether a call is likely to succeed. The work may be prepared for its error, and could not catch it later."""
    if not all(os.access(os.path.dirname(name), os.W_OK) for name in names):
        return False
    source = names[0]
    is_folder = os.path.isdir(source) and not os.path.islink(source)
    if function == "os.rmdir":
        return is_folder and not os.listdir(source)
    if len(names) == 1:
        return is_folder == (function == "shutil.rmtree")
    if os.path.isdir(names[1]):
        return function == "shutil.move" and not os.path.lexists(_target_of(*names))
    return True


def _target_of(source: Any, target: Any) -> Any:
    """Return the new path after `shutil.move`."""
    return os.path.join(target, os.path.basename(os.path.normpath(source))) if os.path.isdir(target) else target


def _uses_again(name: str) -> str:
    return f"removes or moves {short(name)}, and then uses that path"


class _PuttingOff(Replacement):
    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        ledger = _current.get()
        parameters = ("path",) if _PATHS[self.__module__][self._name] == 1 else ("src", "dst")
        if kwargs.keys() >= {*parameters[len(args) :]}:
            args += tuple(map(kwargs.pop, parameters[len(args) :]))
        paths = list(map(hooks.path_of, args))
        is_plain = len(paths) == _PATHS[self.__module__][self._name] and kwargs.keys() <= {"ignore_errors"}
        if ledger is not None and is_plain and all(paths) and sys._getframe(1).f_globals is not vars(shutil):
            with hooks.unreported(sys._getframe(1)) as origin:
                if origin is not None and ledger.put_off(origin, f"{self.__module__}.{self._name}", paths, kwargs):
                    return _target_of(*args) if self._name == "move" else None
        return super().__call__(*args, **kwargs)


@contextmanager
def under_imported_names(namespaces: Iterable[dict[str, Any]]) -> Iterator[None]:
    """While a ledger watches, replace the functions in some variables too, as after `from shutil import move`."""
    replacements = [getattr(sys.modules[module], name) for module, names in _PATHS.items() for name in names]
    by_original = {id(inspect.unwrap(each)): each for each in replacements}
    found = [(known, *each) for known in namespaces for each in known.items() if id(each[1]) in by_original]
    for known, name, original in found:
        known[name] = by_original[id(original)]
    try:
        yield
    finally:
        for known, name, original in found:
            if known.get(name) is by_original[id(original)]:
                known[name] = original


def _refusing_signal(original: Callable[..., Any]) -> Callable[..., Any]:
    """The work does not run on the main thread. Its handler for a timeout would take that error for one of the item."""

    @functools.wraps(original)
    def signal(*args: Any, **kwargs: Any) -> Any:
        try:
            return original(*args, **kwargs)
        except ValueError:
            ledger = _current.get()
            with hooks.unreported(sys._getframe(1)) as origin:
                if (
                    ledger is not None
                    and origin is not None
                    and (origin.own or getattr(args[0], "name", "") == "SIGALRM")
                ):
                    ledger.end_iteration("handles a signal, which only the main thread can do")
            raise

    return signal


def _replace(module: Any) -> list[Patch]:
    tolerate_replacements()
    return [Patch(module, name, functools.partial(_PuttingOff, module, name)) for name in _PATHS[module.__name__]]


_patches = Patches(
    {**dict.fromkeys(_PATHS, _replace), "signal": lambda each: [Patch(each, "signal", _refusing_signal)]}
)
