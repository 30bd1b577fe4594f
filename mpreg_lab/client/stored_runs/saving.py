"""Save the runs of a client while they are in progress, and list them after a restart."""

from __future__ import annotations

import concurrent.futures
import logging
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import groupby
from typing import Any, cast

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.lost_runs import connection_lost
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.map_run import MapRun
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.run import Run, origins_of
from mpreg_lab.client.runs.saved_run import SavedRun
from mpreg_lab.engine.tracking.ledger import NETWORK
from mpreg_lab.errors import MpregError, StoreError, UnserialisableResultError
from mpreg_lab.protocol.cache_entries import result_of
from mpreg_lab.store import (
    ADDED,
    ARGUMENTS,
    CAUSE,
    VERSIONS,
    WORKFLOW,
    BusyStoreError,
    KnownSteps,
    LoadedRun,
    SavedChanges,
    Store,
    StoreWriter,
)
from mpreg_lab.store.range_results import ELSEWHERE, RESULTS, pack_results
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.blocks import Block, BlockKind, Original, items_in
from mpreg_lab.values.comparing.hashing import new_hash
from mpreg_lab.values.copies.copying import Memo, SubmittedMemo, copied, copied_arguments
from mpreg_lab.values.copies.handles import may_name_files, packing_for
from mpreg_lab.values.items import payload_of
from mpreg_lab.values.payload import CannotTravelError, Packed, Payload, Separate, is_plain
from mpreg_lab.view.formats.style import counted
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.model import Ref, Step, Workflow, references
from mpreg_lab.workflow.plan import EARLIER_RESULT, map_steps
from mpreg_lab.workflow.record import Failure, RunRecord, StepTable
from mpreg_lab.workflow.steps.attributes import attribute_of

from . import SavedArgument, SavedItems, _unavailable

SAVE_S = 0.1
"""The interval at which changes are saved."""
_RETRY_S = 5.0
"""The delay before the next attempt if the store could not be used."""
_BUSY_S = 1.0
"""The same if it was locked."""
_PATIENCE_S = 600.0
"""If the store remains locked for so long, runs that have ended are discarded. They would fill the memory."""
_FETCH_S = 30.0
"""How long to wait for a result from its node."""
_MOST_STEPS = 20_000
"""The maximum number of steps of all earlier runs in the history. Loading them takes about a second."""
_LARGE = 1 << 20
"""Arguments of at least this size are compared, so that equal ones are saved once."""
INTERRUPTED = "the program that ran the workflow ended before the run did"

_logger = logging.getLogger(__package__)


