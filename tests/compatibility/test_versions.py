"""Clients and nodes of different protocols refuse each other, and name both protocols."""

import json
import pickletools
from collections.abc import Iterator
from pathlib import Path

import pytest
from websockets.sync.client import connect

from mpreg_lab import Client, LocalCluster
from mpreg_lab.cli import main
from mpreg_lab.errors import ConnectError, ProtocolError
from mpreg_lab.node.node import Node
from mpreg_lab.protocol import codec
from mpreg_lab.protocol.messages import Attached, Describe, Described, Refused, RunDone
from mpreg_lab.protocol.version import HEADER, PROTOCOL, announced
from mpreg_lab.transport import websocket
from mpreg_lab.types import NodeName

TOKEN = "t"
OTHERS = [({}, "1 or 2"), ({HEADER: str(PROTOCOL + 1)}, str(PROTOCOL + 1))]
"""The headers of other versions, and how messages name their protocol."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, name="versions", token=TOKEN) as cluster:
        yield cluster


def frames_of(protocol: int) -> dict[str, bytes]:
    """Return frames that the release with this protocol has encoded."""
    text = (Path(__file__).parent / "protocol" / f"frames-{protocol}.json").read_text(encoding="utf-8")
    return {kind: bytes.fromhex(frame) for kind, frame in json.loads(text).items()}


@pytest.mark.parametrize("protocol", [1, 2])
@pytest.mark.parametrize(("headers", "name"), OTHERS)
def test_a_node_refuses_each_request_of_another_protocol(cluster, protocol, headers, name):
    calls: list[int] = []
    cluster.register(calls.append, name="note")
    replies = {}

    with connect(cluster.url, proxy=None, additional_headers=headers | {"Authorization": f"Bearer {TOKEN}"}) as old:
        for kind, frame in frames_of(protocol).items():
            old.send(frame)
            replies[kind] = codec.decode(old.recv())

    attached, done, described, welcome = (replies[kind] for kind in ("attach", "submit", "describe", "hello"))
    assert isinstance(attached, Attached)
    assert attached.unknown == ("r0",)  # Otherwise, a client that reconnects would wait for this run forever.
    assert isinstance(done, RunDone)
    assert isinstance(described, Refused)
    assert isinstance(welcome, Refused)
    assert (attached.u, done.u, described.u, welcome.u) == ("1", "r1", "2", "3")
    for payload in (done.refused, described.error, welcome.error):
        assert payload is not None
        error = payload.value()
        assert type(error) is ProtocolError
        assert f"protocol {name} of" in str(error)
        assert f"protocol {PROTOCOL}." in str(error)
        strings = [each for _, each, _ in pickletools.genops(bytes(payload.pack()[0])) if isinstance(each, str)]
        assert strings == ["mpreg_lab.errors", "ProtocolError", str(error)]  # Every release has this class.
    assert calls == []
    assert list(cluster.nodes) == ["node-1"]


@pytest.mark.parametrize("headers", [headers for headers, _ in OTHERS])
def test_json_needs_no_protocol_number(cluster, headers):
    with connect(cluster.url, proxy=None, additional_headers=headers | {"Authorization": f"Bearer {TOKEN}"}) as other:
        other.send(codec.encode(Describe("1"), text=True))

        assert isinstance(codec.decode(other.recv()), Described)


@pytest.mark.parametrize(("headers", "name"), OTHERS)
async def test_clients_and_nodes_refuse_a_node_of_another_protocol(monkeypatch, headers, name):
    names_both = rf"ws://.* protocol {name} of mpreg_lab, but .* protocol {PROTOCOL}\. Install the same version"
    with LocalCluster(1, token=TOKEN) as other:
        monkeypatch.setattr(websocket, "_name_protocol", lambda _, __, response: response.headers.update(headers))
        node = Node(
            NodeName("new"), cluster_id=other.cluster_id, dial=lambda to: websocket.connect(to.url, token=TOKEN)
        )

        with pytest.raises(ConnectError, match=names_both):
            Client(other.url, token=TOKEN)
        with pytest.raises(ConnectError, match=names_both):
            await node.join(other.url, timeout_s=0)

        await node.stop()
        assert list(other.nodes) == ["node-1"]


@pytest.mark.parametrize("command", [["status"], ["node", "--join"]])
def test_commands_name_the_protocol_of_an_earlier_node_and_do_not_wait_for_it(monkeypatch, capsys, command):
    with LocalCluster(1) as other:
        monkeypatch.setattr(websocket, "_name_protocol", lambda *_: None)

        assert main([*command, other.url]) == 1

    assert "protocol 1 or 2 of mpreg_lab" in capsys.readouterr().err


@pytest.mark.parametrize("values", [[], [""], ["three"], ["-3"], ["3", "3"], ["\u0663"], ["9" * 5000]], ids=range(7))
def test_an_invalid_header_names_no_protocol(values):
    assert announced(values) is None
