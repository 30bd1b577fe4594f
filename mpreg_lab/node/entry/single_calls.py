"""The calls that a node coordinates without a run. Each is sent directly to a node with a free slot.

This is the way of `cluster.call` in the entry node's process, which needs no scheduler and no record. A blocking call
through a future takes twice as long. Without a free slot, or with link faults, the call is a run of one step.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial

from mpreg_lab.engine.settings.caller_context import settings_of
from mpreg_lab.errors import MpregError
from mpreg_lab.node.background import Background
from mpreg_lab.node.router import Router
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    Call,
    CallFailed,
    CallHandedBack,
    CallReturned,
    Calls,
    CallStarted,
    CallWaiting,
    CancelCalls,
    Chain,
    Outcome,
)
from mpreg_lab.transport.single_call import Answer, SingleCall
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.scheduling.failures import lost_in_progress, never_reached

from .sender import Sender


class SingleCalls:
    """The single calls of clients in the process of a node. The caller of each method except `start` holds the lock.

    They have no record, no retries and no queue. A call that needs more than a free slot goes back to its client, which
    makes a run of it.
    """

    def __init__(self, sender: Sender, router: Router, background: Background, lock: StateLock) -> None:
        self._sender = sender
        self._background = background
        self._router = router
        self._lock = lock
        self._calls: dict[RunId, SingleCall] = {}

    def __contains__(self, call: object) -> bool:
        return call in self._calls

    def start(self, call: SingleCall) -> bool:
        """Send a call to a node. Return False if no node can start it now."""
        step = call.step
        with self._lock:
            try:
                self._router.check(step, len(step.args), step.kwargs)
                if self._router.amounts.stocks and self._router.needs_of(step):
                    return False  # Only a run counts amounts.
                call.node = self._router.choose(step)
            except MpregError:
                return False  # The call becomes a run, which reports the error.
            if call.node is None or call.has_ended:
                return False
            self._calls[call.id] = call
            self._router.began(call.node, step)
            made = (Call(0, step.name, step.function, Payload((step.args, step.kwargs))),)
            neighbour = self._sender.neighbours(call.id).get(call.node)
            call.sent = neighbour is None or not self._sender.is_brief(step.function)
            if neighbour is None or call.sent:
                self._sender.send_calls(call.node, Calls(call.id, (Chain(made),), settings=settings_of(call.id)))
            else:
                self._sender.pass_directly(neighbour, call.id, (made,), {})
        return True

    def take_outcomes(self, run: RunId, node: NodeName, outcomes: Iterable[Outcome]) -> None:
        """Process the outcomes of a call."""
        call = self._calls[run]
        for outcome in outcomes:
            if isinstance(outcome, CallWaiting):
                self._lend_slot(call, waits=outcome.waiting)
            elif isinstance(outcome, CallStarted):
                call.node = outcome.worker or call.node
            elif isinstance(outcome, CallHandedBack):
                self._end(call, None)
                self._router.overtaxed(node)
            elif isinstance(outcome, CallFailed):
                self._end(call, outcome, outcome.ran_s)
            elif isinstance(outcome, CallReturned):
                if outcome.value is None:
                    self._lock.send(partial(self._background.spawn, self._fetch(call, node, outcome)))
                else:
                    self._end(call, outcome, outcome.ran_s)

    def lost(self, node: NodeName, unsent: Collection[Calls], reason: str) -> None:
        """Handle the loss of a node. `unsent` contains the calls that it never received."""
        never_sent = {calls.run for calls in unsent}
        for call in [call for call in self._calls.values() if call.node == node]:
            if call.id not in never_sent:
                self._end(call, lost_in_progress(node, call.step.name, 1, reason))
            elif any(name != node for name in self._router.capable(call.step)):
                self._end(call, None)
            else:
                self._end(call, never_reached(node, call.step.name))

    def cancel(self, run: RunId) -> None:
        """Cancel a call, if it is in progress. Its client no longer waits for it."""
        call = self._calls.get(run)
        if call is not None and call.node is not None:
            self._sender.cancel_calls(call.node, CancelCalls(run, (0,)), sent=call.sent)
            self._end(call, None)

    def stop(self, error: MpregError) -> None:
        """End all calls with this error."""
        for call in list(self._calls.values()):
            self._end(call, error)

    async def _fetch(self, call: SingleCall, node: NodeName, outcome: CallReturned) -> None:
        """Fetch a large result from its node."""
        answer: Answer
        try:
            value: Payload = await self._sender.fetch(node, call.id, call.step.name)
            answer = CallReturned(0, 1, outcome.waited_s, outcome.ran_s, 0.0, value, outcome.printed)
        except MpregError as error:
            answer = error
        with self._lock:
            if call.id in self._calls:
                self._end(call, answer, outcome.ran_s)

    def _lend_slot(self, call: SingleCall, *, waits: bool) -> None:
        if call.node is not None and call.lends_slot is not waits:
            call.lends_slot = waits
            if waits:
                self._router.ended(call.node, call.step, None)
            else:
                self._router.began(call.node, call.step)

    def _end(self, call: SingleCall, answer: Answer, ran_s: float | None = None) -> None:
        del self._calls[call.id]
        assert call.node is not None
        if not call.lends_slot:
            self._router.ended(call.node, call.step, ran_s)
        if call.sent:
            self._sender.forget_calls(call.id, (call.node,))
        self._lock.send(partial(call.end, answer), partial(_end_directly, call, answer))


def _end_directly(call: SingleCall, answer: Answer) -> bool:
    call.end(answer)
    return True
