"""What all steps of a node process share: the user's modules, and the classes of the notebook.

A function has its own copies of the notebook's variables. A module or a class exists once in a process, so a change
reaches the steps that were submitted before it, too. They are waited for.
"""

from __future__ import annotations

import asyncio
import sys
import warnings
import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterError
from mpreg_lab.node.module_copies import Assignment
from mpreg_lab.protocol.code_pickling import always_as_code, is_always_code
from mpreg_lab.protocol.fingerprint import ReadOnce
from mpreg_lab.protocol.libraries import is_importable, is_library, own_modules
from mpreg_lab.protocol.module_state import Content, Place, content_at, pack_variable, places_in
from mpreg_lab.protocol.parts import Parts, State
from mpreg_lab.protocol.payload import CannotTravelError, Payload, Separate
from mpreg_lab.types import FunctionName

from .launcher import Handle, Launcher
from .variables import settings_in, warn_of_generator

WAIT_S = 10.0
"""How long a change waits for the earlier steps that use the old value. Afterwards, there is a warning."""
_CHECK_S = 0.005
_FILES_S = 0.1
"""How often the files of modules are checked. That takes longer than a short call."""
_MOST_STATES = 1000
_HARMLESS = ("_thread.", "_contextvars.", "mpreg_lab.")
"""Types that have nothing that a node would miss."""
_UNKNOWN = Content("", ())


class Use(NamedTuple):
    """Parts that some steps use.

    Attributes:
        functions: The functions of these steps.
        in_arguments: Whether they are parts of arguments. These are pickled when a node has a free slot.
    """

    parts: Parts
    functions: Collection[FunctionName]
    in_arguments: bool = False


class SharedState:
    """Keeps the modules and classes of node processes equal to those of this process. Must be used on its loop.

    Args:
        is_busy: Returns whether steps with a function have been submitted and have not ended.
    """

    def __init__(self, launcher: Launcher, is_busy: Callable[[FunctionName], bool]) -> None:
        self._launcher, self._is_busy = launcher, is_busy
        self._places: dict[Place, Content] = {}
        self._classes = weakref.WeakKeyDictionary[type, State | None]()
        """The classes of the notebook as nodes have them. None: they may have any version."""
        self._module_classes = weakref.WeakSet[type]()
        self._users: dict[Place | int, set[tuple[FunctionName, bool]]] = {}
        self._current: set[State] = set()
        """States of parts that need no update."""
        self._updating = asyncio.Lock()
        self._files = _ModuleFiles()

    @property
    def classes(self) -> list[type]:
        """The classes of which results on the nodes can contain instances."""
        found = [reference() for reference in self._classes.keyrefs()]
        return [kind for kind in (*found, *tuple(self._module_classes)) if kind is not None]

    def is_current(self, uses: Iterable[Use]) -> bool:
        """Return whether the nodes have these parts as they are now. Can be called on any thread."""
        return all(_key(use) in self._current for use in uses) and not self._files.loaded_again()

    async def update(self, uses: Collection[Use]) -> None:
        """Give the nodes the modules and classes that these parts use."""
        async with self._updating:
            if reloaded := self._files.loaded_again():
                await self._reload(reloaded)
            todo = {key: use for use in uses if (key := _key(use)) not in self._current}
            read, places, classes = ReadOnce(), dict[Place, Content](), dict[type, State]()
            users: dict[Place | int, set[tuple[FunctionName, bool]]] = {}
            for use in todo.values():
                found, kinds = _shared_in(use.parts)
                places |= {place: content_at(place, read) for place in found if place not in places}
                classes |= {kind: Parts(read).follow(kind).state() for kind in kinds if kind not in classes}
                self._module_classes.update(k for k in use.parts.references if isinstance(k, type) and is_importable(k))
                used: list[Place | int] = [*found, *map(id, kinds)]
                for shared in used:
                    users.setdefault(shared, set()).update((name, use.in_arguments) for name in use.functions)
            places = {place: content for place, content in places.items() if content != self._places.get(place)}
            newer = [kind for kind, state in classes.items() if self._classes.get(kind, state) != state]
            changed: dict[Place | int, str] = {place: str(place) for place in places if place in self._places}
            changed |= {id(kind): f"class {kind.__qualname__}, or a variable that it uses," for kind in newer}
            await self._wait_for(changed)
            if changed or len(self._current) > _MOST_STATES:
                self._current.clear()
            alive = self._launcher.alive
            awake = [handle for handle in alive if not handle.paused]
            if places or newer:
                sent = _Sent(places, self._places, newer)
                await self._launcher.on_each({handle: sent.to(handle) for handle in awake})
            for shared, found_users in users.items():
                self._users.setdefault(shared, set()).update(found_users)
            if len(awake) == len(alive):  # If a node is paused, they are sent again next time.
                self._places |= places
                self._classes.update(classes)
                self._current.update(todo)
            else:
                self._places |= dict.fromkeys(places, _UNKNOWN)
                self._classes.update(dict.fromkeys(newer))

    async def prepare(self, handle: Handle) -> None:
        """Give a new node the modules that the others have."""
        places, read = {}, ReadOnce()
        for place, known in tuple(self._places.items()):
            with suppress(AttributeError, KeyError, ImportError):  # It was deleted.
                places[place] = content_at(place, read) if place.module in sys.modules else _UNKNOWN
                if places[place] != known:  # The nodes now differ from each other.
                    self._places[place] = _UNKNOWN
                    self._current.clear()
        known_places = {place: content for place, content in places.items() if content != _UNKNOWN}
        await _Sent(known_places, known_places, (), warns=False).to(handle)

    async def send_classes(self, handle: Handle) -> None:
        """Give a new node the classes of the notebook. The functions that it has received may have older versions."""
        kinds = [kind for kind in self.classes if not is_importable(kind)]
        for kind in kinds:
            if self._classes.get(kind) != Parts().follow(kind).state():
                self._classes[kind] = None
                self._current.clear()
        await _Sent({}, {}, kinds).to(handle)

    async def _reload(self, modules: dict[str, _Version]) -> None:
        await self._wait_for({place: f"module {place.module}" for place in self._places if place.module in modules})
        await self._launcher.on_each({handle: handle.reload_modules() for handle in self._launcher.alive})
        self._files.note(modules)
        self._places.clear()
        self._current.clear()

    async def _wait_for(self, changed: Mapping[Place | int, str]) -> None:
        """Wait until the steps that use the earlier values have ended, or warn."""
        users = {user: (shared, what) for shared, what in changed.items() for user in self._users.get(shared, ())}
        until_s = runtime.monotonic() + WAIT_S
        for (name, in_arguments), (shared, what) in users.items():
            # Waiting does not help if the steps take the class with them later.
            can_wait = isinstance(shared, Place) or not in_arguments
            while self._is_busy(name):
                if not can_wait or runtime.monotonic() >= until_s:
                    warn_of_change(what)
                    break
                await asyncio.sleep(_CHECK_S)


