"""What a node process has begun and ended, in memory that its launcher can read after a crash.

Outcomes are reported some milliseconds late, and many steps wait on a node. With the journal, a crash costs only the
calls that were running: the outcomes of earlier ones are recovered, and later ones run elsewhere.

The memory has a marker, a ring of starts of a fixed size, and a ring of outcomes. Each outcome is an array of msgpack
that begins and ends with the marker, so that it is found wherever it is. Pickles have a checksum too.
"""

from __future__ import annotations

import math
import mmap
import os
import struct
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import chain, repeat
from typing import Any

import msgspec

from mpreg_lab.errors import MpregError
from mpreg_lab.protocol import codec
from mpreg_lab.protocol.messages import CallFailed, CallReturned, CallsDone, Outcome
from mpreg_lab.types import ClockTime, RunId
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.items import SmallResult, payload_of
from mpreg_lab.workflow.steps.text import whole

_MARKER_BYTES = 8
_START = struct.Struct("<QIId")
"""The tag of the run, the key, the attempt, and the time."""
write_start = _START.pack_into
"""What `Journal.begin` calls. The loop of a batch calls it directly, because it runs no Python code."""
_MESSAGE = -1.0
"""As the duration of an outcome: its value is a CallsDone message. Otherwise, the SmallResult of a first attempt."""
_CLASSES = -2.0
"""As the duration: its value is the definitions of classes. Results have the checksum of these in their place."""
_STARTS = 1 << 15
_OUTCOMES_AT = _MARKER_BYTES + _STARTS * _START.size
SIZE_BYTES = _OUTCOMES_AT + (8 << 20)
_LARGEST_BYTES = SIZE_BYTES // 16
RESULT_BYTES_PER_S = 20e6
"""The entry node adds the time for a result at this speed to that of its step. So a node receives no more steps in
advance than the journal can hold results of."""
_encode = msgspec.msgpack.Encoder().encode


@lru_cache(maxsize=256)
def tag_of(run: RunId) -> int:
    """Return the number that stands for a run."""
    return int.from_bytes(digest_of(run.encode(errors="surrogatepass"))[:8])


class Journal:
    """Writes the journal. Each write is one operation of Python, so threads need no lock.

    Attributes:
        places: Where the next starts belong in `memory`.
    """

    def __init__(self, memory: mmap.mmap) -> None:
        self.memory = memory
        self._marker = memory[:_MARKER_BYTES] = os.urandom(_MARKER_BYTES)
        self.places = chain.from_iterable(repeat(range(_MARKER_BYTES, _OUTCOMES_AT, _START.size)))
        self._classes: dict[tuple[int, bytes], tuple[int, bytes]] = {}
        """Where the definitions of a run end in this round of the ring, and their checksum."""
        memory.seek(_OUTCOMES_AT)

    def begin(self, tag: int, key: int, attempt: int, now_s: float) -> None:
        """Note that a call begins."""
        write_start(self.memory, next(self.places), tag, key, attempt, now_s)

    def returned(self, tag: int, key: int, ran_s: float, value: SmallResult, printed: str = "") -> None:
        """Note the result and the output of a call in a batch."""
        if printed:
            if len(printed) >= _LARGEST_BYTES:  # It has figures.
                return
            printed = whole(printed)
        checksum = None
        if type(value) is bytes:
            checksum = digest_of(value)
        elif type(value) is tuple:
            definitions, head = value
            checksum = digest_of(head)
            value = self._note_classes(tag, definitions), head
        record = _encode((self._marker, tag, key, ran_s, checksum, value, printed, self._marker))
        try:
            self.memory.write(record)
        except ValueError:
            self.memory.seek(_OUTCOMES_AT)
            self._classes = {}
            self.memory.write(record)

    def _note_classes(self, tag: int, definitions: bytes) -> bytes:
        """Return their checksum. They are repeated now and then, so that results are overwritten soon after them."""
        known = self._classes.get((tag, definitions))
        if known is None or not 0 <= self.memory.tell() - known[0] < SIZE_BYTES // 4:
            self.returned(tag, 0, _CLASSES, definitions)
            known = self._classes[tag, definitions] = self.memory.tell(), digest_of(definitions)
        return known[1]

    def ended(self, run: RunId, outcome: CallReturned | CallFailed) -> None:
        """Note any other outcome, unless its result stays on the node."""
        if type(outcome) is CallReturned and outcome.value is None:
            return
        with suppress(MpregError):  # It cannot be sent either, and the step fails with the reason.
            parts = codec.parts(CallsDone(run, (outcome,)))
            if sum(map(len, parts)) < _LARGEST_BYTES:
                self.returned(tag_of(run), outcome.key, _MESSAGE, b"".join(parts))


