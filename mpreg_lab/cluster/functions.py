"""The functions of a cluster: which nodes have them, and whether they have changed since they were sent."""

from __future__ import annotations

import builtins
import functools
import inspect
import sys
import weakref
from collections.abc import Awaitable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.sync import Client
from mpreg_lab.errors import FunctionError, MpregError
from mpreg_lab.loop_thread import LoopThread
from mpreg_lab.node.functions import BUILTINS, Function, describe
from mpreg_lab.protocol.identity import is_library
from mpreg_lab.protocol.payload import CannotTravelError, Payload, Separate, check_serialisable, own_classes
from mpreg_lab.types import FunctionName, Resource
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.plan import EARLIER_RESULT

from .base_cluster import BaseCluster
from .launcher import Handle, Launcher, Location
from .spec import NodeSpec
from .variables import FunctionState, namesake, place_of, state_of, used_by, with_current_variables

_FUNCTIONS = (FunctionType, functools._lru_cache_wrapper)
_BUILTINS: dict[str, Function] = {builtin.__name__: builtin for builtin in BUILTINS}
_FILES_S = 0.1
"""How often the files of modules are checked. That takes longer than a short call."""


class FunctionRegistry:
    """The functions of a cluster. Must be used on its loop. Implements LocalFunctions.

    Args:
        by_code: Whether the nodes run in other processes, which receive functions as code.
    """

    def __init__(self, launcher: Launcher, loop: LoopThread, *, by_code: bool) -> None:
        self._launcher = launcher
        self._loop = loop
        self._registering = runtime.Lock()
        self._kept = weakref.WeakKeyDictionary[Function, tuple[FunctionName, FunctionState | None]]()
        """The functions of calls that wait for others, if the registered version is the same."""
        self._location = Location.here() if by_code else None
        self._placed: dict[FunctionName, Registration] = {}
        self._packed = SentFunctions({})
        """The functions that were last sent together, because nodes are often restarted together."""
        self._versions = FunctionVersions(by_code=by_code)

    def offered(self, function: Function, *, waits: bool) -> FunctionName | Function:
        name = self._name_of(function)
        if name is None and self._new_name(function) is not None:
            with self._registering:  # Other threads must not use the name before all nodes have the function.
                name = self._name_of(function)
                if name is None and (name := self._new_name(function)) is not None:
                    self._loop.call(self.place(name, Registration(function, frozenset(), None)), doing="submit()")
        if name is None:
            return self._sent(function)
        if not waits or type(function) not in _FUNCTIONS or not self._is_everywhere(name):
            return name
        kept = function if self._location is None else with_current_variables(function, copies_large=False)
        if not self._versions.changed({name}):
            self._kept[kept] = name, self._versions.state(name)
        return kept

    def name_of_kept(self, function: Function) -> FunctionName | None:
        if type(function) not in _FUNCTIONS or function not in self._kept:
            return None
        name, state = self._kept[function]
        return name if self._versions.state(name) is state and not self._versions.changed({name}) else None

    def _name_of(self, function: Function) -> FunctionName | None:
        """Return the name under which a function is registered. None if it is not, or was redefined since."""
        names = (getattr(function, "__name__", ""), *tuple(self._placed))
        return next((FunctionName(name) for name in names if self._versions.latest(name) is function), None)

    def _new_name(self, function: Function) -> FunctionName | None:
        """Return the name under which to register a submitted function. None: it must be sent with each call.

        Functions of modules are only registered if nodes may have imported earlier versions of modules.
        """
        if type(function) not in _FUNCTIONS or is_library(function.__module__) or namesake(function) is not function:
            return None  # Lambdas and inner functions can have the same name.
        if function.__module__ == "__main__":
            name = FunctionName(function.__name__)
            return None if name in self._placed or name in _BUILTINS else name
        name = FunctionName(":".join(place_of(function)))
        if self._versions.latest(name) is None:
            self._versions.note(name, function)
        return name if self._versions.edited(name, function) else None

    def _sent(self, function: Function) -> Function:
        """Return the function to send with a call."""
        # Other processes receive it when they have a free slot. A loop may have changed its variables by then.
        return function if self._location is None else with_current_variables(function)

    def _is_everywhere(self, name: FunctionName) -> bool:
        """Whether all nodes offer a function."""
        placed = self._placed.get(name)
        return placed is not None and not placed.resources and placed.nodes is None

    async def place(self, name: FunctionName, placed: Registration) -> None:
        """Register a function on its nodes, and remove it from all others."""
        await self._update_nodes()
        await self._send(name, placed, tuple(self._launcher.handles.values()))
        self._versions.note(name, placed.function)

    async def _send(self, name: FunctionName, placed: Registration, handles: Sequence[Handle]) -> None:
        todo: dict[Handle, Awaitable[None]] = {}
        edited = self._versions.edited(name, placed.function)
        if self._location is not None:
            # This copy is kept, so copying large tables and models would double their memory use.
            placed = replace(placed, as_sent=with_current_variables(placed.function, copies_large=False))
        sent = SentFunctions({name: placed}, edited=edited)
        for handle in handles:
            if placed.belongs_on(handle.spec):
                todo[handle] = handle.register(sent)
            elif any(info.name == name for info in handle.member.functions):
                todo[handle] = handle.unregister(name)
        before = self._placed.get(name)
        self._packed = SentFunctions({})  # Release the data of the previous version.
        # Store the function first, because a node that is currently starting must receive it too.
        self._placed[name] = placed
        try:
            await self._launcher.on_each(todo)
        except BaseException:
            if before is None:
                del self._placed[name]
            else:
                self._placed[name] = before
            raise
        info = describe(placed.function, name, placed.resources)
        for handle in handles:
            if placed.belongs_on(handle.spec):
                self._launcher.expect(handle, info)
        await self._launcher.introduce()

    async def remove(self, name: FunctionName) -> None:
        self._placed.pop(name, None)
        self._packed = SentFunctions({})
        self._versions.forget(name)
        having = [h for h in self._launcher.alive if any(info.name == name for info in h.member.functions)]
        await self._launcher.on_each({handle: handle.unregister(name) for handle in having})
        await self._launcher.introduce()

    async def register_matching(
        self, handle: Handle, given: Mapping[FunctionName, Registration] | None = None
    ) -> dict[FunctionName, Registration]:
        """Register all matching functions on a new node.

        Args:
            given: The functions that it has already received, if any.

        Returns:
            The functions that it has now.
        """
        placed_now = dict(self._placed)
        new = {
            name: placed
            for name, placed in placed_now.items()
            if placed.belongs_on(handle.spec) and (given is None or given.get(name) is not placed)
        }
        edited = any(self._versions.edited(name, placed.function) for name, placed in new.items())
        if new:
            try:
                if (self._packed.registrations, self._packed.edited) != (new, edited):
                    self._packed = SentFunctions(new, edited=edited)
                await handle.register(self._packed)
            except MpregError:
                # A variable that a function uses may no longer be sendable. Its next call reports the error.
                for name, placed in new.items():
                    with suppress(FunctionError):
                        await handle.register(SentFunctions({name: placed}, edited=edited))
        if classes := [*self._versions.classes.keys()]:
            await handle.update_classes(_packed(classes))
        return placed_now

    def is_current(self, names: set[FunctionName]) -> bool:
        stale = (
            self._versions.changed(names)
            or self._versions.missing(names)
            or (EARLIER_RESULT in names and self._versions.changed_classes())
        )
        return not stale and (
            self._location is None or (self._location == Location.here() and not self._versions.loaded_again())
        )

    def latest(self, name: FunctionName) -> Function | None:
        return self._versions.latest(name) or _BUILTINS.get(name) or functions_of_program((name,)).get(name)

    async def refresh(
        self, workflow: Workflow, client: AsyncClient, *, uses_earlier: bool
    ) -> dict[FunctionName, Function]:
        """Send the functions of a workflow again if they, or objects that they use, have been redefined.

        Functions of the notebook that no node has are registered. They may be functions of a workflow cell, or of a run
        from an earlier program.

        Args:
            uses_earlier: Whether the workflow uses results of earlier runs.

        Returns:
            The new versions of these functions. Also the methods and objects of the notebook that the workflow calls,
            such as `model.predict`. They are not registered: nodes would keep them, and functions may change them.
        """
        await self._update_nodes()
        if uses_earlier:
            await self._update_classes()
        names = {step.function for step in workflow.steps}
        if missing := self._versions.missing(names):
            known_names = {info.name for member in await client.members() for info in member.functions}
            missing = {name: missing[name] for name in missing.keys() - (known_names - self._placed.keys())}
        objects = {name: missing.pop(name) for name in tuple(missing) if _is_object(missing[name])}
        changed = self._versions.changed(names)
        busy = [name for name in changed if self._is_everywhere(name) and client.uses(name)]
        objects |= {name: self._sent(changed.pop(name)) for name in busy}
        for name, function in (changed | missing).items():
            placed = self._placed.get(name, Registration(function, frozenset(), None))
            handles = tuple(self._launcher.handles.values())
            awake = [handle for handle in handles if not handle.paused]
            await self._send(name, replace(placed, function=function), awake)
            if len(awake) == len(handles):
                self._versions.note(name, function)  # Otherwise, other callers would send it again.
                if name in missing:
                    self._versions.follow(name)
        return objects

    async def _update_nodes(self) -> None:
        """Update the location and the modules of the nodes to match this process."""
        if self._location is None:
            return
        if self._location != (here := Location.here()):
            changes = here.since(self._location)
            await self._launcher.on_each({handle: handle.relocate(changes) for handle in self._launcher.alive})
            self._location = here
        if modules := self._versions.loaded_again():
            await self._launcher.on_each({handle: handle.reload_modules() for handle in self._launcher.alive})
            self._versions.note_modules(modules)

    async def _update_classes(self) -> None:
        """Send the classes that have changed, because results on the nodes can contain instances of them."""
        if changed := self._versions.changed_classes():
            alive, payload = self._launcher.alive, _packed({**self._versions.classes, **changed})
            awake = [handle for handle in alive if not handle.paused]
            await self._launcher.on_each({handle: handle.update_classes(payload) for handle in awake})
            if len(awake) == len(alive):  # If a node is paused, the classes are sent again next time.
                self._versions.classes.update(changed)