def has_shared(parts: Parts) -> bool:
    """Return whether some parts include modules or classes."""
    return any(_shared_in(parts))


def shared_state_of(parts: Parts) -> dict[str, Any]:
    """Return the states of the modules and classes that some parts use, by their names in messages."""
    places, kinds = _shared_in(parts)
    read = ReadOnce()
    found: dict[str, Any] = {str(place): content_at(place, read) for place in places}
    return found | {
        f"class {k.__qualname__}, or a variable that it uses,": Parts(read).follow(k).state() for k in kinds
    }


def warn_of_change(what: str) -> None:
    """Warn that steps which were submitted earlier may use a new value."""
    warnings.warn(
        f"{what} has changed, but steps that were submitted before the change have not ended. They may use the new "
        "value. Pass values that change as arguments, or wait for the steps first",
        RuntimeWarning,
        stacklevel=1,
    )


def _key(use: Use) -> State:
    return use.in_arguments, frozenset(use.functions), use.parts.state()


def _shared_in(parts: Parts) -> tuple[list[Place], list[type]]:
    """Return the places in modules that nodes import, and the classes that are sent as code."""
    places = [place for place in places_in(parts) if not is_always_code(place.module)]
    copied = settings_in(parts)
    kinds = [kind for kind in parts.references if isinstance(kind, type) and kind not in copied]
    return places, [kind for kind in kinds if not is_importable(kind) or is_always_code(kind.__module__)]


