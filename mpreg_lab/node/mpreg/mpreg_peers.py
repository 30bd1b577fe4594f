"""Calls to nodes of MPREG itself, and the exchange of functions with those of July 2025.

Servers since January 2026 use another protocol, and are connected by `mpreg_servers`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.errors import (
    ClusterError,
    ConnectError,
    MpregError,
    StepTimeoutError,
    UnknownFunctionError,
)
from mpreg_lab.node.background import Background
from mpreg_lab.node.execution.calls import NodeCalls, Report
from mpreg_lab.node.execution.jobs import Job
from mpreg_lab.node.peers.cluster_peers import ClusterPeers
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import (
    Calls,
    CancelCalls,
    FunctionInfo,
    Member,
    Message,
    RunDone,
    Submit,
)
from mpreg_lab.protocol.mpreg import (
    OTHER_CLUSTER,
    AboutNode,
    ClusterQuery,
    FromNode,
    Goodbye,
    Gossip,
    Hello,
    InternalAnswer,
    InternalRpc,
    PeerInfo,
    Response,
    error_in,
    failed,
    plain,
)
from mpreg_lab.protocol.mpreg_2026 import cluster_answer
from mpreg_lab.transport.base import OPEN_TIMEOUT_S
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClusterId, FunctionName, NodeName, Resource, RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.steps.resources import names_in

from .call_connections import LONGEST_PAUSE_S, PAUSE_S
from .direct_calls import DirectCalls
from .mpreg_calls import CallNode, MpregCalls
from .mpreg_servers import MOST, TRIES, MpregServer, MpregServers, OnSent
from .server_connection import Address, unique

SIGHTINGS_S = 10.0
"""The interval between reports about the known nodes. MPREG nodes remove a node after 30 s without a report."""
MEET_S = 5.0
_SCHEMES = ("ws://", "wss://")


class MpregPeers:
    """The MPREG nodes that one node knows. Must be used on the loop of the node. Implements Workers.

    Args:
        begin_run: See `ClientRuns.begin`.
        lost: Called with the name of a member that is no longer available.
    """

    def __init__(
        self,
        cluster_id: ClusterId,
        peers: ClusterPeers,
        calls: NodeCalls,
        servers: MpregServers | None,
        *,
        router: Router,
        background: Background,
        begin_run: Callable[[Peer, Submit, Callable[[Message], None]], None],
        lost: Callable[[NodeName], None],
    ) -> None:
        self._cluster_id = cluster_id
        self._peers = peers
        self._calls = calls
        self._router = router
        self._background = background
        self._begin_run = begin_run
        self._lost = lost
        self._known: dict[str, MpregNode] = {}
        self._available: dict[NodeName, MpregCalls] = {}
        self.direct = DirectCalls(router, self._available)
        self._servers = servers
        if servers is not None:
            servers.add_node(self)

    def __contains__(self, name: object) -> bool:
        return name in self._available

    @property
    def members(self) -> tuple[Member, ...]:
        """The available MPREG nodes. Those of July 2025 have one member for each set of resources."""
        return tuple(calling.member for _, calling in sorted(self._available.items()))

    # --- messages from MPREG nodes ---

    def take(self, peer: Peer, message: FromNode) -> None:
        """Handle a message. Every request receives a reply."""
        match message:
            case AboutNode(Hello() as hello):
                self._on_hello(peer, message.u, hello)
            case AboutNode(Goodbye()):
                for known in [known for known in self._known.values() if peer in known.greeters]:
                    self._forget(known)
                peer.post(Response("GONE", None, message.u))
            case AboutNode():
                peer.post(Response("STATUS", None, message.u))
            case InternalRpc():
                self._on_call(peer, message)
            case Gossip():
                self._on_gossip(message)
            case ClusterQuery(command):
                members = self._peers.own_members + self.members
                answer = cluster_answer(command, self._cluster_id, self._peers.itself.url, members)
                peer.post(Response({command.name: answer}, None, message.u))
            case Response():
                self._on_response(peer, message)

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection."""
        for known in list(self._known.values()):
            known.greeters.discard(peer)
            if known.link is peer:
                self._make_unavailable(known)
            if known.link is None and not known.greeters:
                # The node has ended. When it restarts, it reports its functions again.
                known.offers.clear()
                known.offering.clear()

    def _on_hello(self, peer: Peer, u: str, hello: Hello) -> None:
        if hello.cluster_id != self._cluster_id:
            peer.post(Response(None, OTHER_CLUSTER, u))
            self._background.spawn(peer.close())
            return
        # Without an address, the node cannot be given calls: requests are only sent over connections that this side
        # opened.
        if hello.advertised_urls and (known := self._sender_of(hello.advertised_urls[0])) is not None:
            known.greeters.add(peer)
            resources = tuple(sorted(set(hello.locs)))
            known.offers.setdefault(resources, {}).update(dict.fromkeys(hello.funs))
            known.offering.set()
            if known.link is not None:
                self._make_available(known, (resources,))
        peer.post(Response("ADDED", None, u))

    def _sender_of(self, reported: str) -> MpregNode | None:
        """Return the node that reports an address as its own. None: it must not be called."""
        if self._is_ours(reported):
            return None
        known = next((known for known in self._known.values() if known.reported == reported), None)
        if known is None and reported not in self._known:
            # Behind a proxy or tunnel, the node that the user has named answers under another address.
            known = next((known for known in self._known.values() if known.is_expected and known.link), None)
        if known is None and self._may_dial(reported):
            known = self._add_node(reported)
        if known is not None:
            known.reported, known.is_expected = reported, False
        return known

    def _may_dial(self, url: str) -> bool:
        """Whether to connect to an address that a node has reported. After wss://, none gets calls over ws://."""
        is_encrypted = any(known.is_given and known.address.is_encrypted for known in self._known.values())
        return url in self._known or not (is_encrypted and url.startswith("ws://"))

    def _on_gossip(self, message: Gossip) -> None:
        if message.cluster_id == self._cluster_id:
            for node in message.peers:
                wanted = node.cluster_id == message.cluster_id and node.url.startswith(_SCHEMES)
                is_new = not self._is_ours(node.url) and all(node.url != each.reported for each in self._known.values())
                if wanted and is_new and self._may_dial(node.url) and len(self._known) < MOST:
                    self._add_node(node.url)

    def _on_response(self, link: Peer, message: Response) -> None:
        for known in [known for known in self._known.values() if known.link is link]:
            known.answered = True
            error = message.error
            if error is not None and error.code == OTHER_CLUSTER.code:
                why = f"the node at {known.url} does not belong to {self._cluster_id!r}"
                self._forget(known, ClusterError(why))
            elif known.met.done():
                continue
            elif error is None:
                known.met.set_result(None)
            else:
                why = f"the node at {known.url} rejected the connection: {error.code} {error.message}"
                self._forget(known, ClusterError(why))

    def _on_call(self, peer: Peer, call: InternalRpc) -> None:
        def send(message: Message) -> None:
            if isinstance(message, RunDone):
                _answer(peer, call, message)

        having = [m.name for m in self._peers.own_members if any(info.name == call.command for info in m.functions)]
        if not having:
            # Never forwarded to another MPREG node, because two nodes could forward it to each other forever.
            error = UnknownFunctionError(f"no node of mpreg_lab has a function {call.command!r}")
            peer.post(InternalAnswer(failed(call.command, error), call.u))
            return
        here = self._peers.itself.name
        step = Step(call.command, call.command, node=here if here in having else having[0])
        arguments = Payload((tuple(call.args), call.kwargs))
        run = RunId(f"foreign-{unique()}")
        self._begin_run(peer, Submit(run, Workflow((step,)), ((),), (arguments,)), send)

    # --- messages to MPREG nodes ---

    async def meet(self, url: str) -> None:
        """Connect to the MPREG node at an address, and to the nodes that it knows. Wait until it offers functions.

        Raises:
            ConnectError: If no node replies, or it does not connect to this one.
            ClusterError: If the node belongs to another cluster, or is already in this one.
        """
        if self._is_ours(url):
            raise ClusterError(f"the node at {url} is already in this cluster")
        known = self._add_node(url)
        known.is_given, known.is_expected = True, not known.reported
        try:
            async with asyncio.timeout(MEET_S):
                await asyncio.shield(known.met)
                await known.offering.wait()
        except TimeoutError:
            if known.met.done():
                raise ConnectError(
                    f"the MPREG node at {url} has not offered its functions within {MEET_S:g} s. For that, it "
                    f"must connect to {self._peers.itself.url}, which a node on another machine may be unable to. Or "
                    "it is trying to reach a cluster that has left, which takes 31 s per node, and they appear then"
                ) from None
            self._forget(known)
            raise ConnectError(f"cannot connect to {url}: no answer in {MEET_S:g} s") from None

    def changed(self) -> None:
        """Report the current functions and nodes to all MPREG nodes."""
        for known in self._known.values():
            if known.link is not None:
                self._report_functions(known, known.link)
                known.news.set()

    async def stop(self) -> None:
        """Say goodbye and close the connections that this side opened."""
        links = [known.link for known in self._known.values() if known.link is not None]
        for link in links:
            link.post(AboutNode(Goodbye(), unique()))
        self.kill()
        await asyncio.gather(*(link.close() for link in links), return_exceptions=True)

    def kill(self) -> None:
        """Cancel all calls and all attempts to connect."""
        self.direct.stop()
        if self._servers is not None:
            self._servers.remove_node(self)
        for calling in self._available.values():
            calling.executor.stop()
        for known in self._known.values():
            if known.keeper is not None:
                known.keeper.cancel()
        self._known.clear()
        self._available.clear()

    # --- calls to MPREG nodes ---

    def send_calls(self, node: NodeName, message: Calls, report: Report) -> None:
        """Execute calls on an MPREG node. Their inputs and results are on this node."""
        to, values = self._available[node], self._calls.values.update(message)
        to.reports[message.run] = report
        jobs = [Job(message.run, chain.calls, values, pack=False) for chain in message.chains]
        self._calls.submit(message, jobs, to.executor)

    def cancel_calls(self, node: NodeName, message: CancelCalls) -> None:
        """Discard the results of these calls. An MPREG node cannot cancel them."""
        self._available[node].executor.cancel(message.run, frozenset(message.keys))

    async def await_end(self, node: NodeName, run: RunId, key: int) -> bool:
        """Return False, because an MPREG node does not say which calls it is executing."""
        return False

    async def fetch(
        self, node: NodeName, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None
    ) -> Payload:
        """Return a result. This node has it, because MPREG nodes keep none."""
        return self._calls.held(run, step)

    def discard(self, run: RunId) -> None:
        """Discard the inputs and results of a run."""
        self._calls.forget(run)

    # --- for MpregServers ---

    def server_changed(self, server: MpregServer) -> None:
        """Called when a server is available, or its functions have changed."""
        self._add_member(server.member, server.call)

    def server_lost(self, server: MpregServer) -> None:
        """Called when a server is no longer available."""
        self._remove_member(server.member.name)

    def _add_member(self, member: Member, call: CallNode) -> None:
        if member.name not in self._available:
            self._available[member.name] = MpregCalls(member, call)
        self._available[member.name].member = member
        self._router.update(member)
        # Other nodes are preferred, because values lose their types when they are converted to JSON.
        self._router.doubt(member.name)
        self.direct.send_waiting()

    def _remove_member(self, name: NodeName) -> None:
        calling = self._available.pop(name, None)
        if calling is not None:
            calling.executor.stop()
            self._router.remove(name)
            self._lost(name)
            self.direct.send_waiting()

    # --- connections ---

    def _add_node(self, url: str) -> MpregNode:
        known = self._known.get(url)
        if known is None:
            if not url.startswith(_SCHEMES):
                raise ClusterError(f"the address of an MPREG node must begin with ws:// or wss://, not {url!r:.100}")
            if len(self._known) >= MOST:
                raise ClusterError(f"this node already knows {MOST} MPREG nodes, which is the limit")
            given = None if self._servers is None else self._servers.given.get(url)
            known = self._known[url] = MpregNode(given or Address(url))
            known.met.add_done_callback(_retrieve_exception)
            known.keeper = asyncio.ensure_future(self._keep(known))
        return known

    async def _keep(self, known: MpregNode) -> None:
        """Connect to a node and report the functions and nodes of this cluster. Reconnect if the connection is lost."""
        pause_s, tries = PAUSE_S, 0
        while tries < TRIES:
            try:
                connection = await known.address.connect(OPEN_TIMEOUT_S)
            except MpregError, OSError, ValueError:
                tries += 1
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
                continue
            tries = 0
            link = Peer(connection, _ignore, on_close=self.closed, on_foreign=self.take, dialled=True)
            try:
                await self._exchange_reports(known, link)
            finally:
                link.abort()
            if link.unreadable is not None and not known.met.done():
                reason = f"the server at {known.url} does not use the protocol of MPREG (July 2025): {link.unreadable}"
                self._forget(known, ConnectError(reason))
                return
            pause_s = PAUSE_S if known.answered else min(2 * pause_s, LONGEST_PAUSE_S)
            await asyncio.sleep(pause_s)
        self._forget(known)

    async def _exchange_reports(self, known: MpregNode, link: Peer) -> None:
        known.link, known.answered = link, False
        known.told.clear()
        self._report_functions(known, link)
        self._make_available(known, known.offers)
        self._notify_others(known)
        while not link.closed:
            known.news.clear()
            # Our other nodes would call it at the address that it reports.
            if not known.address.is_encrypted or known.reported.startswith("wss://"):
                link.post(self._gossip())
            try:
                async with asyncio.timeout(SIGHTINGS_S):
                    await known.news.wait()
            except TimeoutError:
                continue

    def _report_functions(self, known: MpregNode, link: Peer) -> None:
        """Report the functions that are new on this connection, with one message for each set of resources."""
        for functions, resources in offers_of(self._peers.itself):
            if (functions, resources) not in known.told:
                known.told.add((functions, resources))
                urls = (self._peers.itself.url,) if self._peers.itself.url else ()
                link.post(AboutNode(Hello(functions, resources, self._cluster_id, urls), unique()))

    def _gossip(self) -> Gossip:
        """Return a list of all live nodes."""
        ours = (member for member in self._peers.own_members if member.url)
        nodes = {each.url: (tuple(info.name for info in each.functions), _locs(each.resources)) for each in ours}
        live = [known for known in self._known.values() if known.link is not None and not known.is_expected]
        nodes |= {known.reported or known.url: known.summary for known in live}
        now_s, cluster_id = runtime.time(), self._cluster_id
        peers = (
            PeerInfo(url, functions, resources, now_s, cluster_id, (url,))
            for url, (functions, resources) in nodes.items()
        )
        return Gossip(tuple(peers), unique(), cluster_id)

    def _make_available(self, known: MpregNode, sets: Iterable[tuple[Resource, ...]]) -> None:
        assert known.link is not None
        for resources in sets:
            self._add_member(known.member(resources), partial(_call, known.link, asyncio.Semaphore(_SLOTS)))

    def _make_unavailable(self, known: MpregNode) -> None:
        known.link = None
        known.news.set()
        for resources in known.offers:
            self._remove_member(known.name(resources))

    def _notify_others(self, known: MpregNode) -> None:
        for other in self._known.values():
            if other is not known:
                other.news.set()

    def _forget(self, known: MpregNode, why: MpregError | None = None) -> None:
        if self._known.get(known.url) is known:
            del self._known[known.url]
        if not known.met.done():
            known.met.set_exception(why or ConnectError(f"cannot connect to {known.url}"))
        link = known.link
        self._make_unavailable(known)
        if link is not None:
            self._background.spawn(link.close())
        if known.keeper is not None and known.keeper is not asyncio.current_task():
            known.keeper.cancel()

    def _is_ours(self, url: str) -> bool:
        return any(member.url == url for member in self._peers.own_members)


