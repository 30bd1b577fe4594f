"""A loop whose items a library hands over range by range, as joblib does. It is told when each range has ended."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import CancelledError
from dataclasses import replace
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.client.calls.futures import with_exit
from mpreg_lab.client.calls.open_run import OpenRun
from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.protocol.messages import OfLoop
from mpreg_lab.values.blocks import Blocks
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.ranges import ItemNames

from .loop_runs import LoopRuns


class PushedLoop:
    """Adds ranges of items to an open run, or else to runs of its own. Can be used from any thread.

    Args:
        context: The settings of all items.
    """

    def __init__(self, client: Submitter, context: CallerContext) -> None:
        self._runs = LoopRuns(client, context, is_listed=False, is_endless=True)
        self._lock = runtime.RLock()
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
        packed = self._runs.client.pack_items(step, calls)
        if packed is None:
            return None
        with self._lock:
            run: RowRun
            if shown_in is None:
                if self._runs.current is not None and not self._runs.current.queue.is_open:
                    self._runs.close()  # It has ended early. The library decides whether its loop does.
                run = self._runs.own_run(step.name)
                run.packed_bytes += new_bytes
                names = ItemNames(step.name, range(self._count, self._count + len(calls)))
                self._count += len(calls)
            else:
                run = shown_in
                names = run.names_of_items(step.name, len(calls))
            items = Items(step, names, Blocks(packed.blocks), calls.width, stays_whole=stays_whole)
            loop = None
            if packed.repeated is not None:
                items = replace(items, originals=calls, repeated=packed.repeated)
                loop = OfLoop(offers_sharing=False)
            keys = self._runs.add(run, items, batch_size=len(calls), loop=loop)
        if keys is None:
            return None
        run.queue.flush()
        return PushedRange(self._runs, run, keys, names)

    def pause(self) -> None:
        """Let the own run end with its items. Later items begin another one."""
        with self._lock:
            self._runs.close()


class PushedRange:
    """Items that were added together. As in a plain loop, the first one that fails ends them."""

    def __init__(self, runs: LoopRuns, run: RowRun, keys: range, names: ItemNames) -> None:
        self._runs = runs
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
            keys = self._keys[len(results) :]
            results += self._runs.take_range(self._run, keys) or [self._result(keys.start)]
        return results

    def _result(self, key: int) -> Any:
        if not self._run.table.status[key].succeeded:
            raise self._error(key)
        return self._runs.take(self._run, key)

    def _error(self, key: int) -> Exception:
        run = self._run
        # The end of an open run would raise those of the later items.
        run.received(*map(run.error_of, range(key, self._keys.stop)))
        error = run.error_of(key)
        if error is None or run.was_cancelled(key):
            return CancelledError()
        return with_exit(run.with_own_traceback(error))
