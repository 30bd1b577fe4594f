"""Single calls that go straight to an MPREG server, without a run.

After `%mpreg connect`, a node in the kernel coordinates the runs on MPREG servers. For `cluster.call("add", 1, 2)`, a
run takes four times the processor time of the call itself, so a load test of a brief function would measure that node.
A call without options needs no scheduler: it waits for a slot of its server, and gets one answer.

    cluster.call --> DirectCalls.start --> server
    anything else --> websocket --> run on the node --> executor --> server

Whatever is unusual before a call is sent, such as an unknown function or wrong arguments, is left to a run.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Callable, Mapping
from functools import partial

from mpreg_lab import runtime
from mpreg_lab.engine.calling.invoke import reportable
from mpreg_lab.errors import ClusterStoppedError, MpregError, NodeLostError
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import CallFailed, CallReturned
from mpreg_lab.transport.single_call import Answer, SingleCall
from mpreg_lab.types import FunctionName, NodeName, RunId
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step

from .mpreg_calls import MpregCalls


class DirectCalls:
    """The calls in progress. `can_make`, `start` and `waiting` are for any thread, and the rest for the node's loop.

    Args:
        available: The servers that can be called. Its owner keeps it current.
    """

    def __init__(self, router: Router, available: Mapping[NodeName, MpregCalls]) -> None:
        self._router = router
        self._available = available
        self._calls: dict[RunId, SingleCall] = {}
        self._tasks: dict[RunId, asyncio.Task[None]] = {}
        self._counts: Counter[NodeName] = Counter()
        self._queues: dict[FunctionName, deque[tuple[SingleCall, float]]] = {}
        """The calls that have no server yet, each with the time at which it began."""
        self._is_stopped = False

    @property
    def waiting(self) -> int:
        """The number of calls that wait for a slot."""
        return sum(call.waited_s == math.inf for call in tuple(self._calls.values()))

    def can_make(self, step: Step) -> bool:
        """Return whether only MPREG servers have the function of a step, and its arguments fit."""
        try:
            self._router.check(step, len(step.args), step.kwargs)
        except MpregError:
            return False
        # Other names can have another spelling on the server.
        return step.function.isascii() and all(name in self._available for name in self._router.capable(step))

    def start(self, step: Step, call_soon: Callable[..., object]) -> SingleCall:
        """Begin a call. `call_soon` runs a function on the loop of the node."""
        call = SingleCall(RunId(runtime.token_hex(8)), step, partial(call_soon, self._cancel))
        call.waited_s = math.inf
        self._calls[call.id] = call
        if self._is_stopped:  # `stop` may have missed it.
            self._end(call, _stopped())
        else:
            call_soon(self._begin, call, runtime.monotonic())
        return call

    def stop(self) -> None:
        """End all calls with an error."""
        self._is_stopped = True
        for call in tuple(self._calls.values()):
            self._end(call, _stopped())
        for task in self._tasks.values():
            task.cancel()

    def send_waiting(self) -> None:
        """Give servers the calls that wait for one. Call it when the available servers or their slots have changed."""
        for function in tuple(self._queues):
            self._send_from_queue(function)

    def _begin(self, call: SingleCall, began_s: float) -> None:
        call.node = next(iter(self._router.capable(call.step)), None)  # A load test counts its wait there.
        self._queues.setdefault(call.step.function, deque()).append((call, began_s))
        self._send_from_queue(call.step.function)

    def _send_from_queue(self, function: FunctionName) -> None:
        queue = self._queues[function]
        while queue:
            call, began_s = queue[0]
            servers = [self._available[name] for name in self._router.capable(call.step) if name in self._available]
            # Among several, the first free slot gets the call. A single one gets all, and then adds slots sooner.
            free = servers if len(servers) == 1 else list(filter(self._has_free_slot, servers))
            if call.has_ended or not servers:
                self._end(call, None)
            elif free:
                self._send(call, began_s, min(free, key=self._load_of))
            else:
                return
            queue.popleft()
        del self._queues[function]

    def _has_free_slot(self, server: MpregCalls) -> bool:
        return self._counts[server.member.name] < server.member.slots

    def _load_of(self, server: MpregCalls) -> float:
        """Return the calls for each slot, with those of runs."""
        return (self._counts[server.member.name] + server.executor.unfinished) / server.member.slots

    def _send(self, call: SingleCall, began_s: float, server: MpregCalls) -> None:
        name = call.node = server.member.name
        self._counts[name] += 1
        task = self._tasks[call.id] = asyncio.ensure_future(self._make(call, began_s, server))
        task.add_done_callback(partial(self._forget, call, name))

    async def _make(self, call: SingleCall, began_s: float, server: MpregCalls) -> None:
        step = call.step

        def note_sent() -> None:
            call.waited_s = runtime.monotonic() - began_s

        try:
            value = await server.call_for(step.name, step.function, step.args, dict(step.kwargs), note_sent)
        except Exception as error:  # noqa: BLE001  # The function on the server can raise anything.
            if call.waited_s == math.inf and isinstance(error, NodeLostError):
                self._end(call, None)  # It has not run, so a run can take it to another server.
                return
            call.waited_s = min(call.waited_s, runtime.monotonic() - began_s)
            ran_s = runtime.monotonic() - began_s - call.waited_s
            exception, failure = reportable(error.with_traceback(None), ())
            self._end(call, CallFailed(0, 1, call.waited_s, ran_s, 0.0, Payload(exception), failure))
        else:
            ran_s = runtime.monotonic() - began_s - call.waited_s
            self._end(call, CallReturned(0, 1, call.waited_s, ran_s, 0.0, Payload(value)))

    def _cancel(self, call: RunId) -> None:
        if (task := self._tasks.get(call)) is not None:
            task.cancel()
        self._calls.pop(call, None)

    def _forget(self, call: SingleCall, server: NodeName, _: asyncio.Task[None]) -> None:
        del self._tasks[call.id]
        self._calls.pop(call.id, None)
        self._counts[server] -= 1
        self.send_waiting()

    def _end(self, call: SingleCall, answer: Answer) -> None:
        self._calls.pop(call.id, None)
        call.end(answer)


def _stopped() -> ClusterStoppedError:
    return ClusterStoppedError("the connection was closed before the MPREG server answered. The call may have run")
