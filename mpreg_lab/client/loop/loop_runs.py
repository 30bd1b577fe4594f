"""Feeds the items of a loop into runs, and takes their results out. `map` and joblib both use it.

The items go into an open run of the user, which has other steps too, or else into runs of the loop's own.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from operator import length_hint
from typing import Any, TypeGuard

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.arguments import is_small
from mpreg_lab.client.calls.call_runs import MOST_CALLS, without_arguments
from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.map_run import MapRun
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.protocol.messages import OfLoop
from mpreg_lab.values.blocks import size_of
from mpreg_lab.values.items import MOST_BYTES, SmallResult, load_results, size_of_results

_MOST_PACKED_BYTES = 32 << 20
"""A run keeps its items. An endless loop begins the next one when they take this much."""
_KEPT_BYTES = 1024
"""A listed run keeps results up to this size after they were taken."""


@dataclass
class LoopRuns:
    """The runs of one loop. Only one thread at a time may add items.

    Attributes:
        context: The settings of all items.
        is_listed: Whether the history and the store have its own runs.
        is_endless: Whether items can follow without a limit. It then begins new runs, so that the tables stay small.
        is_cached: Whether the items use the cache.
        current: Its own run that accepts items. None: the next items begin one.
    """

    client: Submitter
    context: CallerContext
    is_listed: bool
    is_endless: bool
    is_cached: bool = False
    current: MapRun | None = None

    @property
    def are_saved(self) -> bool:
        """Whether a store needs the results."""
        runs = self.client.aio.runs
        return runs.stored is not None or (self.is_cached and runs._default is not None)

    def own_run(self, name: str, on_new: Callable[[MapRun], object] = lambda _: None) -> MapRun:
        """Return the run for further items."""
        run = self.current
        if run is not None and not self._is_full(run):
            return run
        self.close()
        self.current = run = MapRun(RunOwner(self.client.aio), name, self.context)
        run.is_listed, run._is_cached_loop = self.is_listed, self.is_cached
        on_new(run)
        self.client.calls.add(run)
        self.client.keep_cluster_for(run)
        run.at_end(partial(self.client.calls.discard, run))
        return run

    def _is_full(self, run: MapRun) -> bool:
        return self.is_endless and (len(run.table) >= MOST_CALLS or run.packed_bytes >= _MOST_PACKED_BYTES)

    def add(
        self, run: RowRun, items: Items, batch_size: int, n_jobs: int = 0, loop: OfLoop | None = None
    ) -> range | None:
        """Add items as one range, and return their keys. None: each needs a step of its own."""
        keys = self.client.add_items(run, items, self.context, batch_size, n_jobs, loop)
        if keys is not None and is_own(run):
            run.packed_bytes += sum(map(size_of, items.blocks.blocks))
            if items.repeated is not None:
                run.packed_bytes += items.repeated.memory_bytes
        return keys

    def close(self) -> None:
        """Let the current run end with its items."""
        run, self.current = self.current, None
        if run is not None:
            run.close()

    def take_range(self, run: RowRun, keys: range) -> list[Any]:
        """Return the first results of these items, as far as they have arrived as one range. Empty: use `take`."""
        if not is_own(run) or (found := run.briefs.range_at(keys.start)) is None:
            return []
        first, results = found
        taken = results[keys.start - first : keys.stop - first]
        kinds = set(map(type, taken))
        if kinds.isdisjoint((bytes, tuple)):
            return taken
        loaded = load_results(taken)
        if not self.is_listed:  # Nothing else has the run, so its results leave with it.
            run.packed_bytes += size_of_results(taken)
            return list(loaded)
        values: list[Any] = []
        with suppress(Exception):  # `take` raises it when its turn has come.
            values += loaded
        if not self.are_saved and (tuple in kinds or max(map(length_hint, taken)) > _KEPT_BYTES):
            by_key = enumerate(taken[: len(values)], keys.start)
            large = [key for key, result in by_key if _is_large(result)]
            for key in large:
                results[key - first] = ...
            if large and run.queue.sends_bytes:  # Otherwise, the entry node has the same list.
                self.client.forget(run, *[run.table.names[key] for key in large])
        return values

    def take(self, run: RowRun, key: int) -> Any:
        """Return the result of an item that has succeeded, and release it if it is large."""
        name = run.table.names[key]
        value = run.value_of(name)
        if self.is_listed:
            if self.is_endless and is_own(run) and key in run.queue.steps and not is_small(run.queue.steps[key].args):
                run.queue.steps[key] = without_arguments(run.queue.steps[key])
            if self.are_saved or is_small(value):  # A store may still have to save it.
                return run.keep_value(name, value)
        if not self.is_listed and not is_own(run):
            run.taken[name] = b""  # See `RowRun.result_of`.
        elif not is_small(value):
            run.discard_value(name)
            self.client.forget(run, name)
        return value


def _is_large(result: SmallResult) -> bool:
    if type(result) is tuple:
        definitions, head = result
        return len(head) > _KEPT_BYTES or len(definitions) > MOST_BYTES
    return type(result) is bytes and len(result) > _KEPT_BYTES


def is_own(run: RowRun) -> TypeGuard[MapRun]:
    """Whether a run has only the items of one loop, so that it ends and is cancelled with that."""
    return isinstance(run, MapRun)
