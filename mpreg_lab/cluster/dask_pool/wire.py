"""The form in which messages and results pass through Dask: built-in types that it can load anywhere."""

from __future__ import annotations

from itertools import count
from typing import Any

from msgspec.structs import replace

from mpreg_lab.protocol import codec
from mpreg_lab.protocol.messages import Call, Chain, Message
from mpreg_lab.values.payload import Payload

from .agent.pipe import Stored

Frame = bytes | int


class Wire:
    """Converts messages to frames and back.

    Args:
        by_reference: Whether all workers are in this process. A frame is then the number of a message.
    """

    def __init__(self, *, by_reference: bool = False) -> None:
        self.by_reference = by_reference
        self._messages: dict[int, Message] = {}
        self._numbers = count()

    def dump(self, message: Message) -> Frame:
        """Return the frame of a message. Raises UnserialisableResultError if a value cannot be pickled."""
        if not self.by_reference:
            return b"".join(codec.parts(message))
        number = next(self._numbers)
        self._messages[number] = message
        return number

    def load(self, frame: Frame, *, again: bool = False) -> Any:
        """Return the message of a frame, or None if it was released.

        Args:
            again: Whether it can be loaded again until `release`.
        """
        if not isinstance(frame, int):
            return codec.decode(frame)
        return self._messages.get(frame) if again else self._messages.pop(frame, None)

    def release(self, frame: Frame) -> None:
        """Forget a frame."""
        if isinstance(frame, int):
            self._messages.pop(frame, None)


def calls_in(chain: Chain) -> tuple[Call, ...]:
    """Return the calls of a chain, or those of a batch that need more than an item."""
    return chain.calls if chain.batch is None else tuple(chain.batch.calls.values())


def with_calls(chain: Chain, calls: tuple[Call, ...]) -> Chain:
    """Return a chain or a batch with other calls in place of `calls_in`."""
    batch = chain.batch
    if batch is not None:
        batch = replace(batch, calls=dict(zip(batch.calls, calls, strict=True)))
        calls = calls[:1]
    return Chain(calls, batch=batch, timeout_s=chain.timeout_s, paths=chain.paths)


def stored(payload: Payload) -> Stored:
    """Return a value as Dask keeps it. Raises CannotTravelError if it cannot be pickled."""
    head, buffers = payload.pack()
    return [head, *buffers]


def payload_of(value: Stored) -> Payload:
    """Undo `stored`."""
    head, *buffers = value
    return Payload.packed(head, tuple(buffers))
