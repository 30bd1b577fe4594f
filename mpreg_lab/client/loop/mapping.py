"""`map`: adds the items of a loop to a run, and yields their results in order.

The items are packed into blocks, and added as one range. Their steps are only created when someone asks for them. Calls
that need more than their arguments, because they wait for futures or have large values, are added as ordinary steps. In
both cases, the same queue, batches and routine on the nodes make the calls.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from copy import deepcopy
from functools import partial
from inspect import iscoroutinefunction
from itertools import islice
from operator import index
from typing import Any, Self

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.blocking import checking_arguments, hide_internal_frames, their_frames
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.calls.futures import futures_in
from mpreg_lab.client.calls.inputs import read_arguments, steady, unpacked
from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.client.calls.shared_inputs import Originals
from mpreg_lab.client.calls.submitter import Submitter, with_futures_as_references, with_keys
from mpreg_lab.client.history import keep_failure
from mpreg_lab.client.runs.failed_items import results_note, set_note
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.stuck import running_note
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.settings.seeds import seed_of_inner_loop
from mpreg_lab.errors import DebugError, UnserialisableResultError
from mpreg_lab.protocol.messages import OfLoop
from mpreg_lab.support.deprecation import warn_caller
from mpreg_lab.support.loop_thread import on_node_loop
from mpreg_lab.support.public import public_dir
from mpreg_lab.types import FunctionName, Result, RunId, StepName
from mpreg_lab.values.blocks import BlockKind, Blocks, TableBlocks
from mpreg_lab.values.copies.differences import noting_generators, warn_again
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.payload import add_note
from mpreg_lab.workflow.model import Group, Step, Workflow
from mpreg_lab.workflow.parameters import parameters_of_calls
from mpreg_lab.workflow.plan import SENT_FUNCTION, validate
from mpreg_lab.workflow.ranges import ItemNames
from mpreg_lab.workflow.record import Fallback, RunRecord, StepStatus
from mpreg_lab.workflow.scheduling.batch_sizes import can_be_batched
from mpreg_lab.workflow.scheduling.fallbacks import FEWEST_FOR_SHARE, are_too_many
from mpreg_lab.workflow.steps.limits import MAX_STEPS, length_of_shortest
from mpreg_lab.workflow.steps.notices import NOTICE_MARK
from mpreg_lab.workflow.steps.step_options import RAISE, SKIP
from mpreg_lab.workflow.steps.wrappers import name_of, user_function

from .cookie_watch import CookieWatch
from .finished import finished_results
from .loop_runs import LoopRuns, is_own
from .settings import DEFAULT_SETTINGS, LoopSettings

MAP_TIMEOUT = "the next result was not available in time, so the remaining calls were cancelled"

_CANCEL_S = 1.0
_MOST_DESCRIBED = 1000
"""More items that are cheap to run are only known by their positions. Describing them would cost more than that."""
_REFILLS = 16
"""A buffer is refilled in so many parts."""
_PAUSE_S = 1.0
_PAUSE_FACTOR = 4
"""A paused iterator continues if a result takes `_PAUSE_S` plus this multiple of the longest wait so far."""
_MOST_IN_BATCH = 100_000
"""The limit for `chunksize`."""
_RESULT_BYTES = 1100 << 10
"""An array of 1 MiB fits."""
_RANGE_BYTES = 32 << 20
_BUSY_SHARE = 0.2
"""A process that computes for more than this share of a loop's time has little to gain from more threads."""
_LOADED_AT_ONCE = 1024
_WATCHED_ITEMS = 4
"""On threads, a warning says so if one of the first calls changes its copy of an argument."""
_GO_ON_IN_ONE_LINE = (
    "to get the results of the other items: parallel_map(..., return_exceptions=True), or on_error=None"
)
_GO_ON = "to get the results of the other items: map(..., return_exceptions=True), or options(on_error=None).map(...)"


