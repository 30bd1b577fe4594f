"""Reads the iterables of a `map`: all at once, or with `buffersize` as far as used results make room.

The iterables are only read on the thread that asks for results, and never after a failure has stopped the loop. If one
raises an exception after it has given items, these still get their results first, as in a plain loop.

If the code that makes the items changes what the calls read, each item is read when the call before it has ended. See
`engine.items`.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.calls.inputs import read_arguments, steady
from mpreg_lab.client.calls.shared_inputs import Originals
from mpreg_lab.engine.items.ahead import ReadAhead
from mpreg_lab.engine.items.snapshots import Snapshots
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import RunError
from mpreg_lab.values.blocks import TableBlocks
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.workflow.steps.limits import most_mapped

from .adding import ItemAdder
from .pending import PendingItems

Iterables = Sequence[Iterable[Any]] | TableBlocks

_REFILLS = 16
"""A buffer is refilled in so many parts."""


class ItemReader:
    """Passes the items of one loop to its adder.

    Args:
        buffered: How many items may be read before their results are used. None: all.

    Attributes:
        unread: The arguments of the items that a buffer has not had room for. None: no more are read.
    """

    def __init__(self, iterables: Iterables, buffered: int | None, adder: ItemAdder, pending: PendingItems) -> None:
        self._iterables = iterables
        self._buffered = buffered
        self._adder = adder
        self._pending = pending
        self._refill = max(adder.call.chunksize, (buffered or 0) // _REFILLS)
        """How many items are read at once, when there is room for them in the buffer."""
        self._room = 0
        self._originals = Originals()
        self._error: Exception | None = None
        """Why no more calls could be added. It is raised after the results before it."""
        self._finalizer: weakref.finalize[..., object] | None = None
        self.unread: Iterator[tuple[Any, ...]] | None = None
        self._ahead: ReadAhead | None = None
        self._read_in_turn = 0
        self._has_overtaken = False
        self._is_waiting = False
        """Whether the buffer has only one item, because the next must be read in its turn."""

    def start(self, function: Any, wait: Callable[[], bool]) -> None:
        """Add all calls, or as many as the buffer has room for.

        Args:
            function: The function of the calls. None: this process does not have it.
            wait: Waits for the last call so far, and returns whether further ones should follow.
        """
        iterables, self._iterables = self._iterables, []
        if isinstance(iterables, TableBlocks):
            self._add_all(iterables)
            return
        most = most_mapped(iterables) if self._buffered is None else 0
        width = len(iterables)
        if self._buffered is None and width == 1 and type(whole := iterables[0]) is range:
            self._add_all(FlatArguments(whole, 1))  # A list would have an object for each number.
            return
        is_pickled = self._adder.fan_out.runs.client.pickles_arguments()
        shares_values = self._adder.call.settings.share_values
        ahead = ReadAhead([function], Snapshots(is_pickled=is_pickled, shares_values=shares_values and not is_pickled))
        inputs = steady(
            iterables,
            is_pickled=is_pickled,
            shares_values=shares_values,
            originals=self._originals,
            locks=self._adder.locks,
            ahead=ahead,
            see=self._adder.see_original,
        )
        self._ahead = ahead if ahead.has_sources else None
        if self._buffered is not None:
            self.unread = zip(*inputs, strict=False)
            self._read(self._buffered)
            return
        values = inputs[0] if width == 1 else chain.from_iterable(zip(*inputs, strict=False))
        if self._ahead is not None:
            values = self._after_turns(iter(values), width, ahead, wait)
        # `Executor.map` raises the exception of an iterable at once, and its callers expect that there.
        keeps_first = self._adder.call.waits
        try:
            calls, self._error = read_arguments(values, width, most, self._originals, keeps_first=keeps_first)
        except Exception as error:
            if not (keeps_first and self._adder.fan_out.count):
                raise
            calls, self._error = FlatArguments([], width), error
        if self._ahead is not None and calls:
            ahead.check()
        self._ahead = None
        self._add_all(calls)

    def _after_turns(
        self, values: Iterator[Any], width: int, ahead: ReadAhead, wait: Callable[[], bool]
    ) -> Iterator[Any]:
        """Make one call after the other as long as that is necessary. Return the arguments that are left."""
        while True:
            try:
                first = self._next_in_turn(ahead, lambda: list(islice(values, width)))
            except Exception as error:  # noqa: BLE001  # It may have to follow the results so far.
                return _raising(error)
            if not first or not self._must_wait(ahead, tries=self._adder.call.waits):
                return chain(first, values) if first else iter(())
            self._adder.add(FlatArguments(self._originals.restored(first, self._read_in_turn), width))
            if not wait():
                return iter(())

    def _next_in_turn(self, ahead: ReadAhead, read: Callable[[], list[Any]]) -> list[Any]:
        """Read an item while no call runs."""
        if self._read_in_turn and not ahead.obstacle:
            ahead.begin()
        found = read()
        self._read_in_turn += 1
        if not (ahead.obstacle and self._read_in_turn > 1):
            ahead.judge(found)
        if ahead.changes_settings:
            runs = self._adder.fan_out.runs
            runs.close()  # A run has the settings of one moment.
            runs.context = CallerContext()
        return found

    def _must_wait(self, ahead: ReadAhead, *, tries: bool) -> bool:
        """Whether the next item must not be read before the call of the last one has ended."""
        is_trial = self._read_in_turn == 1 and (ahead.has_written or (tries and ahead.needs_trial))
        return bool(ahead.obstacle) or is_trial

    def close_with(self, results: object, owner: RunOwner) -> None:
        """Stop reading when the iterator of the results is collected. If it was never used, its calls continue."""
        if self.unread is not None:
            # The garbage collector can run on any thread, and must not wait.
            self._finalizer = weakref.finalize(results, owner.call_soon, self.close)
            self._finalizer.atexit = False

    def close(self) -> None:
        """Add no more calls."""
        self.unread = None
        if self._finalizer is not None:
            # It keeps the runs alive, and the traceback of one of their exceptions can refer to the iterator.
            self._finalizer.detach()
        self._adder.fan_out.runs.close()

    def finish(self) -> None:
        """After the last result, raise the exception that has ended the reading, if there is one."""
        self._originals.release(self._adder.fan_out.count)
        if self._error is not None:
            raise self._error

    def release(self) -> None:
        """Drop the references to the caller's iterators and items."""
        self.unread = self._error = self._ahead = None
        self._originals = Originals()

    def read_next(self) -> None:
        """Note that a result is used, which makes room for one more item."""
        self._room += 1
        if self._is_waiting:
            if not self._pending.stopped_after:
                self._room = self._buffered or 0
                self._fill_buffer()
            return
        if self.can_refill() and (self._room == self._buffered or not self._originals.pauses_iterator):
            self._fill_buffer()

    def can_refill(self) -> bool:
        """Whether there is room to read. After `read_next`, this means that the iterator is paused: see `Originals`."""
        has_room = not self._is_waiting and self._room >= self._refill
        return self.unread is not None and has_room and not self._pending.stopped_after

    def end_pause(self) -> None:
        """Read on although earlier calls still run, because one of them may be waiting for a later item."""
        self._originals.end_pause()
        if self.can_refill():  # A call may have failed meanwhile.
            self._fill_buffer()

    def _add_all(self, calls: FlatArguments | TableBlocks) -> None:
        if not self._adder.fan_out.count:
            self._adder.fan_out.expect(len(calls), self._adder.call.settings.n_jobs)
        self._adder.add(calls)
        self.close()

    def _fill_buffer(self) -> None:
        room, self._room = self._room, 0
        try:
            self._adder.fan_out.runs.client.check_accepts_calls()
            self._read(room)
        except Exception as error:
            if self._has_overtaken:
                raise
            # It is raised after the results of the calls that have begun
            self._error = error
            self.close()

    def _read(self, count: int) -> None:
        assert self.unread is not None
        assert self._buffered is not None
        added = self._adder.fan_out.count
        running = self._buffered - count
        self._originals.begin_read(added - running)
        calls: list[tuple[Any, ...]] = []
        ahead, unread = self._ahead, self.unread
        try:
            if ahead is not None and (self._is_waiting or not added):
                calls += self._next_in_turn(ahead, lambda: list(islice(unread, 1)))
                self._is_waiting = bool(calls) and self._must_wait(ahead, tries=False)
                count = 1 if self._is_waiting else count
            if calls or ahead is None or (added and not self._is_waiting):
                calls += islice(unread, count - len(calls))
        except Exception as error:
            if not added and not calls:
                raise
            self._error = error  # As in a loop, the items before it have their results.
        if ahead is not None and not self._is_waiting and not ahead.obstacle:
            try:
                # Later, other code runs between the items, so that a change of a variable says nothing.
                ahead.check(only_files=bool(added))
            except RunError:
                self._has_overtaken = True
                raise
        values = self._originals.end_read(calls, added + len(calls))
        if calls:
            self._adder.add(FlatArguments(values, len(calls[0])))
        if len(calls) < count:
            self.close()


def _raising(error: Exception) -> Iterator[Any]:
    yield from ()
    raise error
