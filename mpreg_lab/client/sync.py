"""Client: the blocking client of a cluster. It runs the methods of AsyncClient on an event loop thread."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from typing import Any, Self

from mpreg_lab import runtime
from mpreg_lab.protocol.messages import Member
from mpreg_lab.protocol.mpreg import RPCCommand, workflow_of
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.view.cluster_status import ClusterStatus

from .aio import AsyncClient
from .blocking import async_variant, hide_internal_frames, in_a_thread
from .calls.futures import CallFuture
from .calls.shutdown import wait_at_exit
from .calls.starter import Starter
from .frontend import frontend
from .runs.run import Run
from .session import Session
from .verbs import Verbs
from .watch import RemoteWatch, StatusWatch, when_heard

_ANSWER_S = 1.0


class Client(Verbs):
    """A connection to one node of a cluster, through which workflows run on all nodes. Can be used from any thread.

    It is also an executor, as in `concurrent.futures`.

    Args:
        url: The address of the node: `ws://host:port`, or `wss://host:port` for an encrypted connection.
        token: The token of the cluster. None: for a cluster of the same user on this machine, the client finds the
            token by the address. Other clusters accept clients without a token only if they allow guests.
        tls: The trusted certificate authorities: `Tls(ca="ca.pem")` or an ssl.SSLContext. None: those of the system.

    Raises:
        ConnectError: If the node does not answer, or the token is wrong.
    """

    def __init__(self, url: str, *, token: str | None = None, tls: TlsLike | None = None) -> None:
        self._use(LoopThread("mpreg-client"), AsyncClient(url, token=token, tls=tls), owns_loop=True)
        with ExitStack() as cleanup:
            cleanup.callback(self._loop.stop)
            self._loop.call(self._aio.connect())
            cleanup.pop_all()
        # Attached to the inner client, because runs refer to it and may outlive this object.
        weakref.finalize(self._aio, _close_later, self._loop, self._aio._session).atexit = False

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process on this machine connects a client of its own, and finds the token by the address."""
        return Client, (self._aio._address.url,)

    @classmethod
    def on(cls, loop: LoopThread, client: AsyncClient) -> Self:
        """Return a blocking client for an AsyncClient on this loop thread. It does not stop the thread when closed."""
        blocking = cls.__new__(cls)
        blocking._use(loop, client, owns_loop=False)
        return blocking

    def _use(self, loop: LoopThread, client: AsyncClient, *, owns_loop: bool) -> None:
        self._loop, self._aio = loop, client
        self.submitter = Starter(loop, client, owns_loop=owns_loop)
        self._watch: RemoteWatch | None = None
        wait_at_exit(self.submitter)

    @property
    def calls(self) -> set[CallFuture | Run]:
        """The submitted calls that have not ended, or whose callbacks run. A run contains those of `map`."""
        return self.submitter.calls

    @property
    def caches(self) -> bool:
        """Whether all steps and calls use the cache, except those with `always_run`."""
        return self.submitter.caches

    @caches.setter
    def caches(self, caches: bool) -> None:
        self.submitter.caches = caches

    @hide_internal_frames
    def request(self, commands: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Run commands in the format of MPREG, and return the results of the last ones. See AsyncClient.request."""
        return self.run(workflow_of(commands), timeout=timeout).results

    @hide_internal_frames
    def members(self) -> tuple[Member, ...]:
        """Return the nodes of the cluster, with their resources and functions."""
        return self.submitter.members()

    # --- cluster status ---

    @hide_internal_frames
    def status(self) -> ClusterStatus:
        """Return the status of all nodes, including which nodes they suspect or have lost.

        If a node does not answer within a second, its last known status is returned.
        """

        async def status() -> ClusterStatus:
            return await when_heard(await self._watching(), _ANSWER_S)

        return self.submitter.call(status(), "status()")

    @hide_internal_frames
    def watch(self, listener: Callable[[ClusterStatus], object]) -> Callable[[], None]:
        """Call a function with the status of the cluster: once soon, after each change, and when the client is closed.

        Args:
            listener: Called on the client's event loop at most ten times per second. It must not block.

        Returns:
            A function that removes the listener. It can be called from any thread.
        """

        async def add() -> StatusWatch:
            watch = await self._watching()
            watch.add(listener)
            return watch

        watch = self.submitter.call(add(), "watch()")
        return partial(self._loop.call_soon, watch.remove, listener)

    def view(self) -> object:
        """Return a live view of the nodes and links for a notebook. It is read-only, unlike that of LocalCluster."""
        return frontend().cluster_view(self)

    async def _watching(self) -> StatusWatch:
        if self._watch is None:
            self._watch = RemoteWatch(self._aio)
        if not self._watch.is_active:  # The nodes that it knows may have ended since.
            await self._watch.find()
        return self._watch

    # --- async variants, for any event loop ---

    async def request_async(self, commands: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Async variant of `request`. Works on any event loop. Cancelling the awaiting task cancels the run."""
        return (await self.run_async(workflow_of(commands), timeout=timeout)).results

    members_async = async_variant(members)
    status_async = async_variant(status)
    watch_async = async_variant(watch)

    @classmethod
    async def connect_async(cls, url: str, *, token: str | None = None, tls: TlsLike | None = None) -> Self:
        """Async variant of the constructor: `async with await Client.connect_async(url) as client`."""
        return await in_a_thread(partial(cls, url, token=token, tls=tls))

    # --- closing ---

    def close(self) -> None:
        """Close the connection. May be called repeatedly."""
        if self._loop.alive:
            if self._watch is not None:
                self._loop.call_soon(self._watch.close)
            self._loop.call(self._aio.close(), doing="close()")
            if self.submitter.owns_loop:
                self._loop.stop()
                # Other threads may have started runs in the meantime.
                self._aio._session._lose_all("the client was closed")

    close_async = async_variant(close)

    def _end(self) -> None:
        self.close()


def _close_later(loop: LoopThread, session: Session) -> None:
    """Close a connection without waiting: the garbage collector may call this on any thread, even the loop's."""

    def end() -> None:
        loop.call(session.close())
        loop.stop()

    if loop.alive:
        runtime.Thread(target=end, name="mpreg-client-end", daemon=True).start()
