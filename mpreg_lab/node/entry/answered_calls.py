"""The last messages of single calls whose runs are gone, until their clients confirm them."""

from __future__ import annotations

from mpreg_lab.protocol.messages import RunDone
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import RunId


class AnsweredCalls:
    """Keeps what a client needs if it loses its connection before an answer has arrived.

    A run is about a hundred objects. If a thousand of them wait for their confirmation, the garbage collector takes a
    quarter of the time.
    """

    def __init__(self) -> None:
        self._answers: dict[RunId, tuple[RunDone, Peer]] = {}

    def __len__(self) -> int:
        return len(self._answers)

    def __contains__(self, run: object) -> bool:
        return run in self._answers

    def add(self, done: RunDone, peer: Peer) -> None:
        self._answers[done.u] = done, peer

    def attach(self, run: RunId, peer: Peer) -> RunDone | None:
        """Return the answer for a client that has reconnected. None: there is none."""
        found = self._answers.get(run)
        if found is not None:
            self.add(found[0], peer)
        return None if found is None else found[0]

    def forget(self, run: RunId) -> bool:
        """Discard an answer, and return whether there was one. Only its client knows the id."""
        return self._answers.pop(run, None) is not None

    def forget_all_of(self, peer: Peer) -> None:
        """Discard the answers that were last sent over this connection."""
        self._answers = {run: found for run, found in self._answers.items() if found[1] is not peer}
