"""Sends the status of a node to the clients that watch it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.calling.usage import has_own_process
from mpreg_lab.protocol.messages import (
    Watch,
    Watched,
)
from mpreg_lab.transport.peer import Peer

from .gauge import Gauge

EVERY_S = 0.1
_NEWS = ("member", "beliefs", "connected")
"""Large fields, which are omitted from an update if they have not changed."""


class Watchers:
    """Sends status updates to the clients that watch a node. Must be used on the loop of the node.

    Args:
        condition: Returns the current status of the node.
        is_busy: Returns whether any step is waiting or running.
    """

    def __init__(self, condition: Callable[[], Watched], is_busy: Callable[[], bool]) -> None:
        self._condition = condition
        self._is_busy = is_busy
        self._loop = asyncio.get_running_loop()
        self._sent: dict[Peer, Watched] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._next_s = 0.0
        self._gauge = Gauge()

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {Watch: self._on_watch}

    def __bool__(self) -> bool:
        """Whether any client watches the node."""
        return bool(self._sent)

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection."""
        self._sent.pop(peer, None)
        if not self._sent:
            self._gauge = Gauge()  # It gets no samples until the next client watches.

    def changed(self) -> None:
        """Schedule an update, because the status may have changed."""
        if self._sent and self._timer is None:
            self._timer = self._loop.call_at(max(self._next_s, self._loop.time()), self._send_updates)

    def _on_watch(self, peer: Peer, message: Watch) -> None:
        now = msgspec.structs.replace(self._measured(), u=message.u)
        self._sent[peer] = now
        peer.post(now)
        self.changed()

    def _send_updates(self) -> None:
        self._timer = None
        if not self._sent:
            return
        self._next_s = self._loop.time() + EVERY_S
        now = self._measured()
        for peer, before in list(self._sent.items()):
            mine = msgspec.structs.replace(now, u=before.u)
            if mine != before:
                self._sent[peer] = mine
                same: dict[str, Any] = {name: None for name in _NEWS if getattr(mine, name) == getattr(before, name)}
                peer.post(msgspec.structs.replace(mine, **same))
        # The start of a step does not call `changed`, so check again while the node is busy.
        if self._is_busy() or self._gauge.is_active:
            self.changed()

    def _measured(self) -> Watched:
        now = self._condition()
        is_busy = now.running + now.waiting > 0
        rates = self._gauge.rates(self._loop.time(), runtime.process_time(), now.ended, is_busy=is_busy)
        return msgspec.structs.replace(now, shares_process=not has_own_process(), **rates._asdict())