def _packed(classes: Iterable[type]) -> Payload:
    """Pack classes, except those that cannot be sent. Calls that need these report the error.

    They are packed separately, because a node may be unable to load one of them.
    """
    packed = []
    for part in [Separate(kind, str) for kind in classes]:
        with suppress(CannotTravelError):
            part.pack()
            packed.append(part)
    return Payload(packed)


def _is_object(function: Function) -> bool:
    """Whether a function is an object that can be called, or a method of an object."""
    return not hasattr(function, "__name__") or not isinstance(getattr(function, "__self__", sys), ModuleType)


@dataclass(frozen=True)
class Registration:
    """A function and the nodes that offer it."""

    function: Function
    resources: frozenset[Resource]
    nodes: frozenset[str] | None
    """None: all nodes that hold the resources."""
    as_sent: Function | None = None
    """A snapshot of the function and its variables as last sent, for nodes that start later. None: use `function`."""

    def belongs_on(self, node: NodeSpec) -> bool:
        return self.resources <= node.resources and (self.nodes is None or node.name in self.nodes)


class SentFunctions:
    """Functions that are sent to nodes. They are packed together, and only once for all nodes in other processes.

    Args:
        edited: Whether a module that they use was edited.
    """

    def __init__(self, registrations: Mapping[FunctionName, Registration], *, edited: bool = False) -> None:
        self.registrations, self.edited = registrations, edited
        self.functions = {
            name: placed.function if placed.as_sent is None else placed.as_sent
            for name, placed in registrations.items()
        }
        self.resources = {name: tuple(sorted(placed.resources)) for name, placed in registrations.items()}

    def payloads(self) -> Iterator[Payload]:
        """Yield the packed functions, followed by other forms for nodes that cannot load them.

        Raises:
            FunctionError: If they refer to an object that cannot be sent.
        """
        if self.edited:
            # Otherwise it is sent by name, without the variables of modules that the notebook has set.
            yield from self._as_code_of_edited_modules
        yield self._by_name
        if len(self.functions) == 1:  # Several functions are retried one by one, as only some may need this.
            yield self._as_code

    @functools.cached_property
    def _as_code_of_edited_modules(self) -> list[Payload]:
        own = [name for name in tuple(sys.modules) if not is_library(name)]
        with suppress(CannotTravelError):
            return [Payload.as_code(self.functions, *own, importable=True)]
        return []

    @functools.cached_property
    def _by_name(self) -> Payload:
        payload = Payload(self.functions)
        try:
            payload.pack()
        except CannotTravelError as exc:
            for name, function in self.functions.items():
                try:
                    check_serialisable(function, name)
                except CannotTravelError as found:
                    raise FunctionError(
                        f"function {name!r} cannot be sent to the process of a node: {found.path} is {found.culprit}. "
                        "Create such objects inside the function"
                    ) from None
            raise FunctionError(f"a function cannot be sent to the process of a node: {exc}") from exc
        return payload

    @functools.cached_property
    def _as_code(self) -> Payload:
        """The functions for nodes that cannot import their module, such as a script."""
        try:
            return Payload.as_code(self.functions, *{function.__module__ for function in self.functions.values()})
        except CannotTravelError as exc:
            raise FunctionError(f"a function cannot be sent to the process of a node as code: {exc}") from exc


