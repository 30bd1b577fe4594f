"""Sends iterations to the nodes in batches, receives the results in order, and measures what that costs.

Each batch is one item of a `Stream`, and `policy` chooses its size and how many may wait. The first batches have one
iteration, which shows the size of the results. With a flag for each item, all have one. Once a batch could not be sent,
no further one is, because it would take the place of the lost one.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.client.calls.progress import MOMENT_S
from mpreg_lab.client.loop.stream import Stream, StreamedCall
from mpreg_lab.client.runs.failed_items import DebugNote, ItemNote, ResultsNote
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import MpregError, RunCancelledError
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.policy import RemainingCosts
from mpreg_lab.parallel_loops.runtime.planning.meter import Mean, Meter
from mpreg_lab.parallel_loops.runtime.preparing.nodes import LoopNodes
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
from mpreg_lab.parallel_loops.runtime.preparing.seed_streams import seed_of_next_loop
from mpreg_lab.parallel_loops.runtime.preparing.sent_work import SentBatch
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Prefetcher
from mpreg_lab.parallel_loops.runtime.reporting.logbook import Logbook, logged_lines, name_of_run
from mpreg_lab.parallel_loops.runtime.reporting.messages import HOW_TO_DEBUG
from mpreg_lab.parallel_loops.runtime.reporting.progress import LoopProgress
from mpreg_lab.parallel_loops.worker.journal import Use
from mpreg_lab.parallel_loops.worker.results import BatchNote, BatchResult
from mpreg_lab.parallel_loops.worker.work import Batch, Hints
from mpreg_lab.values.comparing.snapshots import SharedWalks
from mpreg_lab.values.packing.error_pickling import notes_of
from mpreg_lab.workflow.loop_log import LoggedBatch
from mpreg_lab.workflow.steps.output_codec import RunningPrints, substitute

_JUDGED_AFTER_S = 0.15
"""A loop returns to the notebook at the earliest after this time, counted from its first result."""


class _Sent(NamedTuple):
    batch: Batch
    call: StreamedCall
    node: str | None
    logged: LoggedBatch


class Dispatcher:
    """The batches of one parallel run. Raises any exception if its work cannot be sent. Call `close` in any case.

    Args:
        journal: The folder in which the nodes keep the files that they change. Empty: they keep none.

    Attributes:
        sent: The batches whose results have not been received.
        current: The batch that was last waited for.
        is_stopped: Whether it sends no more.
        is_loss: Whether it has stopped because the notebook would be faster.
        error: Why a batch could not be sent. The earlier ones still have their results.
    """

    def __init__(
        self,
        prepared: Prepared,
        reader: Prefetcher,
        nodes: LoopNodes,
        meter: Meter,
        logbook: Logbook,
        context: CallerContext,
        costs: Callable[[], RemainingCosts],
        journal: str,
    ) -> None:
        self._journal = journal
        # The notebook may be running the first of the waiting iterations.
        is_running = bool(reader.waiting and reader.unsent) and reader.waiting[0] is not reader.unsent[0]
        self._next_number = logbook.log.done + is_running
        self._prepared = prepared
        self._reader = reader
        self._meter = meter
        self._costs = costs
        self._logbook = logbook
        self.progress = progress = LoopProgress(logbook.log)
        self.current: LoggedBatch | None = None
        self._on_wait: Callable[[], object] | None = None
        self._on_wait_from_s = 0.0
        self._name = name_of_run(prepared.levels[0])
        self.sent: deque[_Sent] = deque()
        self.is_stopped = False
        self.is_loss = False
        self._is_withdrawn = False
        self.error: Exception | None = None
        executor = nodes.executor()
        if prepared.options.seed is not None:
            executor = executor.options(seed=seed_of_next_loop(prepared.options))
        self._slots = nodes.slots
        logbook.log.lines = logged_lines(prepared.levels[0], prepared.division, prepared.origin.file)
        logbook.log.threads = self._slots if prepared.context.on_threads else 0
        self._allowed_nodes = nodes.allowed()
        self._placements = nodes.placements
        self._callees = nodes.callees
        self._attributes = nodes.attributes
        self._is_cached = prepared.options.cache
        self._is_one_by_one = bool(prepared.options.for_each_item)
        how = {
            "packed": prepared.sent_work,
            "progress": progress,
            "context": context,
            "while_waiting": self._while_waiting,
        }
        with SharedWalks().in_use():
            self._stream = executor._mapping(
                Stream, prepared.function, [], nodes.iterations, buffersize=1, name=self._name, **how
            )
        # All iterations count, because timing decides how many of them the notebook has run.
        self._stream.expect(logbook.log.total, prepared.options.jobs)
        self._results = self._stream.start()
        self._returned = 0
        self._computed_s = 0.0
        """The time of the user's code in the iterations that have returned, without the node's own checks."""
        self._result_bytes: int | None = None
        """The size of the results of one iteration, lately."""
        self._sending = Mean()
        self._receiving = Mean()
        self._on_node = Mean()
        self._checking = Mean()
        self._first_result_s = 0.0
        self._receiving_began_s = 0.0

    # --- sending ---

    def send(self, *, may_read: bool = True) -> None:
        """Send as many batches as there is room for.

        Args:
            may_read: False: only send iterations that have been read.
        """
        reader = self._reader
        if self.is_stopped or self._stream.is_stopped or (reader.is_over and not reader.unsent):
            return
        began_s = runtime.thread_time() - reader.source_s
        if may_read:
            reader.read_ahead(1)  # It shows the size of the items.
        try:
            batches = self._next_batches(may_read=may_read)
            if not batches:
                return
            self._submit(batches)
        except Exception as error:  # noqa: BLE001  # Sending runs code of the items' classes.
            self.error = error
            self.is_stopped = True  # Later batches would take the places of the lost ones.
            return
        if self._returned:  # The first batches have also paid for imports.
            count = sum(len(batch.inputs) for batch in batches)
            self._sending.add(max(0.0, runtime.thread_time() - reader.source_s - began_s), count)

    def _next_batches(self, *, may_read: bool) -> list[Batch]:
        batches: list[Batch] = []
        for _ in range(self._room()):
            is_full = self._reader.waiting_bytes > policy.AHEAD_BYTES and len(self.sent) + len(batches) > self._slots
            batch = None if is_full else self._next_batch(may_read=may_read)
            if batch is None:
                break
            batches.append(batch)
        return batches

    def _room(self) -> int:
        ended = [each for each in self.sent if each.call.has_ended]
        sizes = [each.call.result_bytes // len(each.batch.inputs) for each in ended]
        if sizes:
            self._result_bytes = max(*sizes, self._result_bytes or 0)
        size = self._size()
        return policy.batches_to_send(
            slots=self._slots,
            running=len(self.sent) - len(ended),
            waiting=len(self.sent),
            batch_s=size * self._iteration_s() if self._returned else None,
            batch_bytes=size * self._iteration_bytes,
        )

    def _iteration_s(self) -> float:
        """Return how long a slot is busy with an iteration. A hit of the cache takes less time than its work did."""
        observed_s = (runtime.monotonic() - self._first_result_s) * self._slots / self._returned
        return observed_s if self._is_cached else self._meter.work_s or 0.0

    @property
    def _iteration_bytes(self) -> int:
        return self._reader.item_bytes + (self._result_bytes or 0)

    def _size(self) -> int:
        if self._is_one_by_one or self._meter.work_s is None or self._result_bytes is None:
            return 1
        unread = self._reader.unread
        unsent = None if unread is None else unread + len(self._reader.unsent)
        size_bytes = self._iteration_bytes
        return policy.batch_size(self._costs(), returned=self._returned, unsent=unsent, iteration_bytes=size_bytes)

    def _next_batch(self, *, may_read: bool) -> Batch | None:
        reader = self._reader
        size = self._size()
        if may_read:
            reader.read_ahead(size + 1, policy.BATCH_BYTES)
        # Only the next iteration shows whether one is the last.
        size = min(size, len(reader.unsent) - (not reader.is_over))
        if size <= 0:
            return None
        inputs: list[Any] = [reader.unsent.popleft().sent for _ in range(size)]
        options = self._prepared.options
        has_timeout = options.timeout is not None
        hints = Hints(not reader.unsent, self._prepared.earlier_names, options.seed, has_timeout, options.independent)
        shared = tuple(Use) if options.independent else (Use.APPENDS,) if options.threads else ()
        hints = hints._replace(journal=self._journal, first=self._next_number, shared_uses=tuple(map(str, shared)))
        self._next_number += size
        return Batch(inputs, self._is_cached, hints)

    def _submit(self, batches: list[Batch]) -> None:
        if self._placements is not None:  # An item can be a placed function too.
            values = [value for batch in batches for value in batch.arguments()]
            self._stream.place(self._callees | self._placements.reached([values], self._attributes))
        if self._allowed_nodes is None:
            self._add(batches, None)
            return
        for batch in batches:
            running = Counter(each.node for each in self.sent if not each.call.has_ended)
            self._add([batch], min(self._allowed_nodes, key=running.__getitem__))

    def _add(self, batches: list[Batch], node: str | None) -> None:
        calls = self._stream.add(list(map(self._as_item, batches)), node)
        for batch, call in zip(batches, calls, strict=True):
            logged = self._logbook.sent(self._reader.waiting, len(batch.inputs), call.run.record, call.key)
            self.sent.append(_Sent(batch, call, node, logged))

    def _as_item(self, batch: Batch) -> Any:
        if self._is_one_by_one or self._prepared.sent_work is None:
            return batch
        return SentBatch(batch, self._reader.code, is_large=self._reader.item_bytes > policy.BATCH_BYTES)

    # --- receiving ---

    def _while_waiting(self) -> None:
        self.send()
        if self._on_wait is not None and runtime.monotonic() >= self._on_wait_from_s:
            self._on_wait()

    def receive(self, on_wait: Callable[[], object] | None = None) -> BatchResult:
        """Wait for the first of the batches. If it has failed, raise its exception, which may have a `BatchNote`.

        Args:
            on_wait: Is called now and then, if that takes longer than a moment.
        """
        self.current = logged = self.sent[0].logged
        self._on_wait = on_wait
        self._on_wait_from_s = runtime.monotonic() + MOMENT_S
        try:
            result: BatchResult | BaseException = next(self._results)
        except BaseException:
            self.is_stopped = True
            raise
        finally:
            self._on_wait = None
        self._receiving_began_s = runtime.thread_time()  # Not earlier: the wait can import the widgets.
        batch = self.sent.popleft().batch
        if isinstance(result, RunCancelledError):  # As by the button Cancel. The notebook must not run the rest.
            result = CancelledError("the loop was cancelled")
        if isinstance(result, BaseException):
            if not self._is_withdrawn:
                self._stream.offer_results(result, [])  # For `%mpreg debug`.
            self.withdraw()
            raise result
        if result.is_trimmed and batch.mpreg_hints.is_last:
            # The cache has it from a longer loop, which did not need its temporaries.
            self._stream.take_back()
            self._logbook.take_back(logged)
            self._submit([Batch(batch.inputs, False, batch.mpreg_hints)])
            return self.receive(on_wait)
        if printed := logged.table.printed.get(logged.key):  # The traces have the prints that it has reported.
            logged.table.printed[logged.key] = substitute(printed, RunningPrints)
        self._logbook.received(logged, result)
        return result

    def withdraw(self) -> None:
        """Send no more, and cancel the batches that have not begun. `receive` raises CancelledError for those."""
        self.is_stopped = True
        if not self._is_withdrawn:
            self._is_withdrawn = True
            self._stream.withdraw()

    def measure(self, result: BatchResult, entries: int, *, is_hit: bool) -> None:
        """Note the costs of a batch that was just received and loaded, and stop if the loop does not gain.

        Args:
            entries: The total length of its traces.
        """
        meter = self._meter
        count = len(result.effects)
        if not self._returned:
            self._first_result_s = runtime.monotonic()
        self._returned += count
        self._computed_s += sum(result.times_s) or result.work_s
        size_bytes = 0 if result.traces is None else result.traces.size_bytes // count
        self._result_bytes = max(size_bytes, (self._result_bytes or 0) // 2)
        # Recording and replaying are mixed with the user's code, and a clock would take longer than they do.
        tracing_s = entries * policy.ENTRY_OVERHEAD_S
        # The costs in the notebook are processor times. Beside them, delayed work would seem worth any overhead.
        share = meter.undelayed_share(result.work_s, result.cpu_s)
        meter.add_on_nodes(count, max(0.0, share * result.work_s - tracing_s))
        is_clear = size_bytes > policy.BATCH_BYTES and result.other_s > max(result.work_s, _JUDGED_AFTER_S)
        if count == 1 and result.work_s < policy.FIRST_BATCH_S / 2 and self._size() > 1:
            return  # It has only shown the size of the results, and has the overhead of a whole batch.
        if self.progress.steps <= self._slots and not is_clear:  # The first batch of a node has also paid for imports.
            return
        receiving_s = runtime.thread_time() - self._receiving_began_s
        self._receiving.add(max(0.0, receiving_s) + tracing_s, count)
        self._on_node.add(share * result.other_s + tracing_s, count)
        self._checking.add(share * result.check_s, 1)
        if self._prepared.options.always or (self._is_one_by_one and not self._may_leave_cache(is_hit=is_hit)):
            return
        meter.variables_pass_s = self._checking.get()
        if runtime.monotonic() - self._first_result_s < _JUDGED_AFTER_S and not is_clear:
            return
        meter.notebook_s = self._sending.get() + self._receiving.get() + meter.item_pass_s
        meter.node_s = self._on_node.get()
        if policy.should_return(self._costs()):
            self.is_stopped = self.is_loss = True

    def _may_leave_cache(self, *, is_hit: bool) -> bool:
        """Whether a loop whose iterations are sent one by one may continue in the notebook, which keeps slow calls."""
        # Hits do not repeat their effects, so a second execution would repeat only those of the later iterations.
        if is_hit or self._logbook.has_effects or self._prepared.options.for_each_item != ["--cache"]:
            return False
        total = self._logbook.log.total
        return policy.is_too_brief_for_cache(done=self._returned, work_s=self._computed_s, total=total)

    def remove_notes(self, error: BaseException) -> None:
        """Remove the notes that only mean something for `parallel_map`, and what speaks of a batch."""
        if isinstance(error, MpregError | CancelledError) and error.args:
            step = rf"step '{re.escape(self._name)}\[\d+\]'( \([\w ]+\))?"
            error.args = (re.sub(step, "an iteration", str(error.args[0])), *error.args[1:])
        notes = notes_of(error)
        kept: list[str] = []
        for note in notes:
            is_of_batch = note == self._stream.failures.go_on or str(note).startswith(f"in step '{self._name}[")
            if isinstance(note, DebugNote):
                kept.append(DebugNote(HOW_TO_DEBUG, note.get))
            elif not is_of_batch and not isinstance(note, BatchNote | ItemNote | ResultsNote):
                kept.append(note)
        if kept != notes:
            BaseException.__setattr__(error, "__notes__", kept)

    def close(self) -> None:
        """Cancel the batches that have not been received."""
        try:
            self._stream.close()
            if not self.sent:
                next(self._results, None)  # It ends its run, which would otherwise count as cancelled.
            self._results.close()
        finally:
            self.sent.clear()
            self.progress.is_over = True
            del self._costs  # It refers to the parallel run, which has this dispatcher.