class MapResults(Iterator[Result]):
    """The results of `map`, in order. `close` cancels the remaining calls."""

    __dir__ = public_dir

    def __init__(self, mapping: Mapping) -> None:
        self._mapping = mapping
        self._arrived: list[Result] = mapping.arrived
        self._results: Generator[Result, None, None] = mapping.results()

    def __repr__(self) -> str:
        progress = self._mapping.progress
        return f"MapResults({progress.name if progress.run is None else progress.line().headline})"

    def _ipython_display_(self) -> None:
        if not self._mapping.progress.display():
            raise NotImplementedError  # IPython then uses the repr.

    def _so_far(self) -> dict[int, Any]:
        return self._mapping.so_far()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Result:
        __tracebackhide__ = True
        if self._arrived:
            return self._arrived.pop()
        try:
            return next(self._results)
        except (Exception, KeyboardInterrupt) as error:
            if not isinstance(error, StopIteration):
                self._mapping.offer_results(error, [])
            error.with_traceback(their_frames(error))  # as in `hide_internal_frames`, which each item would pay for
            raise

    @hide_internal_frames
    def rest(self, go_on: str = _GO_ON_IN_ONE_LINE) -> list[Any]:
        """Return all results, if none has been yielded. Faster than `list`, which asks for each of them.

        Args:
            go_on: The advice for a failed item, in the words of the caller's entrance.
        """
        self._mapping.go_on = go_on
        self._mapping.is_read_at_once = True
        found: list[Any] = []
        try:
            while True:
                found += reversed(self._arrived)
                self._arrived.clear()
                found.append(next(self._results))
        except StopIteration:
            return found
        except (Exception, KeyboardInterrupt) as error:
            self._mapping.offer_results(error, found)
            self._results.close()  # An interrupt between two results has not passed through it.
            raise

    @property
    def failed(self) -> int | None:
        """The position of the item whose exception was raised. None: there is none."""
        return self._mapping.failed

    @property
    def left_out(self) -> list[int]:
        """The positions of the items so far that have failed with `on_error="skip"`. Empty with `buffersize`."""
        return self._mapping.left_out

    @property
    def replaced(self) -> list[int]:
        """The same for the items whose result is the value of `on_error`."""
        return self._mapping.replaced

    def close(self) -> None:
        """Cancel the calls whose results have not been yielded."""
        self._mapping.cancel_and_wait()
        self._arrived.clear()
        self._results.close()


