"""The interface of workers that are not nodes of this package: MPREG servers, and the workers of Dask."""

from __future__ import annotations

from typing import Protocol

from mpreg_lab.node.execution.calls import Report
from mpreg_lab.protocol.messages import Calls, CancelCalls, Member
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.values.payload import Payload


class Workers(Protocol):
    """Executes calls for an entry node. Methods are called on its loop, in the order of its messages."""

    @property
    def members(self) -> tuple[Member, ...]:
        """The workers, as clients see them."""

    def __contains__(self, node: object) -> bool:
        """Whether calls for this node, and requests for its results, belong here."""

    def send_calls(self, node: NodeName, message: Calls, report: Report) -> None:
        """Add and discard the values of a message, and execute its calls, each at most once.

        Args:
            report: Receives the outcomes. Each chain ends with a failure or with the result of its last call.
        """

    def cancel_calls(self, node: NodeName, message: CancelCalls) -> None:
        """Skip calls that have not started, and stop the others if possible. They need no outcome."""

    async def await_end(self, node: NodeName, run: RunId, key: int) -> bool:
        """Wait until a call that was cancelled or lost is not running. Return False if that cannot be known."""

    async def fetch(
        self, node: NodeName, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None
    ) -> Payload:
        """Return a result whose outcome had no value. See `Fetch` for `rows`.

        Raises:
            ConnectionError: If it was lost.
            StepNotFinishedError: If it was discarded.
        """

    def discard(self, run: RunId) -> None:
        """Discard all values of a run."""
