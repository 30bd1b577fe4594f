"""ServerClient: a test client that works on any asyncio loop and has the methods of the MPREG client."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

from mpreg_lab.client.blocking import hide_internal_frames_async
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.protocol.mpreg import RPCCommand
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.steps.resources import GivenResources

from .servers import Server, check_asyncio

_connected: set[ServerClient] = set()  # Keep references to connected clients, which have a thread.


class ServerClient:
    """A client that is connected to one server of a cluster.

    It uses a Client, which has its own loop. A session fixture can therefore create it, and tests on other loops can
    use it.

    Args:
        where: A server, its address, or its port on this machine.
        token: The token of the cluster. None: it is found by the address.

    Use `async with ServerClient(server) as client:`, or `connect` and `disconnect`.
    """

    def __init__(self, where: Server | str | int, *, token: str | None = None) -> None:
        self.url = address_of(where)
        self._token = token
        self._connection: Client | None = None

    @property
    def connected(self) -> bool:
        """Whether the client is connected."""
        return self._connection is not None

    @hide_internal_frames_async
    async def connect(self) -> Self:
        """Connect unless the client is already connected. All other methods do this automatically.

        Raises:
            ConnectError: If nothing answers at the address, or the token is wrong.
        """
        await self._connected()
        return self

    async def disconnect(self) -> None:
        """Close the connection and cancel its runs. May be called twice."""
        # The client runs on another loop, so this only blocks briefly.
        self.close()

    def close(self) -> None:
        """Blocking variant of `disconnect`. May be called twice."""
        connection, self._connection = self._connection, None
        _connected.discard(self)
        if connection is not None:
            connection.close()

    @hide_internal_frames_async
    async def call(
        self, fun: str, /, *args: Any, locs: GivenResources | None = None, timeout: float | None = None, **kwargs: Any
    ) -> Any:
        """Call one function on a suitable server and return its result. Strings in the arguments are not references.

        Args:
            locs: The resources that the server must hold.
            timeout: The time limit in seconds.

        Raises:
            UnknownFunctionError: If no server has the function.
            RoutingError: If no server with the function holds the resources.
            RunTimeoutError: If the time limit was exceeded.
            Exception: The exception of the function.
        """
        step = Step(fun, fun, args, kwargs, locs or ())
        return (await self.run(Workflow((step,)), timeout=timeout)).results[fun]

    @hide_internal_frames_async
    async def request(self, cmds: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Run steps in the form that MPREG uses. See AsyncClient.request."""
        return await (await self._connected()).request_async(cmds, timeout)

    @hide_internal_frames_async
    async def run(self, workflow: Workflow, *, timeout: float | None = None, check: bool = True) -> Run:
        """Run a workflow and wait for its end. See AsyncClient.run."""
        return await (await self._connected()).run_async(workflow, timeout=timeout, check=check)

    @hide_internal_frames_async
    async def functions(self) -> frozenset[str]:
        """The functions of the cluster, as the server sees it."""
        members = await (await self._connected()).members_async()
        return frozenset(str(info.name) for member in members for info in member.functions)

    @property
    def _client(self) -> Self:
        # Programs for MPREG use this attribute to send requests.
        return self

    async def _connected(self) -> Client:
        check_asyncio()
        if self._connection is None:
            self._connection = await Client.connect_async(self.url, token=self._token)
            _connected.add(self)
        return self._connection

    async def __aenter__(self) -> Self:
        return await self.connect()

    async def __aexit__(self, *_: object) -> None:
        await self.disconnect()

    def __repr__(self) -> str:
        return f"ServerClient({'connected' if self.connected else 'not connected'})"


def connected_clients() -> frozenset[ServerClient]:
    """Return the connected clients of this process."""
    return frozenset(_connected)


def address_of(where: Server | str | int) -> str:
    """Return the address for a server, an address, or a port on this machine.

    Raises:
        ClusterSpecError: If the argument is none of these.
    """
    if isinstance(where, Server):
        return where.settings.url
    if isinstance(where, int) and not isinstance(where, bool) and 0 < where <= 65535:
        return f"ws://127.0.0.1:{where}"
    if isinstance(where, str) and "://" in where:
        return where
    raise ClusterSpecError(f"expected a server, its address or its port, not {where!r:.60}")