class StoredRuns:
    """The runs of a client in a store. All methods can be called from any thread.

    A thread saves the runs. It exists while runs are in progress. Neither the caller nor the event loop waits for the
    store, and problems with it are logged, but do not affect runs.

    Args:
        is_default: Whether it is the default store, which keeps no replies from the network.
    """

    def __init__(self, store: Store, *, is_default: bool = False) -> None:
        self.store, self._is_default = store, is_default
        self._restore: Callable[[LoadedRun], Run | None] = lambda _: None
        self._writer = StoreWriter(store)
        self._lock = runtime.Lock()
        self._unsaved: dict[RunId, _UnsavedRun] = {}
        """The runs that are in progress or have not been saved completely. Nodes keep their results until then."""
        self._thread: runtime.Thread | None = None
        self._hurry = runtime.Event()
        self._flushes: list[runtime.Event] = []
        self._usable = True
        """Whether the last attempt to save has succeeded."""
        self._busy_since_s: float | None = None
        self._discarded: set[RunId] = set()
        """The runs whose end could not be saved."""
        self._reported: str | None = None
        """The consequence of the last problem that was logged, until the store works again."""

    def attach(self, restore: Callable[[LoadedRun], Run | None]) -> None:
        """Set the function that returns a run which can run again, or None if it or its client is gone."""
        self._restore = restore

    # --- saving ---

    def add(self, run: Run) -> None:
        """Save a run that has just begun, until it has ended. Must be called before its arguments can be modified."""
        run.flush = partial(self.flush, run=run.id)
        unsaved = _UnsavedRun(run, self.store, keeps_replies=not self._is_default)
        with self._lock:
            self._unsaved[run.id] = unsaved
            if self._thread is None:
                self._thread = runtime.Thread(target=self._save_all, name="mpreg-store", daemon=True)
                self._thread.start()

    def flush(self, timeout_s: float, run: RunId | None = None) -> bool:
        """Wait until everything that has happened so far is saved. Return False if that was not possible.

        Args:
            timeout_s: The maximum time to wait.
            run: A run that must be among what is saved.
        """
        return self._attempted().wait(timeout_s) and self._usable and run not in self._discarded

    def finish(self, timeout_s: float) -> bool:
        """Same as `flush`, but wait for as long as saving makes progress, and log a warning if it does not."""
        attempted, written = self._attempted(), self._writer.values_written
        while not attempted.wait(timeout_s):
            if written == self._writer.values_written or self._busy_since_s is not None:
                _logger.warning(
                    "the last changes of %s are not in the store %r after %g s, and may be lost",
                    *(counted(len(self._unsaved), "run"), str(self.store.folder), timeout_s),
                )
                return False
            written = self._writer.values_written
        return self._usable

    def _attempted(self) -> runtime.Event:
        """Return an event that is set when everything that has happened so far is saved, or cannot be saved."""
        event = runtime.Event()
        with self._lock:
            if self._thread is None:
                event.set()
            else:
                self._flushes.append(event)
                self._hurry.set()
        return event

    def _save_all(self) -> None:
        pause_s = SAVE_S
        flushes: list[runtime.Event] = []
        while True:
            self._hurry.wait(pause_s)
            self._hurry.clear()
            with self._lock:
                flushes, self._flushes = flushes + self._flushes, []
                unsaved = tuple(self._unsaved.values())
            try:
                self._usable = self._save(unsaved)
            except BusyStoreError as exc:
                self._busy_since_s = self._busy_since_s or runtime.monotonic()
                self._report(exc, "Runs continue, and are saved when the store is available again")
                pause_s = _BUSY_S
                continue
            self._busy_since_s = None
            if self._usable:
                self._reported = None
            pause_s = SAVE_S if self._usable else _RETRY_S
            while flushes:
                flushes.pop().set()
            if not self._unsaved:
                # Without the lock, because `add` must not wait for the database.
                self._writer.close()
                with self._lock:
                    if not self._unsaved:
                        self._thread = None
                        for saved in self._flushes:
                            saved.set()
                        self._flushes = []
                        return

    def _save(self, runs: tuple[_UnsavedRun, ...]) -> bool:
        """Save the changes of runs. Return False if that was not possible for all of them.

        Raises:
            BusyStoreError: If a later attempt may succeed.
        """
        ended = [run for run in runs if run.ended]
        try:
            changed = [(run, changes) for run in runs if (changes := run.changes()) is not None]
            if changed:
                self._writer.save([changes for _, changes in changed])
        except Exception as exc:  # pickling runs code of the user
            if isinstance(exc, BusyStoreError):
                if self._busy_since_s is None or runtime.monotonic() < self._busy_since_s + _PATIENCE_S:
                    raise
            elif len(runs) > 1:  # One of them may be the cause.
                return all([self._save((run,)) for run in runs])  # noqa: C419  # tries all of them
            self._report(exc)
            for run in ended:
                self._discarded.add(run.id)
                self._release(run)
            return False
        for run, changes in changed:
            run.saved(changes)
            if changes.ended:
                self._release(run)
        return True

    def _release(self, run: _UnsavedRun) -> None:
        run.release()
        with self._lock:
            del self._unsaved[run.id]

    def _report(self, problem: Exception, consequence: str = "Runs continue, but are not saved") -> None:
        """Log a problem once."""
        if self._reported != consequence:
            self._reported = consequence
            text = problem if isinstance(problem, StoreError) else f"runs cannot be saved: {problem!r}"
            _logger.warning("%s. %s", text, consequence)

    # --- loading ---

    def earlier(self, most: int) -> list[tuple[RunId, RunRecord]]:
        """Return the last runs of other clients that have ended, the newest last."""
        try:
            found = self.store.last(most, _MOST_STEPS, writer=self._writer.id)
        except StoreError as exc:
            self._report(exc)
            return []
        for loaded in found:
            if loaded.interrupted:
                error = connection_lost(loaded.record, INTERRUPTED)
                loaded.record.give_up(Failure(type(error).__name__, str(error)), loaded.record.now_s)
        return [(loaded.id, loaded.record) for loaded in found]

    def load(self, run_id: RunId, record: RunRecord) -> SavedRun:
        """Return a run that can be repeated. If it is not in the store any more, return only its record."""
        try:
            loaded = self.store.load(run_id)
            return (None if loaded is None else self._restore(loaded)) or SavedRun(record)
        except MpregError as exc:
            _logger.warning("only the record of the run is available: %s", exc)
            return SavedRun(record)


