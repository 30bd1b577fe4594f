"""A replacement for servers of MPREG since January 2026, for tests. It sends the same frames as real servers."""

from __future__ import annotations

import asyncio
import inspect
import json
import time
from collections.abc import Callable, Iterable
from typing import Any, Self

from websockets.asyncio.server import Server, ServerConnection, serve

from mpreg_lab.support.loop_thread import LoopThread

Functions = dict[str, Callable[..., Any]]
Entry = dict[str, Any]


class MpregCluster:
    """Servers that know each other. They are killed at the end of a `with` statement.

    Args:
        describes: Whether the servers describe their functions, as they do since February 2026.
        listener: Options for `serve` of websockets.
    """

    def __init__(self, *, describes: bool = True, **listener: Any) -> None:
        self.listener = {"ping_interval": None} | listener
        self.describes = describes
        self.servers: dict[str, MpregServer] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for server in self.servers.values():
            server.kill()

    def start(
        self, functions: Functions, resources: Iterable[str] = (), *, port: int = 0, name: str = ""
    ) -> MpregServer:
        """Start a server.

        Args:
            name: The address that it reports, if others cannot use it.
        """
        server = MpregServer(self, functions, sorted(resources), port, name)
        self.servers[server.name] = server
        self.send_to_all(server.catalog())
        return server

    def send_to_all(self, frame: Entry) -> None:
        """Send a frame on all connections of all servers."""
        for server in self.servers.values():
            if server.alive:
                server.loop.call_soon(server.broadcast, frame)


