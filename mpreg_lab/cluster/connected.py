"""ConnectedCluster: a cluster that runs elsewhere, in the role of one that this program has started."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from typing import Any, NoReturn

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.errors import ClusterError, ClusterStoppedError, FunctionError, MpregError
from mpreg_lab.node.functions import describe
from mpreg_lab.protocol.messages import Member, is_mpreg_server
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import FunctionName, Resource, Secret, StepName
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.workflow.model import SENT_FUNCTION, Step, Workflow
from mpreg_lab.workflow.steps.names import normal_name
from mpreg_lab.workflow.steps.resources import GivenResources, covers

from .base_cluster import BaseCluster
from .empty_copies import empty_copy_of
from .loop_threads import LoopThreads
from .sending.guest_functions import GuestFunctions

_DESCRIBED_S = 2.0
"""If busy nodes take longer to describe a result, it is fetched."""


class ConnectedCluster(BaseCluster):
    """A cluster that another program has started. `%mpreg connect` makes one, and `stop` only disconnects it.

    Args:
        url, token, tls: See Client.
        name: An earlier connection of this name is closed, if this one succeeds.
        gateway: A cluster of this process at that address, which leads to MPREG servers. It is stopped with this one.
        call_directly: Starts a call of such a server without a run, if it can. It is told whether the caller waits.

    Raises:
        ConnectError: If the node does not answer, or the token is wrong.
    """

    _registry: GuestFunctions
    _is_connection = True

    def __init__(
        self,
        url: str,
        *,
        name: str,
        token: Secret | None = None,
        tls: TlsLike | None = None,
        gateway: BaseCluster | None = None,
        call_directly: Callable[[Step, bool], SingleCall | None] | None = None,
    ) -> None:
        self._registry = GuestFunctions()
        self._aio = AsyncClient(url, token=token, tls=tls)
        self._aio._address.may_move = True
        self._aio._functions = self._registry
        self._aio._placements = self._registry.placements
        self._gateway = gateway
        self._aio._call_directly = call_directly
        with ExitStack() as cleanup:
            loop = LoopThread(f"mpreg-{name}")
            cleanup.callback(loop.stop)
            cleanup.callback(lambda: loop.call(self._aio.close()))
            described = loop.call(self._aio.describe())
            super().__init__(name, cluster_id=described.cluster_id, loop=loop)
            cleanup.pop_all()
        self._token = None  # `token` is for the program that has started the cluster.
        self._members = described.members
        self._client = Client.on(loop, self._aio)
        self._finalizer = weakref.finalize(self, _disconnect, self._client, self._threads, gateway)
        self._serve(cache=False)

    @property
    def nodes(self) -> dict[str, Member]:
        """The nodes by name. Their functions include those that this program has registered for its own steps."""
        self._check_running()
        if not self._loop.here:
            self._members = self._client.members()
            self._registry.resources = {member.name: member.resources for member in self._members}
        return self._with_own_functions()

    @property
    def url(self) -> str:
        """The address of the entry node."""
        self._check_not_stopped()
        return self._aio._address.url

    @property
    def has_token(self) -> bool:
        """Whether the nodes accept functions from this program."""
        peer = self._aio._session.peer
        return peer is not None and peer.connection.trusted

    @property
    def _is_far(self) -> bool:
        return self._gateway is None

    def _empty_copies(self, run: Run, steps: Sequence[StepName]) -> list[Any] | None:
        """Return the `empty_copy` of each result. None: one has none, or nothing is gained by leaving them there."""
        if not self._is_far or not self.running or not self.has_run(run):
            return None
        if all(step in run._arrived.payloads for step in steps):
            return None
        copies = self._described(empty_copy_of, run, steps)
        return None if copies is None or any(copy is None for copy in copies) else copies

    def _result_bytes(self, run: Run, steps: Sequence[StepName]) -> list[int]:
        return self._described(estimated_bytes, run, steps) or super()._result_bytes(run, steps)

    def _described(self, describe: Callable[[Any], object], run: Run, steps: Sequence[StepName]) -> list[Any] | None:
        """Call a function with each of some results, on the nodes. None: that has failed."""
        with suppress(MpregError):  # Reading the results reports a loss. Nodes may also refuse functions.
            calls = [Step(f"result {n}", SENT_FUNCTION, (describe, run.ref(step))) for n, step in enumerate(steps)]
            asked = self.submitter.run_aside(Workflow(calls), _DESCRIBED_S, "a cell")
            return [asked[call.name] for call in calls] if asked.exception is None else None
        return None

    @hide_internal_frames
    def status(self) -> ClusterStatus:
        """Return the state of the nodes. Faults that their own program has injected are not known here."""
        if not self.running:
            return _as_guest(self.name, ClusterStatus("", "", running=False))
        return _as_guest(self.name, (self._gateway or self._client).status())

    @hide_internal_frames
    def watch(self, listener: Callable[[ClusterStatus], object]) -> Callable[[], None]:
        """Call a function with the current status, and again after each change. See `LocalCluster.watch`."""
        self._check_running()
        name = self.name  # The listener must not keep this object alive.
        return (self._gateway or self._client).watch(lambda status: listener(_as_guest(name, status)))

    @hide_internal_frames
    def unregister(self, name: str) -> None:
        """Remove a function that this program has registered.

        Raises:
            ClusterError: If it is one of the cluster.
        """
        if normal_name(name) not in self._registry.placed:
            self._refuse(f"remove its function {name!r}")
        super().unregister(name)

    # --- what only the program that has started the cluster can do ---

    def add(self, name: str, resources: GivenResources = (), *, slots: int | None = None) -> NoReturn:
        """Raise ClusterError, which names the command that adds a node."""
        if self._gateway is not None:
            self._refuse("add a node")
        self._refuse("add a node", f". Or in a terminal: mpreg-lab node --join {self.url} --name {name}")

    def scale(self, nodes: int) -> NoReturn:
        """Raise ClusterError."""
        self._refuse("change the number of its nodes")

    def stop_node(self, name: str, *, timeout: float | None = None) -> NoReturn:
        """Raise ClusterError."""
        self._refuse(f"stop {name!r}")

    def kill(self, name: str) -> NoReturn:
        """Raise ClusterError."""
        self._refuse(f"kill {name!r}")

    def restart(self, name: str) -> NoReturn:
        """Raise ClusterError."""
        self._refuse(f"restart {name!r}")

    def pause(self, name: str) -> NoReturn:
        """Raise ClusterError."""
        self._refuse(f"pause {name!r}")

    def resume(self, name: str) -> NoReturn:
        """Raise ClusterError."""
        self._refuse(f"resume {name!r}")

    def log(self, name: str) -> NoReturn:
        """Raise ClusterError."""
        self._refuse(f"read the log of {name!r}")

    @property
    def faults(self) -> NoReturn:
        """Raises ClusterError."""
        self._refuse("inject faults")

    @property
    def other_runs(self) -> NoReturn:
        """Raises ClusterError."""
        self._refuse("list the runs of other programs")

    def _refuse(self, action: str, alternative: str = "") -> NoReturn:
        raise ClusterError(
            f"the cluster {self.name!r} was started elsewhere, and this notebook is only connected to it. "
            f"To {action}, use the notebook or terminal that has started it{alternative}"
        )

    # --- helpers ---

    @property
    def _max_workers(self) -> int:
        return sum(member.slots for member in self._members if not is_mpreg_server(member.name)) or 1

    def _with_own_functions(self) -> dict[str, Member]:
        placed = self._registry.placed
        infos = {name: describe(each.function, name, each.resources) for name, each in placed.items()}
        nodes = {}
        # The order in which the entry node has heard of the others depends on timing.
        for member in sorted(self._members, key=lambda member: member.name):
            theirs = [info for info in member.functions if info.name not in placed]
            own = [infos[name] for name, each in placed.items() if _can_take(member, each.resources)]
            nodes[str(member.name)] = replace(member, functions=(*theirs, *own))
        return nodes

    def _check_placement(self, function: FunctionName, held: frozenset[Resource], only: frozenset[str] | None) -> None:
        nodes = self.nodes
        if only is not None:
            raise FunctionError(
                f"on a connected cluster, {function!r} can only be tied to resources. "
                f"To choose a node, add | node({min(only, default='')!r}) to its step"
            )
        if not any(_can_take(member, held) for member in nodes.values()):
            having = "; ".join(f"{name}: {', '.join(member.resources) or 'none'}" for name, member in nodes.items())
            mpreg = ". MPREG servers take no functions" if any(map(is_mpreg_server, nodes)) else ""
            raise FunctionError(f"no node can take function {function!r}. They hold: {having}{mpreg}")

    def _check_not_stopped(self) -> None:
        if not self.running:
            raise ClusterStoppedError(f"cluster {self.name!r} was disconnected. Connect again with %mpreg connect")

    def _displayed(self) -> tuple[Sequence[Member] | None, Collection[str]]:
        if not self.running:
            return None, ()
        with suppress(MpregError):
            if not self._loop.here:  # Unlike `nodes`, this does not wait for a link that is down.
                self._members = self._loop.call(self._aio.describe()).members
            return tuple(self._with_own_functions().values()), ()
        return (), ()


def _can_take(member: Member, held: frozenset[Resource]) -> bool:
    return not is_mpreg_server(member.name) and covers(member.resources, held)


def _as_guest(name: str, status: ClusterStatus) -> ClusterStatus:
    return replace(status, name=name, kind="ConnectedCluster", can_change=False, can_pause=False, can_fault=False)


def _disconnect(client: Client, threads: LoopThreads, gateway: BaseCluster | None) -> None:
    loop = client.submitter.loop
    if loop.here:
        # The last reference was released on the loop, which cannot wait for its own end.
        runtime.Thread(target=_disconnect, args=(client, threads, gateway), daemon=True).start()
    elif loop.alive and not sys.is_finalizing():
        threads.stop()
        client.close()
        loop.stop()
        if gateway is not None:
            gateway.stop()
