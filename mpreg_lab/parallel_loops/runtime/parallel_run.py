"""Sends the iterations of a loop to a cluster, and replays them in order as they return."""

from __future__ import annotations

import math
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from concurrent.futures import CancelledError
from contextlib import ExitStack
from types import FunctionType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.client.loop.mapping import MapResults
from mpreg_lab.client.loop.stream import Stream
from mpreg_lab.client.runs.failed_items import ResultsNote
from mpreg_lab.engine.displays import displays_in_output
from mpreg_lab.engine.program import program
from mpreg_lab.errors import (
    ClusterStoppedError,
    NodeLostError,
    StepTimeoutError,
    UnserialisableResultError,
)
from mpreg_lab.parallel_loops.analysis.accesses import Cost
from mpreg_lab.parallel_loops.analysis.stages import PLAN, compile_replay
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.worker.results import BatchNote, BatchResult, unpack
from mpreg_lab.parallel_loops.worker.trace import Trace
from mpreg_lab.parallel_loops.worker.work import Batch
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.packing.error_pickling import add_note, message_of, notes_of
from mpreg_lab.workflow.steps.blocks import Missing

from . import messages
from .conflicts import Conflict, Conflicts
from .prefetch import Iteration, Prefetcher
from .preparation import Prepared, reason_of
from .progress import LoopProgress
from .replay import Player

_TASK_S = 0.4
"""How long a batch of brief iterations should take. Sending and checking it takes about 10 milliseconds."""
_FIRST_TASK_S = 0.01
_LONGEST_TASK_S = 5.0
_TASK_BYTES = 2 << 20
_AHEAD_BYTES = 64 << 20
"""The limit for the results that wait for their turn."""
TASKS_PER_SLOT = 16
"""How many tasks run ahead at most, so that one slow iteration does not leave the other slots idle."""
_BATCHES_PER_SLOT = 4
"""The same for tasks with several iterations, each of which the notebook must keep."""
_JUDGED_AFTER_S = 0.3
_CHECK_REST = 50
"""The variables in the notebook are compared again after this multiple of the time that it takes."""
_END_THE_LOOP = (StepTimeoutError, NodeLostError, CancelledError, ClusterStoppedError)
"""Other errors of a step without a result mean that its work could not begin."""
_MAY_LACK = (
    "This ran in another process. If the cell works without the magic, that process lacks a setting of a library: "
    "make it in the function that needs it"
)
TOO_BRIEF = Reason(0, "has iterations that take less time than sending them", Cause.BRIEF)