class _ItemsToSave:
    """Is pickled as SavedItems, on the thread of the store. The blocks are copies that nothing modifies."""

    def __init__(self, items: Items) -> None:
        self._items = items
        self._copies: list[Block] = []
        """The blocks as they are now, if they have the objects of the caller. The calls may change these."""
        if type(items.blocks.blocks[0].value) is Original:
            values = copied([block.value.value() for block in items.blocks.blocks], SubmittedMemo())
            self._copies = [Block(len(value), Payload(value), BlockKind.OBJECTS) for value in values]
        self._step = _snapshot(Workflow((items.step,))).steps[0]

    def __reduce__(self) -> tuple[Any, ...]:
        names = self._items.names
        whole = self._copies or _whole_blocks(self._items)
        blocks = [(block.count, block.kind.value, _saved_block(block)) for block in whole]
        return SavedItems, (self._step, names.line, names.positions.start, tuple(blocks))


def _whole_blocks(items: Items) -> Iterator[Block]:
    """Yield blocks that refer to nothing. Those with repeated values become one, which has each value once."""
    if items.repeated is None:
        yield from items.blocks.blocks
        return
    numbered = () if items.repeated.is_loaded else items.repeated.copy()[0]
    for is_plain_data, blocks in groupby(items.blocks.blocks, lambda block: block.kind is BlockKind.PLAIN):
        if is_plain_data:
            yield from blocks
        else:
            joined = [tuple(item) for block in blocks for item in items_in(block, numbered)]
            yield Block(len(joined), Payload(joined), BlockKind.OBJECTS)


def _saved_block(block: Block) -> Any:
    if block.kind is BlockKind.PLAIN:
        return bytes(block.value.pack()[0])
    # Loaded and pickled again, because a pickle for a node can name temporary files.
    value = block.value.value() if block.value.is_loaded else block.value.copy()
    return Separate(value, partial(_unavailable, []))