class Mapping:
    """The calls of one `map`. See `Client.map` for the arguments.

    Args:
        waits: Whether the caller leaves the items unchanged until all calls have ended.
        settings: Its `n_jobs` must not be negative.
    """

    def __init__(
        self,
        client: Submitter,
        function: str | Callable[..., Any],
        iterables: Sequence[Iterable[Any]] | TableBlocks,
        *,
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        return_exceptions: bool = False,
        options: dict[str, Any] | None = None,
        waits: bool = False,
        settings: LoopSettings = DEFAULT_SETTINGS,
    ) -> None:
        with checking_arguments():
            _check_size("chunksize", chunksize, least=0)  # as in `len(items) // 100`
            if buffersize is not None:
                _check_size("buffersize", buffersize)
            if settings.star and not isinstance(iterables, TableBlocks) and len(iterables) != 1:
                raise TypeError(f"star=True needs one iterable of tuples, not {len(iterables)} iterables")
        chunksize = max(1, chunksize)
        self._settings = settings
        self.owner = RunOwner(client.aio)
        self._client, self._function, self._context = client, function, CallerContext()
        self._until_s = None if timeout is None else runtime.monotonic() + timeout
        self._name = function if isinstance(function, str) else name_of(function)
        self._options = with_keys(options or {}, function)
        if self._options.get("seed") is None and (seed := seed_of_inner_loop()) is not None:
            self._options["seed"] = seed
        self._batch_size = min(index(chunksize), _MOST_IN_BATCH) if chunksize > 1 else 0
        if settings.n_jobs is not None and iscoroutinefunction(user_function(function)):
            self._batch_size = 1  # The calls of a batch would wait for each other.
        self._returns_exceptions = return_exceptions
        self._waits = waits
        if return_exceptions:
            self._options["on_error"] = SKIP
        self._buffered = None if buffersize is None else buffersize * chunksize
        self._refill = max(chunksize, (self._buffered or 0) // _REFILLS)
        """How many items are read at once, when there is room for them in the buffer."""
        self._room = 0
        self._max_failures: float | None = None
        """With a buffer, failures are counted here, because no run has all calls."""
        if buffersize is not None and self._options.get("on_error", RAISE) != RAISE:
            self._max_failures = self._options.pop("max_failures", None)
        self._failures = 0
        self._watched = weakref.WeakSet[RowRun]()
        """The runs that report their failures."""
        self._stopped_after: dict[RunId, int] = {}
        """The key of the first failed item in each run that has one. The later items were cancelled."""
        self.failed: int | None = None
        self.left_out: list[int] = []
        self.replaced: list[int] = []
        self.go_on = _GO_ON
        self.is_read_at_once = False
        """Whether no code of the user runs between two results."""
        self._all_ranges: list[tuple[RowRun, range]] = []
        """Empty with a buffer, because an endless map would collect them forever."""
        self._finished: Callable[[], dict[int, Any]] | None = None
        """Takes their place when an exception has ended the loop."""
        self._passed = 0
        """The number of items before those in `_ranges`."""
        self._notes: set[str] = set()
        self._size = length_of_shortest(iterables) if self._max_failures else None
        self._open_run = client.open_run()
        self.progress = Progress(settings.desc or self._name, grows=buffersize is not None, is_shown=settings.progress)
        is_watched = settings.threads and not settings.share_values
        self._of_loop = OfLoop(settings.share_values, watched=_WATCHED_ITEMS if is_watched else 0)
        if self._open_run is None:  # Otherwise, later steps may need the results on their nodes.
            # With a store, the run keeps the results that were yielded.
            range_bytes = _RANGE_BYTES if client.aio.runs.stored is None else 0
            self._of_loop = replace(self._of_loop, result_bytes=_RESULT_BYTES, range_bytes=range_bytes)
        self._runs = LoopRuns(client, self._context, is_listed=True, is_endless=buffersize is not None)
        self._has_name_in_open_run = False
        self._first_run = None if self._open_run is None else self._open_run.id
        self._group = StepName(self._name)
        self._ranges: deque[tuple[RowRun, range]] = deque()
        """The steps whose results have not been yielded."""
        self.arrived: list[Any] = []
        """Results that come before the next one of `results`, the first one last."""
        self._count = 0
        self._first_in_run = 0
        """The position of the first item of the current run."""
        self._packed_s = 0.0
        self._processor_s = runtime.process_time()
        self._unread: Iterator[tuple[Any, ...]] | None = None
        self._error: Exception | None = None
        """Why no more calls could be added. It is raised after the results before it."""
        self._finalizer: weakref.finalize[..., MapResults] | None = None
        self._iterables = iterables
        self._cookies: CookieWatch | None = None
        self._originals = Originals()
        self._longest_wait_s = 0.0

    def start(self) -> MapResults:
        """Add all calls, or as many as the buffer has room for."""
        iterables, self._iterables = self._iterables, []
        try:
            if self._client.with_cache(self._options).get("cache"):
                self._watch_cookies()
            is_pickled = self._client.pickles_arguments()
            shares_values = self._settings.share_values
            if self._buffered is None or isinstance(iterables, TableBlocks):
                calls: FlatArguments | TableBlocks
                if isinstance(iterables, TableBlocks):
                    calls = iterables
                else:
                    # `Executor.map` raises the exception of an iterable at once, and its callers expect that there.
                    calls, self._error = read_arguments(
                        iterables,
                        self._originals,
                        is_pickled=is_pickled,
                        keeps_first=self._waits,
                        shares_values=shares_values,
                    )
                before_s = runtime.process_time()
                self._add(calls)
                self._packed_s = runtime.process_time() - before_s
                self.close()
            else:
                inputs = steady(
                    iterables, is_pickled=is_pickled, shares_values=shares_values, originals=self._originals
                )
                self._unread = zip(*inputs, strict=False)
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

    def _watch_cookies(self) -> None:
        function = self._function
        called = self.owner.function(FunctionName(function)) if isinstance(function, str) else function
        self._cookies = CookieWatch({"the function": called}, waits=program.turn() is not None)
        for text in self._cookies.warnings:
            warn_caller(text, RuntimeWarning)

    def results(self) -> Generator[Any, None, None]:
        """Yield the results in order, and print the output of their calls. At the end, cancel the remaining calls."""
        try:
            # Not before: as with other executors, all calls are made if the results are never used.
            for run, _ in tuple(self._ranges):
                self._watch(run)
            while self._ranges:
                run, keys = self._ranges[0]
                key = keys.start
                while key < keys.stop:
                    if not run.queue.has_ended(key):
                        self._wait(run, key)
                    if self._unread is not None:
                        self._read_next()
                    # With a buffer, each result that is used makes room for one more item.
                    most = min(keys.stop - key, _LOADED_AT_ONCE if self._unread is None else 1)
                    if printed := run.table.printed:
                        if key in printed:
                            terminal.write(terminal.without_repeats(warn_again(printed[key], self._notes), self._notes))
                        most = self._count_before_output(printed, range(key, key + most))
                    self.arrived += reversed(self._runs.take_range(run, range(key, key + most)))
                    if self.arrived:
                        if printed and self.is_read_at_once:
                            later = map(printed.get, range(key + 1, key + len(self.arrived)))
                            terminal.write(terminal.without_repeats("".join(filter(None, later)), self._notes))
                        key += len(self.arrived)
                        yield self.arrived.pop()
                        continue
                    if run.table.status[key].succeeded:
                        yield self._runs.take(run, key)
                    else:
                        yield from self._instead(run, key, self._passed + key - keys.start)
                    key += 1
                self._ranges.popleft()
                self._passed += len(keys)
                if is_own(run) and not self._ranges and self._settings.progress:
                    self._advise(run.record)
            self._originals.release(self._count)
            if self._error is not None:
                raise self._error
        finally:
            self._unread = self._error = None
            self._originals = Originals()
            if self._cookies is not None:
                self._cookies.end()
            for run in self._watched:
                run.on_failure.remove(self._on_failure)
            if self._ranges:
                self.owner.call_soon(self.cancel)  # The garbage collector may be the caller.

    def _count_before_output(self, printed: dict[int, str], keys: range) -> int:
        """Return how many of these results come before output that must wait for them, as in a plain loop."""
        for key in filter(printed.__contains__, keys[1:]):
            if not self.is_read_at_once or NOTICE_MARK in printed[key]:  # A filter can turn a notice into an error.
                return key - keys.start
        return len(keys)

    def _may_use_threads(self, elapsed_s: float) -> bool:
        if runtime.process_time() - self._processor_s > _BUSY_SHARE * elapsed_s:
            return False  # Items on its threads have waited for the GIL, which further threads would share too.
        is_bound = any(self._options.get(name) for name in ("limit", "rate", "node", "resources"))
        return not (self._settings.threads or is_bound or self._client.cluster() is None)

    def close(self) -> None:
        """Add no more calls."""
        self._unread = None
        if self._finalizer is not None:
            # It keeps the runs alive, and the traceback of one of their exceptions can refer to the iterator.
            self._finalizer.detach()
        self._runs.close()

    def cancel(self) -> None:
        """Cancel the calls that have not ended."""
        ranges, self._ranges = self._ranges, deque()
        for run, keys in ranges:
            if is_own(run):
                run.cancel()
            else:
                run.queue.drop(keys)
        self.close()

    def cancel_and_wait(self) -> None:
        """Cancel the calls, and give the entry node a moment to do so. No call starts afterwards."""
        runs = {run for run, _ in self._ranges if is_own(run)}
        self.cancel()
        for run in () if on_node_loop() or self.owner.here else runs:
            run.join(_CANCEL_S)

    # --- failures behind the awaited item ---

    def _watch(self, run: RowRun) -> None:
        if run in self._watched or self._returns_exceptions or self._options.get("max_failures") is not None:
            return  # The scheduler stops a loop that has too many failures.
        self._watched.add(run)
        run.on_failure.append(self._on_failure)
        # The row of a step that has not ended may still get its fallback.
        for key in filter(run.queue.has_ended, sorted((*run.table.failure, *run.table.because))):
            self._on_failure(run, key)

    def _on_failure(self, run: RowRun, key: int) -> None:
        if key not in run.table.fallback:
            self.owner.call_soon(partial(self._stop_after, run, key))

    def _stop_after(self, failed_in: RowRun, key: int) -> None:
        """Cancel the items after a failed one. Those before it go on, because one of them may fail too."""
        if self._stopped_after.get(failed_in.id, key) < key:
            return
        is_later = False
        for run, keys in tuple(self._ranges):
            later = keys
            if run is failed_in and key in keys:
                later = range(key + 1, keys.stop)
                is_later = True
                self._stopped_after[run.id] = key
            if not is_later:
                continue
            if is_own(run):
                run.stop_at(later.start)
            else:
                run.queue.drop([at for at in later if not run.queue.has_ended(at)])

    # --- adding calls ---

    def _advise(self, record: RunRecord) -> None:
        advise(record, self._packed_s, may_use_threads=self._may_use_threads(record.now_s))

    def _read(self, count: int) -> None:
        assert self._unread is not None
        assert self._buffered is not None
        running = self._buffered - count
        self._originals.begin_read(self._count - running)
        calls: list[tuple[Any, ...]] = []
        try:
            calls += islice(self._unread, count)
        except Exception as error:
            if not self._count and not calls:
                raise
            self._error = error  # As in a loop, the items before it have their results.
        values = self._originals.end_read(calls, self._count + len(calls))
        if calls:
            self._add(FlatArguments(values, len(calls[0])))
        if len(calls) < count:
            self.close()

    def _read_next(self) -> None:
        self._room += 1
        if self._can_refill() and (self._room == self._buffered or not self._originals.pauses_iterator):
            self._fill_buffer()

    def _can_refill(self) -> bool:
        return self._unread is not None and self._room >= self._refill and not self._stopped_after

    def _fill_buffer(self) -> None:
        room, self._room = self._room, 0
        try:
            self._client.check_accepts_calls()
            self._read(room)
        except Exception as error:  # noqa: BLE001  # raised after the results of the calls that have begun
            self._error = error
            self.close()

    def _add(self, calls: FlatArguments | TableBlocks) -> None:
        if self._settings.star and isinstance(calls, FlatArguments):
            with checking_arguments():
                groups = unpacked(calls.values, self._count)
            for group in groups:
                self._add_calls(group)
        else:
            self._add_calls(calls)

    def _add_calls(self, calls: FlatArguments | TableBlocks) -> None:
        if calls and not self._add_items(calls):
            arguments = calls.arguments() if isinstance(calls, TableBlocks) else calls
            for first in range(0, len(arguments), MAX_STEPS):
                self._add_steps(arguments[first : first + MAX_STEPS])

    def _step(self, function: str | Callable[..., Any]) -> Step:
        """Return what the next steps have in common. It has the name of the first one."""
        name = f"{self._group}[{self._count}]"
        options = self._client.with_cache(self._options)
        if isinstance(function, str):
            return Step(name, function, **options)
        return Step(name, SENT_FUNCTION, (function,), **options)

    def _add_items(self, calls: FlatArguments | TableBlocks) -> bool:
        """Add calls as a range. Return False if they need steps of their own."""
        if isinstance(self._function, str) and self.owner.function(self._function) is None:  # type: ignore[arg-type]
            return False  # It may be a function of an MPREG server, which takes no blocks.
        with noting_generators(self._notes):
            function = self._client.offered(self._function)
        packed = self._client.pack_items(self._step(function), calls, self._of_loop)
        if packed is None:
            return False
        # Objects are shown and debugged as the caller has them. Their copies may be made for another process.
        originals = None
        if isinstance(calls, FlatArguments) and any(block.kind is not BlockKind.PLAIN for block in packed.blocks):
            originals = calls
        blocks = Blocks(packed.blocks)
        run = self._next_run()
        names = ItemNames(self._group, range(self._count, self._count + len(blocks)))
        items = Items(self._step(function), names, blocks, calls.width, originals, repeated=packed.repeated)
        keys = self._runs.add(run, items, self._batch_size, self._settings.n_jobs or 0, self._of_loop)
        if keys is None:
            return False
        is_cheap = originals is None and not _is_about_single_calls(items.step)
        self._added(run, keys, calls, _MOST_DESCRIBED if is_cheap else MAX_STEPS)
        return True

    def _add_steps(self, calls: FlatArguments) -> None:
        futures = futures_in(calls.values)
        waits = not all(future.done() for future in futures)
        with noting_generators(self._notes):
            function = self._client.offered(self._function, waits=waits)
        while True:
            run = self._next_run()
            common = self._step(function)
            names = ItemNames(self._group, range(self._count, self._count + len(calls)))
            steps = [
                replace(common, name=name, args=(*common.args, *args)) for name, args in zip(names, calls, strict=True)
            ]
            if futures:
                steps = list(map(with_futures_as_references, steps))
            plan = validate(Workflow(steps))
            placed = self._client.add_plan(
                run,
                plan,
                self._context,
                "map()",
                waits=self._waits,
                batch_size=self._batch_size,
                n_jobs=self._settings.n_jobs or 0,
                loop=self._of_loop,
            )
            if placed is not None:
                break
            if run.queue.cancelled or run.refusal is not None:
                raise run.refusal or CancelledError()
            self._runs.current = self._open_run = None
        self._added(run, placed.own, calls, MAX_STEPS)

    def _added(self, run: RowRun, keys: range, calls: FlatArguments | TableBlocks, most_described: int) -> None:
        """Let new steps begin, as members of the fan-out."""
        self._ranges.append((run, keys))
        if self._settings.threads and is_own(run):
            run.threads = self._settings.n_jobs
        if self._watched:
            self._watch(run)
        if self._buffered is None:
            self._all_ranges.append((run, keys))
        self._count += len(keys)
        is_whole = self._buffered is None and len(keys) == self._count and not self._settings.star
        if is_whole and isinstance(calls, FlatArguments) and len(keys) <= most_described:
            run.queue.add_groups([self._described(calls)])
        elif is_own(run):
            run.record.items = ItemNames(self._group, range(self._first_in_run, self._count))
        else:
            run.queue.add_members(self._group, {run.table.names[key]: {} for key in keys})
        run.queue.flush()

    def _described(self, calls: FlatArguments) -> Group:
        """Return the fan-out of all calls, with the arguments that differ between them as its parameters."""
        function = self._function
        called = self.owner.function(FunctionName(function)) if isinstance(function, str) else function
        positional = [calls.values[position :: calls.width] for position in range(calls.width)]
        names = ItemNames(self._group, range(len(calls)))
        return Group(self._group, tuple(names), parameters_of_calls(called, positional, {}))

    def _next_run(self) -> RowRun:
        """Return the run for further items."""
        if self._open_run is None:
            return self._runs.own_run(self._name, self._show)
        if not self._has_name_in_open_run:
            self._has_name_in_open_run = True
            self._group = self._open_run.queue.unique(self._name)
        return self._open_run

    def _show(self, run: RowRun) -> None:
        """Add a new run of the loop to the history and to the progress line."""
        run.queue.unique(self._group)  # The step for a future among the items could otherwise take the name.
        self._first_in_run = self._count
        run.continues, self._first_run = self._first_run, self._first_run or run.id
        self._client.aio.runs.add(run)
        self.progress.add(run)

    # --- results ---

    def so_far(self) -> dict[int, Any]:
        """Return the results that are finished, by the positions of their items."""
        if self._buffered is not None:
            raise DebugError("results_so_far() cannot read a map with buffersize, which keeps no results. Iterate it")
        collect = self._finished or finished_results(self._all_ranges, [], ())
        return collect()

    def offer_results(self, error: BaseException, first: list[Any]) -> None:
        """Let `results_so_far` find the results in the exception that ends the loop. See `finished_results`."""
        if self._all_ranges:
            self._finished = finished_results(self._all_ranges, first, self.left_out)
            set_note(error, results_note(self._finished))
            self._all_ranges = []  # The traceback can refer to the iterator.
        keep_failure(self._client.aio.runs, error)

    @hide_internal_frames
    def _wait(self, run: RowRun, key: int) -> None:
        step = _AwaitedStep(self.cancel)
        run.queue.listen(key, step.end)
        began_s = runtime.monotonic()
        if self._can_refill() and not self.progress.wait(step, step.ended, self._pause_s()):
            # The iterator is paused, and the call may be waiting for a later item.
            self._originals.end_pause()
            began_s = runtime.monotonic()
            if self._can_refill():  # A call may have failed meanwhile.
                self._fill_buffer()
        if not self.progress.wait(step, step.ended, self._left_s()):
            error = TimeoutError(MAP_TIMEOUT)
            if note := running_note([run]):
                error.add_note(note)
            self.cancel_and_wait()
            raise error
        self._longest_wait_s = max(self._longest_wait_s, runtime.monotonic() - began_s)

    def _left_s(self) -> float | None:
        return None if self._until_s is None else max(0.0, self._until_s - runtime.monotonic())

    def _pause_s(self) -> float:
        pause_s = _PAUSE_S + _PAUSE_FACTOR * self._longest_wait_s
        left_s = self._left_s()
        return pause_s if left_s is None else min(pause_s, left_s / 2)  # The later calls need time too.

    def _instead(self, run: RowRun, key: int, position: int) -> list[Any]:
        """Return what is yielded for a step without a result, or raise its exception."""
        table = run.table
        fallback = table.fallback.get(key)
        if fallback is not None and is_own(run) and self._max_failures is None and not self._returns_exceptions:
            # Loading the exception takes as long as a brief item, and the run does it if someone asks.
            return self._replacement(fallback, position)
        step = run.queue.steps[key]
        error = run.error_of(key)
        if error is None:
            error = CancelledError(f"step {table.names[key]!r} was cancelled, or a call whose result it needs")
        run.received(error)
        if fallback is not None and table.status[key] is StepStatus.FAILED:
            self._failures += 1
            if are_too_many(self._failures, self._size or max(self._count, FEWEST_FOR_SHARE), self._max_failures):
                add_note(error, f"more calls have failed than max_failures={self._max_failures:g} allows")
                self.cancel_and_wait()
                raise run.with_own_traceback(error)
        is_skipped = table.status[key] is StepStatus.SKIPPED and step.max_failures is None
        # It has no fallback, which would hide it. Unlike a block that cannot be loaded, it concerns this item alone.
        is_unsent = isinstance(error, UnserialisableResultError) and error.step == table.names[key]
        if self._returns_exceptions and (fallback is not None or is_skipped or is_unsent):
            return [error]
        if fallback is not None:
            return self._replacement(fallback, position)
        if table.status[key] is StepStatus.FAILED:
            self.failed = position
        if table.status[key] is StepStatus.FAILED and step.on_error == RAISE:
            add_note(error, self.go_on)
        self.cancel_and_wait()
        raise run.with_own_traceback(error)

    def _replacement(self, fallback: Fallback, position: int) -> list[Any]:
        if self._buffered is None:  # An endless map would collect them forever.
            (self.left_out if fallback.is_left_out else self.replaced).append(position)
        return [] if fallback.is_left_out else [deepcopy(fallback.value)]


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


def _is_about_single_calls(step: Step) -> bool:
    """Whether a step has an option whose users read the outcome of each item, by its parameters."""
    if step.cache or step.always_run or not can_be_batched(step):
        return True
    return step.timeout_s is not None or step.max_failures is not None


def _check_size(name: str, size: object, least: int = 1) -> None:
    if not hasattr(size, "__index__"):
        raise TypeError(f"{name} must be an integer{' or None' if name == 'buffersize' else ''}, not {size!r:.40}")
    if size.__index__() < least:
        raise ValueError(f"{name} must be {'None or > 0' if name == 'buffersize' else '>= 1'}, not {size}")
