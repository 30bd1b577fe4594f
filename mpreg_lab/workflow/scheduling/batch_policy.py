"""Which steps of a run are sent together as a batch. `batch_sizes.py` has the sizes that follow from durations.

A step is sent singly if its function is not brief, is async or has returned a large result, or if it has a `limit` or a
`rate`. `chunksize` overrides the duration and the size.

A batch with a timeout has one timer. When that is due, the scheduler reads the node's journal, which tells a stuck item
from those behind it even if it holds the GIL. Nodes of other programs offer no journal, so they receive such steps
singly. The workers of Dask keep the clock themselves.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Container, Sequence
from operator import attrgetter

from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.workflow.columns import compact

from .attempts import Attempts
from .batch_sizes import can_be_batched
from .placer import BatchPlacer
from .ready import KEY_MASK, Queue
from .results import Results
from .rows import Rows

_MANY = 8
"""So many steps that become ready together may form a batch. A result with more dependents is a list of items."""
_ITEM_BYTES = 16 * 1024
_options_of_batch = attrgetter("timeout_s", "max_failures")
"""A batch has these options only once, so its steps must agree in them."""


class BatchPolicy:
    """Decides how large the next batch is, and takes its steps from their queue.

    Args:
        missing: For each step, the number of results that it waits for.
        failed: The steps that have failed on a node.
        batcher: None: the nodes accept no batches.

    Attributes:
        large: The functions that have returned a large result. Their steps are sent singly, unless a size is given.
        slowed_s: When a batch was last handed back, because its steps had become slower.
    """

    def __init__(
        self,
        rows: Rows,
        results: Results,
        missing: Sequence[int],
        attempts: Attempts,
        failed: Container[int],
        batcher: BatchPlacer | None,
    ) -> None:
        self.large: set[FunctionName] = set()
        self.slowed_s = -math.inf
        self._rows = rows
        self._results = results
        self._missing = missing
        self._attempts = attempts
        self._failed = failed
        self._batcher = batcher
        self._given_sizes: list[tuple[range, int]] = []
        self._most = sys.maxsize

    def add(self, keys: range, given: int, most: int) -> None:
        """Take the sizes for new steps. See `Added.batch_size` and `Added.most_in_batch`."""
        if given:
            self._given_sizes.append((keys, given))
        self._most = min(self._most, most)

    def slowed(self, key: int, now_s: float) -> None:
        """Note that a node has handed back the rest of a slow batch, from this step on."""
        self.slowed_s = now_s
        # With the given size, one node would get all of them again.
        self._given_sizes = [(keys, size) for keys, size in self._given_sizes if key not in keys]

    def are_many(self, keys: Sequence[int]) -> bool:
        """Return whether steps that have become ready together may form a batch."""
        fewest = 2 if self._given_sizes else _MANY
        return len(keys) >= fewest and self.size(keys[0], None, len(keys)) > 1

    def size(self, key: int, node: NodeName | None, waiting: int) -> int:
        """Return the size of a batch that begins with this step, if so many like it are waiting."""
        if self._batcher is None or waiting < 2 or self._results.lost or not self._can_join(key):
            return 1
        step = self._rows.steps[key]
        given = next((size for keys, size in reversed(self._given_sizes) if key in keys), 0)
        if step.function in self.large and not given:
            return 1
        dependents = self._rows.dependents[key]
        in_chain = len(dependents) == 1 and self._missing[dependents[0]] == 1
        size = self._batcher.batch_size(step, node, waiting, in_chain=in_chain, given=given)
        return size if given else min(size, self._most)

    def take(self, queue: Queue, first: int, most: int) -> Sequence[int]:
        """Remove and return the steps that join a first one, which has left the queue."""
        # The items of a loop are alike, so none of them has to be looked at.
        if self._rows.common_step((first, first + 1)) is not None and (items := queue.take_range(first + 1, most)):
            return items
        steps = self._rows.steps
        options = _options_of_batch(steps[first])
        keys = []
        for priority in queue.take(most):
            key = priority & KEY_MASK
            if self._can_join(key) and _options_of_batch(steps[key]) == options:
                keys.append(key)
            else:
                queue.add(priority)
        return compact(keys)

    def _can_join(self, key: int) -> bool:
        if self._attempts.number[key] or key in self._failed:
            return False  # A batch has only first attempts, and avoids no node.
        if not can_be_batched(self._rows.steps[key]):
            return False
        if self._results.counts:
            for need in self._rows.inputs(key):
                # A step belongs where its large input is.
                if size_bytes := self._results.size_bytes(need):
                    users = len(self._rows.dependents[need])
                    if users < _MANY or size_bytes > _ITEM_BYTES * users:
                        return False
        return True