class _UnsavedRun:
    """A run whose changes have not all been saved."""

    def __init__(self, run: Run, store: Store, *, keeps_replies: bool) -> None:
        self._run, self.id, self._store = run, run.id, store
        self._keeps_replies = keeps_replies
        self._lock: AbstractContextManager[object] = run.queue.lock if isinstance(run, RowRun) else nullcontext()
        self._calls: dict[int, Any] = {}
        """Unsaved copies of the workflow, or of steps and large arguments that were added later, by their keys."""
        self._arguments: dict[bytes, int] = {}
        """The keys of large arguments by a hash of the content."""
        self._saving = self._calls
        self._version = -1
        self._saved_steps = self._saving_steps = (-1, -1)
        """The numbers of steps and fan-outs that were saved."""
        self._saved_origins = (0, 0)
        self._kept: dict[int, int] = {}
        """The number of attempts of each step whose result was saved."""
        self._saved_ranges: set[int] = set()
        """The first key of each range of results that was saved."""
        self._saving_ranges: list[tuple[int, list[Any]]] = []
        self._reachable = True
        self._not_kept: Container[StepName] = ()
        """The steps whose results are discarded, because their workflow keeps only those that it returns."""
        if isinstance(run, RowRun):
            self._not_kept = run.queue.not_kept
            self._calls[WORKFLOW] = _snapshot(run.template or Workflow(()))
            with self._lock:
                run.on_steps = self._add
                run.queue.on_items = self._add_items
                if run.queue.steps:
                    self._add(dict(enumerate(run.queue.steps)))
        else:
            self._calls[WORKFLOW] = _snapshot(run.workflow)
            if run.workflow.keep == "returned":
                steps, wanted = enumerate(run.workflow.steps), run.plan.wanted
                self._not_kept = {s.name for key, s in steps if key not in wanted and s.function != EARLIER_RESULT}
            elif run.record.cell is not None:
                names = run.record.table.names
                self._not_kept = {names[key] for key in run.record.cell.temporary(names)}

    @property
    def ended(self) -> bool:
        # A parallel loop goes on after its last batch, and its log is saved with the run.
        loop = self._run.record.loop
        return self._run._is_settled and (loop is None or loop.status != "running")

    def _add(self, steps: dict[int, Step]) -> None:
        """Save steps that were added. Must be called before their arguments can be modified."""
        light = [
            replace(
                step,
                args=tuple(map(self._saved_once, step.args)),
                kwargs={name: self._saved_once(value) for name, value in step.kwargs.items()},
            )
            for step in steps.values()
        ]
        self._calls[ADDED - min(steps, default=0)] = dict(zip(steps, _snapshot(Workflow(light)).steps, strict=True))

    def _add_items(self, first: int, items: Items) -> None:
        self._calls[ADDED - first] = _ItemsToSave(items)

    def _saved_once(self, value: Any) -> Any:
        """Return a reference if the value is a large array or table, which many calls of a loop may have."""
        size_bytes = attribute_of(value, "nbytes") or attribute_of(value, "size")  # A DataFrame counts its items.
        if not isinstance(size_bytes, int) or size_bytes < _LARGE:
            return value
        try:
            with packing_for("file"):
                head, buffers = Payload(value).pack()
        except CannotTravelError:
            return value
        digest = new_hash(head)
        for buffer in buffers:
            digest.update(buffer)
        if digest.digest() not in self._arguments:
            key = self._arguments[digest.digest()] = ARGUMENTS - len(self._arguments)
            self._calls[key] = copied(value)
        return SavedArgument(self._arguments[digest.digest()])

    def changes(self) -> SavedChanges | None:
        """Return what has changed since the last call of `saved`. None: nothing."""
        run = self._run
        ended = self.ended  # Before the record is read, so that no change is missed.
        has_all_errors = run.done
        if ended:
            run._complete_notices()
        with self._lock:
            record = run.record
            ranges = run.briefs.ranges if isinstance(run, MapRun) else []
            self._saving_ranges = [each for each in ranges if each[0] not in self._saved_ranges]
            if record.version == self._version and not ended and not self._saving_ranges:
                return None
            changes = record.changes(max(0, self._version))
            self._saving_steps = len(record.table), len(record.other_groups) + len(record.items or ())
            grown = self._saving_steps != self._saved_steps
            has_additions = ended and (record.loop is not None or bool(record.notices))
            steps = KnownSteps.of(record) if grown or has_additions else None
            origins = origins_of(run)
            if (counts := (len(origins.versions), len(origins.reused))) != self._saved_origins:
                self._calls[VERSIONS], self._saved_origins = origins.saved(), counts
            self._saving = self._calls.copy()
        changes = replace(changes, nodes=record.nodes, faults=record.faults)
        new = {
            key: state.attempts
            for key, state in changes.rows.items()
            if state.status.succeeded and self._kept.get(key) != state.attempts
        }
        if ranges:  # Rows with a note of the cache have their results there, like any others.
            new = {key: attempts for key, attempts in new.items() if cast(MapRun, run).briefs.range_at(key) is None}
        values = self._new_values(record.table, new, ended=has_all_errors)
        return SavedChanges(run.id, steps, changes, values, run.timeout, ended=ended)

    def saved(self, saved: SavedChanges) -> None:
        """Note that these changes are in the store."""
        with self._lock:
            self._calls = {key: calls for key, calls in self._calls.items() if self._saving.get(key) is not calls}
        self._version = saved.changes.version
        if saved.steps is not None:
            self._saved_steps = self._saving_steps
        self._saved_ranges.update([first for first, _ in self._saving_ranges])
        self._kept |= {key: row.attempts for key, row in saved.changes.rows.items() if row.status.succeeded}

    def release(self) -> None:
        """Release the results after the end of the run. Otherwise, they would outlive the nodes."""
        self._run.produced = {}

    def _new_values(self, table: StepTable, steps: Iterable[int], *, ended: bool) -> Iterator[tuple[int, Packed]]:
        for key, calls in self._saving.items():
            yield from _packed(key, Payload(calls))
        for key in filter(partial(self._may_keep, table), steps):
            if (payload := self._result(table.names[key], table.cache.get(key))) is not None:
                yield from _packed(key, payload)
        for first, briefs in self._saving_ranges:
            if self._keeps_replies or all(self._may_keep(table, key) for key in range(first, first + len(briefs))):
                yield from _packed_range(first, briefs)
        if ended:
            for name, error in self._run._errors.copy().items():
                yield from _packed(self._run._plan.keys[name], Payload(error))
            if self._run._refused is not None:
                yield from _packed(CAUSE, Payload(self._run._refused))

    def _may_keep(self, table: StepTable, key: int) -> bool:
        """Whether the store may have the result of a step. One without a note can be a part of what it needs."""
        if self._keeps_replies:
            return True
        notes = [table.cache[key]] if key in table.cache else map(table.cache.get, table.needs[key])
        return not any(note is not None and NETWORK in note.untracked for note in notes)

    def _result(self, name: StepName, note: CacheNote | None) -> Payload | None:
        """Return a result as the function returned it. None if it is not available."""
        run = self._run
        if name in self._not_kept:
            return None
        value = run.produced.get(run._plan.keys[name])
        if (
            note is not None
            and note.key
            and not note.problem
            and not (isinstance(value, Payload) and value.packed_bytes)
        ):
            # Its file is then shared, and the value is neither pickled again nor fetched from its node.
            value = result_of(note, self._store.cache.read(note.key, None)) or value
        if isinstance(value, Payload):
            return value
        if not self._reachable:
            return None
        try:
            return run._owner.fetch(run.id, name).result(_FETCH_S)
        except TimeoutError:
            self._reachable = False
            _logger.warning("the node of step %r does not answer, so not all results of its run are saved", name)
        except MpregError, concurrent.futures.CancelledError:
            pass  # It was lost with its node, or the cluster was stopped. Its step runs again if it is needed.
        return None


