"""The values that a node has built for functions with `per_node`, and the steps that use them.

    @per_node
    def model():
        return load(PATH)

    parallel_map(lambda text: model().predict(text), texts)

The first item on a node claims an `Entry` and runs the set-up. Items on other threads wait for that entry, and all then
share its value. A step holds the entries that it has used until it ends, so no value is cleaned up while it is in use.

If the notebook changes `model` or `PATH`, the `Definition` gets another key, and the next set-up replaces the old
value. To read a definition takes longer than a brief item. So a reading holds for all steps that had been submitted
when it was made, which `_Submissions` records, and only a later step reads the definition again.

A failure holds for the same steps. Otherwise, each of a thousand items would wait for the same missing server. A retry
and a step that was submitted after the failure run the set-up again.
"""

from __future__ import annotations

import asyncio
import math
import sys
import traceback
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import TracebackType
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.tracking import KeptFiles
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.types import RunId, StepName
from mpreg_lab.workflow.record import SetUp

from .definitions import Definition, family_of

Attempt = tuple[RunId, StepName, int]

POLL_S = 0.005
_MOST_RUNS = 64
_MOST_READINGS = 4
_OTHER_THREADS_S = 1.0
"""How long `clear` waits for the threads that clean up their own values. They may be busy with other steps."""


class Use(NamedTuple):
    """A step that asks for a value.

    Attributes:
        key: Its position in its run.
        submitted: See `Call.submitted`.
    """

    attempt: Attempt
    key: int
    submitted: int


class _Submissions:
    """The steps that had been submitted when something was found out."""

    def __init__(self) -> None:
        self._counts: OrderedDict[RunId, float] = OrderedDict()

    def add(self, use: Use | None) -> None:
        if use is not None:
            run = use.attempt[0]
            self._counts[run] = max(self._counts.pop(run, 0), use.submitted or math.inf)
            if len(self._counts) > _MOST_RUNS:
                self._counts.popitem(last=False)

    def __contains__(self, use: Use | None) -> bool:
        return use is not None and use.key < self._counts.get(use.attempt[0], 0)


@dataclass(eq=False)
class Entry:
    """A value, or its set-up while that is running or after it has failed.

    Attributes:
        loop: The event loop of an async set-up.
        attempt: The number of the attempt that runs the set-up.
        ready: Set when the set-up has ended in any way.
        users: The number of set-ups and steps that are using it.
        files: None: the value has not been built.
        clean_up: Returns a coroutine if the set-up is async.
        checked: The steps for which its files are current, or for which its failure stands.
        thread: The thread of a value with `per_thread`.
        worker: The same, if it is a worker thread. Only that thread then cleans the value up.
    """

    definition: Definition
    loop: asyncio.AbstractEventLoop | None
    attempt: int
    ready: runtime.Event
    users: int = 1
    is_retired: bool = False
    value: Any = None
    files: KeptFiles | None = None
    clean_up: Callable[[], Any] | None = None
    error: Exception | None = None
    frames: TracebackType | None = None
    checked: _Submissions = field(default_factory=_Submissions)
    thread: runtime.Thread | None = None
    worker: WorkerValues | None = None


class WorkerValues:
    """The values with `per_thread` of one worker thread. That thread creates the object, and calls `end` at its end.

    Args:
        call_soon: Lets the thread call a function when it is idle.

    Attributes:
        entries: Those that have not been cleaned up, each with its node and its key there.
    """

    def __init__(self, call_soon: Callable[[partial[None]], object]) -> None:
        self.call_soon = call_soon
        self.entries: dict[Entry, tuple[PerNodeValues, Hashable]] = {}
        self._thread = runtime.current_thread()
        _workers[self._thread] = self

    def end(self) -> None:
        """Clean up the values of this thread."""
        del _workers[self._thread]
        for entry, (node, key) in reversed(self.entries.copy().items()):
            with _lock:
                if node._entries.get(key) is entry:
                    node._retire([key])
            node._clean(entry)


@dataclass
class _Held:
    """What a running step has used. `SetUp.after_s` is a time of the clock here."""

    owner: PerNodeValues
    entries: dict[Hashable, Entry] = field(default_factory=dict)
    set_ups: list[SetUp] = field(default_factory=list)


holding: dict[Attempt, _Held] = {}
"""The running steps that have asked for values. Call `end_step` for each."""
nodes_here: WeakSet[PerNodeValues] = WeakSet()
"""The values of the running nodes of this process."""
_workers: dict[runtime.Thread, WorkerValues] = {}
_lock = runtime.RLock()
_readings: defaultdict[str, deque[tuple[Definition, _Submissions]]] = defaultdict(lambda: deque(maxlen=_MOST_READINGS))
"""The latest readings by the name of the function. Nodes on threads share them, as they share the variables."""


