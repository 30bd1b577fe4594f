"""The values of a run on its entry node: carries out the orders of Results, and lends and fetches results."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Any

from msgspec.structs import replace

from mpreg_lab.engine.memory import SMALL_BYTES, Memory
from mpreg_lab.errors import NodeLostError, StepNotFinishedError, UnknownStepError
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import Calls, Chain, RemoteResult, SharedArgument, is_mpreg_server
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.plan import EARLIER_RESULT, Earlier
from mpreg_lab.workflow.scheduling.results import NodeOrders, discarded_result
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler

from .sender import Sender

_SAVED_AT_ONCE = 8
"""The results of a node that ends are fetched in turn, so that they can move to disk in the meantime."""


class RunValues:
    """The results and shared arguments of a run. They outlive the run while other runs borrow some of them.

    The caller of each method holds the lock, except for coroutines.

    Attributes:
        results: Knows where they are, and decides when they leave.
        here: The values for steps that are passed to nodes of this process without messages.
        nodes: All nodes that have received values or steps of the run.
        numbers: Numbers the Calls messages of the run.
        are_remote: Whether some results are or were on other nodes.
        delivered: The results in the last message to the client, which may be sent again.
    """

    def __init__(
        self,
        run: RunId,
        scheduler: RunScheduler,
        sender: Sender,
        memory: Memory,
        lock: StateLock,
        cell: CellLines | None = None,
    ) -> None:
        self.run = run
        self.results = scheduler.results
        self.here = _ValuesHere(scheduler.rows.keys, self.results.values)
        self.nodes: set[NodeName] = set()
        self.numbers = count()
        self.are_remote = False
        self.delivered: dict[StepName, Payload] = {}
        self._scheduler, self._rows = scheduler, scheduler.rows
        self._sender, self._memory, self._lock = sender, memory, lock
        self._lenders: dict[int, tuple[RunValues, int]] = {}
        """For each borrowed result, the run that has computed it, and its key there."""
        self._is_forgotten = False
        self._cell = cell
        self.results.on_orders = self._carry_out_soon

    def share(self, arguments: Iterable[SharedArgument]) -> None:
        """Add the shared arguments of new steps."""
        for shared in arguments:
            self.results.share(shared.name, shared.value, shared.steps)
            self.here[shared.name] = self.results.shared[shared.name].value

    def share_among_items(self, arguments: Iterable[SharedArgument], keys: range) -> None:
        """Add the shared arguments of new items."""
        for shared in arguments:
            self.results.share_among_items(shared.name, shared.value, keys)
            self.here[shared.name] = shared.value

    def keep_only_returned(self) -> None:
        """Discard each result that the client does not want as soon as no step needs it."""
        steps, wanted = enumerate(self._rows.steps), self.results.wanted
        # A rerun cannot compute the results of earlier runs.
        self.results.release_unless_failed(
            [key for key, step in steps if key not in wanted and step.function != EARLIER_RESULT]
        )

    def measure(self, key: int, value: Payload | RemoteResult) -> None:
        """Note the size of a result, unless it is small."""
        size_bytes = value.memory_bytes if isinstance(value, Payload) else value.packed_bytes or SMALL_BYTES
        if size_bytes >= SMALL_BYTES:
            self.results.measured(key, size_bytes)

    def keep_copy(self, key: int, copy: Payload) -> None:
        """Keep the copy of a result that is on another node. Steps use the original, so it may leave memory."""
        self.results.copies[key] = copy
        self._memory.idle(copy, self.run)

    # --- other runs ---

    def earlier(self, step: StepName, *, can_run: bool) -> Earlier | None:
        """Return the result of a step for another run, or None if it is not available. See `Results.is_usable`."""
        key = self._rows.keys.get(step)
        if key is None or not self.results.is_usable(key, can_run=can_run):
            return None
        return Earlier(self.results.values[key], self._scheduler.attempts.node[key])

    def copy(self, step: StepName) -> Payload | None:
        """Return the copy of a result that is on another node, or None."""
        return self.results.copies.get(self._rows.keys.get(step, -1))

    def borrow(self, key: int, source: RunValues, step: StepName) -> None:
        """Let the nodes keep the result of a step of an earlier run, while a step of this run represents it."""
        there = source._rows.keys[step]
        value = source.results.values[there]
        if type(value) is RemoteResult and key not in self._lenders:
            lender, there = self._lenders[key] = (source, there) if value.run == source.run else source._lenders[there]
            lender.results.lend(there)
            self.are_remote = True

    def note_fetch(self, key: int, node: NodeName) -> None:
        """Note that a node fetches a result. If it is borrowed, the node also keeps it for the earlier run."""
        if key in self._lenders:
            lender, there = self._lenders[key]
            lender.nodes.add(node)
            lender.results.fetches(there, node)

    def forget(self) -> None:
        """Discard all results of a run that has ended. Those that other runs borrow follow later."""
        self._is_forgotten = True
        if self.results.loans:
            self.results.release(tuple(self.results.values))
        else:
            self._forget_on_nodes()

    def reconcile(self, node: NodeName, names: Iterable[StepName]) -> None:
        """Handle the list of the values that a node has: see `Results.found`."""
        self.nodes.add(node)
        self.results.found(node, names)

    @property
    def is_abandoned(self) -> bool:
        """Whether no more orders are sent."""
        return self.results.on_orders is None

    def abandon(self) -> None:
        """Send no more messages. This also breaks a reference cycle, which would keep the results in memory."""
        self.results.on_orders = None
        self.results.take_orders()

    def _forget_on_nodes(self) -> None:
        self.abandon()
        self._sender.forget_calls(self.run, self.nodes)
        for key in tuple(self._lenders):
            self._give_back(key)

    def _give_back(self, key: int) -> None:
        lender, there = self._lenders.pop(key)
        lender.results.take_back(there)
        if lender._is_forgotten and not lender.results.loans:
            self._lock.at_end(lender._forget_on_nodes)  # Not now, as any number of runs can borrow from each other.

    # --- reading ---

    def at_hand(self, key: int) -> Payload | RemoteResult:
        """Return the result of a step if it is on this node, otherwise its location."""
        value: Payload | RemoteResult = self.results.values[key]
        return self.results.copies.get(key, value) if type(value) is RemoteResult else value

    def small_results(self, steps: Iterable[StepName]) -> dict[StepName, Payload]:
        """Return those results of some steps that are small, and in the memory of this node. It takes the lock."""
        with self._lock:
            keys = {step: self._rows.keys.get(step, -1) for step in steps}
            found = {step: self.at_hand(key) for step, key in keys.items() if key in self.results.values}
        here = {step: value for step, value in found.items() if isinstance(value, Payload) and not value.is_mapped}
        return {step: value for step, value in here.items() if value.memory_bytes < SMALL_BYTES}

    async def result(self, step: StepName, rows: tuple[int, int, str] | None = None) -> Payload:
        """Return the result of a step, or a shared argument. See `Fetch` for `rows`.

        Raises:
            UnknownStepError: If the run has no such step.
            StepNotFinishedError: If the step has no result.
            NodeLostError: If its node was lost.
        """
        with self._lock:
            key = self._rows.keys.get(step)
            if key is None:
                if (shared := self.here.get(step)) is not None:
                    return shared
                raise UnknownStepError(f"the run has no step {step!r}", step=step)
            if key not in self.results.values:
                raise StepNotFinishedError(self._why_no_result(key), step=step)
            value = self.at_hand(key)
        if isinstance(value, Payload):
            return value
        try:
            return await self._sender.fetch(value.node, value.run, value.step, rows=rows)
        except ConnectionError as exc:
            with self._lock:
                has_moved = key in self.results.values and self.at_hand(key) != value
            if has_moved:  # Its node has handed it over before it left, or another node has a copy.
                return await self.result(step, rows)
            raise NodeLostError(
                f"the result of step {step!r} was lost with node {value.node!r}: {exc}. Run the step again: "
                f"run.rerun(from_step={step!r})",
                step=step,
            ) from exc

    async def save(self, node: NodeName, saved: dict[RemoteResult, Payload]) -> None:
        """Fetch the results that are on a node, because the node is about to end. They are also put into `saved`."""
        with self._lock:
            locations = {key: self.results.values[key] for key in self.results.only_on(node)}
        turn = asyncio.Semaphore(_SAVED_AT_ONCE)

        async def save(key: int) -> None:
            async with turn:
                if self._memory.is_tight:
                    await self._memory.wait_async(lambda: False)
                value = await self.result(self._rows.steps[key].name)
            with self._lock:
                self._memory.add(value, self.run)
                self.results.replace(key, value)
            saved[locations[key]] = value

        await asyncio.gather(*map(save, locations), return_exceptions=True)

    def use_saved(self, node: NodeName, saved: Mapping[RemoteResult, Payload]) -> None:
        """Take the results that other runs have fetched from a node, instead of their locations."""
        for key in self.results.only_on(node):
            if (value := saved.get(self.results.values[key])) is not None:
                self.results.replace(key, value)

    def _why_no_result(self, key: int) -> str:
        step = self._rows.steps[key].name
        if not self._scheduler.record.table.status[key].succeeded:
            return f"step {step!r} has no result"
        # A client in this process releases the result of an item in the list that it shares with this node.
        if key not in self.results.released and self._rows.common_step((key,)) is None:
            return (
                f"the result of step {step!r} is no longer available. Compute it again: run.rerun(from_step={step!r})"
            )
        workflow = self._scheduler.plan.workflow
        if workflow.keep == "returned" or self._cell is not None:
            return discarded_result(step, self._cell)
        return f"the result of step {step!r} was released when map() had returned it. Keep it in a variable"

    # --- orders ---

    def send(self, node: NodeName, message: Calls, chains: tuple[Chain, ...]) -> None:
        """Send calls to a node, together with the orders for it."""
        self.nodes.add(node)
        fields = self._fields(node, self.results.take_orders_for(node))
        self._sender.send_calls(node, replace(message, chains=chains, **fields))

    def _carry_out_soon(self) -> None:
        # Later, because the orders for a node can then travel with its next steps.
        self._lock.at_end(self._carry_out)

    def _carry_out(self) -> None:
        orders = self.results.take_orders()
        if orders is None:
            return
        for key in orders.idle:
            if isinstance(value := self.results.values.get(key), Payload):
                self._memory.idle(value, self.run)
        for name in orders.discarded:
            key = self._rows.keys.get(name, -1)
            if name not in self.results.shared and key not in self.results.values:  # Otherwise, it was added again.
                self.here.pop(name, None)
                self.delivered.pop(name, None)
                if key in self._lenders:
                    self._give_back(key)
        for node, each in orders.nodes.items():
            if node in self.nodes and any((fields := self._fields(node, each)).values()):
                self._sender.send_calls(node, Calls(self.run, (), number=next(self.numbers), **fields))

    def _fields(self, node: NodeName, orders: NodeOrders | None) -> dict[str, Any]:
        if orders is None:
            return {}
        discards: Iterable[StepName] = orders.discards
        if is_mpreg_server(node):
            # The steps of MPREG servers use the values of this node, so the copy may be the original.
            discards = [name for name in discards if not self._is_original_here(name)]
        items = {name: tuple(sorted(items)) for name, items in orders.items.items() if items}
        return {"discards": tuple(discards), "idle": tuple(orders.idle), "discarded_items": items}

    def _is_original_here(self, name: StepName) -> bool:
        value = self.results.values.get(self._rows.keys.get(name, -1))
        return type(value) is RemoteResult and value.node == self._sender.name


class _ValuesHere(dict[StepName, Payload]):
    """The shared arguments and the latest results of this process, by name. Other results are looked up."""

    __slots__ = ("_keys", "_values")

    def __init__(self, keys: Mapping[StepName, int], values: dict[int, Any]) -> None:
        self._keys, self._values = keys, values

    def __missing__(self, name: StepName) -> Payload:
        value: Payload = self._values[self._keys[name]]
        return value
