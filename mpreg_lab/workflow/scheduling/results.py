"""The results and shared arguments of a run: where they are, who needs them, and when they leave memory.

It has no I/O and no clock. Its methods are events, and `take_orders` returns the instructions that follow from them.

A result is *needed* while one of its dependents has not ended. Afterwards it is *idle*: copies are dropped, and the
original may move to disk. A result that the client has *released* is discarded instead, unless another run borrows it.
A released result stays all the same if it fits into the *room* that it was released with.
A step that is appended or computed again makes its inputs needed again, and those that were discarded count as *lost*.

Most results are small, and the client keeps them until it forgets the run. Their dependents are not counted.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any

import msgspec

from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.ranges import within
from mpreg_lab.workflow.record import StepStatus

from .rows import GrowingRows, Rows

_ENDED = frozenset(status for status in StepStatus if status.ended)


class RemoteResult(msgspec.Struct, frozen=True):
    """A result that stays on a node until it is fetched."""

    node: NodeName
    run: RunId
    step: StepName
    packed_bytes: int = 0
    """The size of the result. 0: unknown."""


@dataclass(slots=True)
class NodeOrders:
    """Instructions for a node that executes steps. See the fields of `Calls`."""

    discards: dict[StepName, None] = field(default_factory=dict)
    idle: dict[StepName, None] = field(default_factory=dict)
    items: dict[StepName, set[int]] = field(default_factory=dict)


@dataclass(slots=True)
class Orders:
    """Instructions for all nodes.

    Attributes:
        idle: The steps whose results may leave the memory of the entry node.
        discarded: The steps and shared arguments that the entry node must no longer refer to.
    """

    nodes: dict[NodeName, NodeOrders] = field(default_factory=lambda: defaultdict(NodeOrders))
    idle: list[int] = field(default_factory=list)
    discarded: list[StepName] = field(default_factory=list)


@dataclass(slots=True)
class Shared:
    """An argument of several steps.

    Attributes:
        users: The number of steps that may still be sent with it.
        nodes: The nodes to which it was sent.
    """

    name: StepName
    value: Any
    users: int = 0
    nodes: set[NodeName] = field(default_factory=set)


@dataclass(slots=True)
class _Counted:
    """A result that is large, released or borrowed."""

    users: int
    size_bytes: int = 0
    borrowers: int = 0
    is_idle: bool = False


class Results:
    """The results of one run, by the keys of their steps.

    Args:
        status: The column of the record. Call `ended` or `began` right after a step has entered or left a final status.

    Attributes:
        values: For each step that has a result, a RemoteResult or an object that represents the result itself.
        copies: Copies of RemoteResults on the entry node. They replace results whose nodes are lost.
        wanted: The steps whose results are sent to the client. So are those of all items: see `is_wanted`.
        lost: The steps whose results are no longer available, and have not been computed again.
        released: The steps whose results the client no longer needs.
        handed_over: The released results that their only dependent has taken. It may have modified them.
        weights: The bytes that temporary results would take if they stayed, as far as nodes have reported them.
        shared: The shared arguments by name.
        loans: The number of results that other runs have borrowed.
        counts: Whether the end of a step can have any effect. Otherwise, `ended` need not be called.
        on_orders: Called when `take_orders` has something to return again.
    """

    def __init__(self, rows: Rows, status: Sequence[StepStatus], values: dict[int, Any] | None = None) -> None:
        self.values: dict[int, Any] = {} if values is None else values
        self.copies: dict[int, Any] = {}
        self.wanted: set[int] = set()
        self.lost: set[int] = set()
        self.released: set[int] = set()
        self.handed_over: set[int] = set()
        self.weights: dict[int, int] = {}
        self.shared: dict[StepName, Shared] = {}
        self.loans = 0
        self.counts = False
        self.on_orders: Callable[[], object] | None = None
        self._rows, self._status = rows, status
        self._shared_by: dict[int, list[Shared]] = {}  # the shared arguments of the steps that may still be sent
        self._shared_by_items: list[tuple[int, int, list[Shared]]] = []  # the same for ranges: start, stop, these
        self._counted: dict[int, _Counted] = {}
        self._spares_failed = False
        self._rooms: dict[int, int] = {}
        self._doubtful: set[int] = set()  # results on nodes that could not be reached, but may be alive
        self._misled: set[int] = set()  # steps with an input that has moved since they were last sent
        self._has: dict[NodeName, set[int]] = defaultdict(set)  # results that a node has computed or used
        self._may_have: dict[NodeName, set[int]] = defaultdict(set)  # results that were on their way to a node
        # For a step, its node and the inputs of which the node gets only these items. None of them: the whole input,
        # which it discards when the step begins.
        self._partial: dict[int, tuple[NodeName, dict[int, Collection[int]]]] = {}
        self._item_users: dict[tuple[NodeName, int], Counter[int]] = {}
        self._orders: Orders | None = None

    # --- steps ---

    def began(self, key: int) -> None:
        """Note that a step was appended, or is computed again."""
        for need in self._rows.needs[key]:
            if (counted := self._counted.get(need)) is not None:
                counted.users += 1
                counted.is_idle = False
            if need not in self.values and self._status[need].succeeded:
                self.lost.add(need)

    def ended(self, key: int, *, can_repeat: bool = False) -> None:
        """Note that a step has ended. `can_repeat`: whether it runs again if its result is lost."""
        if not can_repeat:
            for shared in self._shared_by.pop(key, None) or self.shared_with(key):
                self._unshare(shared, 1)
        if self._partial:
            self._return_items(key)
        needs = self._rows.needs[key]
        if self._spares_failed and key not in self.values and not self._status[key].succeeded:
            self.released -= (self.values.keys() & needs) - self.handed_over
        for need in needs:
            if (counted := self._counted.get(need)) is not None:
                counted.users -= 1
                self._settle(need, counted)
        if key in self._counted or key in self.released:
            self._settle(key, self._count(key))

    def items_ended(self, keys: range, *, can_repeat: bool) -> None:
        """Same as `ended`, for items that were added together. They have no inputs."""
        if not can_repeat:
            for shared in self.shared_with(keys.start):
                self._unshare(shared, len(keys))
        for key in {*within(keys, self._counted), *within(keys, self.released)}:
            self._settle(key, self._count(key))

    def is_wanted(self, key: int) -> bool:
        """Whether the result of a step is sent to the client."""
        if key in self.wanted:
            return True
        return key not in self.released and self._rows.common_step((key,)) is not None

    def measured(self, key: int, size_bytes: int) -> None:
        """Note that the result of a step is large enough to leave memory when it is idle."""
        counted = self._count(key)
        counted.size_bytes, counted.is_idle = size_bytes, False
        self._settle(key, counted)

    def size_bytes(self, key: int) -> int:
        """Return the size of a result. 0 if it is small."""
        counted = self._counted.get(key)
        return 0 if counted is None else counted.size_bytes

    def share(self, name: StepName, value: Any, keys: Iterable[int]) -> None:
        """Add an argument of steps that have not ended, or further steps that use it."""
        self.counts = True
        shared = self.shared.setdefault(name, Shared(name, value))
        for key in keys:
            shared.users += 1
            self._shared_by.setdefault(key, []).append(shared)

    def share_among_items(self, name: StepName, value: Any, keys: range) -> None:
        """Add an argument of the items that are being added."""
        self.share(name, value, ())
        self.shared[name].users += len(keys)
        if not self._shared_by_items or self._shared_by_items[-1][0] != keys.start:
            self._shared_by_items.append((keys.start, keys.stop, []))
        self._shared_by_items[-1][2].append(self.shared[name])

    def shared_with(self, key: int) -> Sequence[Shared]:
        """Return the shared arguments of a step that may still be sent."""
        if key in self._shared_by:
            return self._shared_by[key]
        index = bisect(self._shared_by_items, key, key=itemgetter(0))
        if not index:
            return ()
        _, stop, shared = self._shared_by_items[index - 1]
        return shared if key < stop and shared[0].users else ()

    def _unshare(self, shared: Shared, users: int) -> None:
        shared.users -= users
        if not shared.users:
            self._discard_shared(shared)

    def finish(self) -> None:
        """Note that the run has ended, so that no step is sent again."""
        for shared in tuple(self.shared.values()):
            self._discard_shared(shared)
        self._shared_by.clear()
        self._shared_by_items.clear()

    # --- the client and other runs ---

    def release(self, keys: Iterable[int], rooms: Mapping[int, int] | None = None) -> None:
        """Note that the client no longer needs these results. Their steps need not have ended.

        Args:
            rooms: For some of them, the size in bytes up to which they stay.
        """
        self.counts = True
        for key in keys:
            if rooms and key in rooms:
                self._rooms[key] = rooms[key]
            elif self._rooms:
                self._rooms.pop(key, None)
            self.wanted.discard(key)
            self.released.add(key)
            if self._status[key] in _ENDED:
                self._settle(key, self._count(key))

    def release_unless_failed(self, keys: Iterable[int], rooms: Mapping[int, int] | None = None) -> None:
        """Like `release`, but keep the inputs of steps that do not succeed, for a rerun and for the debugger."""
        self._spares_failed = True
        self.release(keys, rooms)

    def is_temporary(self, key: int) -> bool:
        """Whether the result of a step will be discarded after one attempt of its only dependent."""
        if key not in self.released or key in self._counted:
            return False
        dependents = self._rows.dependents[key]
        return len(dependents) == 1 and not self._rows.steps[dependents[0]].retries

    def is_usable(self, key: int, *, can_run: bool) -> bool:
        """Whether another run can use a result. If it `can_run` the step itself, it takes none that may be lost."""
        if key in self.handed_over:
            return False
        return key in self.values and (not can_run if key in self._doubtful else key not in self.lost)

    def lend(self, key: int) -> None:
        """Keep a result for another run, until `take_back` is called."""
        self._count(key).borrowers += 1
        self.loans += 1

    def take_back(self, key: int) -> None:
        """Undo one call of `lend`."""
        counted = self._counted[key]
        counted.borrowers -= 1
        self.loans -= 1
        self._settle(key, counted)

    # --- nodes ---

    def on(self, node: NodeName) -> Collection[int]:
        """Return the results that a node is known to have."""
        return self._has.get(node, ())

    def near(self, key: int, nodes: dict[NodeName, int]) -> None:
        """Add to `nodes` how many bytes of the inputs of a step each node has, as far as they would be fetched."""
        for need in self._rows.inputs(key):
            if type(value := self.values.get(need)) is RemoteResult:
                others = [node for node, keys in self._may_have.items() if need in keys and node != value.node]
                for node in (value.node, *others):
                    nodes[node] = nodes.get(node, 0) + value.packed_bytes

    def sending(self, key: int, node: NodeName) -> None:
        """Note that a step is sent to a node. Calls of `sends` for its inputs follow."""
        self._misled.discard(key)
        self._may_have[node].add(key)
        if self._orders is not None:
            self._recall(node, self._rows.steps[key].name)
        if self._partial:
            self._return_items(key)

    def sends(self, key: int, node: NodeName, need: int, items: Collection[int] | None = None) -> None:
        """Note that a node receives or fetches an input of a step.

        Args:
            items: None: the node keeps the input. Otherwise, it only has these items, until the step ends. If there
                are none, it has the whole input until the step begins.
        """
        self._may_have[node].add(need)
        name = self._rows.steps[need].name
        orders = self._recall(node, name)
        if items is not None:
            self.counts = True
            self._partial.setdefault(key, (node, {}))[1][need] = items
        if items:
            self._item_users.setdefault((node, need), Counter()).update(items)
            if orders is not None and name in orders.items:
                orders.items[name].difference_update(items)

    def sends_shared(self, shared: Shared, node: NodeName) -> bool:
        """Note that a node needs a shared argument. Return whether it must be sent."""
        if node in shared.nodes:
            return False
        shared.nodes.add(node)
        self._recall(node, shared.name)
        return True

    def fetches(self, key: int, node: NodeName) -> None:
        """Note that a node may fetch a result for another run."""
        self._may_have[node].add(key)

    def partial_inputs(self, key: int) -> dict[int, Collection[int]]:
        """Return the inputs that were sent for a step with `items`."""
        return self._partial[key][1] if key in self._partial else {}

    def computed(self, key: int, node: NodeName) -> None:
        """Note that a node has the result of a step, and the inputs that it keeps."""
        has = self._has[node]
        has.add(key)
        needs = self._rows.inputs(key)
        has.update({*needs} - self._partial[key][1].keys() if key in self._partial else needs)

    def recovered(self, key: int) -> None:
        """Note that a lost result was computed again."""
        self.lost.discard(key)
        self._doubtful.discard(key)

    def replace(self, key: int, value: Any) -> None:
        """Note that a result has a new location."""
        if key in self.values:  # Otherwise, it was discarded in the meantime.
            self.values[key] = value
            self._misled.update(self._rows.dependents[key])
            if (counted := self._counted.get(key)) is not None and counted.is_idle:
                self._give_orders().idle.append(key)

    def has_input_moved(self, key: int) -> bool:
        """Whether an input of a step was lost or has a new location since the step was sent."""
        return key in self._misled

    def only_on(self, node: NodeName) -> list[int]:
        """Return the results that are fetched from a node."""
        return [key for key, value in self.values.items() if type(value) is RemoteResult and value.node == node]

    def lose(self, node: NodeName, run: RunId, is_replaceable: Callable[[int], bool] | None = None) -> set[int]:
        """Note that a node is lost. Return the results that no other node has.

        Args:
            run: The id of this run.
            is_replaceable: If only the connection was lost: whether a step can run again. Other results are kept.
        """
        has = self._has.pop(node, ())
        if is_replaceable is None:
            self._may_have.pop(node, None)
        else:
            self._may_have[node].update(has)
        for shared in self.shared.values():
            shared.nodes.discard(node)
        lost = set()
        for key in self.only_on(node):
            other = next((name for name, keys in self._has.items() if key in keys), None)
            if key in self.copies:
                self.replace(key, self.copies[key])
            elif other is not None:
                self.replace(key, RemoteResult(other, run, self._rows.steps[key].name, self.values[key].packed_bytes))
            else:
                (self._doubtful.discard if is_replaceable is None else self._doubtful.add)(key)
                if is_replaceable is None or is_replaceable(key):
                    lost.add(key)
                    self._misled.update(self._rows.dependents[key])
        self.lost |= lost
        return lost

    def found(self, node: NodeName, names: Iterable[StepName]) -> None:
        """Note which values a node has that may have missed orders, and give these orders again."""
        for name in names:
            key = self._rows.keys.get(name)
            if name in self.shared:
                self.shared[name].nodes.add(node)
            elif key is None or (key not in self.values and self._status[key] in _ENDED):
                self._give_orders().nodes[node].discards[name] = None
            else:
                self._may_have[node].add(key)
                if (counted := self._counted.get(key)) is not None and counted.is_idle:
                    self._give_orders().nodes[node].idle[name] = None

    def lose_some(self, node: NodeName, places: Collection[tuple[RunId, StepName]]) -> set[int]:
        """Note that a pool has lost results with one of its workers. Return those that have no copy."""
        lost = set()
        for key in [key for key in self.only_on(node) if (self.values[key].run, self.values[key].step) in places]:
            self._has[node].discard(key)
            if key in self.copies:
                self.replace(key, self.copies[key])
            else:
                lost.add(key)
                self._misled.update(self._rows.dependents[key])
        self.lost |= lost
        return lost

    # --- instructions ---

    def take_orders(self) -> Orders | None:
        """Return the instructions since the last call. None: there are none."""
        orders, self._orders = self._orders, None
        return orders

    def take_orders_for(self, node: NodeName) -> NodeOrders | None:
        """Return the instructions for one node, to send them with its next steps."""
        return None if self._orders is None else self._orders.nodes.pop(node, None)

    def _give_orders(self) -> Orders:
        if self._orders is None:
            self._orders = Orders()
            if self.on_orders is not None:
                self.on_orders()
        return self._orders

    def _recall(self, node: NodeName, name: StepName) -> NodeOrders | None:
        """Withdraw the orders about a value that is needed again. Return the other orders for the node."""
        orders = None if self._orders is None else self._orders.nodes.get(node)
        if orders is not None:
            orders.discards.pop(name, None)
            orders.idle.pop(name, None)
        return orders

    def _count(self, key: int) -> _Counted:
        counted = self._counted.get(key)
        if counted is None:
            status, self.counts = self._status, True
            dependents = self._rows.dependents[key]
            users = sum([status[dependent] not in _ENDED for dependent in dependents]) if dependents else 0
            counted = self._counted[key] = _Counted(users)
        return counted

    def _settle(self, key: int, counted: _Counted) -> None:
        """Discard a result, or let it become idle, unless it is needed."""
        if counted.users or self._status[key] not in _ENDED:
            return
        if key in self.released and not counted.borrowers and not self._fits(key, counted):
            self._discard(key)
        elif counted.size_bytes and not counted.is_idle and key in self.values:
            counted.is_idle = True
            self._put_aside(key, is_lent=counted.borrowers > 0)

    def _fits(self, key: int, counted: _Counted) -> bool:
        return key in self._rooms and self.weights.get(key, counted.size_bytes) <= self._rooms[key]

    def _put_aside(self, key: int, *, is_lent: bool) -> None:
        value, name, orders = self.values[key], self._rows.steps[key].name, self._give_orders()
        orders.idle.append(key)
        # Steps that are added later, or the next run that borrows it, would fetch it again.
        keeps_copies = isinstance(self._rows, GrowingRows) or self._status[key] is StepStatus.REUSED
        for node in self._holders(key):
            if is_lent or (type(value) is RemoteResult and (keeps_copies or node == value.node)):
                orders.nodes[node].idle[name] = None
            else:
                self._drop_copy(key, node)

    def _discard(self, key: int) -> None:
        del self._counted[key]
        self.handed_over.discard(key)
        self.values.pop(key, None)
        self.copies.pop(key, None)
        self._give_orders().discarded.append(self._rows.steps[key].name)
        for node in self._holders(key):
            self._drop_copy(key, node)

    def _holders(self, key: int) -> list[NodeName]:
        nodes = [node for node, keys in self._has.items() if key in keys]
        return nodes + [node for node, keys in self._may_have.items() if key in keys and node not in nodes]

    def _drop_copy(self, key: int, node: NodeName) -> None:
        self._has[node].discard(key)
        self._may_have[node].discard(key)
        self._give_orders().nodes[node].discards[self._rows.steps[key].name] = None

    def _discard_shared(self, shared: Shared) -> None:
        del self.shared[shared.name]
        shared.value = None  # A range refers to this object until the end of the run.
        orders = self._give_orders()
        orders.discarded.append(shared.name)
        for node in shared.nodes:
            orders.nodes[node].discards[shared.name] = None

    def _return_items(self, key: int) -> None:
        """Discard the items that a node has fetched for a step, unless its other steps use them."""
        if key not in self._partial:
            return
        node, inputs = self._partial.pop(key)
        for need, items in inputs.items():
            for item in items:
                users = self._item_users[node, need]
                users[item] -= 1
                if not users[item]:
                    del users[item]
                    self._give_orders().nodes[node].items.setdefault(self._rows.steps[need].name, set()).add(item)
                    if not users:
                        del self._item_users[node, need]


def discarded_result(step: StepName, cell: CellLines | None = None) -> str:
    """Return the message for a result that is read although its workflow does not keep it."""
    if cell is not None and cell.is_temporary(step):
        return (
            f"the result of {cell.code_of(step)} for this item was released after the next stage, to save memory. "
            "Its panel in the graph can compute it again. To keep it, append it to a list"
        )
    return (
        f'the result of step {step!r} was discarded, because the workflow has keep="returned" (in a cell: --keep '
        "returned). Add the step to the returned ones, or run the workflow without this option"
    )
