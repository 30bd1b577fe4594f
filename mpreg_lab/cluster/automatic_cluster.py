"""The cluster that starts when a loop needs one, and that is kept for later loops."""

from __future__ import annotations

import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.client.blocking import checking_arguments
from mpreg_lab.client.loop.settings import LoopSettings, settings_in
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings import unfinished_imports
from mpreg_lab.step_context import is_in_step, release_slot
from mpreg_lab.support.frames import without_collections
from mpreg_lab.system import IN_BROWSER, after_fork
from mpreg_lab.system.machine import usable_processors

from .automatic_size import AutomaticSize, Machine, size_for
from .spec import MAX_NODES
from .templates import early_template, hurry_template

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions

    from .local import Launched, LocalCluster

_kept: dict[str, LocalCluster] = {}
"""The clusters that were started here, by name. They would stop if nothing referred to them."""
_starting = runtime.Lock()


def automatic_cluster(*, threads: bool = False, n_jobs: int | None = None, calls: int | None = 1) -> Launched:
    """Return the cluster that `parallel_map` would use. If there is none, it is started for so many calls at once."""
    return _cluster(ExitStack(), LoopSettings(n_jobs=n_jobs, threads=threads), None, calls)


def _has_processors() -> bool:
    return not IN_BROWSER and not is_in_step() and program.is_here  # On a node, they are in use already.


def executor_for(
    afterwards: ExitStack, options: dict[str, Any], function: object = None, calls: int | None = 1
) -> CallOptions:
    """Return the executor for a loop with these options and so many items. `afterwards` ends with the loop."""
    with checking_arguments():
        settings = settings_in(options)
    cluster = _cluster_with(function) if isinstance(function, str) else None
    return (cluster or _cluster(afterwards, settings, function, calls)).options(**options)


def _cluster_with(function: str) -> Launched | None:
    """Return the newest cluster on which a name is registered."""
    from .local import running_clusters

    having = [each for each in running_clusters() if not each._is_inherited and function in each._registry.placed]
    return having[-1] if having else None


def _cluster(afterwards: ExitStack, settings: LoopSettings, function: object, calls: int | None) -> Launched:
    """Return the cluster for a loop. `afterwards` ends with the loop."""
    if program.is_here:
        unfinished_imports.note()  # Also for the file of a job, which is executed without an import.
    else:
        unfinished_imports.warn_of_repetition()
    needs_processes = _has_processors() and not settings.threads
    with ExitStack() as starting:
        with release_slot():  # The step that is starting the cluster may need the turn of this one: see `seed=`.
            starting.enter_context(_starting)
        if needs_processes and callable(function):
            hurry_template([function])
        if needs_processes and "mpreg_lab.cluster.base_cluster" not in sys.modules:
            # No cluster can be running. The nodes import the package while this process does.
            starting.enter_context(early_template())
        with without_collections():  # They would take a fifth of the time of these imports.
            from .local import AUTOMATIC, AUTOMATIC_THREADS, LocalCluster, default_clusters

        running = default_clusters()
        if running and (settings.threads or running[-1].name != AUTOMATIC_THREADS):
            return running[-1]
        if needs_processes:
            machine = Machine.here(usable_processors())
            # A surplus is added when the loop begins, and its function is known to need it.
            nodes = min(size_for(machine, calls, settings.n_jobs).nodes, machine.full_size)
            # The slots and the memory of a node in a cluster of full size, because nodes can be added later.
            slots = max(1, machine.processors // MAX_NODES)
            limit_bytes = None if machine.memory_bytes is None else machine.memory_bytes // machine.full_size
            started = LocalCluster(nodes, name=AUTOMATIC, processes=True, slots=slots, memory_limit=limit_bytes)
            started._size = AutomaticSize(started, machine)
            started.submitter.fit_workflow = started._size.fit_workflow
        else:
            started = LocalCluster(1, name=AUTOMATIC_THREADS if settings.threads else AUTOMATIC)
        if running:
            # What earlier loops on threads have cached stays within reach.
            started._threads = running[-1]._threads
        _kept[started.name] = started
        if runtime.is_exiting():  # Nothing else would stop it, and save its runs.
            afterwards.callback(started.stop)
        return started


def _renew_lock() -> None:
    global _starting  # the thread that holds it may not exist in a fork
    _starting = runtime.Lock()


after_fork(_renew_lock)