class MpregServer:
    """One server, with an event loop of its own, which a sync function blocks.

    Attributes:
        connections: The connections that have introduced themselves, and whether a function runs for them.
    """

    def __init__(self, cluster: MpregCluster, functions: Functions, resources: list[str], port: int, name: str) -> None:
        self.loop = LoopThread("mpreg-server")
        self.functions = functions
        self.connections: dict[ServerConnection, bool] = {}
        self.alive = True
        self._cluster = cluster
        self._resources = resources
        self._server = self.loop.call(self._listen(port))
        self.url = f"ws://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        self.name = name or self.url

    def register(self, name: str, function: Callable[..., Any]) -> None:
        """Add a function, and tell all servers."""
        self.functions[name] = function
        self._cluster.send_to_all(self.catalog(name))

    def hang_up(self) -> None:
        """Close all idle connections, as a server does after a function has blocked it for a minute."""
        self.loop.call(self._hang_up())

    def drop_unread(self) -> None:
        """Close all connections for which no function runs, with the frames in them, as real servers do after a minute.

        Must be called by a function of the server.
        """
        for connection in self._server.connections:
            if not self.connections.get(connection):
                connection.transport.abort()

    def kill(self) -> None:
        """End like a process that was killed. The other servers do not notice it."""
        if self.alive:
            self.alive = False
            self.loop.call(self._end())
            self.loop.stop()

    def catalog(self, *names: str) -> Entry:
        """Return the message about this server and these functions, or all of them."""
        functions = [self._offered(name, self._resources) for name in names or self.functions]
        functions += [] if names else [self._offered(name, []) for name in ("echo", "list_peers")]
        node = {"node_id": self.name, "cluster_id": "theirs", "resources": self._resources, "ttl_seconds": 120.0}
        return self._gossip({"functions": functions, "nodes": [node]})

    def broadcast(self, frame: Entry) -> None:
        """Send a frame on all connections that have introduced themselves."""
        for connection in self.connections:
            self._tasks.append(asyncio.ensure_future(_send(connection, frame)))

    # --- on the loop ---

    async def _listen(self, port: int) -> Server:
        self._tasks: list[asyncio.Future[None]] = []
        self._transports: list[asyncio.Transport] = []
        transports = self._transports

        class Connection(ServerConnection):
            def connection_made(self, transport: asyncio.BaseTransport) -> None:
                super().connection_made(transport)
                transports.append(self.transport)

        return await serve(self._serve, "127.0.0.1", port, create_connection=Connection, **self._cluster.listener)

    async def _end(self) -> None:
        # Stop accepting first. asyncio never closes a connection that it accepts while the server closes.
        for listening in self._server.sockets:
            asyncio.get_running_loop().remove_reader(listening.fileno())
        await asyncio.sleep(0)
        self._server.close(close_connections=False)
        await asyncio.sleep(0)  # The last connection has its transport now.
        for transport in self._transports:
            transport.abort()
        await asyncio.sleep(0)  # The loop closes their sockets.

    async def _hang_up(self) -> None:
        await asyncio.gather(*(connection.close() for connection, busy in self.connections.items() if not busy))

    async def _serve(self, connection: ServerConnection) -> None:
        try:
            async for raw in connection:
                frame = json.loads(raw)
                is_new = connection not in self.connections
                if frame["role"] == "server":
                    cluster_id, u = frame["server"]["cluster_id"], frame["u"]
                    if cluster_id != "theirs":
                        await _send(connection, _mismatch(cluster_id, u))
                        return
                    await _send(connection, {"r": "STATUS", "error": None, "u": u})
                else:
                    self.connections[connection] = True
                    await _send(connection, _message(await self._answer(frame["payload"]["payload"])))
                self.connections[connection] = False
                if is_new:
                    for server in self._cluster.servers.values():
                        await _send(connection, server.catalog())
        finally:
            self.connections.pop(connection, None)

    async def _answer(self, request: Entry) -> Entry:
        target = self._cluster.servers.get(request["target_node"] or self.name)
        if target is None:
            return self._failed(request, {"error": "fabric_route_not_found", "command": request["command"]})
        if target is self:
            return await self._execute(request)
        if not target.alive:
            await asyncio.Event().wait()  # There is no reply.
        return await asyncio.wrap_future(target.loop.spawn(target._execute(request)))

    async def _execute(self, request: Entry) -> Entry:
        name = request["command"]
        own: Functions = {"echo": lambda value: value}
        if self._cluster.describes:
            own["rpc_describe_local"] = self._describe
        function = self.functions.get(name) or own.get(name)
        if function is None:
            return self._failed(request, {"error": "fabric_route_not_found", "command": name})
        try:
            result = function(*request["args"], **request["kwargs"])
            if inspect.isawaitable(result):
                result = await result
            json.dumps(result, default=_reject)
        except Exception as exc:  # noqa: BLE001 - as a server does
            return self._failed(request, {"error": str(exc), "command": name, "error_type": type(exc).__name__})
        return self._response(request, success=True, result=result)

    def _failed(self, request: Entry, error: Entry) -> Entry:
        return self._response(request, success=False, error=error)

    def _response(self, request: Entry, **outcome: Any) -> Entry:
        return {"kind": "rpc-response", "request_id": request["request_id"], "responder": self.name} | outcome

    def _offered(self, name: str, resources: list[str]) -> Entry:
        identity = {"name": name, "function_id": name, "version": "1.0.0"}
        return {"identity": identity, "resources": resources, "node_id": self.name, "cluster_id": "theirs"}

    def _gossip(self, update: Entry) -> Entry:
        payload = {"cluster_id": "theirs", "sent_at": time.time()} | update
        gossip = {"message_type": "catalog_update", "sender_id": self.name, "payload": payload}
        return {"role": "fabric-gossip", "payload": gossip}

    def _describe(self, options: Entry) -> Entry:
        assert options == {"detail_level": "full"}
        return {"items": [{"spec": self._spec(name, function)} for name, function in self.functions.items()]}

    def _spec(self, name: str, function: Callable[..., Any]) -> Entry:
        signature = inspect.signature(function)
        summary, _, description = (inspect.getdoc(function) or "").partition("\n\n")
        return {
            "identity": {"name": name},
            "doc": {"summary": summary or name.replace("_", " "), "description": description},
            "parameters": [_parameter(parameter) for parameter in signature.parameters.values()],
            "return_spec": {"type_spec": _type(signature.return_annotation)},
            "resources": self._resources,
        }


def _parameter(parameter: inspect.Parameter) -> Entry:
    has_default = parameter.default is not parameter.empty
    default = {"has_default": True, "encoding": "json", "json_value": parameter.default}
    return {
        "name": parameter.name,
        "kind": parameter.kind.name.lower(),
        "type_spec": _type(parameter.annotation),
        "required": not has_default and parameter.kind.name[:3] != "VAR",
        "default": default if has_default else {"has_default": False, "encoding": "none"},
    }


def _type(annotation: Any) -> Entry:
    if annotation is inspect.Parameter.empty:
        return {"display": "Any"}
    return {"display": annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)}


def _reject(value: object) -> None:
    raise TypeError(f"Type is not JSON serializable: {type(value).__name__}")


def _message(response: Entry) -> Entry:
    payload = {"topic": "mpreg.rpc.response", "message_type": "rpc", "payload": response}
    return {"role": "fabric-message", "payload": payload}


def _mismatch(cluster_id: str, u: str) -> Entry:
    message = (
        f"Connection rejected: cluster_id mismatch. Local: theirs, Remote: {cluster_id}. Cross-federation connections "
        "not allowed in current federation mode."
    )
    return {"r": None, "error": {"code": 1003, "message": message, "details": None}, "u": u}


async def _send(connection: ServerConnection, frame: Entry) -> None:
    await connection.send(json.dumps(frame).encode())
