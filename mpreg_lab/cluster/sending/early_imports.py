"""Lets node processes import the libraries of steps with a timeout before these steps begin.

A node imports a library when it loads the first argument that needs it. That can take seconds, and the notebook has
done it long before. The first item on each node, and again after each restart, would spend its time limit on it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from mpreg_lab.cluster.launcher import Handle, Launcher
from mpreg_lab.errors import MpregError
from mpreg_lab.node.execution.loading import Imports
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step


class EarlyImports:
    """The libraries that all nodes of a cluster have been told to import."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._libraries: frozenset[str] = frozenset()
        self._everywhere: frozenset[str] = frozenset()
        """Those of them that no paused node has missed."""
        self._imported: frozenset[str] = frozenset()
        """The packages of `load`."""
        self.loading = asyncio.Lock()
        """Steps wait for this: two threads that import one library can see each other's unfinished modules."""

    def has(self, libraries: Collection[str]) -> bool:
        """Whether `load` has imported these packages."""
        return self._imported.issuperset(libraries) and not self.loading.locked()

    async def load(self, modules: Sequence[str]) -> None:
        """Let the present nodes import modules, for a loop that runs in the notebook until they have."""
        async with self.loading:
            awake = [handle for handle in self._launcher.alive if not handle.paused]
            await self._launcher.on_each({handle: _import_on(handle, modules) for handle in awake})
            self._imported |= {name.partition(".")[0] for name in modules}

    def missing(self, steps: Sequence[Step]) -> set[str]:
        """Return the further libraries that these steps need."""
        timed = [step for step in steps if step.timeout_s is not None]
        if not timed:
            return set()
        arguments: dict[int, Any] = {
            id(value): value for step in timed for value in (*step.args, *step.kwargs.values())
        }
        found = only_references(list(arguments.values()))
        libraries = Parts(only_references).follow(*found.references).libraries | found.libraries
        return libraries - self._everywhere - sys.stdlib_module_names - {"mpreg_lab"}

    async def update(self, steps: Sequence[Step]) -> None:
        """Let the nodes import what these steps need."""
        if libraries := self.missing(steps):
            alive = self._launcher.alive
            awake = [handle for handle in alive if not handle.paused]
            self._libraries |= libraries  # First, for nodes that start meanwhile.
            await self._launcher.on_each({handle: _import_on(handle, libraries) for handle in awake})
            if len(awake) == len(alive):
                self._everywhere |= libraries

    async def prepare(self, handle: Handle) -> None:
        """Let a new node import what the others have."""
        if self._libraries:
            await _import_on(handle, self._libraries)


async def _import_on(handle: Handle, libraries: Collection[str]) -> None:
    with suppress(MpregError):  # The steps that need a library report why it cannot be imported.
        await handle.load(Payload(Imports(sorted(libraries))))
