"""Gives the libraries of this process the values that the caller of a step has assigned in another process.

A module gets its values when it is imported, and is not imported for them. They are compared when another run begins,
so a step pays nothing, and what a step or an initializer assigns lasts for the rest of its run. A set-up or an import
does not run again, so what it assigns lasts until the caller has another value. The process of a node keeps the values
between steps. The process of a program gets its own values back when no such step runs.
"""

from __future__ import annotations

import sys
from base64 import b64decode
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.program import program
from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, imported
from mpreg_lab.values.inspection.library_users import library_of
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.steps.notices import NoticeKind

from .library_places import ABSENT, ONCE, OUTSIDE, Place, owner_at, value_at
from .library_values import OWN_MODULES, Assigned, digest_at
from .unfinished_imports import after_own_import

Attempt = tuple[RunId, StepName, int]


class LibraryFollower:
    """The assigned attributes of this process. Thread-safe.

    Attributes:
        wanted: The values of the latest step.
        running: The steps between `begin` and `end`. A step needs neither while it has no values, and none are wanted.
    """

    def __init__(self) -> None:
        self.wanted: tuple[Assigned, ...] = ()
        self._run: RunId | None = None
        self.running: set[Attempt] = set()
        self._first_digests: dict[Place, str] = {}
        self._originals: dict[Place, Any] = {}
        self._copies: dict[Place, tuple[str, str]] = {}
        """The digests of a value and of its copy in this process, which can differ."""
        self._followed: dict[Place, str] = {}
        """The digests of the caller's values when they were last compared."""
        self._own: dict[Place, Any] = {}
        """What set-ups and imports of this process have assigned since the caller has these values."""
        self._seen: dict[Place, list[Any]] = {}
        """The latest values whose origin is known, each time in a new list."""
        self._users: Mapping[str, Collection[str]] = {}
        self._on_import = Patches({})
        self._lock = runtime.RLock()

    def begin(self, step: Attempt, wanted: tuple[Assigned, ...], users: Mapping[str, Collection[str]]) -> bool:
        """Prepare the libraries for a step. Return whether one has changed. For `users`, see `USERS`."""
        with self._lock:
            self._users = users
            other = next(iter(self.running), None)
            self.running.add(step)
            if wanted == self.wanted and (step[0] == self._run or other is not None):
                return False
            self._run = step[0]
            changed = self._follow(wanted)
        if changed and other is not None:
            text = (
                f"step {step[1]!r} needs another value of {changed[0]} than step {other[1]!r}, which runs in the same "
                "process and sees the change. Wait for the earlier steps before you assign it, or use slots=1"
            )
            warn_of_step(NoticeKind.CHANGED_PROCESS, (changed[0],), text, RuntimeWarning)
        return bool(changed)

    def end(self, step: Attempt) -> None:
        """Note that a step has ended, whether it has begun or not."""
        with self._lock:
            self.running.discard(step)
            if program.is_here and not self.running:
                self._follow(())

    @contextmanager
    def keeping_changes(self, module: str = "") -> Iterator[None]:
        """Let later runs keep what a set-up assigns in this context, or the import of a module.

        If the caller has imported that module too, its value is the later one.
        """
        before = {place: value_at(place) for place in self._followed.copy()}
        seen_before = self._seen.copy()
        try:
            yield
        finally:
            for place in self._followed.copy():
                value = value_at(place)
                seen = self._seen[place]
                is_of_inner_import = seen is not seen_before.get(place) and _is_same(value, seen[0])
                if is_of_inner_import or _is_same(value, before.get(place, ABSENT)):
                    continue
                self._seen[place] = [value]
                is_known = library_of(module) in self._users.get(".".join(place), ())
                if not is_known and module not in self._users.get(OWN_MODULES, ()):
                    self._own[place] = value

    def _follow(self, wanted: tuple[Assigned, ...]) -> list[str]:
        """Return the names of the attributes that it has changed."""
        self.wanted = wanted
        self._on_import.release(self)
        digests = {each[:2]: each.digest for each in wanted}
        for place, digest in self._followed.copy().items():
            if digests.get(place) != digest:
                del self._followed[place]
                self._own.pop(place, None)
        changed = []
        for place in [*self._originals][::-1]:
            if not any(each.pickled and each[:2] == place for each in wanted):
                _assign(place, self._originals.pop(place))
                changed.append(".".join(place))
        later = {each.module for each in wanted if imported(each.module) is None}
        changed += [each.name for each in wanted if each.module not in later and self._set(each)]
        self._on_import = Patches({module: partial(self._set_after_import, module, wanted) for module in later})
        if later:
            self._on_import.hold(self)
        return changed

    def _set_after_import(self, module: str, wanted: tuple[Assigned, ...], _: object) -> Iterable[Patch]:
        # Without the lock: its holder may be waiting for this import.
        for each in wanted:
            if each.module == module and each.digest:
                self._set(each)
            elif each.module == module:
                _warn(each, "it was not known that the work uses this library")
        return ()

    def _set(self, assigned: Assigned) -> bool:
        if not assigned.pickled:
            return False
        place = assigned.module, assigned.path
        if place in self._own:
            has_changed = not _is_same(value_at(place), self._own[place])
            if has_changed:
                _assign(place, self._own[place])
            return has_changed
        if place in self._followed and ONCE in assigned.setters:
            return False
        has_changed = self._load(place, assigned)
        value = value_at(place)
        self._seen[place] = [value]
        if place not in self._followed and (has_changed or digest_at(place, value) == assigned.digest):
            self._followed[place] = assigned.digest
        return has_changed

    def _load(self, place: Place, assigned: Assigned) -> bool:
        digest = digest_at(place, value_at(place))
        first = self._first_digests.setdefault(place, digest)
        if digest == assigned.digest or self._copies.get(place) == (assigned.digest, digest):
            return False
        if place in self._originals:
            _assign(place, self._originals.pop(place))  # First, because the pickle can refer to it by its name.
            if digest_at(place, value_at(place)) == assigned.digest:
                return True
        elif first == assigned.digest and OUTSIDE not in assigned.setters:
            return False  # Such a function may only have run here, for example under `per_node`. Its value must stay.
        present = value_at(place)
        try:
            _assign(place, load_with(b64decode(assigned.pickled), ()))
        except Exception as error:  # noqa: BLE001  # Unpickling can raise anything, and the step may not need the value.
            cause = f"{type(error).__name__}: {error}"
            # A module of the user that is importing the library may not have defined the value yet.
            if not after_own_import(partial(self._set_again, assigned, cause)):
                _warn(assigned, cause)
            return False
        self._originals[place] = present
        self._copies[place] = assigned.digest, digest_at(place, value_at(place))
        return True

    def _set_again(self, assigned: Assigned, cause: str, is_imported: bool) -> None:
        if not is_imported:
            _warn(assigned, cause)
        elif assigned in self.wanted:
            self._set(assigned)


follower = LibraryFollower()


def in_earlier_plan(assigned: list[Assigned]) -> tuple[tuple[Any, str, Any], ...] | None:
    """Return `Plan.of_libraries` as release 0.6.0 had it. None: that needs a library which is not imported here."""
    if not all(each.module in sys.modules for each in assigned):
        return None
    try:
        return tuple((*owner_at(each[:2]), load_with(b64decode(each.pickled), ())) for each in assigned)
    except Exception:  # noqa: BLE001  # Unpickling can raise anything. The iteration is then computed.
        return None


def _is_same(one: Any, other: Any) -> bool:
    """A property can return a new number or text each time."""
    return one is other or (type(one) is type(other) and type(one) in PLAIN_OPTIONS and one == other)


def _assign(place: Place, value: Any) -> None:
    if value is not ABSENT:
        setattr(*owner_at(place), value)
    elif value_at(place) is not ABSENT:
        delattr(*owner_at(place))


def _warn(assigned: Assigned, cause: str) -> None:
    if is_in_step():
        text = f"this node lacks your value of {assigned.name} ({cause}). Assign it inside the function"
        warn_of_step(NoticeKind.INCOMPLETE_COPY, (assigned.name,), text, RuntimeWarning)