def _answer(peer: Peer, call: InternalRpc, done: RunDone) -> None:
    errors = [done.refused] if done.refused is not None else [error.error for error in done.errors]
    try:
        if errors:
            answer = failed(call.command, errors[0].value())
        else:
            answer = plain(done.results[StepName(call.command)].value())
        peer.post(InternalAnswer(answer, call.u))
    except MpregError as exc:
        peer.post(InternalAnswer(failed(call.command, exc), call.u))


def _ignore(_: Peer, message: Message) -> None:
    """Ignore messages other than those of MPREG nodes."""


def _retrieve_exception(met: asyncio.Future[None]) -> None:
    """Retrieve the exception. Otherwise, asyncio logs it if no call of `meet` is waiting for the node."""
    if not met.cancelled():
        met.exception()


_SLOTS = 16
"""The number of simultaneous calls to an MPREG node, which does not report its capacity."""


class MpregNode:
    """An MPREG node."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.url = address.url
        self.reported = ""
        """The address that it has reported as its own. Empty: it has not offered functions yet."""
        self.is_given = False
        """Whether the user has named it."""
        self.is_expected = False
        """Whether the user has named it, and it has yet to report its address."""
        self.offers: dict[tuple[Resource, ...], dict[FunctionName, None]] = {}
        self.offering = asyncio.Event()
        """Set while there are `offers`."""
        self.greeters: set[Peer] = set()
        """Open connections on which the node has reported its functions."""
        self.link: Peer | None = None
        """The connection that this side opened."""
        self.answered = False
        """Whether the node has replied on that connection."""
        self.told: set[tuple[tuple[FunctionName, ...], tuple[Resource, ...]]] = set()
        """The functions and resources that this side has reported on that connection."""
        self.news = asyncio.Event()
        self.met: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.keeper: asyncio.Task[None] | None = None

    def member(self, resources: tuple[Resource, ...]) -> Member:
        """Return the member that represents the node for one set of resources."""
        infos = tuple(FunctionInfo(name, resources) for name in self.offers[resources])
        return Member(self.name(resources), self.url, resources, infos, _SLOTS)

    def name(self, resources: tuple[Resource, ...]) -> NodeName:
        """Return the name of the member for one set of resources."""
        return NodeName(f"{self.url} ({', '.join(resources)})" if resources else self.url)

    @property
    def summary(self) -> tuple[tuple[FunctionName, ...], tuple[Resource, ...]]:
        """All its functions and resources, for other MPREG nodes."""
        functions = dict.fromkeys(name for names in self.offers.values() for name in names)
        return tuple(functions), tuple(sorted({name for names in self.offers for name in names}))


def _locs(resources: Iterable[Resource]) -> tuple[Resource, ...]:
    """Return resources as MPREG nodes know them: without amounts."""
    return tuple(sorted(names_in(resources)))


def offers_of(member: Member) -> Sequence[tuple[tuple[FunctionName, ...], tuple[Resource, ...]]]:
    """Return the functions that a node offers, for each set of resources.

    The resources of the node are listed with all its functions. The resources that a function requires are listed
    separately, because MPREG nodes prefer a node that offers a function for exactly the requested resources.
    """
    everything = tuple(info.name for info in member.functions)
    sets: dict[tuple[Resource, ...], tuple[FunctionName, ...]] = {}
    for info in member.functions:
        if locs := _locs(info.resources):
            sets[locs] = (*sets.get(locs, ()), info.name)
    sets[_locs(member.resources)] = everything
    return [(functions, resources) for resources, functions in sets.items()]


ANSWER_S = 60.0
"""The timeout of calls to nodes of July 2025, which send no reply if a function raises an exception."""


async def _call(
    link: Peer,
    slots: asyncio.Semaphore,
    function: FunctionName,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    on_sent: OnSent,
) -> Any:
    """Call a function of a node of July 2025."""
    request = InternalRpc(command=function, args=plain(args), kwargs=plain(kwargs), u=unique())
    try:
        async with slots, asyncio.timeout(ANSWER_S):
            if on_sent is not None and not link.closed:
                on_sent()
            answer = (await link.request(request)).answer
    except TimeoutError:
        raise StepTimeoutError(
            f"{link.name} has not replied within {ANSWER_S:g} s. MPREG nodes of 2025 do not reply if a function raises "
            "an exception or returns a value that JSON does not support"
        ) from None
    error = error_in(answer)
    if error is not None:
        raise error
    return answer