def _packed(key: int, payload: Payload) -> Iterator[tuple[int, Packed]]:
    """Yield the key and the packed form of a value, or nothing if it cannot be pickled."""
    try:
        packed = payload.pack() if payload.packed_bytes else None
        if packed is None or may_name_files(packed[0]):
            # Encode a new payload. The original would keep the encoded bytes in memory.
            with packing_for("file"):
                packed = Payload(payload.value()).pack()
    except CannotTravelError, UnserialisableResultError:
        return
    yield key, packed


def _packed_range(first: int, briefs: list[Any]) -> Iterator[tuple[int, Packed]]:
    """Yield the value for the results of a range. Those that must be pickled again are values of their own."""
    packed = pack_results(briefs)
    if may_name_files(packed[0]):
        briefs = briefs.copy()
        for position, brief in enumerate(briefs):
            if type(brief) in (bytes, tuple) and may_name_files((payload := payload_of(brief)).pack()[0]):
                briefs[position] = ELSEWHERE
                yield from _packed(first + position, payload)
        packed = pack_results(briefs)
    yield RESULTS - first, packed


def _snapshot(workflow: Workflow) -> Workflow:
    """Return a workflow with copies of the arguments, which the caller may modify later."""
    memo: Memo = {}
    separate: dict[int, Separate] = {}

    def saved(value: Any) -> Any:
        if type(value) in (Ref, SavedArgument) or is_plain(value):
            return value
        if id(value) not in separate:
            separate[id(value)] = Separate(value, partial(_unavailable, references(Step("step", "function", (value,)))))
        return separate[id(value)]

    def copy(step: Step) -> Step:
        args, kwargs = copied_arguments(step.args, step.kwargs, memo)
        return replace(
            step, args=tuple(map(saved, args)), kwargs={name: saved(value) for name, value in kwargs.items()}
        )

    return map_steps(workflow, copy)
