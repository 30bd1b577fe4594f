"""`%mpreg connect`: finds the token, and the kind of cluster at an address.

A cell is saved with the notebook, so no token may stand in it, and no message may repeat one.
"""

from __future__ import annotations

import getpass
import os
from contextlib import ExitStack
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from mpreg_lab.cluster.connected import ConnectedCluster
from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.cluster.spec import check_name
from mpreg_lab.cluster.standalone import read_token
from mpreg_lab.errors import ClusterSpecError, ConnectError, MagicError
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.transport import websocket
from mpreg_lab.transport.auth import LOOPBACK, WRONG_TOKEN, token_for
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.transport.tls import CA_ARGUMENT, Tls
from mpreg_lab.transport.tokens import trimmed
from mpreg_lab.types import Secret
from mpreg_lab.values.copies.copying import copied_arguments
from mpreg_lab.values.unpickling import PYTHON
from mpreg_lab.workflow.model import Step

TOKEN_SOURCES = "--ask-token, --token-file FILE, or the environment variable MPREG_TOKEN"
NOT_IN_CELL = f"Never write a token in a cell, which is saved with the notebook. Use {TOKEN_SOURCES}"
GATEWAY_NODE = "notebook"
_ANSWER_S = 5.0
_OF_DASK = ("tcp://", "tls://")
_Server = Literal["node", "dask", "mpreg"]


class _Gateway(LocalCluster):
    """A node in this process. It coordinates the runs on MPREG servers, and runs the functions of the notebook.

    As a class of its own, it is not among the running clusters.
    """

    def call_directly(self, step: Step, waits: bool) -> SingleCall | None:
        """Start a call of a function that only MPREG servers have. Return None for any other."""
        for node in self._launcher.nodes_here:
            if node.mpreg.direct.can_make(step):
                if not waits:  # The caller can change them before they are sent.
                    step = Step(step.name, step.function, *copied_arguments(step.args, step.kwargs))
                return node.mpreg.direct.start(step, self._loop.call_soon)
        return None


def connect(
    url: str, *, name: str, token_file: str | None, ask_token: bool, ca: str | None, cluster_id: str | None
) -> ConnectedCluster | DaskCluster:
    """Connect to a node of mpreg_lab, to an MPREG server, or to a scheduler of Dask.

    Raises:
        ConnectError: If none answers at the address, or the token is wrong.
    """
    check_name(name, "the name of a cluster")
    if "@" in url or "?" in url or "#" in url:
        raise MagicError(f"%mpreg connect: an address has only a host and a port. {NOT_IN_CELL}")
    given = {"--token-file": token_file, "--ask-token": ask_token, "--ca": ca, "--cluster-id": cluster_id}
    flags = [flag for flag, value in given.items() if value]
    if url.startswith(_OF_DASK):
        return _to_dask(url, name, flags)
    tokens = _tokens(url, token_file, asks=ask_token, uses_environment=_may_get_token(url))
    tls = Tls(ca=ca) if ca else None
    for token, origin in tokens:
        try:
            if (server := _server_at(url, token, tls)) == "node":
                return ConnectedCluster(url, name=name, token=token, tls=tls)
            break
        except ConnectError as error:
            if origin == tokens[-1][1] or not str(error).endswith(WRONG_TOKEN):
                raise ConnectError(_with_remedy(str(error), origin)) from None
    return _to_dask(url, name, flags) if server == "dask" else _through_gateway(url, name, cluster_id, tls)


def note_on_python(cluster: ConnectedCluster) -> str:
    """Return what cells cannot do because nodes have another Python. Empty: all have this one."""
    others = sorted({member.python for member in cluster._members} - {PYTHON, ""})
    if not others:
        return ""
    return (
        f"Nodes of this cluster have Python {' and '.join(others)}, and the notebook has {PYTHON}. Cells can call "
        "their functions with plain data, but cannot send them functions or classes."
    )


def _to_dask(url: str, name: str, flags: list[str]) -> DaskCluster:
    if flags:
        raise MagicError(
            f"%mpreg connect: a Dask cluster takes no {flags[0]}. For certificates, use the configuration of Dask, or "
            "DaskCluster(address, security=...)"
        )
    earlier = DaskCluster._clusters.pop(name, None)  # Otherwise, it would be stopped even if the address is wrong.
    try:
        cluster = DaskCluster(url, name=name)
    except BaseException:
        if earlier is not None:
            DaskCluster._clusters[name] = earlier
        raise
    cluster._is_connection = True
    return cluster


