"""`map`: adds a row for each call, and yields their results in order.

If the items are small data, all rows are added at once, and their steps are only created when someone asks for them.
"""

from __future__ import annotations

import weakref
from collections import abc, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from copy import deepcopy
from functools import partial
from itertools import chain, islice
from operator import index
from typing import Any, Self

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.engine.caller_context import CallerContext
from mpreg_lab.loop_thread import on_node_loop
from mpreg_lab.protocol.messages import Each
from mpreg_lab.types import StepName
from mpreg_lab.values.differences import warn_again
from mpreg_lab.values.items import Brief, BriefResults, arguments_in, items_of
from mpreg_lab.values.payload import Payload, add_note, loaded_error
from mpreg_lab.values.unpickling import load_plain
from mpreg_lab.workflow.batch_sizes import can_be_batched
from mpreg_lab.workflow.chunks import CATCH, CHUNK, Caught
from mpreg_lab.workflow.fallbacks import FEWEST_FOR_SHARE, are_too_many
from mpreg_lab.workflow.limits import MAX_STEPS, length_of_shortest
from mpreg_lab.workflow.model import Group, Step, Workflow
from mpreg_lab.workflow.plan import SENT_FUNCTION, validate
from mpreg_lab.workflow.record import StepStatus
from mpreg_lab.workflow.step_options import RAISE, SKIP
from mpreg_lab.workflow.wrappers import name_of

from .advice import advise
from .aio import RunOwner
from .arguments import is_small
from .blocking import hide_internal_frames, their_frames
from .call_runs import MOST_CALLS, without_arguments
from .futures import futures_in
from .map_items import read_arguments, steady
from .progress import Progress
from .rows import RowOwner, RowRun
from .submitter import Submitter, with_futures_as_references, with_keys

MAP_TIMEOUT = "the next result was not available in time, so the remaining calls were cancelled"

_CANCEL_S = 1.0
_MANY = 16
"""Fewer calls are added as ordinary steps."""
_MOST_ROWS = 1_000_000
"""A larger map has several runs."""
_LOADED_AT_ONCE = 1024
_KEPT_BYTES = 1024
"""A run keeps results up to this size after they were yielded."""
_FOR_CHUNKS = {"resources", "node", "wait_for_s", "limit", "limit_per_node", "limit_key", "cache", "always_run"}
"""The options that mean the same for a chunk as for each of its calls. Huge maps have chunks."""
_GO_ON = "to get the results of the other items: map(..., return_exceptions=True), or options(on_error=None).map(...)"


Calls = Sequence[tuple[Any, ...]]


class MapRun(RowRun):
    """The calls of one `map`, or a part of them."""

    _payloads: BriefResults[StepName]

    def __init__(self, owner: RowOwner, name: str) -> None:
        super().__init__(owner, name)
        self._payloads = BriefResults()
        self.briefs: dict[int, Brief] = {}
        """The results of batches that have not been yielded."""

    def __repr__(self) -> str:
        return self._text("Run")

    def cancel(self) -> None:
        """Cancel the calls that have not ended, and make no others."""
        with self.queue.lock:
            self.queue.cancelled = self.queue.cancelled or not self.done
            self.close()
        super().cancel()

    def take_briefs(self, briefs: abc.Mapping[int, Brief]) -> None:
        if self.queue.rows or not briefs.keys() <= self.queue.unfinished.keys():
            super().take_briefs(briefs)
            return
        self._payloads.update(zip(map(self.table.names.__getitem__, briefs), briefs.values(), strict=True))
        self.briefs.update(briefs)
        self.queue.end_many(briefs)

    def _names_here(self) -> Iterable[str]:
        return [group.name for group in self.record.groups if self._are_here(group.name)]


