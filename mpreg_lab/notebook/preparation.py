"""Prepares the first cluster of a notebook, from `%load_ext` until a cluster runs that cannot grow.

A start is mostly imports. Those of the nodes happen in a template process: see `cluster/templates.py`. Those of the
kernel happen while it waits for the next cell. They stay on its main thread, because two threads that import can
deadlock, and they come in small portions, so that a cell which arrives meanwhile hardly waits.
"""

from __future__ import annotations

import asyncio
import importlib
import os
import re
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

from mpreg_lab.support.frames import importing_much
from mpreg_lab.system import IN_BROWSER

from . import settings

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

SWITCH = "MPREG_PREPARE"
_TEMPLATES = "mpreg_lab.cluster.templates"
_FOR_NODES = ("mpreg_lab.parallel_loops.worker.work",)
_FOR_KERNEL = (
    *("mpreg_lab.workflow.plan", "mpreg_lab.protocol.messages", "mpreg_lab.values.payload"),
    *("mpreg_lab.engine.calling.invoke", "mpreg_lab.client.runs.run", "mpreg_lab.client.sync", "mpreg_lab.node.node"),
    *("mpreg_lab.cluster.local", "mpreg_lab.cluster.processes", "websockets.asyncio.client"),
    *("websockets.asyncio.server", "mpreg_lab.cells.workflows.notation", "mpreg_lab.parallel_loops.runtime.loop"),
    "mpreg_lab.notebook.magics.dispatch",
    *("mpreg_lab.notebook.kernel.waiting", "mpreg_lab.notebook.rebinding", "mpreg_lab.view.reports.text", "ipywidgets"),
    *("anywidget", "mpreg_lab.notebook.widgets.run_view"),
)
"""The portions: each module follows those that it needs."""
_IDLE_S = 0.1
"""A kernel that has had no cell for so long is not running all cells of a notebook."""
_BETWEEN_S = 0.005
"""The time in which the kernel can receive a cell between two portions."""


class Preparation:
    """The hooks that do this for one shell."""

    def __init__(self, shell: InteractiveShell) -> None:
        self._shell = shell
        self._modules = list(_FOR_KERNEL)
        self._next_import: asyncio.TimerHandle | None = None
        self._has_template = False

    def install(self, undo: ExitStack) -> None:
        if IN_BROWSER:
            return
        if _switch() not in ("on", "off"):
            sys.stderr.write(f"{SWITCH} must be on or off, not {os.environ[SWITCH]!r}. It counts as off.\n")
        for event, hook in (("pre_run_cell", self._pause), ("post_run_cell", self._after)):
            self._shell.events.register(event, hook)
            undo.callback(self._shell.events.unregister, event, hook)
        undo.callback(self._end)
        self._update_template()

    def _after(self, _: object = None) -> None:
        self._pause()
        self._update_template()
        if self._modules and _is_on() and hasattr(self._shell, "kernel"):
            with suppress(RuntimeError):  # This kernel runs cells outside of an event loop.
                self._next_import = asyncio.get_running_loop().call_later(_IDLE_S, self._import_portion)

    def _update_template(self) -> None:
        if not _is_on():
            self._end()
            return
        cluster = _newest_cluster()
        if cluster is None or (cluster._size is not None and cluster._size.can_grow):
            from mpreg_lab.cluster.templates import follow_imports

            self._has_template = True
            follow_imports(_FOR_NODES, "" if cluster is None else cluster._hash_seed)

    def _import_portion(self) -> None:
        with suppress(Exception), importing_much():  # The cell that needs the module reports the error.
            importlib.import_module(self._modules.pop(0))
        if self._modules:
            self._next_import = asyncio.get_running_loop().call_later(_BETWEEN_S, self._import_portion)

    def _pause(self, _: object = None) -> None:
        if self._next_import is not None:
            self._next_import.cancel()

    def _end(self) -> None:
        self._pause()
        if self._has_template:
            self._has_template = False
            sys.modules[_TEMPLATES].discard_template()


def hurry(cell: str, variables: Mapping[str, Any]) -> None:
    """Say that a cell is about to need nodes."""
    if (templates := sys.modules.get(_TEMPLATES)) is not None and templates.is_template_importing():
        words = set(re.findall(r"\w+", cell))
        templates.hurry_template(variables.get(word, sys.modules.get(word)) for word in words)


def _switch() -> str:
    return os.environ.get(SWITCH, "").strip().lower() or "on"


def _is_on() -> bool:
    return _switch() == "on" and settings.current.prepare == "on"


def _newest_cluster() -> Any:
    default_clusters = getattr(sys.modules.get("mpreg_lab.cluster.local"), "default_clusters", None)
    running = () if default_clusters is None else default_clusters()
    return running[-1] if running else None
