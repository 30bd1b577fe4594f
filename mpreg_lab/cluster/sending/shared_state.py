"""What all steps of a node process share: the user's modules, and the classes of the notebook.

A function has its own copies of the notebook's variables, except that methods share their object: see `shared_owners`.
A module or a class exists once in a process, so a change reaches the steps that were submitted before it, too. They are
waited for.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.cluster.launcher import Handle, Launcher
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.types import FunctionName
from mpreg_lab.values.comparing.connections import database_states
from mpreg_lab.values.comparing.fingerprint import ReadOnce
from mpreg_lab.values.comparing.parts import Parts, State
from mpreg_lab.values.inspection.libraries import is_importable
from mpreg_lab.values.packing.module_state import Content, Place, content_at, places_in

from .module_files import ModuleFiles, Version
from .update import Update
from .variables import settings_in

WAIT_S = 10.0
"""How long a change waits for the earlier steps that use the old value. Afterwards, there is a warning."""
_CHECK_S = 0.005
_MOST_STATES = 1000
_UNKNOWN = Content("", ())


class Use(NamedTuple):
    """Parts that steps with these functions use."""

    parts: Parts
    functions: Collection[FunctionName]


class SharedState:
    """Keeps the modules and classes of node processes equal to those of this process. Must be used on its loop.

    Args:
        is_busy: Returns whether steps with a function have been submitted and have not ended.
        on_reload: Called when nodes have reloaded modules. Their registered functions are then earlier objects.
    """

    def __init__(
        self, launcher: Launcher, is_busy: Callable[[FunctionName], bool], on_reload: Callable[[], object]
    ) -> None:
        self._launcher, self._is_busy, self._on_reload = launcher, is_busy, on_reload
        self._places: dict[Place, Content] = {}
        self._classes = weakref.WeakKeyDictionary[type, State | None]()
        """The classes of the notebook as nodes have them. None: they may have any version."""
        self._module_classes = WeakSet[type]()
        self._users: dict[Place | int, set[FunctionName]] = {}
        self._current: set[State] = set()
        """States of parts that need no update."""
        self._updating = asyncio.Lock()
        self._files = ModuleFiles()

    @property
    def classes(self) -> list[type]:
        """The classes of which results on the nodes can contain instances."""
        found = [reference() for reference in self._classes.keyrefs()]
        return [kind for kind in (*found, *tuple(self._module_classes)) if kind is not None]

    def is_current(self, uses: Iterable[Use]) -> bool:
        """Return whether the nodes have these parts as they are now. Can be called on any thread."""
        return all(map(self._current.__contains__, map(_key, uses))) and not self._files.loaded_again()

    async def update(self, uses: Collection[Use]) -> None:
        """Give the nodes the modules and classes that these parts use."""
        async with self._updating:
            if reloaded := self._files.loaded_again():
                await self._reload(reloaded)
            todo = {key: use for use in uses if (key := _key(use)) not in self._current}
            read, places, classes = ReadOnce(), dict[Place, Content](), dict[type, State]()
            users: dict[Place | int, set[FunctionName]] = {}
            for use in todo.values():
                found, kinds = _shared_in(use.parts)
                places |= {place: content_at(place, read) for place in found if place not in places}
                classes |= {kind: Parts(read).follow(kind).state() for kind in kinds if kind not in classes}
                self._module_classes.update(k for k in use.parts.references if isinstance(k, type) and is_importable(k))
                used: list[Place | int] = [*found, *map(id, kinds)]
                for shared in used:
                    users.setdefault(shared, set()).update(use.functions)
            reached = places
            places = {place: content for place, content in reached.items() if content != self._places.get(place)}
            deleted = [place for place in self._places if _is_deleted(place)] if todo else []
            newer = [kind for kind, state in classes.items() if self._classes.get(kind, state) != state]
            changed: dict[Place | int, str] = {
                place: str(place) for place in (*places, *deleted) if place in self._places
            }
            changed |= {id(kind): f"class {kind.__qualname__}, or a variable that it uses," for kind in newer}
            await self._wait_for(changed)
            if changed or len(self._current) > _MOST_STATES:
                self._current.clear()
            alive = self._launcher.alive
            awake = [handle for handle in alive if not handle.paused]
            if places or newer or deleted:
                sent = Update(reached, self._places, newer, deleted, again=bool(changed))
                await self._launcher.on_each({handle: sent.to(handle) for handle in awake})
            for shared, found_users in users.items():
                self._users.setdefault(shared, set()).update(found_users)
            if len(awake) == len(alive):  # If a node is paused, they are sent again next time.
                self._places = {place: known for place, known in self._places.items() if place not in deleted} | places
                self._classes.update(classes)
                self._current.update(todo)
            else:
                self._places |= dict.fromkeys(places, _UNKNOWN)
                self._classes.update(dict.fromkeys(newer))

    async def prepare(self, handle: Handle) -> None:
        """Give a new node the modules that the others have."""
        places, read = {}, ReadOnce()
        for place, known in self._places.copy().items():
            with suppress(AttributeError, KeyError, ImportError):  # It was deleted.
                places[place] = content_at(place, read) if place.module in sys.modules else _UNKNOWN
                if places[place] != known:  # The nodes now differ from each other.
                    if (
                        known != _UNKNOWN
                        and not self._launcher.alive
                        and any(map(self._is_busy, self._users.get(place, ())))
                    ):
                        warn_of_change(str(place))  # The steps have waited for the first node.
                    self._places[place] = _UNKNOWN
                    self._current.clear()
        known_places = {place: content for place, content in places.items() if content != _UNKNOWN}
        await Update(known_places, known_places, (), warns=False).to(handle)

    async def send_classes(self, handle: Handle) -> None:
        """Give a new node the classes of the notebook. The functions that it has received may have older versions."""
        kinds = [kind for kind in self.classes if not is_importable(kind)]
        for kind in kinds:
            if self._classes.get(kind) != Parts().follow(kind).state():
                self._classes[kind] = None
                self._current.clear()
        await Update({}, {}, kinds).to(handle)

    async def _reload(self, modules: dict[str, Version]) -> None:
        await self._wait_for({place: f"module {place.module}" for place in self._places if place.module in modules})
        await self._launcher.on_each({handle: handle.reload_modules() for handle in self._launcher.alive})
        self._files.note(modules)
        self._on_reload()
        self._places.clear()
        self._current.clear()

    async def _wait_for(self, changed: Mapping[Place | int, str]) -> None:
        """Wait until the steps that use the earlier values have ended, or warn."""
        users = {user: what for shared, what in changed.items() for user in self._users.get(shared, ())}
        until_s = runtime.monotonic() + WAIT_S
        for name, what in users.items():
            while self._is_busy(name):
                if runtime.monotonic() >= until_s:
                    warn_of_change(what)
                    break
                await asyncio.sleep(_CHECK_S)


def has_shared(parts: Parts) -> bool:
    """Return whether some parts include modules or classes."""
    return any(_shared_in(parts))


def warn_of_change(what: str) -> None:
    """Warn that steps which were submitted earlier may use a new value."""
    user_line().warn(
        f"{what} has changed, but steps that were submitted before the change have not ended. They may use the new "
        "value. Pass values that change as arguments, or wait for the steps first"
    )


def _is_deleted(place: Place) -> bool:
    if place.module not in sys.modules:
        return False
    try:
        place.value()
    except AttributeError, KeyError:
        return True
    return False


def _key(use: Use) -> State:
    return frozenset(use.functions), use.parts.state(), database_states(use.parts)


def _shared_in(parts: Parts) -> tuple[list[Place], list[type]]:
    """Return the places in modules that nodes import, and the classes that are sent as code."""
    places = places_in(parts)
    copied = settings_in(parts)
    kinds = [kind for kind in parts.references if isinstance(kind, type) and kind not in copied]
    return places, [kind for kind in kinds if not is_importable(kind)]