class Crash:
    """What the journal of a process says after its end, or while a function keeps it from answering.

    Attributes:
        since_s: From this time on, all starts are known. Infinite if the process has kept no journal.
        last_start_s: When the latest call began.
    """

    def __init__(self, journal: bytes) -> None:
        self._journal, self._marker = journal, journal[:_MARKER_BYTES]
        starts = [start for start in _START.iter_unpack(journal[_MARKER_BYTES:_OUTCOMES_AT]) if start[2]]
        self._started: defaultdict[int, dict[tuple[int, int], ClockTime]] = defaultdict(dict)
        for tag, key, attempt, began_s in starts:
            self._started[tag][key, attempt] = began_s
        self.last_start_s = max([start[3] for start in starts], default=-math.inf)
        self.since_s = -math.inf if any(self._marker) else math.inf
        if len(starts) == _STARTS:  # Threads write slightly out of order, so the oldest ones do not count.
            self.since_s = sorted([start[3] for start in starts])[_STARTS // 8]

    def has_not_started(self, run: RunId, key: int, attempt: int, sent_s: ClockTime) -> bool:
        """Whether it is certain that a call was not made, given when it was sent."""
        return sent_s - ClockTime(self.since_s) > 0 and (key, attempt) not in self._started[tag_of(run)]

    def start_of(self, run: RunId, key: int, attempt: int) -> ClockTime | None:
        """Return when a call began. None: it has not, or so long ago that the journal no longer has it."""
        return self._started[tag_of(run)].get((key, attempt))

    def outcomes(self, run: RunId, keys: set[int]) -> Iterator[Outcome]:
        """Yield the outcomes of these steps, as far as they are in the journal."""
        records = list(self._records(run, keys))
        classes = {digest_of(value): value for _, ran_s, value, _ in records if ran_s == _CLASSES}
        for key, ran_s, value, printed in records:
            if ran_s == _MESSAGE:
                if type(message := codec.decode(value)) is CallsDone:
                    yield from message.outcomes
            elif type(value) is list:
                checksum, head = value
                if checksum in classes:
                    yield CallReturned(key, 1, 0.0, ran_s, 0.0, payload_of((classes[checksum], head)), printed)
            elif ran_s != _CLASSES:
                yield CallReturned(key, 1, 0.0, ran_s, 0.0, payload_of(value), printed)

    def _records(self, run: RunId, keys: set[int]) -> Iterator[tuple[int, float, Any, str]]:
        """Yield the key, duration, value and output in the intact records of these steps, and in those of classes."""
        journal, marker, end = self._journal, self._marker, _OUTCOMES_AT
        prefix = _encode((marker, tag_of(run), *[None] * 6))[:-6]
        while (start := journal.find(prefix, end)) >= 0:
            end = start + len(prefix)
            try:
                record = journal[start : journal.index(marker, end) + _MARKER_BYTES]
                _, _, key, ran_s, checksum, value, printed, _ = msgspec.msgpack.decode(record)
            except ValueError, msgspec.DecodeError:
                continue  # The process has ended while it was written.
            if key not in keys and ran_s != _CLASSES:
                continue
            head = value[-1] if type(value) is list and value else value
            if checksum == (digest_of(head) if type(head) is bytes else None):
                yield key, ran_s, value, printed
