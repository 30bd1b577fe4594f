"""The single calls of clients in other processes. The entry node builds a run only if something unusual happens.

A run costs several times as much as the rest of a brief call. So a call waits for a slot, goes to its node and is
answered without one, in a message that it shares with other calls. Everything else is left to a run that
continues the call: an error, output, a large result, a cancellation, a lost node or link, a fault, or a long duration.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched

from mpreg_lab.engine import driver
from mpreg_lab.engine.settings.caller_context import settings_of
from mpreg_lab.errors import MpregError
from mpreg_lab.node.router import Router
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    Call,
    CallReturned,
    Calls,
    CallsAnswered,
    CallStarted,
    Chain,
    Message,
    Outcome,
    PlainAnswer,
    PlainCall,
)
from mpreg_lab.protocol.plain_calls import MOST_TOGETHER, SMALL_BYTES, Answered
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import times_of_function
from mpreg_lab.workflow.scheduling.ready import Demand

from .run_calls import on_node_s, report_time_s
from .sender import Sender

_FORGOTTEN_TOGETHER = 64
"""A node is told to discard the results of so many calls in one message, or of fewer after some time."""


Observer = Callable[[Message | Answered], object]


@dataclass(slots=True, eq=False)
class PendingCall:
    """A call that has not ended. Its times are on the clock of the loop.

    Attributes:
        step: It has no arguments.
        observers: They receive the messages for its client too.
        node: The node to which it was sent. None: it waits for a slot.
        started_s: When the node has reported its start. None: it has not, as for any brief call.
    """

    request: PlainCall
    step: Step
    peer: Peer
    observers: Sequence[Observer]
    began_s: float
    node: NodeName | None = None
    sent_s: float = 0.0
    started_s: float | None = None


class SentCalls:
    """The pending calls of an entry node. The caller of each method holds the lock.

    Implements Waiter: all calls together take turns with the runs that wait for a slot.

    Args:
        continue_as_run: Begins the run of a call that has just been removed here.
        keep_answer: Keeps an answer until its client has confirmed it.
        post: Sends a message whose value may be impossible to encode.
        waits: Called with this object when calls wait for a free slot.
    """

    id = RunId("single calls")
    over = False

    def __init__(
        self,
        sender: Sender,
        router: Router,
        lock: StateLock,
        *,
        continue_as_run: Callable[[PendingCall], object],
        keep_answer: Callable[[RunId, Answered, Peer], object],
        post: Callable[[Peer, Message], object],
        waits: Callable[[SentCalls], object],
    ) -> None:
        self._sender = sender
        self._router = router
        self._lock = lock
        self._continue_as_run = continue_as_run
        self._keep_answer = keep_answer
        self._post = post
        self._waits = waits
        self._calls: dict[RunId, PendingCall] = {}
        self._queues: dict[Demand, deque[PendingCall]] = {}
        """The calls that wait for a slot, and some that have become runs since."""
        self.queued = 0
        self._unforgotten: dict[NodeName, list[RunId]] = {}
        self._answers: list[tuple[PendingCall, Answered]] = []
        """Those that have not been sent."""
        self._has_timer = False

    def __len__(self) -> int:
        return len(self._calls)

    def __contains__(self, call: object) -> bool:
        return call in self._calls

    def begin(self, call: PendingCall) -> None:
        """Send a call to a node, or let it wait for a slot."""
        step = call.step
        demand = step.function, step.resources, step.node, None
        self._calls[call.request.u] = call
        self.queued += 1
        if demand in self._queues or not self._place(call):
            self._queues.setdefault(demand, deque()).append(call)
            self._waits(self)
        self._set_timer()

    @property
    def demands(self) -> Collection[Demand]:
        return self._queues.keys()

    def use_slots(self, demand: Demand, most: int) -> bool:
        queue = self._queues.get(demand)
        if queue is None:
            return True
        placed = 0
        while queue and placed < most:
            is_pending = queue[0].request.u in self._calls
            if is_pending and not self._place(queue[0]):
                return placed > 0
            queue.popleft()
            placed += is_pending
        if not queue:
            del self._queues[demand]
        return True

    def _place(self, call: PendingCall) -> bool:
        """Send a call to a node, or leave it to a run. Return False if all nodes that can run it are busy."""
        request, step = call.request, call.step
        if self._router.amounts.stocks and self._router.needs_of(step):
            self.make_runs((request.u,))  # Only a run counts amounts.
            return True
        try:
            node = self._router.choose(step)
        except MpregError:
            self.make_runs((request.u,))  # The run reports it.
            return True
        if node is None:
            return False
        if not self._sender.is_own_kind(node):
            self.make_runs((request.u,))
            return True
        self.queued -= 1
        call.node, call.sent_s = node, self._lock.loop.time()
        self._router.began(node, step)
        chain = Chain((Call(0, step.name, step.function, request.arguments, is_kept=True),))
        self._sender.send_calls(node, Calls(request.u, (chain,), settings=request.settings or settings_of(request.u)))
        return True

    def take_outcomes(self, run: RunId, node: NodeName, outcomes: Sequence[Outcome]) -> bool:
        """Process the outcomes of a call. Return False if it has become a run, which must receive them."""
        call, last = self._calls[run], outcomes[-1]
        is_expected = node == call.node and all(type(each) is CallStarted for each in outcomes[:-1])
        if is_expected and type(last) is CallStarted:
            call.started_s = self._lock.loop.time()
        elif is_expected and type(last) is CallReturned and self._has_only_result(call, node, last):
            self._end(call, node, last)
        else:
            self.make_runs((run,))
            return False
        return True

    def _has_only_result(self, call: PendingCall, node: NodeName, outcome: CallReturned) -> bool:
        had_link = node == self._sender.name or float(self._sender.open_since_s(node)) <= call.sent_s
        return outcome.value is not None and not outcome.printed and had_link

    def _end(self, call: PendingCall, node: NodeName, outcome: CallReturned) -> None:
        """Answer with the record that a run would have. See `RunCalls.returned`."""
        request, step, usage = call.request, call.step, outcome.usage
        assert outcome.value is not None
        del self._calls[request.u]
        self._router.ended(node, step, outcome.ran_s + report_time_s(outcome))
        self._forget_soon(node, request.u)

        now_s = self._lock.loop.time() - call.began_s
        sent_s = call.sent_s - call.began_s
        ended_s = known_s = now_s - outcome.idle_s
        if node != self._sender.name:
            ended_s -= max(0.0, now_s - sent_s - on_node_s(outcome)) / 2
        started_s = ended_s - outcome.ran_s
        if usage is not None:
            usage.in_bytes = request.arguments.packed_bytes or None
            usage.kept_s = 0.0
            packing_s = usage.overhead.packing_s
            started_s, ended_s = times_of_function(started_s - packing_s, ended_s - packing_s, usage)
        answer = PlainAnswer(request.u, outcome.value, node, sent_s, started_s, ended_s, known_s, now_s, usage)
        answered = Answered(answer, step.name, self._router.nodes)
        self._keep_answer(request.u, answered, call.peer)
        if not self._answers:
            self._lock.send(self._post_answers)
        self._answers.append((call, answered))

    def _post_answers(self) -> None:
        with self._lock:
            ended, self._answers = self._answers, []
        small: dict[Peer, list[Answered]] = {}
        for call, answered in ended:
            for observe in call.observers:
                observe(answered)
            if _is_small(answered.answer.value):
                small.setdefault(call.peer, []).append(answered)
            else:
                self._post(call.peer, answered.as_done())
        for peer, answers in small.items():
            for batch in batched(answers, MOST_TOGETHER, strict=False):
                peer.post(CallsAnswered(tuple([each.answer for each in batch]), batch[-1].nodes))
            peer.connection.flush()

    def make_runs(self, calls: Iterable[RunId]) -> None:
        """Let runs continue these calls. Other ids are ignored."""
        for run in calls:
            if (call := self._calls.pop(run, None)) is None:
                continue
            if call.node is None:
                self.queued -= 1
            else:
                self._router.ended(call.node, call.step, None)  # The run takes the slot again.
            self._continue_as_run(call)

    def make_runs_where(self, condition: Callable[[PendingCall], object] = lambda _: True) -> None:
        """Let runs continue the calls that meet a condition."""
        self.make_runs([run for run, call in self._calls.items() if condition(call)])

    def abandon(self) -> None:
        """Discard all calls without a message, because this node was killed."""
        self._calls, self._queues, self._unforgotten, self.queued = {}, {}, {}, 0

    def _forget_soon(self, node: NodeName, run: RunId) -> None:
        if node == self._sender.name:
            self._sender.forget_calls(run, ())
            return
        runs = self._unforgotten.setdefault(node, [])
        runs.append(run)
        if len(runs) >= _FORGOTTEN_TOGETHER:
            self._sender.forget_on(node, self._unforgotten.pop(node))

    def _set_timer(self) -> None:
        if not self._has_timer:
            self._has_timer = True
            self._lock.send(partial(self._lock.loop.call_later, driver.CALL_LIVE_S, self._on_timer))

    def _on_timer(self) -> None:
        """Make runs of long calls, so that they report their state."""
        with self._lock:
            self._has_timer = False
            while self._unforgotten:
                self._sender.forget_on(*self._unforgotten.popitem())
            latest_s = self._lock.loop.time() - driver.CALL_LIVE_S
            self.make_runs_where(lambda call: call.node is not None and call.sent_s <= latest_s)
            if self._calls:
                self._set_timer()


def _is_small(value: Payload) -> bool:
    try:
        value.pack()  # A node of this process leaves that to the message.
    except CannotTravelError:
        return False
    return value.packed_bytes <= SMALL_BYTES
