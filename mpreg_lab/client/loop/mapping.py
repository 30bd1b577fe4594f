"""`map`: yields the results of a loop in the order of its items, with what their calls have printed.

As with other executors, all calls are made if the results are never used. Once they are used, the remaining calls are
cancelled when the iteration ends, for whatever reason. The output of an item appears before its result is yielded,
and that of a long one while the loop waits for it.

No part of a loop refers back to its `MapLoop`, so dropping the iterator releases the items and results at once.
Results that have arrived together are yielded from a list: no other code of this package runs for each of them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator
from typing import Any, Self

from mpreg_lab import runtime, terminal
from mpreg_lab.cells.sql_writers import may_write_tables
from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.blocking import checking_arguments, hide_internal_frames, their_frames
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.calls.progress import EVERY_S, MOMENT_S, Progress
from mpreg_lab.client.calls.repeated_draws import Draws
from mpreg_lab.client.calls.submitter import Submitter, with_keys
from mpreg_lab.client.history import keep_failure
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.stuck import running_note
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.settings.seeds import seed_of_inner_loop
from mpreg_lab.errors import RunError
from mpreg_lab.step_context import release_slot
from mpreg_lab.support.loop_thread import on_node_loop
from mpreg_lab.support.public import public_dir
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.types import Result
from mpreg_lab.values.blocks import TableBlocks
from mpreg_lab.values.copies.differences import warn_again
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.limits import length_of_shortest
from mpreg_lab.workflow.steps.notices import Notice
from mpreg_lab.workflow.steps.output_codec import may_have
from mpreg_lab.workflow.steps.step_options import RAISE, SKIP
from mpreg_lab.workflow.steps.wrappers import name_of

from .adding import CommonCall, ItemAdder
from .cookie_watch import CookieWatch
from .failures import ItemFailures
from .fan_out import FanOut
from .finished import ResultsSoFar
from .live_output import LiveOutput
from .loop_runs import LoopRuns, is_own
from .pending import PendingItems
from .reading import ItemReader, Iterables
from .settings import DEFAULT_SETTINGS, LoopSettings
from .shared_files import SharedFiles
from .waiting import AwaitedStep, WaitLimits

MAP_TIMEOUT = "the next result was not available in time, so the remaining calls were cancelled"

_CANCEL_S = 1.0
_BUSY_SHARE = 0.2
"""A process that computes for more than this share of a loop's time has little to gain from more threads."""
_LOADED_AT_ONCE = 1024
_GO_ON_IN_ONE_LINE = (
    "to get the results of the other items: parallel_map(..., return_exceptions=True), or on_error=None"
)


class MapResults(Iterator[Result]):
    """The results of `map`, in order. `close` cancels the remaining calls."""

    __dir__ = public_dir

    def __init__(self, mapping: MapLoop) -> None:
        self._loop = mapping
        self._arrived: list[Result] = mapping.arrived
        self._results: Generator[Result] = mapping.results()

    def __repr__(self) -> str:
        progress = self._loop.progress
        return f"MapResults({progress.name if progress.run is None else progress.line().headline})"

    def _ipython_display_(self) -> None:
        if not self._loop.progress.display():
            raise NotImplementedError  # IPython then uses the repr.

    def _so_far(self) -> dict[int, Any]:
        return self._loop.so_far.collect()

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
                self._loop.offer_results(error, [])
            error.with_traceback(their_frames(error))  # as in `hide_internal_frames`, which each item would pay for
            raise

    @hide_internal_frames
    def rest(self, go_on: str = _GO_ON_IN_ONE_LINE) -> list[Any]:
        """Return all results, if none has been yielded. Faster than `list`, which asks for each of them.

        Args:
            go_on: The advice for a failed item, in the words of the caller's entrance.
        """
        self._loop.failures.go_on = go_on
        self._loop.is_read_at_once = True
        found: list[Any] = []
        try:
            while True:
                found += reversed(self._arrived)
                self._arrived.clear()
                found.append(next(self._results))
        except StopIteration:
            return found
        except (Exception, KeyboardInterrupt) as error:
            self._loop.offer_results(error, found)
            self._results.close()  # An interrupt between two results has not passed through it.
            raise

    @property
    def failed(self) -> int | None:
        """The position of the item whose exception was raised. None: there is none."""
        return self._loop.failures.failed

    @property
    def left_out(self) -> list[int]:
        """The positions of the items so far that have failed with `on_error="skip"`. Empty with `buffersize`."""
        return self._loop.failures.left_out

    @property
    def replaced(self) -> list[int]:
        """The same for the items whose result is the value of `on_error`."""
        return self._loop.failures.replaced

    def close(self) -> None:
        """Cancel the calls whose results have not been yielded."""
        self._loop.cancel_and_wait()
        self._arrived.clear()
        self._results.close()


