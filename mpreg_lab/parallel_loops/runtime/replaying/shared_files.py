"""Finds the files through which the iterations of a loop depend on each other.

The journal has the files that an iteration is seen to change, before it changes them.
Python reports the files that it opens, but native code and subprocesses do not. So each file that was read,
or that the work names, is stamped again later. One that has changed during the loop, and has two users, is a conflict.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from mpreg_lab import runtime
from mpreg_lab.effects import Effect, Effects, Version
from mpreg_lab.engine.tracking.observer import version_of
from mpreg_lab.parallel_loops.reasons import Cause, Conflict, Reason
from mpreg_lab.parallel_loops.worker.claims import shares, short

_OVERTAKEN = "an earlier iteration may have read what this one has written"


class SharedFiles:
    """The files of the iterations so far.

    Args:
        named: The paths that each iteration can give to native code.
        is_observed: Whether the work only writes files in ways that are seen.
        shares_appends: Whether iterations may append to one file in any order.
    """

    def __init__(self, named: Iterable[str], *, is_observed: bool, shares_appends: bool = False) -> None:
        self._shares_appends = shares_appends
        self._is_observed = is_observed
        self._changed_here: set[str] = set()
        self._began_ns = runtime.time_ns()
        self._named = {os.path.abspath(path): version_of(path) for path in named}  # noqa: PTH100
        self._read: set[str] = set()
        self._written: set[str] = set()
        self._listed: set[str] = set()
        self._folders: set[str] = set()
        self._recent: set[str] = set()
        """The files that had changed during the loop when an iteration read them."""

    def conflict_of(self, effects: Effects) -> Conflict | None:
        """Check an iteration whose turn has come, and note its files."""
        stale = [path for path in effects.read if path in self._written]
        stale += effects.listed & self._folders
        outdated = [path for path in outdated_reads(effects) if path not in self._written]
        unseen = set() if self._is_observed else {*outdated}
        # It may have written them itself, as after `if not exists(path)`, and must not do that twice.
        effects.changed.update(dict.fromkeys(unseen, Effect.REPLACED))
        stale += outdated if self._is_observed else ()
        recent = {path for path, stamp in effects.read.items() if self._is_recent(stamp)} - self._written
        listed = {path for path in unseen if os.path.dirname(path) in self._listed}  # noqa: PTH120
        overtaken = sorted((unseen & self._read) | listed | (recent & self._recent))
        twice = sorted(effects.changed.keys() & self._written)
        if self._shares_appends:
            twice = [path for path in twice if effects.changed[path] is not Effect.APPENDED]
        self._read.update(effects.read)
        self._listed |= effects.listed
        self._recent |= recent
        self.note_written(effects.changed)
        if overtaken:
            return Conflict(shared_file(overtaken[0]), _OVERTAKEN, affects_earlier=True)
        if twice:
            is_too_late = effects.rereads and not self._is_observed
            return Conflict(shared_file(twice[0]), _OVERTAKEN if is_too_late else "", affects_earlier=is_too_late)
        for path in sorted(path for path in unseen if effects.read[path] is not None):
            reason = Reason(0, f"reads {short(path)}, which has changed since", Cause.FILES)
            return Conflict(reason, "native code of that iteration or of another one may have written it")
        if stale:
            what = "has changed since" if stale[0] in outdated else "an earlier iteration writes"
            return Conflict(Reason(0, f"reads {short(stale[0])}, which {what}", Cause.FILES))
        return None

    def conflict_of_notebook(self, effects: Effects) -> Conflict | None:
        """The same for one that the notebook has run. It was in its turn, so only later ones can have disturbed it."""
        outdated = outdated_reads(effects)
        self.conflict_of(effects)
        for path in outdated:
            if effects.read[path] is not None:
                return Conflict(shared_file(path), _OVERTAKEN, affects_earlier=True)
        return None

    def stamp_anew(self, seen: Iterable[Effects | None]) -> None:
        """Update the stamps of a cached iteration. The cache has compared the contents, which outlast a stamp."""
        for effects in filter(None, seen):
            for path in effects.read:
                if not self._is_recent(stamp := version_of(path)):
                    effects.read[path] = stamp

    def note_written(self, paths: Iterable[str]) -> None:
        """Note files that an iteration is known to write, move or remove."""
        for path in paths:
            self._written.add(path)
            self._folders.add(os.path.dirname(path))  # noqa: PTH120
            self._named.pop(path, None)

    def changed_unseen(self, seen: Iterable[Effects | None]) -> Conflict | None:
        """Check the named files after a batch."""
        changed = self._changed_named()
        for path in sorted(changed.difference(*(effects.changed for effects in seen if effects is not None))):
            del self._named[path]
            return Conflict(shared_file(path), "native code may have added to that file")
        return None

    def after_run_alone(self) -> Reason | None:
        """Check the named files after an iteration in the notebook, before any was sent. The first may fill a cache."""
        changed = self._changed_named()
        again = sorted(changed & self._changed_here)
        self._changed_here = changed
        self._named |= {path: version_of(path) for path in changed}
        self._began_ns = runtime.time_ns()
        return shared_file(again[0]) if again else None

    @property
    def are_settled(self) -> bool:
        """Whether the notebook's current and last iteration have left the named files alone."""
        return not self._changed_here and not self._changed_named()

    def _changed_named(self) -> set[str]:
        return {path for path, stamp in self._named.items() if version_of(path) != stamp}

    def _is_recent(self, stamp: Version) -> bool:
        return stamp is not None and self._began_ns < stamp[0] <= runtime.time_ns()


def outdated_reads(effects: Effects) -> list[str]:
    """Return the files that are not as an iteration has read them."""
    return [path for path, stamp in effects.read.items() if path not in effects.changed and version_of(path) != stamp]


def shared_file(path: str) -> Reason:
    """Return the reason for a file that one iteration changes and another one uses."""
    return Reason(0, shares(path), Cause.FILES)