class MapResults(Iterator[Any]):
    """The results of `map`, in order. `close` cancels the remaining calls."""

    def __init__(self, mapping: Mapping) -> None:
        self._mapping = mapping
        self._arrived, self._results = mapping.arrived, mapping.results()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        __tracebackhide__ = True
        if self._arrived:
            return self._arrived.pop()
        try:
            return next(self._results)
        except (Exception, KeyboardInterrupt) as error:
            error.with_traceback(their_frames(error))  # as in `hide_internal_frames`, which each item would pay for
            raise

    def close(self) -> None:
        """Cancel the calls whose results have not been yielded."""
        self._mapping.cancel_and_wait()
        self._arrived.clear()
        self._results.close()


class Mapping:
    """The calls of one `map`. See `Client.map` for the arguments."""

    def __init__(
        self,
        client: Submitter,
        function: str | Callable[..., Any],
        iterables: Sequence[Iterable[Any]],
        *,
        timeout: float | None,
        chunksize: int,
        buffersize: int | None,
        return_exceptions: bool = False,
        options: dict[str, Any] | None = None,
    ) -> None:
        _check_size("chunksize", chunksize, least=0)  # as in `len(items) // 100`
        chunksize = max(1, chunksize)
        if buffersize is not None:
            _check_size("buffersize", buffersize)
        self.owner = RunOwner(client.aio)
        self._client, self._function, self._context = client, function, CallerContext()
        self._until_s = None if timeout is None else runtime.monotonic() + timeout
        self._name = function if isinstance(function, str) else name_of(function)
        # A server of MPREG cannot make several calls in one step.
        is_ours = not isinstance(function, str) or self.owner.function(function) is not None  # type: ignore[arg-type]
        self._options = with_keys(options or {}, function)
        is_for_each_call = not self._options.keys() <= _FOR_CHUNKS or (return_exceptions and self._options.get("cache"))
        # A row takes a kilobyte, so each of millions of items cannot have one at the same time.
        is_huge = chunksize > 1 and buffersize is None and (length_of_shortest(iterables) or 0) > _MOST_ROWS
        has_chunks = is_ours and not is_for_each_call and is_huge
        self._chunksize = chunksize if has_chunks else 1
        self._batch_size = index(chunksize) if chunksize > 1 and not has_chunks else 0
        self._can_add_items = is_ours and not has_chunks and not client.shares_values
        self._returns_exceptions = return_exceptions
        if return_exceptions:
            # The result of a chunk can contain exceptions, and must not be cached.
            self._options |= {
                "on_error": SKIP,
                **({"always_run": True} if self._chunksize > 1 and client.caches else {}),
            }
        self._buffered = None if buffersize is None else buffersize * chunksize
        self._refill = max(chunksize, (self._buffered or 0) // _MANY)
        """How many items are read at once, when there is room for them in the buffer."""
        self._room = 0
        self._max_failures: float | None = None
        """With a buffer, failures are counted here, because no run has all calls."""
        if buffersize is not None and self._options.get("on_error", RAISE) != RAISE:
            self._max_failures = self._options.pop("max_failures", None)
        self._failures = 0
        self._notes: set[str] = set()
        self._size = length_of_shortest(iterables) if self._max_failures else None
        self._open_run = client.open_run()
        self._progress = Progress(self._name, grows=buffersize is not None)
        self._run: RowRun | None = None
        self._first_run = None if self._open_run is None else self._open_run.id
        self._group = StepName(self._name)
        self._rows: deque[tuple[RowRun, range]] = deque()
        """The steps whose results have not been yielded."""
        self.arrived: list[Any] = []
        """Results that come before the next one of `results`, the first one last."""
        self._count = 0
        self._packed_s = 0.0
        self._unread: Iterator[tuple[Any, ...]] | None = None
        self._error: Exception | None = None
        """Why no more calls could be added. It is raised after the results before it."""
        self._finalizer: weakref.finalize[..., MapResults] | None = None
        self._iterables = iterables

    def start(self) -> MapResults:
        """Add all calls, or as many as the buffer has room for."""
        iterables, self._iterables = self._iterables, []
        try:
            if self._buffered is None:
                calls, before_s = read_arguments(iterables), runtime.process_time()
                for first in range(0, len(calls), _MOST_ROWS * self._chunksize):
                    self._add(calls[first : first + _MOST_ROWS * self._chunksize])
                self._packed_s = runtime.process_time() - before_s
                self.close()
            else:
                self._unread = zip(*steady(iterables), strict=False)
                self._read(self._buffered)
        except BaseException:
            self.cancel()
            raise
        results = MapResults(self)
        if self._unread is not None:
            # If it is never used, its calls continue. The garbage collector can run on any thread, and must not wait.
            self._finalizer = weakref.finalize(results, self.owner.call_soon, self.close)
            self._finalizer.atexit = False
        return results

    def results(self) -> Generator[Any, None, None]:
        """Yield the results in order, and print the output of their calls. At the end, cancel the remaining calls."""
        try:
            while self._rows:
                run, keys = self._rows[0]
                key = keys.start - 1
                while (key := key + 1) < keys.stop:
                    if isinstance(run, MapRun) and self._unread is None and (many := self._take_many(run, key, keys)):
                        key += len(many) - 1
                        self.arrived.extend(reversed(many))
                        del many
                        yield self.arrived.pop()
                        continue
                    if not run.queue.has_ended(key):
                        self._wait(run, key)
                    if self._unread is not None:
                        self._read_next()
                    if not run.table.status[key].succeeded:
                        yield from self._instead(run, key)
                    elif self._chunksize == 1:
                        yield self._take(run, key)
                    else:
                        chunk = self._take(run, key)[::-1]
                        while chunk:
                            yield _exception_of(chunk.pop()) if type(chunk[-1]) is Caught else chunk.pop()
                self._rows.popleft()
                if isinstance(run, MapRun) and not self._rows:
                    advise(run.record, self._packed_s)
            if self._error is not None:
                raise self._error
        finally:
            self._unread = self._error = None
            if self._rows:
                self.owner.call_soon(self.cancel)  # The garbage collector may be the caller.

    def close(self) -> None:
        """Add no more calls."""
        run, self._run, self._unread = self._run, None, None
        if self._finalizer is not None:
            # It keeps the runs alive, and the traceback of one of their exceptions can refer to the iterator.
            self._finalizer.detach()
        if isinstance(run, MapRun):
            run.close()

    def cancel(self) -> None:
        """Cancel the calls that have not ended."""
        rows, self._rows = self._rows, deque()
        for run, keys in rows:
            if isinstance(run, MapRun):
                run.cancel()
            else:
                run.queue.drop(keys)
        self.close()

    def cancel_and_wait(self) -> None:
        """Cancel the calls, and give the entry node a moment to do so. No call starts afterwards."""
        runs = {run for run, _ in self._rows if isinstance(run, MapRun)}
        self.cancel()
        for run in () if on_node_loop() or self.owner.here else runs:
            run.join(_CANCEL_S)

    # --- adding calls ---

    def _read(self, count: int) -> None:
        assert self._unread is not None
        calls: list[tuple[Any, ...]] = []
        try:
            calls += islice(self._unread, count)
        except Exception as error:
            if not self._count and not calls:
                raise
            self._error = error  # As in a loop, the items before it have their results.
        if calls:
            self._add(calls)
        if len(calls) < count:
            self.close()

    def _read_next(self) -> None:
        self._room += self._chunksize
        if self._room < self._refill:
            return
        self._room = 0
        try:
            self._client.check_accepts_calls()
            self._read(self._refill)
        except Exception as error:  # noqa: BLE001  # raised after the results of the calls that have begun
            self._error = error
            self.close()

    def _add(self, calls: Calls) -> None:
        if not self._add_items(calls):
            for first in range(0, len(calls), MAX_STEPS * self._chunksize):
                self._add_steps(calls[first : first + MAX_STEPS * self._chunksize])

    def _add_items(self, calls: Calls) -> bool:
        """Add calls without a step for each. Return False if they need more."""
        if not self._can_add_items or (len(calls) < _MANY and not self._batch_size):
            return False
        options = self._client.with_cache(self._options)
        if not can_be_batched(Step("step", "function", **options)):
            return False
        if (items := items_of(calls, as_bytes=self._client.sends_bytes)) is None:
            return False
        function, run, name = self._client.offered(self._function), self._next_run(), self._group
        if self._buffered is None and name in run.queue.keys:
            name = run.queue.unique(name)
        called, first = (function, ()) if isinstance(function, str) else (SENT_FUNCTION, (function,))
        names = [f"{name}[{i}]" for i in range(self._count, self._count + len(calls))]
        step, each = Step(names[0], called, first, **options), Each(names, items)  # type: ignore[arg-type]
        keys = self._client.add_each(run, step, each, partial(_step_at, step, each), self._context, self._batch_size)
        if keys is None:
            return False
        self._rows.append((run, keys))
        self._count += len(keys)
        if self._buffered is None:
            run.queue.add_groups([Group(name, each.steps)])
        else:
            run.queue.add_members(name, {member: {} for member in each.steps})
        run.queue.flush()
        return True

    def _add_steps(self, calls: Calls) -> None:
        futures = futures_in(list(chain.from_iterable(calls)))
        waits = not all(future.done() for future in futures)
        function = self._client.offered(self._function, waits=waits)
        called, first = (function, ()) if isinstance(function, str) else (SENT_FUNCTION, (function,))
        size, kwargs = self._chunksize, {} if self._chunksize == 1 else {CHUNK: len(calls[0])}
        if size > 1 and self._returns_exceptions:
            kwargs[CATCH] = True
        if size > 1:
            calls = [tuple(chain.from_iterable(calls[i : i + size])) for i in range(0, len(calls), size)]
        while True:
            run = self._next_run()
            name, options = self._group, self._client.with_cache(self._options)
            steps = [
                Step(f"{name}[{i}]", called, (*first, *args), kwargs, **options)
                for i, args in enumerate(calls, self._count)
            ]
            if futures:
                steps = list(map(with_futures_as_references, steps))
            names = [step.name for step in steps]
            is_whole = self._buffered is None and not self._count
            plan = validate(Workflow(steps, None, [Group(name, names)] if is_whole else ()))
            placed = self._client.add_plan(run, plan, self._context, "map()", batch_size=self._batch_size)
            if placed is not None:
                break
            if run.queue.cancelled or run.refusal is not None:
                raise run.refusal or CancelledError()
            self._run = self._open_run = None
        self._rows.append((run, placed.own))
        self._count += len(steps)
        if not is_whole:
            run.queue.add_members(name, {run.table.names[key]: {} for key in placed.own})
        run.queue.flush()

    def _next_run(self) -> RowRun:
        """Return the run for further calls. An endless map begins new ones, so that the tables stay small."""
        run = self._run
        if run is not None and (not isinstance(run, MapRun) or len(run.table) < MOST_CALLS):
            return run
        if run is not None:
            run.close()
        if self._open_run is not None:
            self._run = self._open_run
            if self._buffered is not None:
                self._group = self._run.queue.unique(self._name)
            return self._run
        self._run = run = MapRun(self.owner, self._name)
        run.continues, self._first_run = self._first_run, self._first_run or run.id
        self._client.aio.runs.add(run)
        self._client.calls.add(run)
        self._progress.add(run)
        self._client.keep_cluster_for(run)
        run.at_end(partial(self._client.calls.discard, run))
        return run

    # --- results ---

    @hide_internal_frames
    def _wait(self, run: RowRun, key: int) -> None:
        step = _AwaitedStep(self.cancel)
        run.queue.listen(key, step.end)
        left_s = None if self._until_s is None else max(0.0, self._until_s - runtime.monotonic())
        if not self._progress.wait(step, step.ended, left_s):
            self.cancel_and_wait()
            raise TimeoutError(MAP_TIMEOUT)

    def _instead(self, run: RowRun, key: int) -> list[Any]:
        """Return what is yielded for a step without a result, or raise its exception."""
        table, step = run.table, run.queue.steps[key]
        if key in table.printed:
            terminal.write(terminal.without_repeats(warn_again(table.printed[key], self._notes), self._notes))
        error, fallback = run.error_of(key), table.fallback.get(key)
        if error is None:
            error = CancelledError(f"step {table.names[key]!r} was cancelled, or a call whose result it needs")
        run.received(error)
        if fallback is not None and table.status[key] is StepStatus.FAILED:
            self._failures += 1
            if are_too_many(self._failures, self._size or max(self._count, FEWEST_FOR_SHARE), self._max_failures):
                add_note(error, f"more calls have failed than max_failures={self._max_failures:g} allows")
                self.cancel_and_wait()
                raise run.with_own_traceback(error)
        if self._returns_exceptions and (
            fallback is not None or (table.status[key] is StepStatus.SKIPPED and step.max_failures is None)
        ):
            count = (len(step.args) - (step.function == SENT_FUNCTION)) // step.kwargs[CHUNK] if step.kwargs else 1
            return [error] * count
        if fallback is not None:
            return [] if fallback.is_left_out else [deepcopy(fallback.value)]
        if table.status[key] is StepStatus.FAILED and step.on_error == RAISE:
            add_note(error, _GO_ON)
        self.cancel_and_wait()
        raise run.with_own_traceback(error)

    def _take_many(self, run: MapRun, key: int, keys: range) -> list[Any]:
        """Return the results of a batch from this step on. The run keeps small pickles, and releases the others."""
        found: list[Any] = []
        if key not in run.briefs or self._chunksize > 1:  # The result of a chunk is the list of its results.
            return found
        with suppress(KeyError):
            found.extend(map(run.briefs.pop, range(key, min(keys.stop, key + _LOADED_AT_ONCE))))
        if bytes not in map(type, found):
            return found
        values: list[Any] = []
        with suppress(Exception):  # `_take` raises it when its turn has come.
            values.extend(load_plain(brief) if type(brief) is bytes else brief for brief in found)
        names, loaded = run.table.names, enumerate(found[: len(values)], key)
        large = [names[at] for at, brief in loaded if type(brief) is bytes and len(brief) > _KEPT_BYTES]
        if large and self._client.aio.runs.stored is None:
            for name in large:
                run.discard_value(name)
            self._client.forget(run, *large)
        return values

    def _take(self, run: RowRun, key: int) -> Any:
        """Return a result, and release it if it is large. With a store, it may still have to be saved."""
        table = run.table
        name = table.names[key]
        if key in table.printed:
            terminal.write(terminal.without_repeats(warn_again(table.printed[key], self._notes), self._notes))
        value = run.value_of(name)
        if isinstance(run, MapRun):
            run.briefs.pop(key, None)
        if self._buffered is not None and isinstance(run, MapRun) and not is_small(run.queue.steps[key].args):
            run.queue.steps[key] = without_arguments(run.queue.steps[key])
        if self._client.aio.runs.stored is not None or is_small(value):
            return run.keep_value(name, value)
        run.discard_value(name)
        self._client.forget(run, name)
        return value


class _AwaitedStep:
    """A step that `map` waits for. Implements Waitable."""

    def __init__(self, cancel: Callable[[], object]) -> None:
        self.cancel = cancel
        self.ended = runtime.Event()
        self._callbacks: list[Callable[[], object]] = []

    def end(self, _: int) -> None:
        self.ended.set()
        for callback in self._callbacks:
            callback()

    def on_end(self, callback: Callable[[], object]) -> None:
        self._callbacks.append(callback)
        if self.ended.is_set():
            callback()


def _step_at(step: Step, each: Each, position: int) -> Step:
    return replace(step, name=each.steps[position], args=arguments_in(each.items[position], *step.args)[0])


def _exception_of(caught: Caught) -> Exception:
    return loaded_error(Payload.packed(caught.head, caught.buffers))


def _check_size(name: str, size: object, least: int = 1) -> None:
    if not hasattr(size, "__index__"):
        raise TypeError(f"{name} must be an integer{' or None' if name == 'buffersize' else ''}, not {size!r:.40}")
    if size.__index__() < least:
        raise ValueError(f"{name} must be {'None or > 0' if name == 'buffersize' else '>= 1'}, not {size}")
