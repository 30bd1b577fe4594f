"""Lets several programs share the process of a Dask worker.

A process has one working directory, one environment and one copy of each module. Programs that need different ones take
turns, and each finds its own. Other programs run their steps at the same time.
"""

from __future__ import annotations

import asyncio
import multiprocessing
from collections.abc import AsyncIterator, Mapping
from concurrent.futures import Future
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine import pools
from mpreg_lab.engine.program import program
from mpreg_lab.engine.usage import measure_process
from mpreg_lab.node.execution.module_copies import Saved, modules
from mpreg_lab.node.execution.process_state import ProcessState
from mpreg_lab.values.main_module import stand_in_for_main
from mpreg_lab.values.module_state import Place


class Changes(NamedTuple):
    """What a program has changed since it created its cluster. Workers have their own values of everything else.

    Attributes:
        directory, umask: None: unchanged.
        import_path: The added entries.
        environment: The variables. None: the variable was deleted.
    """

    directory: str | None = None
    import_path: tuple[str, ...] = ()
    environment: tuple[tuple[bytes, bytes | None], ...] = ()
    umask: int | None = None


@dataclass(eq=False)
class Tenant:
    """What a program needs of the process.

    Attributes:
        digests: Those of the places in modules that its steps use.
        saved: The values of these places.
        active: The number of its steps and orders in progress.
    """

    changes: Changes = field(default_factory=Changes)
    digests: dict[Place, str] = field(default_factory=dict)
    saved: Saved = field(default_factory=dict)
    active: int = 0

    def disturbs(self, other: Tenant) -> bool:
        """Return whether the two cannot use the process at the same time."""
        return other is not self and (
            self.changes != other.changes
            or any(other.digests.get(place, digest) != digest for place, digest in self.digests.items())
        )


class Turns:
    """The programs that use this process. Thread-safe.

    Attributes:
        state: None: the process belongs to a program, and is left as it is.
    """

    def __init__(self) -> None:
        self.state: ProcessState | None = None
        self._lock = runtime.Lock()
        self._active: set[Tenant] = set()
        self._waiting: list[tuple[Tenant, Future[None]]] = []
        self._last: Tenant | None = None
        self._applied = Changes()
        self._before = Changes()
        """The values that `_applied` has replaced."""

    def take_over_process(self, *, measures: bool) -> None:
        """Prepare a process that only runs a worker like that of a node.

        Args:
            measures: Whether it runs one task at a time, whose memory can then be measured.
        """
        if self.state is None:
            stand_in_for_main()
            self.state = ProcessState()
            program.is_here = False
            pools.send_code()
            multiprocessing.current_process().daemon = False  # Otherwise, steps could not start processes.
            if measures:
                measure_process()

    def enter(self, tenant: Tenant, digests: Mapping[Place, str] | None = None) -> None:
        """Wait until the process is as a program needs it. Call `leave` afterwards.

        Args:
            digests: Places that it needs from now on.
        """
        self.request(tenant, digests).result()

    @asynccontextmanager
    async def entered(self, tenant: Tenant, *, assigns: bool = False) -> AsyncIterator[None]:
        """Like `enter` and `leave`, but it can be cancelled."""
        turn = self.request(tenant)
        try:
            await asyncio.wrap_future(turn)
            yield
        finally:
            self.give_up(tenant, turn, has_assigned=assigns)

    def give_up(self, tenant: Tenant, turn: Future[None], *, has_assigned: bool = False) -> None:
        """Undo `request`, whether or not the turn has come."""
        with self._lock:
            if not turn.done():
                self._waiting.remove((tenant, turn))
                self._admit()
                return
        self.leave(tenant, has_assigned=has_assigned)

    def request(self, tenant: Tenant, digests: Mapping[Place, str] | None = None) -> Future[None]:
        """Like `enter`, but return a future instead of waiting."""
        turn: Future[None] = Future()
        turn.set_running_or_notify_cancel()  # Only `give_up` ends the wait.
        with self._lock:
            tenant.digests.update(digests or ())
            self._waiting.append((tenant, turn))
            self._admit()
        return turn

    def leave(self, tenant: Tenant, *, has_assigned: bool = False) -> None:
        """Undo `enter`.

        Args:
            has_assigned: Whether places in modules may have new values.
        """
        with self._lock:
            if has_assigned:
                tenant.saved = modules.save(tenant.digests)
            tenant.active -= 1
            if not tenant.active:
                self._active.discard(tenant)
            self._admit()

    def remove(self, tenant: Tenant) -> None:
        """Undo the changes of a program that has ended, unless others need them."""
        with self._lock:
            self._active.discard(tenant)  # Its steps are cancelled, but one that waits in C code can go on for hours.
            if self._last is tenant and not self._active:
                self._last = None
                self._apply(Changes())
            self._admit()

    def _admit(self) -> None:
        """Admit those that disturb no active program, and none that has waited longer."""
        waiting, self._waiting = self._waiting, []
        for tenant, turn in waiting:
            if any(map(tenant.disturbs, (*self._active, *[other for other, _ in self._waiting]))):
                self._waiting.append((tenant, turn))
                continue
            if self.state is not None and not self._active:
                self.state.adopt()  # Plugins and other tasks of Dask may have changed the process.
            if tenant is not self._last:
                modules.put_back(tenant.saved)
            self._apply(tenant.changes)
            self._last = tenant
            self._active.add(tenant)
            tenant.active += 1
            turn.set_result(None)

    def _apply(self, changes: Changes) -> None:
        if self.state is None or changes == self._applied:
            return
        directory, path, variables, umask = self.state.location
        before = self._before
        directory, umask = before.directory or directory, umask if before.umask is None else before.umask
        path = [entry for entry in path if entry not in before.import_path]
        own: dict[bytes, bytes | None] = {**variables, **dict(before.environment)}
        added = tuple([entry for entry in changes.import_path if entry not in path])
        self._before = Changes(
            changes.directory and directory,
            added,
            tuple([(name, own.get(name)) for name, _ in changes.environment]),
            None if changes.umask is None else umask,
        )
        self._applied = changes
        environment = dict((*before.environment, *changes.environment))
        mask = umask if changes.umask is None else changes.umask
        self.state.relocate(changes.directory or directory, (*added, *path), environment, mask)


turns = Turns()
