"""A loop whose items a library hands over range by range, as joblib does. It is told when each range has ended."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import CancelledError
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.arguments import is_small
from mpreg_lab.client.calls.call_runs import MOST_CALLS
from mpreg_lab.client.calls.futures import with_exit
from mpreg_lab.client.calls.open_run import OpenRun
from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.map_run import MapRun
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.types import StepName
from mpreg_lab.values.blocks import Blocks, size_of
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.unpickling import load_plain
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.ranges import ItemNames

_MOST_BYTES = 32 << 20
"""A run keeps its items and small results. The next run begins when they take this much."""


class _UnlistedRun(MapRun):
    """As with single calls, neither the history nor the store has it."""

    is_listed = False


class PushedLoop:
    """Adds ranges of items to an open run, or else to runs of its own. Can be used from any thread.

    Args:
        context: The settings of all items.
    """

    def __init__(self, client: Submitter, context: CallerContext) -> None:
        self._client = client
        self._context = context
        self._lock = runtime.RLock()
        self._run: MapRun | None = None
        self._count = 0

    def add(
        self, step: Step, calls: FlatArguments, shown_in: OpenRun | None, *, stays_whole: bool, new_bytes: int
    ) -> PushedRange | None:
        """Add an item for each call. One node receives them together. None: each call needs a row of its own.

        Args:
            step: What the calls have in common. It has the name of their fan-out.
            stays_whole: See Each.
            new_bytes: The size of the large values in `step` that no earlier step has.
        """
        blocks = self._client.pack_items(step, calls)
        if blocks is None:
            return None
        with self._lock:
            run: RowRun
            if shown_in is None:
                run = self._own_run(step.name)
                run.packed_bytes += sum(map(size_of, blocks)) + new_bytes
                names = ItemNames(step.name, range(self._count, self._count + len(calls)))
                self._count += len(calls)
            else:
                run = shown_in
                names = run.names_of_items(step.name, len(calls))
            items = Items(step, names, Blocks(blocks), calls.width, stays_whole=stays_whole)
            keys = self._client.add_items(run, items, self._context, batch_size=len(calls))
        if keys is None:
            return None
        run.queue.flush()
        return PushedRange(self._client, run, keys, names)

    def pause(self) -> None:
        """Let the own run end with its items. Later items begin another one."""
        with self._lock:
            if self._run is not None:
                self._run.close()
            self._run = None

    def _own_run(self, name: StepName) -> MapRun:
        run = self._run
        if run is not None and run.queue.is_open and len(run.table) < MOST_CALLS and run.packed_bytes < _MOST_BYTES:
            return run
        self.pause()
        client = self._client
        self._run = run = _UnlistedRun(RunOwner(client.aio), name, self._context)
        client.calls.add(run)
        client.keep_cluster_for(run)
        run.at_end(partial(client.calls.discard, run))
        return run


class PushedRange:
    """Items that were added together. As in a plain loop, the first one that fails ends them."""

    def __init__(self, client: Submitter, run: RowRun, keys: range, names: ItemNames) -> None:
        self._client = client
        self._run = run
        self._keys = keys
        self.names = names

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call `callback()` when all items have ended, on any thread. It must not block. Can be used once."""
        self._follow(callback, self._keys.start)

    def _follow(self, callback: Callable[[], object], key: int) -> None:
        run = self._run
        # Failures are rare, and listeners are called in order, so only the first item that has not ended has one.
        for at in range(key, self._keys.stop):
            if not run.queue.has_ended(at):
                run.queue.listen(at, partial(self._follow, callback))
                return
            if at in run.table.failure:
                self.cancel()
        callback()

    def cancel(self) -> None:
        """Cancel the items that have not ended."""
        queue = self._run.queue
        queue.drop([key for key in self._keys if not queue.has_ended(key)])

    def output(self) -> list[str]:
        """Return the output of the items, which have ended."""
        printed = self._run.table.printed
        return [printed[key] for key in filter(printed.__contains__, self._keys)]

    def results(self) -> list[Any]:
        """Return the results of the items, which have ended, or raise the first exception."""
        results: list[Any] = []
        while len(results) < len(self._keys):
            key = self._keys[len(results)]
            results += self._briefs_from(key) or [self._result(key)]
        return results

    def _briefs_from(self, key: int) -> list[Any]:
        """Return the results that have arrived as one range with this one."""
        run = self._run
        if not isinstance(run, MapRun) or (found := run.briefs.range_at(key)) is None:
            return []
        first, briefs = found
        briefs = briefs[key - first : self._keys.stop - first]
        run.packed_bytes += sum([len(brief) for brief in briefs if type(brief) is bytes])
        return [load_plain(brief) if type(brief) is bytes else brief for brief in briefs]

    def _result(self, key: int) -> Any:
        run = self._run
        if not run.table.status[key].succeeded:
            raise self._error(key)
        name = run.table.names[key]
        value = run.value_of(name)
        if not isinstance(run, MapRun):
            run.taken[name] = b""  # See `RowRun.result_of`.
        elif not is_small(value):
            run.discard_value(name)
            self._client.forget(run, name)
        return value

    def _error(self, key: int) -> Exception:
        run = self._run
        # The end of an open run would raise those of the later items.
        run.received(*map(run.error_of, range(key, self._keys.stop)))
        error = run.error_of(key)
        if error is None or run.was_cancelled(key):
            return CancelledError()
        return with_exit(run.with_own_traceback(error))
