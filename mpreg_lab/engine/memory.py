"""Decides which results of a process stay in memory, and moves the others to disk on a thread of its own.

A result is *needed* while a waiting step may use it, and then *idle*. The oldest idle results leave memory first.
Needed ones only leave it near the limit.

A result that is bound to move to disk is written only once: it goes there when it is shared or sent, and its users map
the file.
"""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.system.machine import private_bytes, return_freed_memory
from mpreg_lab.system.shared_files import can_share_files
from mpreg_lab.values import shared_memory
from mpreg_lab.values.packing.moved_values import NoRoomError
from mpreg_lab.values.packing.written_buffers import WrittenBuffers
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.shared_memory import SHARED_BYTES

from .disk import Disk

IDLE_BYTES = 128_000_000
"""How much of the newest idle results stays in memory. Needed results take up to three quarters of this room."""
_LEAST_IDLE_SHARE = 0.25
SMALL_BYTES = 16 << 10
"""Smaller results always stay in memory, and are not counted."""
_BACKLOG_BYTES = 16_000_000
"""Steps wait while more than this is due to be written."""
_TABLE_BACKLOGS = 4
"""So many times as much may be due while a table is written. Its versions share columns, which count for each."""
_SPILL_SHARE = 0.6
"""Needed results leave memory above this share of the limit. The rest is for the steps that are running."""
_WAIT_SHARE = 0.8
"""Above this share, steps without inputs wait for those that are running."""
_WAIT_FOR_STEPS_S = 5.0
_WAIT_FOR_DISK_S = 60.0
_TRY_AGAIN_S = 2.0
"""The pause after a write has failed."""
_HUGE_BYTES = 128_000_000
"""A larger value moves to shared memory at its first use, because the memory for a copy matters more than the time."""
_MAPPED_BYTES = 1_000_000
"""A smaller result is quick to copy, so it does not move to disk to be sent."""
_TRIM_BYTES = 32_000_000
_MOST_RUNS = 100

_logger = logging.getLogger("mpreg_lab.memory")


class MemoryUse(NamedTuple):
    """See `Watched`."""

    memory_bytes: int
    memory_limit_bytes: int
    results_bytes: int
    spilled_bytes: int


class _Entry(weakref.ref[Payload]):
    __slots__ = ("is_idle", "is_kept", "is_table", "key", "moving", "run", "size_bytes", "uses_left")
    key: int
    run: str
    size_bytes: int
    is_idle: bool
    is_kept: bool
    is_table: bool
    uses_left: int
    """How many further uses receive a copy before it moves to shared memory."""
    moving: AbstractContextManager[object]