@dataclass
class _Known:
    """A function as it was when it was last sent."""

    function: Function
    state: FunctionState
    is_alias: bool
    """Whether it is an alias, such as `fast` in `fast = cache(slow)`. A later `def slow` does not replace it."""
    is_followed: bool = False
    """Whether its name can refer to another object later: see `FunctionVersions.follow`."""


class FunctionVersions:
    """Detects functions of the program that were redefined, or use objects that have changed, since they were sent.

    Args:
        by_code: Whether functions are sent as code. Then changes to objects that they use matter too.
    """

    def __init__(self, *, by_code: bool) -> None:
        self._by_code = by_code
        self._known: dict[str, _Known] = {}
        self.classes: weakref.WeakKeyDictionary[type, FunctionState] = weakref.WeakKeyDictionary()
        """The classes of the program that were sent because of earlier results, as they were then."""
        self._modules: dict[str, _Version] = {}  # those that other processes may have imported
        self._searched = 0  # the number of modules when they were last searched
        self._next_s = 0.0  # when to look at their files again
        self._edited = False

    def note(self, name: str, function: Function) -> None:
        """Store the state of a function that was sent."""
        known, state = self._known.get(name), self._state(function)
        if known is not None and known.function is function:
            known.state = state
        else:
            is_alias = type(function) in _FUNCTIONS and _wraps(function, namesake(function))
            self._known[name] = _Known(function, state, is_alias)

    def state(self, name: str) -> FunctionState | None:
        """Return the stored state of a function. Each call of `note` creates a new object."""
        known = self._known.get(name)
        return None if known is None else known.state

    def loaded_again(self) -> dict[str, _Version]:
        """Return the new versions of user modules that were edited and reloaded since `note_modules`."""
        if self._by_code and self._searched != len(sys.modules):
            self._searched = len(sys.modules)
            for name, module in tuple(sys.modules.items()):
                if name not in self._modules and name != "__main__" and not is_library(name):
                    self._modules[name] = _version(module)
        now_s = runtime.monotonic()
        found = {
            name: _version(loaded)
            for name, known in tuple(self._modules.items())
            if (loaded := sys.modules.get(name)) and _is_newer(loaded, known, files=now_s > self._next_s)
        }
        if not found and now_s > self._next_s:
            self._next_s = now_s + _FILES_S
        return found

    def changed_classes(self) -> dict[type, FunctionState]:
        """Return the classes of the program that nodes may have in earlier versions, with their current states."""
        found = {}
        for kind in own_classes() if self._by_code else ():
            state = state_of(kind)
            del state.program[0]  # the class itself, which would otherwise be kept alive
            if state != self.classes.get(kind):
                found[kind] = state
        return found

    def note_modules(self, modules: dict[str, _Version]) -> None:
        """Record that other processes have reloaded these modules."""
        self._modules |= modules
        self._edited = True

    def edited(self, name: str, function: Function) -> bool:
        """Return whether a module of the user has changed after other processes may have imported it.

        A module has changed if it was reloaded, or if a variable that the function uses was set. After one such change,
        this is True for every function.
        """
        if not self._edited and self._by_code:
            known = self._known.get(name)
            self._edited = bool(self.loaded_again()) or (
                known is not None
                and place_of(known.function) == place_of(function)
                and self._state(function).modules != known.state.modules
            )
        return self._edited

    def forget(self, name: str) -> None:
        self._known.pop(name, None)

    def follow(self, name: FunctionName) -> None:
        """Make `missing` check whether the name is rebound later. `changed` checks this for plain functions."""
        known = self._known[name]
        known.is_followed = type(known.function) not in _FUNCTIONS or known.function.__name__ != name

    def missing(self, names: Collection[FunctionName]) -> dict[FunctionName, Function]:
        """Return the functions of the notebook that were never sent, or whose names now refer to other objects.

        Methods such as `model.predict` and objects such as `model` are always sent, because they may have changed:
        Python creates a method anew for each use, and an object that can be called has no `__name__`.
        """
        unsure = [name for name in names if (known := self._known.get(name)) is None or known.is_followed]
        return {
            name: function
            for name, function in (functions_of_program(unsure).items() if unsure else ())
            if (known := self._known.get(name)) is None
            or function is not known.function
            or not hasattr(function, "__name__")
        }

    def changed(self, names: Iterable[FunctionName]) -> dict[FunctionName, Function]:
        """Return the current version of all functions that were redefined, or use objects that have changed."""
        found = {}
        for name in names:
            if (known := self._known.get(name)) is not None:
                latest = self._latest(known)
                if latest is not known.function or (self._by_code and state_of(latest) != known.state):
                    found[name] = latest
        return found

    def latest(self, name: str) -> Function | None:
        """Return the current version of a function, or None if it is unknown."""
        known = self._known.get(name)
        return None if known is None else self._latest(known)

    def _latest(self, known: _Known) -> Function:
        """Return the function that a later `def` of the same name has defined."""
        function = known.function
        if known.is_alias or type(function) not in _FUNCTIONS or function.__qualname__ != function.__name__:
            return function
        latest = namesake(function)
        if latest is function or type(latest) not in _FUNCTIONS or place_of(latest) != place_of(function):
            return function
        # A decorator may have been applied after the function was registered.
        wraps = _wraps(latest, function)
        others = [other.function for other in list(self._known.values())]
        twins = {id(other) for other in others if place_of(other) == place_of(function)}
        # The new function may call the function on the cluster: `def add(a, b): return cluster.call("add", a, b)`.
        calls = any(isinstance(value, (BaseCluster, Client, AsyncClient)) for value in used_by(inspect.unwrap(latest)))
        # Functions that one `def` creates in a loop do not replace each other.
        return function if wraps or calls or len(twins) > 1 else latest

    def _state(self, function: Function) -> FunctionState:
        return state_of(function) if self._by_code else FunctionState([], [])


