"""The steps of a run that wait for a slot, and the order in which they start.

1. Steps with a large input, because they let it leave memory. Those whose input has the fewest dependents come first.
2. Steps of a graph, depth first: the inputs of a step are computed together, and the longest path comes first.
3. Independent steps, in the order in which they were submitted.

An open run does not know its graph in advance. When its next step has dependents, all that they need is ranked.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from itertools import chain, repeat, starmap
from operator import attrgetter

from mpreg_lab.types import FunctionName, NodeName, Resource
from mpreg_lab.workflow.ranges import within
from mpreg_lab.workflow.record import StepStatus

from .results import Results
from .rows import Rows
from .throttles import Throttle, throttle_of

Demand = tuple[FunctionName, frozenset[Resource], NodeName | None, Throttle | None]
"""What a step requires: function, resources, the name of the node if the step specifies one, and its limit and rate."""

LARGE_BYTES = 1 << 20
"""Smaller inputs affect neither the order nor the nodes of steps."""

# A priority is one number, as tuples compare slowly. The lowest comes first. From the lowest bits: the key, the rank
# (negative, or 0 without one), and the urgency (negative, or 0 without a large input).
_KEY_BITS = 32
KEY_MASK = (1 << _KEY_BITS) - 1
_FIRST_RANK = -1 << 2 * _KEY_BITS
_URGENT = _FIRST_RANK << 1
_MOST_DEPENDENTS = 1 << 20
_ENDED = frozenset(status for status in StepStatus if status.ended)


class Queue:
    """The priorities of the steps with one demand. Most arrive in order, and need no heap.

    Items wait as ranges. Only the next one gets a priority, which is its key.
    """

    __slots__ = ("_heap", "_in_ranges", "_ranges", "_sorted", "_waiting")

    def __init__(self, waiting: dict[int, int]) -> None:
        self._sorted: deque[int] = deque()
        self._heap: list[int] = []
        self._ranges: list[range] = []
        self._in_ranges = 0
        self._waiting = waiting

    def __iter__(self) -> Iterator[int]:
        """Yield the keys of the steps in order."""
        priorities = {each for each in (*self._sorted, *self._heap) if self._waiting.get(each & KEY_MASK) == each}
        return (each & KEY_MASK for each in sorted(chain(priorities, *self._ranges)))

    @property
    def in_order(self) -> deque[int] | None:
        """All priorities, including outdated ones, if they have arrived in order."""
        return None if self._heap or self._ranges else self._sorted

    def add(self, priority: int) -> None:
        """Add a step, or give it a new priority."""
        self._waiting[priority & KEY_MASK] = priority
        if not self._sorted or priority > self._sorted[-1]:
            self._sorted.append(priority)
        else:
            heappush(self._heap, priority)

    def add_range(self, keys: range) -> None:
        """Add items."""
        insort(self._ranges, keys, key=attrgetter("start"))
        self._in_ranges += len(keys)

    def take_range(self, start: int, most: int) -> range:
        """Remove and return the first items, at most so many, if they begin with this key."""
        if not self._ranges or self._ranges[0].start != start:
            return range(0)
        taken = self._ranges[0][:most]
        if rest := self._ranges[0][most:]:
            self._ranges[0] = rest
        else:
            del self._ranges[0]
        self._in_ranges -= len(taken)
        return taken

    def remove_items(self, keys: Collection[int]) -> None:
        """Remove those of these steps that wait in ranges."""
        left = []
        for waiting in self._ranges:
            start = waiting.start
            for key in within(waiting, keys):
                left.append(range(start, key))
                start = key + 1
            left.append(range(start, waiting.stop))
        self._ranges = list(filter(None, left))
        self._in_ranges = sum(map(len, left))

    def remove_items_from(self, first: int) -> None:
        """Remove the items with this key or a later one that wait in ranges."""
        self._ranges = [range(keys.start, min(keys.stop, first)) for keys in self._ranges if keys.start < first]
        self._in_ranges = sum(map(len, self._ranges))

    def take(self, most: int) -> list[int]:
        """Remove the first steps that have a priority, at most so many, and return their priorities."""
        ordered, waiting = self._sorted, self._waiting
        if not self._heap:
            found = list(starmap(ordered.popleft, repeat((), min(most, len(ordered)))))
            if list(map(waiting.get, found)) == found:  # They have no ranks, and all of them still wait.
                deque(map(waiting.pop, found), maxlen=0)
                return found
            found = [priority for priority in found if waiting.get(priority & KEY_MASK) == priority]
            for priority in found:
                del waiting[priority & KEY_MASK]
            return found
        found = []
        while len(found) < most and (first := self._first_priority()) is not None:
            del waiting[first & KEY_MASK]
            found.append(first)
        return found

    def __len__(self) -> int:
        """Return the number of steps, or more if some have left without their turn."""
        return len(self._sorted) + len(self._heap) + self._in_ranges

    def first(self) -> int | None:
        """Return the first priority. None: no step waits."""
        first = self._first_priority()
        if self._ranges and (first is None or self._ranges[0].start < first):
            (first,) = self.take_range(self._ranges[0].start, 1)
            self.add(first)
        return first

    def _first_priority(self) -> int | None:
        ordered, heap, waiting = self._sorted, self._heap, self._waiting
        while ordered and waiting.get(ordered[0] & KEY_MASK) != ordered[0]:
            ordered.popleft()
        while heap and waiting.get(heap[0] & KEY_MASK) != heap[0]:
            heappop(heap)
        if heap and (not ordered or heap[0] < ordered[0]):
            return heap[0]
        return ordered[0] if ordered else None


class ReadySteps:
    """The steps that wait for a slot.

    Attributes:
        queues: The steps by their demand. No queue is empty, except while its steps are placed.
        waiting: The priority of each step in them. To take a step from its queue, delete it here.
    """

    def __init__(self, rows: Rows, status: Sequence[StepStatus], results: Results) -> None:
        self.queues: dict[Demand, Queue] = {}
        self.waiting: dict[int, int] = {}
        self._rows, self._status, self._results = rows, status, results
        self._ranks: dict[int, int] = {}
        self._depths: list[int] = []
        self._unranked: list[range] = []

    def add_graph(self, keys: range) -> None:
        """Note that steps were submitted together. They are ranked when their order first matters."""
        self._unranked.append(keys)

    def priorities(self, keys: Sequence[int]) -> Sequence[int]:
        """Return the priorities of steps that are ready, in order."""
        needs = self._rows.needs
        while self._unranked:
            graph = self._unranked.pop(0)
            # Independent steps need no ranks, also if a last one collects their results.
            collects = len(graph) > 1 and needs[graph[-1]] == tuple(graph[:-1])
            if any(needs[graph.start : graph.stop - collects]):
                dependents = self._rows.dependents
                self._rank([key for key in graph if not dependents[key] or dependents[key][0] >= graph.stop])
        found = list(map(self._ranks.get, keys, keys)) if self._ranks else list(keys)
        if self._results.counts:
            found = [each + self._urgency(each & KEY_MASK) if needs[each & KEY_MASK] else each for each in found]
        found.sort()
        return found

    def firsts(self, demands: Iterable[Demand]) -> list[tuple[int, Demand]]:
        """Return a heap with the first priority of each of these demands."""
        found = [(first, demand) for demand in demands if (first := self.queues[demand].first()) is not None]
        heapify(found)
        return found

    def rank_dependents(self, key: int) -> bool:
        """Rank a step that is next, and all that is needed with it. Return False if it has no dependents, or a rank."""
        if key in self._ranks:  # An item that was ranked while it waited in a range. Its priority will not change.
            return False
        dependents, last = self._rows.dependents, key
        while dependents[last] and self._status[dependents[last][0]] not in _ENDED:
            last = dependents[last][0]
        if last != key:
            self._rank([last, key])
        return last != key

    def clear(self) -> None:
        """Take all steps from their queues."""
        self.queues.clear()
        self.waiting.clear()

    def remove(self, keys: Iterable[int]) -> None:
        """Take steps from their queues, if they wait."""
        demands = set()
        items = set()
        for key in keys:
            if self.waiting.pop(key, None) is not None:
                demands.add(self._demand(key))
            elif self._rows.common_step((key,)) is not None:
                items.add(key)
        for demand, queue in self.queues.items() if items else ():
            queue.remove_items(items)
            demands.add(demand)
        for demand in demands:
            if self.queues[demand].first() is None:
                del self.queues[demand]

    def remove_from(self, first: int) -> None:
        """Take the steps with this key or a later one from their queues."""
        for key in [key for key in self.waiting if key >= first]:
            del self.waiting[key]
        for demand, queue in tuple(self.queues.items()):
            queue.remove_items_from(first)
            if queue.first() is None:
                del self.queues[demand]

    def _demand(self, key: int) -> Demand:
        step = self._rows.steps[key]
        return step.function, step.resources, step.node, throttle_of(step)

    def _urgency(self, key: int) -> int:
        size_bytes, dependents = self._results.size_bytes, self._rows.dependents
        users = [len(dependents[need]) for need in self._rows.needs[key] if size_bytes(need) >= LARGE_BYTES]
        return _URGENT * (_MOST_DEPENDENTS + 1 - min(_MOST_DEPENDENTS, *users)) if users else 0

    def _rank(self, last_steps: list[int]) -> None:
        """Rank steps and all that they need, except those that have a rank or have ended."""
        needs, status, ranks, waiting = self._rows.needs, self._status, self._ranks, self.waiting
        depth = self._update_depths().__getitem__
        todo = sorted(last_steps, key=depth, reverse=True)[::-1]  # The last is next. Of equal ones, it is the first.
        rank = _FIRST_RANK + (len(ranks) << _KEY_BITS)
        while todo:
            key = todo.pop()
            if key in ranks or status[key] in _ENDED:
                continue
            ranks[key] = rank + key
            rank += 1 << _KEY_BITS
            if key in waiting and waiting[key] >= 0:
                self.queues[self._demand(key)].add(ranks[key])
            if inputs := needs[key]:
                todo += inputs if len(inputs) == 1 else sorted(inputs, key=depth, reverse=True)[::-1]

    def _update_depths(self) -> list[int]:
        """Return for each step the length of the longest path that leads to it."""
        depths, needs, known = self._depths, self._rows.needs, len(self._depths)
        depths += [0] * (len(needs) - known)
        depth = depths.__getitem__
        for key in self._rows.order[known:]:
            if inputs := needs[key]:
                depths[key] = 1 + (depths[inputs[0]] if len(inputs) == 1 else max(map(depth, inputs)))
        return depths
