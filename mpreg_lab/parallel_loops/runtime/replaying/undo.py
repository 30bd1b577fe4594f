"""The notebook's side of the journal: finds the files that later iterations have changed, and restores them."""

# Paths are texts, as in `engine/tracking`.
# ruff: noqa: PTH103, PTH107, PTH110, PTH116, PTH120

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.effects import Deed, Effect, Effects
from mpreg_lab.engine.tracking import hooks
from mpreg_lab.engine.tracking.observer import Observer, version_of
from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.worker.journal import Claim, Journal, Place, Use, claim_for, real_path

_PATIENCE_S = 2.0
"""A batch that has not ended by then is busy with something else than the write that it has claimed."""
_POLL_S = 0.005


class FileUndo:
    """The journal of one parallel run. Call `close` in any case.

    Attributes:
        clash: The path for which `make_way` has stopped the nodes. Empty: it has not.
    """

    def __init__(self) -> None:
        self._journal: Journal | None = None
        self._is_used = False
        self._lock = runtime.RLock()
        self.clash = ""

    def open(self) -> str:
        """Return the folder for the nodes."""
        if self._journal is None:
            journal = Journal(tempfile.mkdtemp(prefix="mpreg-journal-"))
            journal.open()
            self._journal = journal
        return self._journal.folder

    @property
    def _used(self) -> Journal | None:
        """The journal, if a node has made a claim."""
        self._is_used = self._is_used or (self._journal is not None and self._journal.is_used)
        return self._journal if self._is_used else None

    # --- questions ---

    def changed_ahead(self, paths: Iterable[str], folders: Collection[str], iteration: int) -> str:
        """Return a path that an iteration uses or lists, and that a later one has changed. Empty: there is none."""
        if (journal := self._used) is None:
            return ""
        for path in paths:
            if _is_changed_after(journal.claims_to(real_path(path)), iteration):
                return path
        for claims in journal.all_claims() if folders else ():
            first = claims[0]
            is_new = first.version is None and os.path.dirname(first.path) in folders
            if is_new and _is_changed_after(claims, iteration):
                return first.path
        return ""

    def lasting(self, effects: Effects | None) -> Deed | None:
        """Return the first thing that an iteration has done, and that can be neither undone nor repeated."""
        if effects is None:
            return None
        # A database that was only read is not among the changed files.
        reached = tuple([deed for deed in effects.reached if deed.effect is not Effect.DATABASE])
        journal = self._used
        changed = {
            path: effect
            for path, effect in effects.changed.items()
            if effect is Effect.DATABASE or journal is None or not journal.claims_to(real_path(path))
        }
        return effects._replace(reached=reached, changed=changed).irreversible

    # --- iterations that have their turn ---

    def end_turn(self, effects: Effects | None) -> None:
        """Free the space of the old contents that an iteration has kept."""
        if effects is not None and (journal := self._used) is not None:
            for path in (*effects.changed, *(effects.read if effects.reached else ())):
                journal.drop_copy(real_path(path))

    def make_way(self, path: str, iteration: int) -> None:
        """Let the notebook use a path. If a later iteration has changed it, stop the nodes and undo their changes."""
        journal = self._journal
        if journal is None or self.clash or os.path.isdir(path):  # noqa: PTH112
            return
        claim = claim_for(path, Use.IN_TURN, Place(iteration))
        if not journal.claim(claim) and _is_changed_after(journal.claims_to(claim.path), iteration):
            self.stop_after(iteration, path)

    def stop_after(self, iteration: int, path: str) -> None:
        """Stop the nodes because of a path, and undo what the later iterations have changed."""
        self.clash = path
        self.stop()
        self.undo(lambda place: place.iteration > iteration)

    # --- undoing ---

    def stop(self) -> None:
        """End each iteration at its next change of a file."""
        if self._journal is not None:
            self._journal.close()

    def undo(self, is_undone: Callable[[Place], bool], *, keeps_new_files: bool = False) -> None:
        """Restore each file whose claims are all at such places. Raises RunError if that is not possible.

        Args:
            keeps_new_files: Whether files that did not exist before stay, unless rows were appended to them.
        """
        if (journal := self._used) is None:
            return
        with self._lock, hooks.unreported(None):
            if not journal.is_open:
                end_s = runtime.monotonic() + _PATIENCE_S
                while journal.has_running_batch and runtime.monotonic() < end_s:
                    runtime.sleep(_POLL_S)
            problems = []
            for claims in journal.all_claims():
                first = claims[0]
                if first.use is Use.IN_TURN or not all(is_undone(each.place) for each in claims):
                    continue
                try:
                    _restore(first, journal.copy_of(first.path), keeps_new_file=keeps_new_files)
                except OSError as error:
                    problems.append(f"{first.path} ({error}). Its old content is in {journal.copy_of(first.path)}")
                else:
                    journal.forget(first.path)
            if problems:
                self._journal = None  # The folder must stay.
                self._is_used = False
                raise RunError(f"a later iteration has changed a file that cannot be restored: {'; '.join(problems)}")

    def close(self) -> None:
        """Remove the journal."""
        journal, self._journal = self._journal, None
        if journal is not None:
            with hooks.unreported(None):
                shutil.rmtree(journal.folder, ignore_errors=True)


def _is_changed_after(claims: list[Claim], iteration: int) -> bool:
    later = [each for each in claims if each.place.iteration > iteration]
    if any(each.use is not Use.NAMES for each in later):
        return True
    return bool(later) and version_of(claims[0].path) != claims[0].version


def _restore(claim: Claim, copy: str, *, keeps_new_file: bool) -> None:
    path = claim.path
    version = version_of(path)
    if claim.version is None:
        if version is not None and (claim.use is Use.APPENDS or not keeps_new_file):
            os.remove(path)
    elif os.path.exists(copy):
        if claim.use is Use.NAMES and version == claim.version:
            return
        # An iteration that is still running may have the file open. It then writes to one that has no name.
        with suppress(OSError):
            if os.stat(path).st_nlink == 1:
                os.remove(path)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        shutil.copy2(copy, path)
    elif claim.use is Use.APPENDS and version is not None and version[1] > claim.version[1]:
        os.truncate(path, claim.version[1])
        os.utime(path, ns=(claim.version[0], claim.version[0]))


class TurnObserver(Observer):
    """Notes the files of an iteration in the notebook, and gives it each as plain Python would have it.

    Args:
        undo: None: the user has declared that the iterations may share files.
    """

    def __init__(self, undo: FileUndo | None, iteration: int) -> None:
        super().__init__()
        self._undo = undo
        self._iteration = iteration
        self._claimed = {""}

    def _path(self, path: str, *, own: bool) -> str:
        name = super()._path(path, own=own)
        if self._undo is not None and name not in self._claimed:
            self._claimed.add(name)
            self._undo.make_way(name, self._iteration)
        return name

    def _note_listing(self, folder: str) -> None:
        undo = self._undo
        if undo is not None and (path := undo.changed_ahead((), {real_path(folder)}, self._iteration)):
            undo.stop_after(self._iteration, path)
        super()._note_listing(folder)
