"""The number of the protocol, and the replies to clients and nodes that use another one.

Both ends of a connection name their number in the handshake. Binary frames require equal numbers, because their pickles
refer to functions of this package. JSON needs no number: its messages only ever get new optional fields.
"""

from __future__ import annotations

import pickle
from typing import Any

import msgspec

from mpreg_lab.errors import ProtocolError
from mpreg_lab.types import RunId
from mpreg_lab.values.payload import Payload

from . import codec
from .messages import Attached, Message, Refused, RunDone

PROTOCOL = 14
"""Increment it if an earlier release cannot read the messages, or the pickles in them, or would misunderstand them."""
HEADER = "Mpreg-Lab-Protocol"
"""The header of the handshake with the number. Protocols 1 and 2 do not have it."""
HANDSHAKE = {HEADER: str(PROTOCOL)}
"""What both ends add to the headers of their handshake."""
_REMEDY = "Install the same version of mpreg_lab for both, and restart the older one"


def announced(headers: list[str]) -> int | None:
    """Return the number in the values of HEADER. None if there is no valid one."""
    is_valid = len(headers) == 1 and headers[0].isascii() and headers[0].isdecimal() and len(headers[0]) < 10
    return int(headers[0]) if is_valid else None


def mismatch(other: str, protocol: int | None, own: str) -> str:
    """Return the text of the error about another protocol.

    Args:
        other, own: Describe the two ends of the connection.
        protocol: That of the other end. None: it has not named one.
    """
    return (
        f"{other} uses protocol {'1 or 2' if protocol is None else protocol} of mpreg_lab, but {own} uses protocol "
        f"{PROTOCOL}. {_REMEDY}"
    )


def is_mismatch(text: str) -> bool:
    """Return whether an error message is that of `mismatch`."""
    return text.endswith(_REMEDY)


def refusal(frame: bytes | memoryview, protocol: int | None) -> Message | None:
    """Return the reply to a binary frame of another protocol. None if the frame is a refusal itself.

    Every release can read the reply, and raises its error where the user waits.
    """
    request = codec.read_head(frame, _Request) or _Request("")
    if request.kind == "refused":
        return None
    if request.kind == "attach":
        # Clients of protocols 1 and 2 do not show the error of a refused greeting, but those of later requests.
        return Attached(request.u, "another protocol", tuple(request.runs))
    error = Payload.packed(pickle.dumps(_PlainError(mismatch("this program", protocol, "the cluster")), 5))
    return RunDone(RunId(request.u), refused=error) if request.kind == "submit" else Refused(request.u, error)


class _Request(msgspec.Struct):
    """The fields that all protocols have in common."""

    kind: str
    u: str = ""
    runs: dict[RunId, Any] = {}


class _PlainError(str):
    """Pickled as a ProtocolError with this text, without the functions that only some releases have."""

    __slots__ = ()

    def __reduce_ex__(self, _: object) -> tuple[Any, ...]:
        return ProtocolError, (str(self),)
