"""The functions of a cluster: which nodes have them, and whether they have changed since they were sent."""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.placement import ANYWHERE, Place, Placements
from mpreg_lab.cluster.launcher import Handle, Launcher, Location
from mpreg_lab.errors import FunctionError, MpregError
from mpreg_lab.node.execution.loading import Restored
from mpreg_lab.node.functions import BUILTINS, Function, describe, is_async
from mpreg_lab.step_context import release_slot
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.types import FunctionName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, ReadOnce, only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.inspection.libraries import is_importable
from mpreg_lab.values.packing.shared_owners import shared_owner
from mpreg_lab.values.payload import CannotTravelError, Payload, is_plain
from mpreg_lab.workflow.model import Ref, Step, Workflow
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION
from mpreg_lab.workflow.steps.attributes import attribute_of

from .deleted_variables import DeletedVariables, collect_garbage
from .early_imports import EarlyImports
from .joined_nodes import JoinedNodes
from .large_values import LargeValues
from .late_variables import LateLocation, LateVariables
from .library_versions import LibraryVersions
from .reassigned import Reassigned
from .sent_functions import Registration, SentFunctions
from .shared_state import SharedState, Use, has_shared
from .variables import FUNCTIONS, large_parts, namesake, shown_warnings, with_current_variables, with_small_variables
from .versions import FunctionVersions, functions_of_program, parts_to_compare

_BUILTINS: dict[str, Function] = {builtin.__name__: builtin for builtin in BUILTINS}
_WITHOUT_CODE = CONSTANTS | {Ref}