class MapLoop:
    """The calls of one `map`. See `Client.map` and `CommonCall` for the arguments.

    Attributes:
        arrived: Results that come before the next one of `results`, the first one last.
        is_read_at_once: Whether no code of the user runs between two results.
        shared_table: A table of a database that the calls read and write. Empty: none is known.
    """

    _pending_type = PendingItems
    _failures_type = ItemFailures
    _refuses = True
    """Whether it raises if its calls have disturbed each other."""

    def __init__(
        self,
        client: Submitter,
        function: str | Callable[..., Any],
        iterables: Iterables,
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
        is_endless = buffersize is not None
        self._client = client
        self._owner = owner = RunOwner(client.aio)
        is_cached = bool(client.with_cache(options or {}).get("cache"))
        runs = LoopRuns(client, CallerContext(), is_listed=True, is_endless=is_endless, is_cached=is_cached)
        self._limits = WaitLimits(timeout)
        name = function if isinstance(function, str) else name_of(function)
        self.progress = Progress(settings.desc or name, grows=is_endless, is_shown=settings.progress)
        fan_out = FanOut(name, runs, self.progress)

        options = _options_of_steps(options or {}, function, return_exceptions=return_exceptions)
        max_failures = None
        if is_endless and options.get("on_error", RAISE) != RAISE:
            max_failures = options.pop("max_failures", None)
        size = length_of_shortest(iterables) if max_failures else None
        self.failures = self._failures_type(
            fan_out, returns_exceptions=return_exceptions, max_failures=max_failures, size=size
        )
        # The scheduler stops a loop that has too many failures.
        stops_at_failure = not return_exceptions and options.get("max_failures") is None
        self._pending = self._pending_type(owner, stops_at_failure=stops_at_failure)

        self.so_far = ResultsSoFar(is_endless=is_endless)
        call = CommonCall(function, options, settings, chunksize, waits)
        self.shared_table = _shared_table(call, owner, iterables)
        if self.shared_table:
            _run_in_order(call, self.shared_table, has_own_run=not is_endless and fan_out.open_run is None)
        self._adder = ItemAdder(owner, call, fan_out, self._pending, self.so_far)
        self._files = SharedFiles(name, call.called(owner), client.members) if self._adder.notes_files else None
        self._draws = Draws(self._adder.generators)
        buffered = None if buffersize is None else buffersize * chunksize
        self._reader = ItemReader(iterables, buffered, self._adder, self._pending)
        self.arrived: list[Any] = []
        self.is_read_at_once = False
        self._cookies: CookieWatch | None = None
        self._processor_s = runtime.process_time()

    def start(self) -> MapResults:
        """Add all calls, or as many as the buffer has room for."""
        try:
            self._watch_cookies()
            self._reader.start(self._adder.call.called(self._owner), self._wait_for_last)
        except BaseException:
            self.cancel()
            raise
        results = MapResults(self)
        self._reader.close_with(results, self._owner)
        return results

    def _wait_for_last(self) -> bool:
        """Wait for the last item so far. Return whether the loop goes on after it."""
        run, keys = self._pending.ranges[-1]
        step = AwaitedStep(self.cancel)
        run.queue.listen(keys[-1], step.end)
        with release_slot():
            if not run.queue.has_ended(keys[-1]) and not self.progress.wait(step, step.ended, self._limits.left_s()):
                raise TimeoutError(MAP_TIMEOUT)
        has_result = run.table.status[keys[-1]].succeeded or keys[-1] in run.table.fallback
        return has_result or not self._pending.stops_at_failure

    def _watch_cookies(self) -> None:
        call = self._adder.call
        if self._client.with_cache(call.options).get("cache"):
            self._cookies = CookieWatch({"the function": call.called(self._owner)}, waits=program.turn() is not None)
            for text in self._cookies.warnings:
                warn_caller(text, RuntimeWarning, is_doubt=False)

    def results(self) -> Generator[Any]:
        """Yield the results in order, and print the output of their calls. At the end, cancel the remaining calls."""
        pending, reader = self._pending, self._reader
        runs, notes = self._adder.fan_out.runs, self._adder.notes
        passed = 0  # The number of items before those that are pending.
        try:
            # Not before: as with other executors, all calls are made if the results are never used.
            for run, _ in tuple(pending.ranges):
                pending.watch(run)
            while pending.ranges:
                run, keys = pending.ranges[0]
                key = keys.start
                while key < keys.stop:
                    live = None if run.queue.has_ended(key) else self._wait(run, key)
                    if reader.unread is not None:
                        reader.read_next()
                    # With a buffer, each result that is used makes room for one more item.
                    most = min(keys.stop - key, _LOADED_AT_ONCE if reader.unread is None else 1)
                    if printed := run.table.printed:
                        if key in printed and live is not None:
                            live.show_rest(printed[key])
                        elif key in printed:
                            self._write(printed[key])
                        most = self._count_before_output(printed, range(key, key + most))
                    self.arrived += reversed(runs.take_range(run, range(key, key + most)))
                    if printed:
                        self._check(run, range(key, key + max(1, len(self.arrived))))
                    if self.arrived:
                        if printed and self.is_read_at_once:
                            later = map(printed.get, range(key + 1, key + len(self.arrived)))
                            terminal.write(terminal.without_repeats("".join(filter(None, later)), notes))
                        key += len(self.arrived)
                        yield self.arrived.pop()
                        continue
                    if run.table.status[key].succeeded:
                        yield runs.take(run, key)
                    else:
                        yield from self.failures.instead(run, key, passed + key - keys.start, self.cancel_and_wait)
                    key += 1
                pending.ranges.popleft()
                passed += len(keys)
                if is_own(run) and not pending.ranges and self._adder.call.settings.progress:
                    self._advise(run.record)
            reader.finish()
        finally:
            reader.release()
            if self._cookies is not None:
                self._cookies.end()
            pending.stop_watching()
            if pending.ranges:
                self._owner.call_soon(self.cancel)  # The garbage collector may be the caller.

    def _check(self, run: RowRun, keys: range) -> None:
        """Raise if the next results cannot be trusted. None of the loop is handed over from then on."""
        printed = run.table.printed
        error: RunError | None = None
        if self._files is not None:
            # The call that has disturbed a failed one can be a later one.
            error = self._files.error_for(run, keys if run.table.status[keys[0]].succeeded else [*printed])
        for key in filter(printed.__contains__, keys):
            error = error or self._draws.error_for(printed[key])
        if error is not None and self._refuses:
            self.arrived.clear()
            self.so_far.ranges = []
            self.cancel_and_wait()
            raise error

    def _write(self, printed: str) -> None:
        notes = self._adder.notes
        terminal.write(terminal.without_repeats(warn_again(printed, notes), notes))

    def _count_before_output(self, printed: dict[int, str], keys: range) -> int:
        """Return how many of these results come before output that must wait for them, as in a plain loop."""
        for key in filter(printed.__contains__, keys[1:]):
            if not self.is_read_at_once or may_have(printed[key], Notice):  # A filter can turn a notice into an error.
                return key - keys.start
        return len(keys)

    @hide_internal_frames
    def _wait(self, run: RowRun, key: int) -> LiveOutput | None:
        """Wait for an item. Return what has shown the beginning of its output, or None if nothing has."""
        step = AwaitedStep(self.cancel)
        run.queue.listen(key, step.end)
        limits = self._limits
        live = LiveOutput(self._write)

        def wait(timeout_s: float | None) -> bool:
            end_s = math.inf if timeout_s is None else runtime.monotonic() + timeout_s
            rest_s = MOMENT_S + EVERY_S  # The progress line comes first.
            with release_slot():  # A step that took it back between the short waits would queue behind its own items.
                while not self.progress.wait(step, step.ended, max(0.0, min(rest_s, end_s - runtime.monotonic()))):
                    if runtime.monotonic() >= end_s:
                        return False
                    if not self._adder.call.options.get("retries"):  # Only the last attempt prints.
                        live.show_lines(run.table.printed.get(key, ""))
                    rest_s = EVERY_S
            return True

        began_s = runtime.monotonic()
        try:
            if self._reader.can_refill() and not wait(limits.pause_s()):
                began_s = runtime.monotonic()
                self._reader.end_pause()
            has_ended = wait(limits.left_s())
        except KeyboardInterrupt:
            live.show_rest(run.table.printed.get(key, ""))
            raise
        if not has_ended:
            error = TimeoutError(MAP_TIMEOUT)
            if note := running_note([run]):
                error.add_note(note)
            self.cancel_and_wait()
            live.show_rest(run.table.printed.get(key, ""))
            raise error
        limits.longest_wait_s = max(limits.longest_wait_s, runtime.monotonic() - began_s)
        return live if live.has_begun else None

    def offer_results(self, error: BaseException, first: list[Any]) -> None:
        """Let `results_so_far` and the debugger use the exception that ends the loop. See `ResultsSoFar.offer`."""
        self.so_far.offer(error, first, self.failures.left_out)
        keep_failure(self._client.aio.runs, error)

    def close(self) -> None:
        """Add no more calls."""
        self._reader.close()

    def cancel(self) -> None:
        """Cancel the calls that have not ended."""
        self._pending.cancel()
        self.close()

    def cancel_and_wait(self) -> None:
        """Cancel the calls, and give the entry node a moment to do so. No call starts afterwards."""
        runs = {run for run, _ in self._pending.ranges if is_own(run)}
        self.cancel()
        for run in () if on_node_loop() or self._owner.here else runs:
            run.join(_CANCEL_S)

    def _advise(self, record: RunRecord) -> None:
        advise(record, may_use_threads=self._may_use_threads(record.now_s))

    def _may_use_threads(self, elapsed_s: float) -> bool:
        if runtime.process_time() - self._processor_s > _BUSY_SHARE * elapsed_s:
            return False  # Items on its threads have waited for the GIL, which further threads would share too.
        call = self._adder.call
        is_bound = any(call.options.get(name) for name in ("limit", "rate", "node", "resources"))
        if self._files is not None and self._files.has_race:
            return False
        return not (call.settings.threads or is_bound or self.shared_table or self._client.cluster() is None)


def _shared_table(call: CommonCall, owner: RunOwner, iterables: Iterables) -> str:
    """Return a table of a database that the calls read and write. Empty: none is known."""
    function = call.called(owner) if iterables else None
    if function is None or not may_write_tables(function):
        return ""
    from mpreg_lab.cells.reading.tables import table_of_calls  # Few loops need the reader of code.

    size = len(iterables) if isinstance(iterables, TableBlocks) else length_of_shortest(iterables)
    return "" if size in (0, 1) else table_of_calls(function)


def _run_in_order(call: CommonCall, table: str, *, has_own_run: bool) -> None:
    """Let one call run at a time, because each may need the rows of those before it."""
    if 1 in (call.settings.n_jobs, call.options.get("limit")):
        return
    terminal.say(f"the calls read and write the table {table!r} of a database, so they run one after another")
    if has_own_run:
        call.settings = call.settings._replace(n_jobs=1)
    else:
        call.options = with_keys(call.options | {"limit": 1}, call.function)


def _options_of_steps(
    given: dict[str, Any], function: str | Callable[..., Any], *, return_exceptions: bool
) -> dict[str, Any]:
    options = with_keys(given, function)
    if options.get("seed") is None and (seed := seed_of_inner_loop()) is not None:
        options["seed"] = seed
    if return_exceptions:
        options["on_error"] = SKIP
    return options


def _check_size(name: str, size: object, least: int = 1) -> None:
    if not hasattr(size, "__index__"):
        raise TypeError(f"{name} must be an integer{' or None' if name == 'buffersize' else ''}, not {size!r:.40}")
    if size.__index__() < least:
        raise ValueError(f"{name} must be {'None or > 0' if name == 'buffersize' else '>= 1'}, not {size}")
