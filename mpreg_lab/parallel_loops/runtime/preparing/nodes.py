"""Gets the nodes for a loop ready in the background, while the notebook runs iterations.

This module imports the code of clusters only when it starts one, because most loops never need it.

`LoopNodes` serves one execution of a loop. They count as ready when they have imported its libraries. After `close`, no
cluster is launched, so later code of the user never sees one appear. A failure in the background is not reported here,
because sending the first batch meets it again.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.parallel_loops.policy import NodeState
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.support.frames import importing_much
from mpreg_lab.system.machine import usable_processors

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions
    from mpreg_lab.client.placement import Placements
    from mpreg_lab.cluster.automatic_size import AutomaticSize

POLL_S = 0.02
_NOT_IMPORTED = frozenset(("mpreg_lab", "IPython"))
"""The `open` and the `display` of a notebook belong to IPython, but a node needs little else of it."""
_MODULE_S = 0.005
"""What it takes to import a module of a framework, with its share of the libraries that these load."""
_SWITCH_S = 0.0002
_switching = runtime.Lock()
_switch_intervals_s: list[float] = []


@contextmanager
def sharing_the_interpreter() -> Iterator[None]:
    """Let our threads proceed beside a loop in pure Python. Each of their system calls would wait 5 ms for the GIL."""
    with _switching:
        _switch_intervals_s.append(sys.getswitchinterval())
        sys.setswitchinterval(_SWITCH_S)
    try:
        yield
    finally:
        with _switching:
            sys.setswitchinterval(_switch_intervals_s.pop())


def _size_of(cluster: object) -> AutomaticSize | None:
    return getattr(cluster, "_size", None)  # A Client has none.


class LoopNodes:
    """The nodes that one loop would use. `start` can be called from any thread. Call `close` in any case.

    Attributes:
        start_s: The time from `start` until they were ready.
        iterations: How many the loop has. None: that is unknown.
        most_copies: How many copies of the variables fit in memory. None: enough.
        callees, attributes: The placed functions that the loop calls, and the attributes that it names.
    """

    def __init__(self, options: CellOptions, globals_: dict[str, Any]) -> None:
        self._options = options
        self._globals = globals_
        self._libraries: set[str] = set()
        self._import_s = 0.0
        self._has_begun = False
        self._ready = runtime.Event()
        self._closed = runtime.Event()
        self._launching = runtime.Lock()
        self.start_s = 0.0
        self.iterations: int | None = None
        self.most_copies: int | None = None
        self.callees: set[str] = set()
        self.attributes: list[str] = []

    @cached_property
    def all_slots(self) -> int:
        """How many iterations they can run at once."""
        return self._options.slots(self._globals)

    @property
    def slots(self) -> int:
        """How many of these the memory allows."""
        return self.all_slots if self.most_copies is None else max(1, min(self.all_slots, self.most_copies))

    def allowed(self) -> list[str] | None:
        """Return the names of the nodes that may load the variables. None: all."""
        if self.slots == self.all_slots:
            return None
        members = self._options.running_cluster(self._globals).nodes
        slots_of_one = max(member.slots for member in members.values())
        return (self.suitable() or list(members))[: max(1, self.slots // slots_of_one)]

    @cached_property
    def are_on_this_machine(self) -> bool:
        """Whether they certainly share the processors and the memory of the notebook."""
        return self._options.is_on_this_machine(self._globals)

    @cached_property
    def processors(self) -> int:
        """How many processors they and the notebook have."""
        return usable_processors() if self.are_on_this_machine else usable_processors() + self.slots

    @property
    def are_prepared(self) -> bool:
        """Whether their start would need no imports, neither in this process nor in theirs."""
        if self._has_begun or "mpreg_lab.cluster.processes" not in sys.modules:
            return False
        from mpreg_lab.cluster.templates import is_template_ready

        return is_template_ready()

    @property
    def use_cache(self) -> bool:
        """Whether the flag or the cluster caches the iterations."""
        cluster = self._options.running_cluster(self._globals)
        return self._options.cache or (cluster is not None and cluster.submitter.caches)

    @property
    def placements(self) -> Placements | None:
        """The placed functions of the cluster. None: it has none."""
        return self._options.placements(self._globals)

    def note_callees(self, loop: ast.For, scope: Callable[[], Scope]) -> None:
        """Look for the placed functions that the body of a loop calls."""
        if (placements := self.placements) is not None:
            variables = scope().variables
            names = {name.id for line in loop.body for name in free_names(line)}
            self.attributes = [node.attr for node in ast.walk(loop) if isinstance(node, ast.Attribute)]
            self.callees = placements.reached([variables[name] for name in names if name in variables], self.attributes)

    def suitable(self) -> list[str]:
        """Return the nodes that can run these functions. Empty: there is no such function, or no such node."""
        placements = self.placements if self.callees else None
        return [] if placements is None else placements.nodes_for(self.callees)

    def need(self, libraries: Iterable[str]) -> None:
        """Note packages that they must import before they count as ready."""
        added = {*libraries} - sys.stdlib_module_names - _NOT_IMPORTED - self._libraries
        if not added:
            return
        from mpreg_lab.cluster.preloading import FRAMEWORKS, SAFE_TO_FORK

        self._libraries |= added
        if not self._libraries.isdisjoint(FRAMEWORKS):
            own = self._libraries.difference(SAFE_TO_FORK)
            self._import_s = _MODULE_S * sum(name.partition(".")[0] in own for name in list(sys.modules))

    @property
    def import_s(self) -> float:
        """See `RemainingCosts`."""
        return 0.0 if not self._import_s or self._has_begun or self.state is NodeState.READY else self._import_s

    @property
    def state(self) -> NodeState:
        """How far they are."""
        if self._has_begun:
            return NodeState.READY if self._ready.is_set() else NodeState.STARTING
        if self._options.runs_here(self._globals):
            return NodeState.READY
        cluster = self._options.running_cluster(self._globals)
        if cluster is None:
            return NodeState.ABSENT
        if (size := _size_of(cluster)) is not None and size.lacks_nodes(self.iterations, self._options.jobs):
            return NodeState.STARTING
        # Nodes that were started elsewhere import a library when a call needs it.
        imports = getattr(getattr(cluster, "_registry", None), "imports", None)
        if imports is None or imports.has(self._libraries):
            return NodeState.READY
        return NodeState.STARTING

    def start(self) -> None:
        """Begin to get them ready, unless that has begun."""
        state = self.state
        if self._has_begun or state is NodeState.READY:
            return
        self._has_begun = True
        began_s = runtime.monotonic()
        modules = self._modules()
        if state is NodeState.ABSENT:
            self._start_processes()
        runtime.Thread(target=self._get_ready, args=(modules, began_s), name="mpreg-starts-nodes", daemon=True).start()

    def _start_processes(self) -> None:
        """Let the processes of a new cluster import the libraries, while this one imports what it needs itself."""
        from mpreg_lab.cluster.templates import start_template

        start_template([*self._modules(), "mpreg_lab.parallel_loops.worker.work"])
        with importing_much():
            import mpreg_lab.cluster.local  # noqa: F401
            from mpreg_lab.transport import websocket

            websocket.load()

    def executor(self) -> CallOptions:
        """Return the executor for the batches. If there is no cluster, wait for the start of one."""
        if self.state is not NodeState.ABSENT:
            return self._options.executor(self._globals, self.iterations)
        began_s = runtime.monotonic()
        self._start_processes()
        executor = self._options.executor(self._globals, self.iterations)
        self.start_s = runtime.monotonic() - began_s
        return executor

    def wait(self, timeout_s: float) -> bool:
        """Return whether they are ready within this time after `start`."""
        return self.state is NodeState.READY or self._ready.wait(timeout_s)

    def _modules(self) -> list[str]:
        """Return the public modules of the libraries that the notebook has. Most packages import them on demand."""
        return sorted(name for name in list(sys.modules) if "._" not in name and self._is_needed(name))

    def _is_needed(self, module: str) -> bool:
        return module.partition(".")[0] in self._libraries

    def _get_ready(self, modules: list[str], began_s: float) -> None:
        from mpreg_lab.cluster.templates import is_template_importing

        # If this fails, so does sending the first batch, which reports it.
        with suppress(Exception):
            while is_template_importing() and self._options.running_cluster(self._globals) is None:
                if self._closed.wait(POLL_S):
                    return
            with self._launching, sharing_the_interpreter():
                if self._closed.is_set():
                    return
                self._options.executor(self._globals, self.iterations)
            cluster = self._options.running_cluster(self._globals)
            if (size := _size_of(cluster)) is not None:
                with sharing_the_interpreter():
                    size.prepare(self.iterations, self._options.jobs)
            if modules:
                cluster._loop.call(cluster._registry.import_modules(modules))
        self.start_s = runtime.monotonic() - began_s
        self._ready.set()

    def close(self) -> None:
        """Launch no cluster any more. Imports that have begun go on, for the next loop."""
        self._closed.set()
        with self._launching:  # Later code of the user must not see a cluster appear.
            pass
