"""Reads the iterables of a `map`: all at once, or with `buffersize` as far as used results make room.

The iterables are only read on the thread that asks for results, and never after a failure has stopped the loop. If one
raises an exception after it has given items, these still get their results first, as in a plain loop.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.calls.inputs import read_arguments, steady
from mpreg_lab.client.calls.shared_inputs import Originals
from mpreg_lab.values.blocks import TableBlocks
from mpreg_lab.values.items import FlatArguments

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

    def start(self) -> None:
        """Add all calls, or as many as the buffer has room for."""
        iterables, self._iterables = self._iterables, []
        call = self._adder.call
        is_pickled = self._adder.fan_out.runs.client.pickles_arguments()
        shares_values = call.settings.share_values
        locks = self._adder.locks
        if isinstance(iterables, TableBlocks):
            self._add_all(iterables)
        elif self._buffered is None:
            # `Executor.map` raises the exception of an iterable at once, and its callers expect that there.
            calls, self._error = read_arguments(
                iterables,
                self._originals,
                is_pickled=is_pickled,
                keeps_first=call.waits,
                shares_values=shares_values,
                locks=locks,
            )
            self._add_all(calls)
        else:
            inputs = steady(
                iterables, is_pickled=is_pickled, shares_values=shares_values, originals=self._originals, locks=locks
            )
            self.unread = zip(*inputs, strict=False)
            self._read(self._buffered)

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
        self.unread = self._error = None
        self._originals = Originals()

    def read_next(self) -> None:
        """Note that a result is used, which makes room for one more item."""
        self._room += 1
        if self.can_refill() and (self._room == self._buffered or not self._originals.pauses_iterator):
            self._fill_buffer()

    def can_refill(self) -> bool:
        """Whether there is room to read. After `read_next`, this means that the iterator is paused: see `Originals`."""
        return self.unread is not None and self._room >= self._refill and not self._pending.stopped_after

    def end_pause(self) -> None:
        """Read on although earlier calls still run, because one of them may be waiting for a later item."""
        self._originals.end_pause()
        if self.can_refill():  # A call may have failed meanwhile.
            self._fill_buffer()

    def _add_all(self, calls: FlatArguments | TableBlocks) -> None:
        self._adder.fan_out.expect(len(calls), self._adder.call.settings.n_jobs)
        self._adder.add(calls)
        self.close()

    def _fill_buffer(self) -> None:
        room, self._room = self._room, 0
        try:
            self._adder.fan_out.runs.client.check_accepts_calls()
            self._read(room)
        except Exception as error:  # noqa: BLE001  # raised after the results of the calls that have begun
            self._error = error
            self.close()

    def _read(self, count: int) -> None:
        assert self.unread is not None
        assert self._buffered is not None
        added = self._adder.fan_out.count
        running = self._buffered - count
        self._originals.begin_read(added - running)
        calls: list[tuple[Any, ...]] = []
        try:
            calls += islice(self.unread, count)
        except Exception as error:
            if not added and not calls:
                raise
            self._error = error  # As in a loop, the items before it have their results.
        values = self._originals.end_read(calls, added + len(calls))
        if calls:
            self._adder.add(FlatArguments(values, len(calls[0])))
        if len(calls) < count:
            self.close()