class Memory:
    """The large results of the nodes in one process. Methods can be called on any thread. Only `use` and `wait` block.

    It refers to results weakly. They leave memory and disk when their last holder releases them.

    Args:
        limit_bytes: None: there is no limit.
        folder: See Disk.
        owns_process: Whether the process only runs steps. All of its memory then counts, and not only the results.
        spills: Whether results may leave memory.

    Attributes:
        nodes: The number of nodes that share it.
        is_tight: Whether steps may have to wait before they begin: see `must_wait`.
        has_large: Whether `use` may have an effect.
        keeping_s: The time that went into keeping results readable, by run. Steps take it from here to report it.
        on_notice: Called with each message for the user, on any thread.
    """

    def __init__(
        self,
        limit_bytes: int | None = None,
        folder: str | None = None,
        *,
        owns_process: bool = False,
        spills: bool = True,
    ) -> None:
        self.limit_bytes = limit_bytes
        self.nodes = 1
        self.has_large = False
        self.is_tight = False
        self.keeping_s: dict[str, float] = {}
        self.on_notice: Callable[[str], object] = lambda _: None
        self.owns_process = owns_process
        self._spills = spills and not IN_BROWSER
        self._disk = Disk(folder)
        self._written = WrittenBuffers()
        self._lock = runtime.Lock()
        self._entries: dict[int, _Entry] = {}
        self._needed: OrderedDict[int, _Entry] = OrderedDict()
        self._idle: OrderedDict[int, _Entry] = OrderedDict()
        """These two contain the results that can leave memory, the oldest first."""
        self._released: deque[_Entry] = deque()
        """The garbage collector adds entries at any time, so it cannot take the lock."""
        self._held_bytes = 0
        self._idle_bytes = 0
        self._freed_bytes = 0
        """What has moved to disk since the process last returned memory to the system."""
        self._is_writing = False
        self._is_behind = False
        self._is_near_limit = False
        self._is_over = False
        self._paused_until_s = float("-inf")
        self._progress = runtime.Event()
        self._notices: set[str] = set()

    def add(self, payload: Payload, run: str, *, is_kept: bool = False) -> None:
        """Count a result that steps may need. One that is idle remains so.

        Args:
            is_kept: Whether it will become idle, instead of being discarded.
        """
        if (size_bytes := payload.memory_bytes) >= SMALL_BYTES:
            self._add(payload, run, size_bytes, is_idle=False, is_kept=is_kept)

    def idle(self, payload: Payload, run: str) -> None:
        """Note that no waiting step needs a result. It need not have been added."""
        entry = self._entries.get(id(payload))
        size_bytes = entry.size_bytes if entry is not None and entry() is payload else payload.memory_bytes
        if size_bytes >= SMALL_BYTES:
            self._add(payload, run, size_bytes, is_idle=True)

    def is_short_of_room(self, size_bytes: int) -> bool:
        """Whether a new result of this size, if it is kept, makes results move to disk."""
        return size_bytes >= SHARED_BYTES and self._exceeds(IDLE_BYTES - size_bytes)

    def write_now(self, payload: Payload, run: str) -> bool:
        """Move a result that has not been added to disk, on this thread. Return whether it has moved."""
        try:
            return self._move_to_disk(run, payload)
        except NoRoomError:  # The thread says so when the result must leave memory.
            return False

    def use(self, payload: Payload, *, stays: bool = False) -> None:
        """Note that a result is about to be copied. If that is worthwhile, move it to where it can be mapped first.

        Args:
            stays: Whether it stays in this process.
        """
        if (entry := self._to_share(payload)) is not None and not (stays and payload.copies_lazily):
            self._share(entry, payload)

    async def use_async(self, payload: Payload) -> None:
        """Like `use`, for a result that is sent to another process of the machine. It does not block the event loop."""
        entry = self._to_share(payload, is_sent=True)
        if entry is None:
            return
        loop, moved = asyncio.get_running_loop(), asyncio.Event()

        def move() -> None:
            self._share(entry, payload)
            with suppress(RuntimeError):  # The loop was closed.
                loop.call_soon_threadsafe(moved.set)

        with suppress(RuntimeError):  # There is no memory for a thread.
            runtime.Thread(target=move, name="mpreg-shares", daemon=True).start()
            await moved.wait()

    def _to_share(self, payload: Payload, *, is_sent: bool = False) -> _Entry | None:
        """Count a use. Return the entry of the result if it is due to move to where it can be mapped."""
        entry = self._entries.get(id(payload))
        if entry is None or entry() is not payload:
            return None
        # To be sent, it is written in any case. A step could receive a copy instead, so it takes more certainty.
        if is_sent and self._is_bound_for_disk(entry, _LEAST_IDLE_SHARE):
            return entry
        if entry.uses_left < 0:
            return None
        if self._is_bound_for_disk(entry, 1.0):
            return entry
        with self._lock:
            if entry.uses_left > 0:
                entry.uses_left -= 1
                # A step that copies all results must not exceed the limit.
                if self.limit_bytes is None or 2 * self._held_bytes < _WAIT_SHARE * self.limit_bytes:
                    return None
        return entry

    def _is_bound_for_disk(self, entry: _Entry, share: float) -> bool:
        """Whether a result will be kept, and the results of this process exceed a share of the room for idle ones."""
        return entry.is_kept and entry.size_bytes >= _MAPPED_BYTES and self._exceeds(share * IDLE_BYTES)

    def _exceeds(self, room_bytes: float) -> bool:
        """Whether the results of this process take more than this room, and can be mapped from disk."""
        return self._spills and can_share_files() and self._held_bytes + self._disk.size_bytes > room_bytes

    def _share(self, entry: _Entry, payload: Payload) -> None:
        with entry.moving:  # Other steps wait, and then need no copy either.
            if self._is_bound_for_disk(entry, _LEAST_IDLE_SHARE) and not payload.is_mapped:
                entry.is_kept = False  # It is tried only once.
                with suppress(NoRoomError):  # The thread says so when the result must leave memory.
                    if self._move_to_disk(entry.run, payload, only_arrays=True):
                        with self._lock:
                            self._remove(entry)
                        return
            if entry.uses_left == 0:
                payload.share()
                entry.uses_left = -1

    def _move_to_disk(self, run: str, payload: Payload, *, only_arrays: bool = False) -> bool:
        """See `Payload.move`. If the result has an entry, the caller holds its lock `moving`."""
        on_load = partial(self.idle, run=run)
        write = partial(self._disk.write, run)
        return payload.move(
            write, on_load, only_arrays=only_arrays, may_be_sent=self.owns_process, written=self._written
        )

    def check(self) -> None:
        """Compare the memory of the process with the limit again. Running steps may have allocated more."""
        if self._is_near_limit and self.owns_process:
            return_freed_memory()  # The process keeps it for further arrays.
        if self.is_tight or (self.owns_process and self._entries):
            with self._lock:
                self._update()

    def use_per_node(self) -> MemoryUse:
        """Return the share of each node, in whole megabytes, so that it does not change all the time."""
        with self._lock:
            self._forget_released()
            sizes = self._used_bytes(), self.limit_bytes or 0, self._held_bytes, self._disk.size_bytes
        return MemoryUse(*[round(size_bytes // self.nodes, -6) for size_bytes in sizes])

    def must_wait(self, waited_s: float, *, can_yield: bool = False) -> bool:
        """Whether a step or a transfer must wait for room.

        Args:
            waited_s: How long it has waited so far.
            can_yield: Whether it is a step without inputs, and others are running that may free memory.
        """
        self.check()
        if self._is_behind:
            return waited_s < _WAIT_FOR_DISK_S
        return can_yield and self._is_near_limit and waited_s < _WAIT_FOR_STEPS_S

    def wait(self, can_yield: Callable[[], bool]) -> None:
        """Block while a step must wait for room."""
        began_s = runtime.monotonic()
        while self.must_wait(runtime.monotonic() - began_s, can_yield=can_yield()):
            self._progress.wait(0.02)
            self._progress.clear()

    async def wait_async(self, can_yield: Callable[[], bool]) -> None:
        """Like `wait`, for a step on an event loop."""
        began_s = runtime.monotonic()
        while self.must_wait(runtime.monotonic() - began_s, can_yield=can_yield()):  # noqa: ASYNC110 - a thread frees it
            await asyncio.sleep(0.005)

    def note_keeping(self, run: str, took_s: float) -> None:
        """Add to `keeping_s`."""
        if len(self.keeping_s) > _MOST_RUNS:  # No step follows the last results of a run.
            self.keeping_s.clear()
        self.keeping_s[run] = self.keeping_s.get(run, 0.0) + took_s

    def tell(self, notice: str) -> None:
        """Show a message to the user, unless it was shown before."""
        if notice not in self._notices:
            self._notices.add(notice)
            _logger.warning("%s", notice)
            self.on_notice(notice)

    def _add(self, payload: Payload, run: str, size_bytes: int, *, is_idle: bool, is_kept: bool = False) -> None:
        with self._lock:
            self._forget_released()
            if (entry := self._entries.get(id(payload))) is None:
                entry = _Entry(payload, self._released.append)
                entry.key, entry.size_bytes, entry.moving = id(payload), size_bytes, runtime.Lock()
                entry.is_kept = is_kept
                entry.is_table = payload.copies_lazily
                entry.uses_left = -1 if size_bytes < SHARED_BYTES or not self._spills else int(size_bytes < _HUGE_BYTES)
            elif entry.is_idle or not is_idle:
                return
            else:
                self._remove(entry)
            entry.run, entry.is_idle = run, is_idle
            self.has_large |= entry.uses_left >= 0
            self._entries[entry.key] = (self._idle if is_idle else self._needed)[entry.key] = entry
            self._held_bytes += entry.size_bytes
            self._idle_bytes += entry.size_bytes * is_idle
            self._update()

    # --- the caller has the lock ---

    def _forget_released(self) -> None:
        while self._released:
            self._remove(self._released.popleft())

    def _remove(self, entry: _Entry) -> None:
        if self._entries.get(entry.key) is entry:
            self._pin(entry)
            del self._entries[entry.key]
            self._held_bytes -= entry.size_bytes
            self.has_large &= self._held_bytes >= SHARED_BYTES

    def _pin(self, entry: _Entry) -> None:
        """Leave a result in memory."""
        if self._entries.get(entry.key) is entry:
            self._needed.pop(entry.key, None)
            if self._idle.pop(entry.key, None) is not None:
                self._idle_bytes -= entry.size_bytes

    def _used_bytes(self) -> int:
        own_bytes = private_bytes() if self.owns_process else None
        return self._held_bytes if own_bytes is None else own_bytes + shared_memory.held_bytes()

    def _update(self) -> _Entry | None:
        """Decide whether steps wait. Return the next result to write, and start the thread if there is one."""
        self._forget_released()
        needed_bytes = self._held_bytes - self._idle_bytes
        due_bytes, over_bytes = self._idle_bytes - max(IDLE_BYTES - needed_bytes, _LEAST_IDLE_SHARE * IDLE_BYTES), 0.0
        if self.limit_bytes is not None:
            used_bytes = self._used_bytes()
            over_bytes = used_bytes - _SPILL_SHARE * self.limit_bytes
            self._is_over, self._is_near_limit = over_bytes > 0, used_bytes > _WAIT_SHARE * self.limit_bytes
        oldest = None
        if max(due_bytes, over_bytes) > 0 and self._spills and runtime.monotonic() >= self._paused_until_s:
            oldest = next(iter((self._idle or self._needed).values()), None)
        backlog_bytes = _BACKLOG_BYTES * (_TABLE_BACKLOGS if oldest is not None and oldest.is_table else 1)
        has_backlog = due_bytes > backlog_bytes or over_bytes > _BACKLOG_BYTES
        self._is_behind = oldest is not None and (has_backlog or self._is_near_limit)
        if oldest is not None and not self._is_writing:
            try:
                runtime.Thread(target=self._write_all, name="mpreg-spills", daemon=True).start()
                self._is_writing = True
            except RuntimeError:  # Python is shutting down, or there is no memory for a thread.
                self._is_behind = False
        self.is_tight = self._is_behind or self._is_near_limit
        return oldest

    # --- the thread ---

    def _write_all(self) -> None:
        while True:
            with self._lock:
                entry = self._update()
                self._is_writing = entry is not None
            self._progress.set()
            if entry is None:
                return
            self._freed_bytes += self._write(entry)
            # The memory of the process decides about the next result, so it must be up to date near the limit.
            # Otherwise, a process that only runs steps uses it for the next results. But not all gaps fit these.
            is_due = self._freed_bytes >= _TRIM_BYTES * (1 if self._is_over or not self.owns_process else 2)
            if is_due or (self._freed_bytes and not entry.is_idle):
                self._freed_bytes = 0
                return_freed_memory()

    def _write(self, entry: _Entry) -> int:
        """Move a result to disk, and return the number of bytes that have left memory."""
        payload, began_s = entry(), runtime.monotonic()
        try:
            with entry.moving:
                has_moved = payload is None or self._move_to_disk(entry.run, payload)
        except NoRoomError as error:
            where = "" if self._disk.folder is None else f" to {self._disk.folder}"
            self.tell(
                f"results cannot be written{where}: {error}. They stay in memory, and none is lost. "
                'Free some disk space, set TMPDIR to a folder on another disk, or use keep="returned"'
            )
            # After the message, because the pause lets waiting steps go on, and their run could end without it.
            self._paused_until_s = runtime.monotonic() + _TRY_AGAIN_S
            return 0
        if entry.is_idle:
            self.note_keeping(entry.run, runtime.monotonic() - began_s)
        with self._lock:
            (self._remove if has_moved else self._pin)(entry)
        if has_moved and payload is not None and not entry.is_idle and self.limit_bytes is not None:
            self.tell(
                f"a node is near its memory limit of {self.limit_bytes / self.nodes / 1e6:,.0f} MB. Results that steps "
                "still need move to disk, and steps without inputs may wait. To avoid this, raise memory_limit"
            )
        return entry.size_bytes * has_moved