def _may_get_token(url: str) -> bool:
    """Return whether a token can be sent to an address. Raises MagicError, without the address, if that is invalid."""
    try:
        parts = urlsplit(url)
        has_port = parts.port is not None or parts.scheme == "wss"
        is_valid = parts.scheme in ("ws", "wss") and bool(parts.hostname) and has_port
    except ValueError:
        is_valid = False
    if not is_valid:
        raise MagicError(
            "%mpreg connect: expected an address of the form ws://HOST:PORT or wss://HOST:PORT, or for Dask "
            "tcp://HOST:PORT. Another notebook has it in cluster.url, and mpreg-lab node prints it"
        )
    return parts.scheme == "wss" or parts.hostname in LOOPBACK


def _tokens(url: str, file: str | None, *, asks: bool, uses_environment: bool) -> list[tuple[Secret | None, str]]:
    """Return the tokens to try at an address, each with where it is from."""
    if asks and file:
        raise MagicError("%mpreg connect: --ask-token and --token-file contradict each other. Use one of them")
    if file:
        try:
            return [(read_token(Path(file)), "--token-file")]
        except ClusterSpecError as error:
            if isinstance(error.__cause__, OSError):  # The name can be a token.
                raise MagicError(f"%mpreg connect: cannot read the --token-file: {error.__cause__.strerror}") from None
            raise
    if asks:
        try:
            return [(trimmed(getpass.getpass("Token of the cluster: ")) or None, "your input")]
        except NotImplementedError, EOFError:  # IPython's StdinNotImplementedError is the first.
            raise MagicError("%mpreg connect: this front end cannot ask. Use --token-file or MPREG_TOKEN") from None
    # Only the node knows which is right: a killed one leaves its file, and the variable can be for another cluster.
    found: list[tuple[Secret | None, str]] = []
    if (token := token_for(url)) is not None:
        found.append((token, "a cluster that has run at this address"))
    if uses_environment and (token := trimmed(os.environ.get("MPREG_TOKEN", ""))):
        found.append((token, "MPREG_TOKEN"))
    return found or [(None, "")]


def _with_remedy(message: str, origin: str) -> str:
    if message.endswith(WRONG_TOKEN):
        problem = f"it rejects the token from {origin}" if origin else "it requires a token"
        message = message.removesuffix(WRONG_TOKEN) + problem
        return f"{message}. Give the token of the cluster with {TOKEN_SOURCES}"
    if message.endswith(CA_ARGUMENT):
        return message.removesuffix(CA_ARGUMENT) + "--ca ca.pem"
    if message.endswith("nothing listens there"):
        return f"{message}. Check that the cluster is running. It has a new port after each start"
    return message


def _server_at(url: str, token: Secret | None, tls: Tls | None) -> _Server:
    """Return the kind of server that the handshake shows. The others would log our first message as an error."""

    async def announced() -> _Server:
        connection = await websocket.connect(url, token=token, tls=tls, timeout_s=_ANSWER_S)
        await connection.close()
        if connection.protocol is not None:
            return "node"
        response = connection._websocket.response if isinstance(connection, websocket.WebSocketConnection) else None
        # Dask serves with Tornado, and MPREG with websockets.
        return "dask" if response and "Tornado" in "".join(response.headers.get_all("Server")) else "mpreg"

    loop = LoopThread("mpreg-connect")
    try:
        return loop.call(announced())
    finally:
        loop.stop()


def _through_gateway(url: str, name: str, cluster_id: str | None, tls: Tls | None) -> ConnectedCluster:
    nodes: dict[str, list[str]] = {GATEWAY_NODE: []}
    with ExitStack() as cleanup:
        if cluster_id is None:
            gateway = _Gateway(nodes, store="")
        else:  # Servers of 2025 connect to the node, and have no token.
            gateway = _Gateway(nodes, store="", token=None, cluster_id=cluster_id)
        cleanup.callback(gateway.stop)
        try:
            gateway.join(url, tls=tls)
        except ClusterSpecError:
            raise ConnectError(
                f"the MPREG server at {url} is from 2025, and only works with members of its cluster. "
                "To become one, add --cluster-id with the cluster_id of its settings"
            ) from None
        token = gateway._token_file.token
        connected = ConnectedCluster(
            gateway.url, name=name, token=token, gateway=gateway, call_directly=gateway.call_directly
        )
        cleanup.pop_all()
    return connected
