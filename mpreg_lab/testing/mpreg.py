"""The class names of MPREG, so that tests for MPREG only need different imports.

These classes also behave like those of MPREG: a server runs one function at a time, arguments and results are converted
to JSON types, and all failures raise MPREGException. See docs/reference/mpreg.md for the remaining differences.
"""

from __future__ import annotations

import traceback
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import force_setattr

from mpreg_lab.errors import ConnectError, MpregError, RoutingError, RunTimeoutError
from mpreg_lab.protocol.mpreg import RPCCommand, plain

from .clients import ServerClient
from .servers import Server, ServerSettings

__all__ = [
    "Cluster",
    "CommandNotFoundException",
    "MPREGClientAPI",
    "MPREGException",
    "MPREGServer",
    "MPREGSettings",
    "RPCCommand",
    "RPCError",
]

_FAILED = 1003, "RPC execution failed"


class MPREGSettings(ServerSettings, frozen=True, kw_only=True):
    """The settings of a server. The additional fields are accepted for tests of 2026, and have no effect.

    Attributes:
        port: None or 0 selects a free port.
    """

    federation_config: Any = None
    persistence_config: Any = None
    monitoring_enabled: bool = False
    enable_default_cache: bool = False
    enable_default_queue: bool = False
    enable_cache_federation: bool = False
    fabric_routing_enabled: bool = True
    fabric_routing_max_hops: int = 5
    fabric_catalog_ttl_seconds: float = 120.0
    fabric_route_ttl_seconds: float = 30.0

    if TYPE_CHECKING:
        # Accept any iterable, like ServerSettings.
        def __init__(self, **fields: Any) -> None: ...

    def __post_init__(self) -> None:
        if self.port is None:
            force_setattr(self, "port", 0)
        super().__post_init__()


class Cluster(msgspec.Struct, frozen=True):
    """The cluster, as a server sees it.

    Attributes:
        servers: The addresses of all servers, including its own.
        funtimes: The addresses of the servers that offer a function, by function and set of resources.
    """

    cluster_id: str
    servers: frozenset[str]
    funtimes: dict[str, dict[frozenset[str], set[str]]]


class MPREGServer(Server):
    """A Server that runs one function at a time, like MPREG does, so that functions need not be thread-safe.

    `async def` functions alternate at each `await`.

    Args:
        settings: If `slots` is set, this number of functions runs at once.
    """

    def __init__(self, settings: ServerSettings | None = None) -> None:
        super().__init__(settings)
        self.settings = msgspec.structs.replace(self.settings, slots=self.settings.slots or 1)

    @property
    def cluster(self) -> Cluster:
        """The current state of the cluster. Empty if the server is not running."""
        funtimes: dict[str, dict[frozenset[str], set[str]]] = {}
        for member in self.members:
            for function in member.functions:
                offers = funtimes.setdefault(function.name, {})
                offers.setdefault(frozenset(function.resources), set()).add(member.url)
        return Cluster(self.settings.cluster_id, frozenset(member.url for member in self.members), funtimes)


class RPCError(msgspec.Struct, frozen=True):
    """The reason for a failed request, in the form that MPREG uses.

    Attributes:
        details: The traceback.
    """

    code: int
    message: str
    details: str | None = None


class MPREGException(MpregError):  # noqa: N818  # its name in MPREG
    """A request has failed. The original exception is its cause."""

    def __init__(self, rpc_error: RPCError, reason: str = "") -> None:
        super().__init__()
        self.args = rpc_error, reason  # Makes the exception copyable.
        self.rpc_error = rpc_error

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.rpc_error.message, self.args[1])))


class CommandNotFoundException(MPREGException):
    """No server has the function, or no server with the function holds the resources."""


class MPREGClientAPI(ServerClient):
    """A ServerClient that converts arguments and results to JSON types, so that tuples become lists.

    Args:
        full_log: Accepted for compatibility, without effect.

    Raises:
        MPREGException: By its methods, for all failures except ConnectError and RunTimeoutError.
    """

    def __init__(self, url: str, full_log: bool = True) -> None:
        super().__init__(url)

    async def call(
        self, fun: str, /, *args: Any, locs: Iterable[str] | None = None, timeout: float | None = None, **kwargs: Any
    ) -> Any:
        with _told_as_mpreg_does():
            return plain(await super().call(fun, *plain(args), locs=locs, timeout=timeout, **plain(kwargs)))

    async def request(self, cmds: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        with _told_as_mpreg_does():
            sent = [msgspec.structs.replace(c, args=plain(c.args), kwargs=plain(c.kwargs)) for c in cmds]
            results: dict[str, Any] = plain(await super().request(sent, timeout))
            return results


@contextmanager
def _told_as_mpreg_does() -> Iterator[None]:
    try:
        yield
    except ConnectError, RunTimeoutError:
        raise
    except Exception as error:  # Any exception of a user's function.
        kind = CommandNotFoundException if isinstance(error, RoutingError) else MPREGException
        details = "".join(traceback.format_exception(error))
        raise kind(RPCError(*_FAILED, details), f"{type(error).__name__}: {error}") from error