class PerNodeValues:
    """The values of one node. Thread-safe."""

    def __init__(self, *, of_node: bool = True) -> None:
        self._entries: dict[Hashable, Entry] = {}
        self._replaced_in: dict[bytes, RunId] = {}
        """For definitions, the run that has last replaced them."""
        self._cleaning: set[Entry] = set()
        self._is_closed = False
        if of_node:
            nodes_here.add(self)

    def held(self, call: Hashable, use: Use | None) -> Entry | None:
        """Return the entry that a step already holds for a call."""
        held = None if use is None else holding.get(use.attempt)
        return None if held is None else held.entries.get(call)

    def claim(
        self,
        function: Callable[..., Any],
        arguments: Hashable,
        use: Use | None,
        loop: asyncio.AbstractEventLoop | None,
        thread: runtime.Thread | None = None,
    ) -> tuple[Entry, bool]:
        """Return the entry of a value, and whether the caller must run its set-up and then call `finish`.

        The values that it replaces are cleaned up first, unless they are in use. Pass the entry to `hold` in any case.
        """
        with _lock:
            definition = self._read(function, use)
            key = definition.key, arguments, loop, thread
            entry = self._entries.get(key)
            if entry is not None and self._stands(entry, use):
                entry.users += 1
                return entry, False
            retired = self._retire([key, *self._replaced_by(definition, use)])
            entry = Entry(definition, loop, 0 if use is None else use.attempt[2], runtime.Event(), thread=thread)
            if thread in _workers:
                entry.worker = _workers[thread]
                entry.worker.entries[entry] = self, key
            entry.checked.add(use)
            definition.set_ups += 1
            if self._is_closed:
                entry.is_retired = True
            else:
                self._entries[key] = entry
        try:
            for each in retired:
                self._clean(each)
        except BaseException:  # The step was interrupted.
            self.finish(entry)
            raise
        return entry, True

    def finish(self, entry: Entry) -> None:
        """Note that a set-up has ended. Without a value or an error, it was interrupted, and is run again."""
        try:
            with _lock:
                entry.definition.set_ups -= 1
                entry.definition.observe(of_set_up=True)
        finally:
            entry.ready.set()

    def hold(self, call: Hashable, entry: Entry, use: Use | None, set_up: SetUp | None) -> None:
        """Keep a claimed entry until the step ends, if it has a value."""
        with _lock:
            if use is not None:
                held = holding.setdefault(use.attempt, _Held(self))
                held.set_ups += [] if set_up is None else [set_up]
                if entry.files is not None and held.entries.setdefault(call, entry) is entry:
                    entry.definition.steps += 1
                    return
        self.release(entry)

    def release(self, entry: Entry) -> None:
        """Undo one claim."""
        with _lock:
            entry.users -= 1
            if entry.users or not entry.is_retired:
                return
            self._cleaning.add(entry)
        self._clean(entry)

    def clear(self, family: str | None = None) -> None:
        """Clean up the values of one function, or of all. Those that are in use follow when their steps end."""
        entries = self._take(family)
        for entry in entries:
            self._clean(entry)
        of_workers = [entry for entry in entries if entry.worker is not None]
        until_s = runtime.monotonic() + _OTHER_THREADS_S
        while not self._cleaning.isdisjoint(of_workers) and runtime.monotonic() < until_s:
            runtime.sleep(POLL_S)

    def close(self) -> None:
        """Clean up all values in the background, because the node ends."""
        self._is_closed = True
        nodes_here.discard(self)
        self.clear_soon()

    def clear_soon(self) -> None:
        """Clean up all values in the background."""
        if entries := self._take(None):

            def clean() -> None:
                for entry in entries:
                    self._clean(entry)

            try:
                runtime.Thread(target=clean, name="mpreg-cleans-up", daemon=True).start()
            except RuntimeError:  # Python is exiting.
                clean()

    async def cleaned(self, timeout_s: float) -> None:
        """Wait until no value is being cleaned up, or until the timeout."""
        until_s = runtime.monotonic() + timeout_s
        while self._cleaning and runtime.monotonic() < until_s:  # noqa: ASYNC110  # other threads clean up
            await asyncio.sleep(POLL_S)

    def _take(self, family: str | None) -> list[Entry]:
        with _lock:
            families = {key: entry.definition.name[0] for key, entry in self._entries.items()}
            keys = [key for key in reversed(families) if family in (None, families[key])]
            retired = self._retire(keys)
            others = {entry.definition.name[0] for node in nodes_here for entry in node._entries.values()}
            for unused in {families[key] for key in keys} - others:
                _readings.pop(unused, None)
            return retired

    def _read(self, function: Callable[..., Any], use: Use | None) -> Definition:
        family = family_of(function)
        readings = _readings[family]
        latest = next((each for each in readings if each[0].function is function), None)
        if latest is not None and use in latest[1]:
            return latest[0]
        built = [entry.definition for entry in self._entries.values() if entry.definition.name[0] == family]
        definition = Definition(function, [*(each[0] for each in readings), *built])
        checked = _Submissions()
        if latest is not None:
            readings.remove(latest)
            checked = latest[1] if latest[0].key == definition.key else checked
        checked.add(use)
        readings.appendleft((definition, checked))
        return definition

    def _stands(self, entry: Entry, use: Use | None) -> bool:
        """Whether a step gets the outcome of an entry, instead of running the set-up again."""
        if not entry.ready.is_set():
            entry.checked.add(use)
            return True
        if entry.files is None:
            is_retry = use is not None and use.attempt[2] > entry.attempt
            return entry.error is not None and use in entry.checked and not is_retry
        if use not in entry.checked and entry.files.are_outdated():
            return False
        entry.checked.add(use)
        return True

    def _replaced_by(self, definition: Definition, use: Use | None) -> list[Hashable]:
        """Return the keys of earlier versions of a function, and of values whose event loops or threads have ended."""
        run = None if use is None else use.attempt[0]
        # If one run uses both versions, they would replace each other again and again.
        replaces = run is None or self._replaced_in.get(definition.key) != run
        found = []
        for key, entry in self._entries.items():
            is_earlier = (
                replaces and entry.definition.name == definition.name and entry.definition.key != definition.key
            )
            if is_earlier and run is not None:
                self._replaced_in[entry.definition.key] = run
            has_ended = entry.thread is not None and not entry.thread.is_alive()
            if is_earlier or has_ended or (entry.loop is not None and entry.loop.is_closed()):
                found.append(key)
        return found

    def _retire(self, keys: Iterable[Hashable]) -> list[Entry]:
        """Remove entries. Return those that the caller must clean up, because they are not in use."""
        entries = [entry for key in keys if (entry := self._entries.pop(key, None)) is not None]
        for entry in entries:
            entry.is_retired = True
        unused = [entry for entry in entries if not entry.users]
        self._cleaning.update(unused)
        return unused

    def _clean(self, entry: Entry) -> None:
        if entry.worker is not None:
            if entry.thread is not runtime.current_thread():
                entry.worker.call_soon(partial(self._clean, entry))  # If the thread ends first, it cleans up anyway.
                return
            entry.worker.entries.pop(entry, None)
        clean_up, entry.clean_up, entry.value = entry.clean_up, None, None
        if clean_up is not None and entry.loop is not None and not entry.loop.is_closed():
            ended = asyncio.run_coroutine_threadsafe(clean_up(), entry.loop)
            ended.add_done_callback(lambda _: self._cleaned(entry, None if ended.cancelled() else ended.exception()))
            return
        failure = None
        try:
            if clean_up is not None and entry.loop is None:
                clean_up()
        except Exception as error:  # noqa: BLE001 - code of the user, which must not fail a step that replaces the value
            failure = error
        finally:
            self._cleaned(entry, failure)

    def _cleaned(self, entry: Entry, error: BaseException | None) -> None:
        if error is not None:
            name = entry.definition.name[0].partition(":")[2]
            with suppress(OSError, ValueError):  # The stream is closed.
                sys.stderr.write(f"the clean-up of {name}() has failed:\n{''.join(traceback.format_exception(error))}")
        self._cleaning.discard(entry)


def set_ups_of(attempt: Attempt, began_s: float) -> tuple[SetUp, ...]:
    """Return the set-ups that a running step has run or waited for."""
    held = holding.get(attempt)
    return () if held is None else tuple([replace(each, after_s=each.after_s - began_s) for each in held.set_ups])


def end_step(attempt: Attempt) -> None:
    """Release the values that a step has used."""
    if (held := holding.pop(attempt, None)) is not None:
        for entry in held.entries.values():
            with _lock:
                entry.definition.steps -= 1
                if not entry.definition.steps:
                    entry.definition.observe(of_set_up=False)
            held.owner.release(entry)