class FunctionRegistry:
    """The functions of a cluster. Must be used on its loop. Implements LocalFunctions.

    Args:
        by_code: Whether the nodes run in other processes, which receive functions as code.
    """

    def __init__(self, launcher: Launcher, loop: LoopThread, *, by_code: bool) -> None:
        shown_warnings.clear()
        self.by_code = by_code
        self._launcher = launcher
        self._loop = loop
        self._registering = runtime.Lock()
        self._kept = weakref.WeakKeyDictionary[Function, tuple[FunctionName, int | None]]()
        """The functions of calls that wait for others, if the registered version is the same."""
        self._location = Location.here() if by_code else None
        self._next_location = self._location
        """The same, but set before the nodes are told. It holds for a node that starts meanwhile."""
        self._placed: dict[FunctionName, Registration] = {}
        self._packed = SentFunctions({})
        """The functions that were last sent together, because nodes are often restarted together."""
        self._versions = FunctionVersions(by_code=by_code)
        clients = WeakSet[AsyncClient]()
        self.clients: weakref.WeakSet[AsyncClient] = clients
        self._is_busy: Callable[[FunctionName], bool] = lambda name: any(client.uses(name) for client in tuple(clients))
        self._shared = SharedState(launcher, self._is_busy, self._versions.outdate) if by_code else None
        self.imports = EarlyImports(launcher)
        self._libraries = LibraryVersions(launcher) if by_code and not launcher.is_remote else None
        self._large = LargeValues(loop) if by_code else None
        self._snapshots = Snapshots[Fingerprint]()
        """Those of the variables that the last submitted functions of modules use."""
        self._late = LateVariables()
        self._late_location = LateLocation()
        self._joined = JoinedNodes(launcher)
        self._deleted = DeletedVariables(self._versions, self._release, self._collect)
        self.placements = Placements(self.latest, self._resources_of_nodes, self._is_registered, by_code)

    @property
    def placed(self) -> Mapping[FunctionName, Registration]:
        """The registered functions."""
        return self._placed

    def _is_registered(self, name: FunctionName) -> bool:
        return name in self._placed and not self._versions.is_followed(name)

    def _resources_of_nodes(self) -> dict[str, frozenset[str]]:
        return {handle.spec.name: handle.spec.resources for handle in self._launcher.alive}

    @property
    def is_remote(self) -> bool:
        return self._launcher.is_remote or bool(self._launcher.joined)

    def offered(self, function: Function, *, waits: bool) -> FunctionName | Function:
        name = self._name_of(function)
        if name is None and self._new_name(function) is not None:
            # Other threads must not use the name before all nodes have the function. A step that waits for this lock
            # must not keep its slot or its turn with `seed=`, because the one that has the lock needs them back.
            with release_slot(), self._registering:
                name = self._name_of(function)
                if name is None and (name := self._new_name(function)) is not None:
                    self._loop.call(self.place(name, Registration(function, frozenset(), None)), doing="submit()")
                    self._versions.follow(name)
        self._late_location.submitted(function, lambda: self._is_busy(name or SENT_FUNCTION))
        if self._shared is None:
            self._late.submitted(function, lambda: self._is_busy(name or SENT_FUNCTION))
        if name is None:
            kept = self._sent(function)
        elif not waits or type(function) not in FUNCTIONS or not self._is_everywhere(name):
            return name
        else:
            walked: dict[FunctionName, Parts] = {}
            is_changed = bool(self._versions.changed({name}, walked))
            kept = with_small_variables(function, walked[name]) if walked else function
            if not is_changed:
                self._kept[kept] = name, self._versions.number(name)
        return kept

    def capture(self, arguments: Iterable[Payload]) -> None:
        for payload in arguments if self._shared is not None else ():
            if payload.is_loaded and not is_plain(payload.value()):
                with suppress(CannotTravelError):  # The step reports it.
                    payload.pack()

    def kept_argument(self, value: Any) -> Any:
        is_function = self.by_code and type(value) in (*FUNCTIONS, functools.partial)
        return with_current_variables(value) if is_function else value

    def packed_once(self, function: Function) -> Function:
        """Return a function whose large values are not pickled for each call. If it has none, return it unchanged."""
        return function if self._large is None else self._large.sent(function, copies_small=False)

    def with_packed_models(self, workflow: Workflow) -> Sequence[Step]:
        if workflow.cell is None or self._large is None or self.is_remote:
            return workflow.steps
        return self._large.in_arguments(workflow.steps)

    def name_of_kept(self, function: Function) -> FunctionName | None:
        if type(function) not in FUNCTIONS or (kept := self._kept.get(function)) is None:
            return None
        return kept[0] if self._versions.number(kept[0]) == kept[1] else None

    def _name_of(self, function: Function) -> FunctionName | None:
        """Return the name under which a function is registered. None if it is not, or was redefined since."""
        if self._versions.latest(own := attribute_of(function, "__name__", "")) is function:
            return FunctionName(own)
        return next((name for name in tuple(self._placed) if self._versions.latest(name) is function), None)

    def _new_name(self, function: Function) -> FunctionName | None:
        """Return the name under which to register a submitted function. None: it must be sent with each call."""
        if type(function) not in FUNCTIONS or function.__module__ != "__main__" or namesake(function) is not function:
            return None  # Lambdas and inner functions can have the same name.
        name = FunctionName(function.__name__)
        return None if name in self._placed or name in _BUILTINS else name

    def _sent(self, function: Function) -> Function:
        """Return the function to send with a call."""
        # Other processes receive it when they have a free slot. A loop may have changed its variables by then.
        return function if self._large is None else self._large.sent(function, copies_small=True)

    def _is_everywhere(self, name: FunctionName) -> bool:
        """Whether all nodes offer a function."""
        placed = self._placed.get(name)
        return placed is not None and not placed.resources and placed.nodes is None

    async def place(self, name: FunctionName, placed: Registration) -> None:
        """Register a function on its nodes, and remove it from all others."""
        async with self._deleted.sending():
            await self._place(name, placed)

    async def _place(self, name: FunctionName, placed: Registration) -> None:
        await self._relocate()
        parts = None
        if self._shared is not None:
            parts = parts_to_compare(placed.function)
            await self._shared.update([Use(parts, (name,))])
        await self._send(name, placed, parts, tuple(self._launcher.handles.values()))
        self._versions.forget(name)
        self._versions.note(name, placed.function, parts)
        self.placements.note(name, Place(placed.resources, placed.nodes))

    async def _release(self, name: FunctionName) -> None:
        """Free the values that the variables of a function no longer have, here and on the nodes."""
        handles = tuple(self._launcher.handles.values())
        if self._is_busy(name) or any(handle.paused for handle in handles):
            return
        await self.remove(name)  # Its next call registers it again.
        self._deleted.has_garbage = True

    async def _collect(self) -> None:
        if not any(handle.paused for handle in self._launcher.handles.values()):
            await collect_garbage(self._launcher)

    async def _send(
        self, name: FunctionName, placed: Registration, parts: Parts | None, handles: Sequence[Handle]
    ) -> None:
        """Send a function. A method joins the others of its object, or they all get the present state of that."""
        owner = shared_owner(placed.function) if self.by_code else None
        if owner is None:
            await self._send_one(name, replace(placed, owner_token=""), parts, handles)
            return
        others = {other: each for other, each in self._placed.items() if shared_owner(each.function) is owner}
        others.pop(name, None)
        walked: dict[FunctionName, Parts] = {}
        changed = self._versions.changed(others, walked)
        tokens = [each.owner_token for other, each in others.items() if other not in changed]
        token = tokens[0] if tokens else runtime.token_hex(16)
        await self._send_one(name, replace(placed, owner_token=token), parts, handles)
        for other, each in others.items():
            if each.owner_token != token and other in walked:
                await self._send_one(other, replace(each, owner_token=token), walked[other], handles)
                if len(handles) == len(self._launcher.handles):
                    self._versions.note(other, each.function, walked[other])

    async def _send_one(
        self, name: FunctionName, placed: Registration, parts: Parts | None, handles: Sequence[Handle]
    ) -> None:
        todo: dict[Handle, Awaitable[None]] = {}
        if parts is not None:
            placed = replace(placed, as_sent=with_small_variables(placed.function, parts))
        packed = None
        if placed.is_lazy and parts is not None and self._large is not None:
            packed = self._large.with_packed_models(placed.function, parts)
        placed = replace(placed, with_packed_models=packed)
        # Nodes use an unchanged model again. With PyTorch, a collection would stop each process for half a second.
        is_reused = packed is not None and parts is not None and self._versions.hands_on_variables(name, parts)
        if name in self._versions.with_large_variables() and not is_reused:
            self._deleted.has_garbage = True
        sent = SentFunctions({name: placed})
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
        self.placements.note(name, ANYWHERE)
        self._packed = SentFunctions({})
        self._versions.forget(name)
        having = [h for h in self._launcher.alive if any(info.name == name for info in h.member.functions)]
        await self._launcher.on_each({handle: handle.unregister(name) for handle in having})
        await self._launcher.introduce()
        self._launcher.withdraw(name)

    async def register_matching(
        self, handle: Handle, given: Mapping[FunctionName, Registration] | None = None
    ) -> dict[FunctionName, Registration]:
        """Register all matching functions on a new node.

        Args:
            given: The functions that it has already received, if any.

        Returns:
            The functions that it has now.
        """
        if given is not None and self._next_location is not None:
            # It has the location of the moment of its start. Steps expect that of the latest submission.
            await handle.relocate(self._next_location)
        placed_now = dict(self._placed)
        new = {
            name: placed
            for name, placed in placed_now.items()
            if placed.belongs_on(handle.spec) and (given is None or given.get(name) is not placed)
        }
        for name in given or ():
            if name not in placed_now:  # It was removed while the node was starting.
                await handle.unregister(name)
        if self._shared is not None:
            await self._shared.prepare(handle)
        if new:
            try:
                if self._packed.registrations != new:
                    self._packed = SentFunctions(new)
                await handle.register(self._packed)
            except MpregError:
                # A variable that a function uses may no longer be sendable. Its next call reports the error.
                for name, placed in new.items():
                    with suppress(FunctionError):
                        await handle.register(SentFunctions({name: placed}))
        if self._shared is not None:
            await self._shared.send_classes(handle)
            await self.imports.prepare(handle)
        return placed_now

    def is_current(self, steps: Sequence[Step], *, uses_earlier: bool = False) -> bool:
        names = {step.function for step in steps}
        self._joined.check(names, self._placed)
        walked: dict[FunctionName, Parts] = {}
        for name in names:
            placed = self._placed.get(name)
            if placed is None or not placed.is_lazy:
                continue
            # Before its large variables are compared, which `refresh` would do again.
            if self._versions.latest(name) is not placed.function or name in _with_timeout(steps):
                return False
        if self._versions.changed(names, walked) or self._versions.missing(names):
            return False
        if self._shared is None:
            return True
        if self._reassigned(walked) or not (self._libraries is None or self._libraries.is_current()):
            return False
        if self.imports.loading.locked() or self.imports.missing(steps):
            return False
        uses = self._uses(steps, walked, uses_earlier=uses_earlier or EARLIER_RESULT in names)
        return self._location == Location.here() and self._shared.is_current(uses)

    def has_changed(self, name: FunctionName) -> bool:
        """Whether a function or its variables differ from what the nodes have received."""
        return bool(self._versions.changed({name}))

    def _reassigned(self, walked: Mapping[FunctionName, Parts]) -> dict[FunctionName, Reassigned]:
        """Return the variables that the program has assigned again, for the functions that have not changed."""
        found = {}
        for name, parts in walked.items():
            each = self._versions.reassigned(name, parts)
            # While earlier calls run, a function is sent with each call. That would end what it has loaded on nodes.
            if each and (each.are_written or not self._is_busy(name)):
                found[name] = each
        return found

    async def _restore(self, name: FunctionName, reassigned: Reassigned) -> None:
        """Replace the copies that the nodes have of some variables of a function."""
        alive = [handle for handle in self._launcher.alive if self._placed[name].belongs_on(handle.spec)]
        awake = [handle for handle in alive if not handle.paused]
        payload = Payload(Restored(name, {part.name: part.value for part in reassigned.variables}))
        # A module can have a value that cannot be sent. `Update` has said that each node has its own.
        with suppress(CannotTravelError):
            payload.pack()
            await self._launcher.on_each({handle: handle.load(payload) for handle in awake})
        if len(awake) == len(alive):
            self._versions.note_restored(name, reassigned)

    def _lazy_among(self, names: Iterable[FunctionName]) -> dict[FunctionName, Registration]:
        return {name: placed for name in names if (placed := self._placed.get(name)) is not None and placed.is_lazy}

    def _can_be_lazy(self, name: FunctionName, function: Function, parts: Parts | None) -> bool:
        """Whether nodes need not load a function before they call it. One that the user has registered is ready."""
        if parts is None or self._is_registered(name) or self._launcher.is_remote:
            return False
        is_of_notebook = type(function) is FunctionType and function.__module__ == "__main__"
        return is_of_notebook and not is_async(function) and bool(large_parts(parts))

    def latest(self, name: FunctionName) -> Function | None:
        if (found := self._versions.latest(name)) is not None:  # A function of `dask.delayed` has no truth value.
            return found
        return _BUILTINS.get(name) or functions_of_program((name,)).get(name)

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
        async with self._deleted.sending():
            return await self._refresh(workflow, client, uses_earlier=uses_earlier)

    async def _refresh(
        self, workflow: Workflow, client: AsyncClient, *, uses_earlier: bool
    ) -> dict[FunctionName, Function]:
        await self._relocate()
        if self._shared is not None:
            await self._shared.update(())  # A reload changes which functions must be sent.
        names = {step.function for step in workflow.steps}
        if missing := self._versions.missing(names):
            members = await client.members()
            unplaced = {name: function for name, function in missing.items() if name not in self._placed}
            theirs = self._joined.left_to_others(unplaced, members)
            missing = {name: missing[name] for name in missing.keys() - (theirs - self._placed.keys())}
        objects = {name: missing.pop(name) for name in tuple(missing) if _is_object(missing[name])}
        if self._large is not None:
            objects = {name: self._large.sent(each, copies_small=False, stays=True) for name, each in objects.items()}
        walked: dict[FunctionName, Parts] = {}
        changed = self._versions.changed(names - missing.keys(), walked)
        timed = _with_timeout(workflow.steps)  # Their steps must not spend their time limits on loading them.
        changed = {name: placed.function for name, placed in self._lazy_among(timed & walked.keys()).items()} | changed
        unchanged = {name: parts for name, parts in walked.items() if name not in changed and name in self._placed}
        for name, reassigned in self._reassigned(unchanged).items():
            if self._is_busy(name):
                changed[name] = self._placed[name].function  # The earlier calls keep their copies.
            else:
                await self._restore(name, reassigned)
        if self._shared is not None:
            walked |= {name: parts_to_compare(function) for name, function in missing.items()}
            await self._shared.update(self._uses(workflow.steps, walked, objects.values(), uses_earlier=uses_earlier))
            await self.imports.update(workflow.steps)
        busy = [name for name in changed if self._is_everywhere(name) and client.uses(name)]
        objects |= {name: self._sent(changed.pop(name)) for name in busy}
        if busy and self._shared is not None:
            await self._shared.update([Use(walked[name], (SENT_FUNCTION,)) for name in busy])
        # Nodes list their functions in this order, which must not depend on that of a set.
        for name, function in sorted((changed | missing).items()):
            placed = self._placed.get(name, Registration(function, frozenset(), None))
            handles = tuple(self._launcher.handles.values())
            awake = [handle for handle in handles if not handle.paused]
            parts = walked.get(name)
            is_lazy = self._can_be_lazy(name, function, parts) and name not in timed
            await self._send(name, replace(placed, function=function, is_lazy=is_lazy), parts, awake)
            if len(awake) == len(handles):
                self._versions.note(name, function, parts)  # Otherwise, it is sent again.
                if name in missing:
                    self._versions.follow(name)
        self._joined.check(names, self._placed)
        if self._libraries is not None:
            await self._libraries.check()
        return objects

    def _uses(
        self,
        steps: Sequence[Step],
        walked: Mapping[FunctionName, Parts],
        objects: Collection[Function] = (),
        *,
        uses_earlier: bool,
    ) -> list[Use]:
        """Return the parts of the functions and arguments of some steps, and of classes that results can contain."""
        assert self._shared is not None
        uses = [Use(parts, (name,)) for name, parts in walked.items()]
        is_single = len(steps) == 1 and not (objects or uses_earlier or steps[0].kwargs)
        if is_single and _WITHOUT_CODE.issuperset(map(type, steps[0].args)):
            return uses  # The usual future.
        values = {id(value): value for step in steps for value in (*step.args, *step.kwargs.values())}
        names = {step.function for step in steps}
        arguments = [value for value in (*values.values(), *objects) if type(value) not in _WITHOUT_CODE]
        references = only_references(arguments).references if arguments else ()
        users = names | {SENT_FUNCTION} if objects else names
        if references and all(type(each) is FunctionType and is_importable(each) for each in references):
            # Only for functions of modules, because snapshots would keep deleted variables of the notebook alive.
            snapshots = Snapshots(self._snapshots)
            uses.append(Use(Parts(ReadOnce(snapshots)).follow(*references), users))
            snapshots.end()
            self._snapshots = snapshots
        elif references and has_shared(Parts(only_references).follow(*references)):
            uses.append(Use(Parts().follow(*references), users))
        if uses_earlier and (classes := self._shared.classes):
            uses.append(Use(Parts().follow(*classes), ()))
        return uses

    async def import_modules(self, modules: Sequence[str]) -> None:
        """Let the nodes import modules of libraries, with the import path and the environment of this process."""
        await self._relocate()
        await self.imports.load(modules)

    async def _relocate(self) -> None:
        """Wait for the imports of the nodes, and update their location to match this process."""
        async with self.imports.loading:
            pass
        if self._location is not None and self._location != (here := Location.here()):
            self._next_location = here
            await self._launcher.on_each({handle: handle.relocate(here) for handle in self._launcher.alive})
            self._location = here


def _with_timeout(steps: Sequence[Step]) -> set[FunctionName]:
    return {step.function for step in steps if step.timeout_s is not None}


def _is_object(function: Function) -> bool:
    """Whether a function is an object that can be called, or a method of an object."""
    return not attribute_of(function, "__name__") or not isinstance(attribute_of(function, "__self__", sys), ModuleType)
