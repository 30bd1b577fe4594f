"""`threads=True`: a node in the caller's process, for calls that wait instead of computing.

The node is no member of its cluster, so no other step can be placed on it, and nothing is pickled for it.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING

from mpreg_lab import runtime
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.loop.settings import MOST_THREADS
from mpreg_lab.client.sync import Client
from mpreg_lab.step_context import release_slot
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.types import ClusterId, FunctionName, NodeName

from .inprocess import InProcessLauncher
from .launcher import EntryDialer, ListenConfig, all_done, cluster_token
from .sending.functions import FunctionRegistry
from .sending.guest_functions import GuestFunctions
from .sending.sent_functions import Registration
from .sending.versions import functions_of_program
from .spec import NodeSpec

if TYPE_CHECKING:
    from mpreg_lab.client.calls.starter import Starter
    from mpreg_lab.node.node import Node
    from mpreg_lab.store import Store

NODE = NodeName("threads")
_THREADS_END_S = 0.5


class LoopThreads:
    """The node for the calls of a cluster that have `threads=True`. It starts with the first of them.

    All loops share it, so that they share their rates and cached results. It has a slot for each thread that a loop may
    ask for. Threads exist only while calls need them, and `n_jobs` limits those.

    Attributes:
        client: Its client. None: it is not running.
    """

    def __init__(self, store: Store | None) -> None:
        self.client: Client | None = None
        self._store = store
        self._default_cache: tuple[str, int] | None = None
        self._node: Node | None = None
        self._borrowed: set[FunctionName] = set()
        self._lock = runtime.Lock()
        self._cleanup = ExitStack()

    def submitter_for(self, cluster: Starter) -> Starter:
        """Return what submits calls to the threads. They appear as calls and runs of this cluster."""
        with release_slot(), self._lock:
            return self._acting_for(cluster).submitter

    def client_for(self, cluster: Starter, registry: FunctionRegistry | GuestFunctions) -> Client:
        """Like `submitter_for`, for workflows. They call functions by name, so the node gets those of the cluster."""
        with release_slot(), self._lock:
            client = self._acting_for(cluster)
            own = client.submitter.aio._functions
            assert isinstance(own, FunctionRegistry)
            loop = client.submitter.loop
            names = tuple(registry.placed)
            # The node finds the functions of the notebook by itself, and follows their new definitions.
            of_program = functions_of_program(names)
            wanted = {name for name in names if registry.latest(name) is not of_program.get(name)}
            for name in self._borrowed - wanted:
                loop.call(own.remove(name))
            for name in wanted:
                function = registry.latest(name)
                if function is not None and own.latest(name) is not function:
                    loop.call(own.place(name, Registration(function, frozenset(), None)))
            self._borrowed = wanted
            return client

    def use_default_store(self, cache: tuple[str, int]) -> None:
        """Cache results in the default store. See `NodeSpec.cache`."""
        with release_slot(), self._lock:
            self._default_cache = cache
            if self._node is not None:
                self._node.use_default_store(cache)

    def _acting_for(self, cluster: Starter) -> Client:
        if self.client is None:
            self.client = self._start(share_values=cluster.aio._share_values)
        self.client.submitter.act_for(cluster)
        return self.client

    def stop(self) -> None:
        """Stop the node if it is running. Its calls are cancelled."""
        with self._lock:
            self.client = self._node = None
            cleanup = self._cleanup.pop_all()
        cleanup.close()

    def _start(self, *, share_values: bool) -> Client:
        folder = None
        cache = None
        if self._store is not None:
            folder = str(self._store.folder)
            cache = str(self._store.cache.folder), self._store.max_bytes
        spec = NodeSpec(NODE, slots=MOST_THREADS, share_values=share_values, cache=cache, store=folder)
        cluster_id = ClusterId(f"{NODE}-{runtime.token_hex(4)}")
        launcher = InProcessLauncher(cluster_id, listen=ListenConfig(cluster_token()), transport="memory")
        # Like a worker thread, it starts when it is needed and ends with the cluster, so it is no leak of a test.
        loop = LoopThread("mpreg-worker-loop")
        with ExitStack() as cleanup:
            cleanup.callback(_stop, launcher, loop)
            client = Client.on(loop, loop.call(_launch(spec, launcher, loop)))
            self._cleanup = cleanup.pop_all()
        (self._node,) = launcher.nodes_here
        if self._default_cache is not None:
            self._node.use_default_store(self._default_cache)
        return client


async def _launch(spec: NodeSpec, launcher: InProcessLauncher, loop: LoopThread) -> AsyncClient:
    handle = await launcher.start(spec)
    launcher.handles[spec.name] = handle
    await handle._listener.close()  # No other program has a use for this node.
    await launcher.introduce()
    entry = EntryDialer(launcher)
    return AsyncClient.over(
        await entry.dial(),
        entry,
        share_values=spec.share_values,
        workers=launcher.workers,
        functions=FunctionRegistry(launcher, loop, by_code=False),
    )


def _stop(launcher: InProcessLauncher, loop: LoopThread) -> None:
    if loop.here:
        # The last call has released the cluster on the loop, which cannot wait for its own end.
        runtime.Thread(target=_stop, args=(launcher, loop), daemon=True).start()
    elif loop.alive and not sys.is_finalizing():
        loop.call(all_done(handle.stop() for handle in launcher.handles.values()))
        loop.stop()
        launcher.workers.join(_THREADS_END_S)