class _Sent:
    """Places and classes that are sent to nodes. Each is pickled once, and only if a node needs it."""

    def __init__(
        self,
        places: Mapping[Place, Content],
        before: Mapping[Place, Content],
        kinds: Iterable[type],
        *,
        warns: bool = True,
    ) -> None:
        self._digests = {place: content.digest for place, content in places.items()}
        # Objects that cannot be compared count as equal, unless this process has replaced them.
        self._replaced = {p for p, now in places.items() if p in before and now.addresses != before[p].addresses}
        self._connections = {
            place: content.unknown
            for place, content in places.items()
            if place not in before and is_library(content.unknown) and not content.unknown.startswith(_HARMLESS)
        }
        self._assignments: dict[tuple[Place, ...], dict[Place, Assignment]] = {}
        self._warned: set[Place] | None = set() if warns else None
        self._classes = []
        for part in [Separate(kind, str) for kind in kinds]:  # Separately, as a node may be unable to load one.
            with suppress(CannotTravelError):  # Calls that need it report the error.
                part.pack()
                self._classes.append(part)

    async def to(self, handle: Handle) -> None:
        """Send a node what it lacks."""
        try:
            if self._digests:
                await self._send_places(handle)
        except ClusterError:
            if handle.alive:
                raise
        if self._classes:
            await handle.load(Payload(self._classes))

    async def _send_places(self, handle: Handle) -> None:
        differences = await handle.compare_modules(self._digests)
        for module in differences.missing:
            always_as_code(module)
        places = [place for place in self._digests if place in self._replaced or place in differences.places]
        assignments = self._assignments_for(tuple(places))
        if assignments:
            await handle.load(Payload([*assignments.values()]))
            differences = await handle.compare_modules(self._digests)
        unsent = {*places} - assignments.keys()
        # A connection that the notebook has opened on first use cannot be sent, and the node opens its own.
        on_first_use = unsent.intersection(differences.unset) - self._replaced
        for place, kind in self._connections.items():
            if place not in places and self._warned is not None and place not in self._warned:
                self._warned.add(place)
                warnings.warn(
                    f"{place} has a {kind}, which cannot be sent. Each node creates its own when it imports the "
                    "module, and does not see what the notebook has done with this one",
                    RuntimeWarning,
                    stacklevel=1,
                )
        for place in unsent.union(differences.places) - on_first_use:
            if self._warned is not None and place not in self._warned and not is_always_code(place.module):
                self._warned.add(place)
                warnings.warn(
                    f"{place} differs between the notebook and the nodes, which import its module themselves, and it "
                    "cannot be sent. Steps use the version of the nodes. If the file was edited, load it: "
                    f"importlib.reload({place.module})",
                    RuntimeWarning,
                    stacklevel=1,
                )

    def _assignments_for(self, places: tuple[Place, ...]) -> dict[Place, Assignment]:
        """Pickle the values at some places, except those that cannot be sent."""
        if places not in self._assignments:
            found = self._assignments[places] = {}
            for place in places:
                with suppress(CannotTravelError):
                    found[place] = Assignment(place, self._digests[place], pack_variable(place, places))
                    warn_of_generator("a step", str(place), place.value())
        return self._assignments[places]


class _Version(NamedTuple):
    """A version of a module."""

    spec: Any
    """`importlib.reload` replaces it."""
    edited_s: float
    """When its file was edited."""
    parts: list[int]
    """The ids of its parts. `%autoreload` replaces them one by one."""


class _ModuleFiles:
    """Detects modules of the user that this process has loaded again."""

    def __init__(self) -> None:
        self._modules: dict[str, _Version] = {}  # those that other processes may have imported
        self._searched = 0, ""  # the number of modules when they were last searched, and the newest one
        self._next_s = 0.0  # when to look at their files again

    def loaded_again(self) -> dict[str, _Version]:
        """Return the new versions of the modules that were edited and reloaded since `note`."""
        if self._searched != (imported := (len(sys.modules), _last_imported())):
            self._searched = imported
            self._modules |= {name: _version(each) for name, each in own_modules().items() if name not in self._modules}
        now_s = runtime.monotonic()
        found = {
            name: _version(loaded)
            for name, known in tuple(self._modules.items())
            if (loaded := sys.modules.get(name)) and _is_newer(loaded, known, files=now_s > self._next_s)
        }
        if not found and now_s > self._next_s:
            self._next_s = now_s + _FILES_S
        return found

    def note(self, modules: dict[str, _Version]) -> None:
        """Record that other processes have reloaded these modules."""
        self._modules |= modules


def _last_imported() -> str:
    try:
        return next(reversed(sys.modules))
    except RuntimeError:  # Another thread is importing one.
        return ""


def _version(module: ModuleType) -> _Version:
    return _Version(module.__spec__, _edited_s(module), _ids_in(module))


def _is_newer(module: ModuleType, known: _Version, *, files: bool) -> bool:
    # The file alone is not sufficient: this process may still use the earlier version.
    return module.__spec__ is not known.spec or (
        files and _edited_s(module) != known.edited_s and _ids_in(module) != known.parts
    )


def _edited_s(module: ModuleType) -> float:
    try:
        return Path(module.__file__ or "").stat().st_mtime
    except OSError:
        return 0.0


def _ids_in(module: ModuleType) -> list[int]:
    values = [*vars(module).values()]
    for kind in [value for value in values if isinstance(value, type) and value.__module__ == module.__name__]:
        values += vars(kind).values()
    values = [value.fget if type(value) is property else value for value in values]
    values = [value.__func__ if type(value) in (staticmethod, classmethod) else value for value in values]
    return [id(value.__code__ if type(value) is FunctionType else value) for value in values]