class _Version(NamedTuple):
    """A version of a module."""

    spec: Any
    """`importlib.reload` replaces it."""
    edited_s: float
    """When its file was edited."""
    parts: list[int]
    """The ids of its parts. `%autoreload` replaces them one by one."""


def _version(module: ModuleType) -> _Version:
    return _Version(module.__spec__, _edited_s(module), _parts(module))


def _is_newer(module: ModuleType, known: _Version, *, files: bool) -> bool:
    # The file alone is not sufficient: this process may still use the earlier version.
    return module.__spec__ is not known.spec or (
        files and _edited_s(module) != known.edited_s and _parts(module) != known.parts
    )


def _edited_s(module: ModuleType) -> float:
    try:
        return Path(module.__file__ or "").stat().st_mtime
    except OSError:
        return 0.0


def _parts(module: ModuleType) -> list[int]:
    values = [*vars(module).values()]
    for kind in [value for value in values if isinstance(value, type) and value.__module__ == module.__name__]:
        values += [getattr(value, "fget", getattr(value, "__func__", value)) for value in vars(kind).values()]
    return [id(getattr(value, "__code__", value)) for value in values]


def _wraps(outer: Any, inner: Any) -> bool:
    """Whether a decorator has made one function from another."""
    return outer is not inner and inspect.unwrap(outer, stop=lambda function: function is inner) is inner


def functions_of_program(names: Iterable[FunctionName]) -> dict[FunctionName, Function]:
    """Return what names such as `score`, `len` or `np.mean` refer to in the notebook or main program."""
    found = {}
    for name in names:
        first, *parts = name.split(".")
        value = getattr(sys.modules["__main__"], first, getattr(builtins, first, None))
        for part in parts:
            value = getattr(value, part, None)
        if callable(value):
            found[name] = value
    return found