class ParallelRun:
    """The iterations of one execution of a loop that travel. Call `close` in any case.

    Args:
        iteration_s: How long an iteration has taken in the notebook. None: it is not known.

    Attributes:
        waiting: The iterations that have been read, but not replayed.
        reason: Why the rest of the loop runs in the notebook. None: there is no rest.
        is_explained: Whether the user has been told so.
        learned: What the next execution of the loop should know from the start.
    """

    def __init__(
        self, prepared: Prepared, reader: Prefetcher, progress: LoopProgress, iteration_s: float | None
    ) -> None:
        self._prepared = prepared
        self.reader = reader
        self.is_closed = False
        self._progress = progress
        self._line = prepared.origin.line
        self._namespace = prepared.context.scope.variables
        self._globals = prepared.context.scope.globals
        self._conflicts = Conflicts(prepared)
        replay = FunctionType(compile_replay(prepared.division, prepared.origin), self._namespace)
        self._player = Player(replay, prepared.function.__globals__[PLAN].certain)
        self.waiting: deque[Iteration] = deque()
        self.reason: Reason | None = None
        self.is_explained = False
        self.learned: Reason | None = None
        self._tasks: deque[int] = deque()
        """The number of iterations in each batch that has not returned."""
        self._returned: deque[tuple[Trace, Any]] = deque()
        self._results: MapResults[BatchResult] | None = None
        self._has_failed = False
        self._error_of_work: Exception | None = None
        self._has_warned = False
        self._irreversible = "its work runs on threads" if prepared.context.on_threads else ""
        self._slots = prepared.options.slots(self._globals)
        self._is_one_by_one = bool(prepared.options.for_each_item)
        self._size = 1 if iteration_s is None else max(1, int(_FIRST_TASK_S / max(iteration_s, 1e-6)))
        # Brief iterations only get their final batch size when the first results have arrived.
        is_brief = iteration_s is not None and iteration_s < _TASK_S and not self._is_one_by_one
        self._ahead = self._slots * (2 if is_brief or self._size > 1 else TASKS_PER_SLOT)
        self._unread = None if progress.total is None else progress.total - progress.before
        self.work_s = 0.0
        self._measured = 0
        self._other_s = 0.0
        self._replay_s = 0.0
        self._began_s = runtime.monotonic()
        self._own_began_s = 0.0
        self._next_check_s = 0.0
        self._unchecked = 0
        self._contexts = ExitStack()
        self._contexts.enter_context(displays_in_output())
        if prepared.context.on_threads:
            # The replay leaves the variables of the work alone, so the cache takes a new cookie for its own doing.
            self._contexts.enter_context(program)

    # --- sending ---

    def _start(self) -> MapResults[BatchResult]:
        executor = self._prepared.options.executor(self._globals)
        self._slots = self._prepared.options.slots(self._globals)
        self._is_one_by_one |= executor._client.submitter.caches
        how = {"buffersize": self._ahead, "progress": self._progress}
        self._stream = executor._mapping(Stream, self._prepared.function, [self._read_tasks()], **how)
        return self._stream.start()

    def _read_tasks(self) -> Iterator[Batch]:
        following = self._read()
        while following is not None:
            inputs = [following]
            size = self._size_of_next(following)
            # Only the next iteration shows whether this one is the last.
            while (following := self._read()) is not None and len(inputs) < size:
                inputs.append(following)
            if self.reason is not None:  # The notebook runs the rest.
                following = None
            self._tasks.append(len(inputs))
            # The cache must not tell the last iteration from the others.
            yield Batch(inputs, wants_temporaries=following is None or self._is_one_by_one)

    def _read(self) -> dict[str, Any] | None:
        """Read an iteration, and return its inputs. None: no further one travels."""
        reader = self.reader
        iteration = reader.read()
        if iteration is None:
            if reader.has_ended and reader.error is None:
                self._progress.total = self._progress.before + self._progress.replayed + len(self.waiting)
            return None
        self.waiting.append(iteration)
        if self._unread is not None:
            self._unread -= 1
        return iteration.sent

    def _size_of_next(self, inputs: dict[str, Any]) -> int:
        if self._is_one_by_one or self._size == 1:
            return 1
        size = min(self._size, _TASK_BYTES // max(1, estimated_bytes(list(inputs.values()))))
        # Towards the end, tasks shrink so that all slots end together.
        if self._unread is None:
            return size
        return min(size, max(size // 4, math.ceil(self._unread / (2 * self._slots))))

    def _measure(self, result: BatchResult, count: int) -> None:
        """Choose the size and the number of the next tasks, and whether there are any."""
        if not self._measured:  # The first batch has waited for the cluster, and for imports.
            self._began_s = runtime.monotonic()
            self._own_began_s = runtime.thread_time()
        elif self._progress.steps > self._slots:
            self._other_s += result.other_s
        self._measured += count
        self.work_s += result.work_s
        size_bytes = 1 if result.traces is None else result.traces.size_bytes
        wanted_s = min(max(_TASK_S, 25 * result.other_s), _LONGEST_TASK_S)
        by_time = wanted_s * count / max(result.work_s, 1e-6)
        self._size = max(1, int(min(by_time, _TASK_BYTES * count / size_bytes, 16 * max(count, self._size))))
        per_slot = TASKS_PER_SLOT if self._size == 1 else min(TASKS_PER_SLOT, _BATCHES_PER_SLOT)
        wanted = min(self._slots * per_slot, _AHEAD_BYTES * count // (size_bytes * self._size))
        if wanted > self._ahead and self._results is not None and self._progress.steps > self._slots:
            self._ahead += 1
            self._stream.widen()
        elapsed_s = runtime.monotonic() - self._began_s
        if elapsed_s < _JUDGED_AFTER_S or self._is_one_by_one or self._prepared.options.always:
            return
        own_s = runtime.thread_time() - self._own_began_s - self._replay_s
        sent = self._progress.replayed + len(self.waiting)
        if self._size > 1 and is_too_brief(self.work_s - self._other_s / self._slots, self._measured, own_s, sent):
            self.reason = self.reason or TOO_BRIEF

    @property
    def iteration_s(self) -> float | None:
        """The mean time of the work so far."""
        return self.work_s / self._measured if self._measured else None

    def slow_in_order(self) -> Reason | None:
        """Return why the notebook runs the part of the iterations that has taken most of their time so far."""
        if self._returned or self._replay_s < max(_JUDGED_AFTER_S, 4 * self.work_s):
            return None
        division = self._prepared.division
        slowest = division.slowest_in_order
        # Nothing that the user could change would draw the figures elsewhere.
        return None if slowest is None or slowest.accesses.figure_acts else reason_of(division)

    # --- receiving ---

    def peek(self) -> Iteration | None:
        """Return the iteration whose turn is next. None: the parallel run is over."""
        if self._results is None and not self._has_failed:
            try:
                self._results = self._start()
            except Exception as error:  # noqa: BLE001  # Sending runs code of the values' classes.
                self._go_back(Reason(0, f"cannot be sent: {message_of(error)}", Cause.CLUSTER), has_begun=False)
        if not self._returned and (self._has_failed or not self._tasks):
            self.reason = self.reason or self.reader.reason
            return None
        return self.waiting[0]

    def replay(self, actual: Mapping[str, Any] | None = None) -> bool:
        """Wait for the iteration of `peek`, and replay it. Return False if the notebook must run it.

        Args:
            actual: Its real variables, if those that were read are a prediction.
        """
        iteration = self.waiting[0]
        if iteration.printed:
            sys.stdout.write(iteration.printed)
            iteration.printed = ""
        if not self._returned and not self._receive():
            return False
        trace, outside = self._returned[0]
        conflict = self._with_inputs(iteration, actual) or self._conflicts.in_iteration(outside, trace)
        if conflict is not None and not self._goes_on(conflict):
            return False
        self._returned.popleft()
        self._namespace.update(iteration.variables if actual is None else actual)
        began_s = runtime.monotonic()
        try:
            self._player.play(iteration, trace)
        except BaseException as error:
            self._add_notes(error)
            is_first_of_node = error is self._error_of_work and not self._progress.replayed
            if is_first_of_node and not self._prepared.context.on_threads:
                add_note(error, _MAY_LACK)
            raise
        ended_s = runtime.monotonic()
        self._replay_s += ended_s - began_s
        self.waiting.popleft()
        self._progress.replayed += 1
        self._unchecked += 1
        if self._player.has_diverged and not self._has_warned:
            self._has_warned = True
            messages.say(self._line, "a line in the notebook has raised inside try. The work after it had already run")
        if ended_s >= self._next_check_s and not self._prepared.context.on_threads:
            self._check_notebook()
        return True

    def _receive(self) -> bool:
        """Wait for the next batch. Return False if its iterations must run in the notebook."""
        assert self._results is not None
        error = None
        try:
            result = next(self._results)
        except KeyboardInterrupt as stop:
            self._add_notes(stop)
            raise
        except Exception as raised:
            self._has_failed = True
            note = next((note for note in notes_of(raised) if isinstance(note, BatchNote)), None)
            if note is None and isinstance(raised, _END_THE_LOOP):
                self._namespace.update(self.waiting[0].variables)
                self._add_notes(raised)
                raise
            if note is None:
                return self._cannot_return("", f"cannot be sent: {message_of(raised)}", Cause.CLUSTER, has_begun=False)
            result = note.result
            error = self._error_of_work = raised
            self._remove_notes(raised)
        count = self._tasks.popleft()
        self._progress.steps += 1
        self._irreversible = self._irreversible or next(
            (f"it has {each.irreversible}" for each in result.outside if each and each.irreversible), ""
        )
        conflict = self._conflicts.in_batch(result, error)
        if conflict is not None and not self._goes_on(conflict):
            return False
        if result.traces is None:
            name, problem = result.unsendable or ("", "")
            return self._cannot_return(name, f"has a result that cannot be sent: {problem}", Cause.RESULT)
        inputs = [self.waiting[position].inputs for position in range(count)]
        try:
            traces = unpack(result.traces, inputs, self._prepared.outer, self._globals, _closed_file, error)
        except Exception as problem:  # noqa: BLE001  # It runs code of the values' classes.
            return self._cannot_return("", f"has a result that cannot be loaded: {problem!r:.200}", Cause.RESULT)
        self._returned += zip(traces, result.outside, strict=True)
        if error is None:
            self._measure(result, count)
        return True

    def _with_inputs(self, iteration: Iteration, actual: Mapping[str, Any] | None) -> Conflict | None:
        name = self.reader.first_changed(iteration, actual) if iteration.marks else ""
        if not name:
            return None
        division = self._prepared.division
        is_only_read = division.variables.changed.isdisjoint(division.variables.given) and not division.work.fits
        if is_only_read and actual is None and self.reader.keep_as_read(iteration):
            reason = Reason(0, "gets its items from a generator that changes them later", Cause.ITEMS)
            return Conflict(reason, "the items have been read")
        return Conflict(Reason(0, f"needs {name.strip('<>')!r} from an earlier iteration", Cause.DEPENDENT))

    def _check_notebook(self) -> None:
        """Find out whether the statements in the notebook have changed what the work reads."""
        began_s = runtime.monotonic()
        reason = self._prepared.changed_here(has_run_work=self._prepared.context.on_threads)
        ended_s = runtime.monotonic()
        self._next_check_s = ended_s + _CHECK_REST * (ended_s - began_s)
        if self._prepared.division.ordered.cost is Cost.NONE and not self._prepared.division.variables.deep:
            self._next_check_s = math.inf  # These statements do what they seem to do. The end is checked all the same.
        is_in_time = self._unchecked <= 1
        self._unchecked = 0
        if reason is None:
            return
        self._next_check_s = math.inf
        # What the lines that ran ahead have changed is not undone.
        is_ahead = any(reason.variable in line.accesses.reads for line in self._prepared.division.before)
        if is_ahead or not is_in_time:
            self._goes_on(Conflict(reason, "it was noticed too late"))
        elif self.waiting or self._irreversible:
            self._goes_on(Conflict(reason))

    # --- when something is wrong ---

    def _goes_on(self, conflict: Conflict) -> bool:
        """Act on a conflict. Return whether the results are used all the same."""
        why_not_repeated = conflict.is_too_late or self._irreversible
        self.learned = conflict.reason
        if not why_not_repeated:
            self._go_back(conflict.reason, has_begun=True)
            return False
        if not self._has_warned:
            self._has_warned = True
            messages.say_may_differ(self._line, conflict.reason, why_not_repeated)
        if conflict.is_too_late:
            self.reason = conflict.reason
            self.is_explained = True
        return True

    def _cannot_return(self, name: str, text: str, cause: Cause, *, has_begun: bool = True) -> bool:
        reason = Reason(0, text.replace("a result that", f"a value in {name!r} that") if name else text, cause)
        if has_begun:
            self.learned = reason
        if has_begun and self._irreversible and not self._prepared.context.on_threads:
            raise UnserialisableResultError(
                f"line {self._line}: the loop {reason.text}. Nothing was repeated, because {self._irreversible}. "
                f"{messages.remedy_for(reason)}"
            )
        self._go_back(reason, has_begun=has_begun)
        return False

    def _go_back(self, reason: Reason, *, has_begun: bool) -> None:
        """Leave the waiting iterations and all later ones to the notebook."""
        self._has_failed = True
        self._returned.clear()
        self.reason = reason
        if self.waiting and (has_begun or self._progress.replayed):
            self.is_explained = True
            messages.say_repeated(self._line, reason, repr(Batch([self.waiting[0].variables], False)), has_begun)

    def _add_notes(self, error: BaseException) -> None:
        self._remove_notes(error)
        if len(self.waiting) > 1:
            add_note(error, "The variables have the iterations before this one. Later ones may have begun")

    def _remove_notes(self, error: BaseException) -> None:
        """Remove the notes that only mean something for `parallel_map`."""
        notes = notes_of(error)
        kept = [note for note in notes if not isinstance(note, BatchNote | ResultsNote) and note != self._stream.go_on]
        if kept != notes:
            BaseException.__setattr__(error, "__notes__", kept)

    def close(self, error: BaseException | None) -> None:
        """Cancel the remaining iterations, and undo what was done ahead for them."""
        self.is_closed = True
        self._error_of_work = None
        try:
            if self._results is not None:
                self._end_results()
        finally:
            self._progress.is_over = True
            self._contexts.close()
            self.reader.undo(self.waiting)
        if self._unchecked and not self._has_warned and not self.is_explained:
            self._check_at_end(error)

    def _check_at_end(self, error: BaseException | None) -> None:
        on_threads = self._prepared.context.on_threads
        reason = self._prepared.changed_here(has_run_work=on_threads)
        if reason is not None and (on_threads or self._unchecked > 1) and not isinstance(error, KeyboardInterrupt):
            self._goes_on(Conflict(reason, self._irreversible or "it was noticed too late"))

    def _end_results(self) -> None:
        assert self._results is not None
        if not self._tasks and not self._has_failed:
            next(self._results, None)  # It ends its run, which would otherwise count as cancelled.
        self._results.close()

    @property
    def missing(self) -> list[str]:
        """The temporaries that the notebook lacks although Python would have them."""
        return sorted(self._player.missing - self._namespace.keys())


def is_too_brief(saved_s: float, returned: int, own_s: float, sent: int) -> bool:
    """Whether an iteration costs the notebook more than it saves. It has also paid for those that run ahead."""
    return own_s / sent > saved_s / returned


def _closed_file(*opened: Any) -> Any:
    return Missing("closed file", opened).restored()
