"""The last messages of single calls whose runs are gone, until their clients confirm them."""

from __future__ import annotations

from mpreg_lab.protocol.messages import RunDone
from mpreg_lab.protocol.plain_calls import Answered
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import RunId


class AnsweredCalls:
    """Keeps what a client needs if it loses its connection before an answer has arrived.

    A run is about a hundred objects. If a thousand of them wait for their confirmation, the garbage collector takes a
    quarter of the time.
    """

    def __init__(self) -> None:
        self._answers: dict[RunId, RunDone | Answered] = {}
        self._peers: dict[RunId, Peer] = {}

    def __len__(self) -> int:
        return len(self._answers)

    def __contains__(self, run: object) -> bool:
        return run in self._answers

    def add(self, run: RunId, answer: RunDone | Answered, peer: Peer) -> None:
        self._answers[run] = answer
        self._peers[run] = peer

    def attach(self, run: RunId, peer: Peer) -> RunDone | None:
        """Return the answer for a client that has reconnected. None: there is none."""
        found = self._answers.get(run)
        if found is not None:
            self._peers[run] = peer
        return found.as_done() if isinstance(found, Answered) else found

    def forget(self, run: RunId) -> bool:
        """Discard an answer, and return whether there was one. Only its client knows the id."""
        self._peers.pop(run, None)
        return self._answers.pop(run, None) is not None

    def forget_all_of(self, peer: Peer) -> None:
        """Discard the answers that were last sent over this connection."""
        for run in [run for run, last in self._peers.items() if last is peer]:
            self.forget(run)
