"""Reads the stacks of running calls, also from the launcher of their process.

The two processes share memory, so the launcher needs no event loop, and can ask just before it cancels a call. A busy
node looks at that memory with each report. If a function holds the GIL, the node cannot, and faulthandler answers.
That is not the usual way, because faulthandler reads the frames of other threads while they may change.
"""

from __future__ import annotations

import json
import math
import mmap
import os
import re
import struct
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.calling.stacks import Place, is_ours
from mpreg_lab.engine.settings.caller_context import awaited_in
from mpreg_lab.system.crash_memory import attach
from mpreg_lab.system.processes import offer_dumps, request_dump
from mpreg_lab.types import RunId

from .jobs import Job

SIZE_BYTES = 2 << 20
# The places in the memory.
_ASKED = 0
_CAN_DUMP = 1
_SEEN_AT = 8
_ANSWER_AT = 16
_DUMP_AT = SIZE_BYTES // 2
_TIME = struct.Struct("<d")
_SILENT_S = 0.3
"""A node that has not looked at the memory for so long is blocked."""
_POLL_S = 0.005
_FRESH_S = 0.25
"""An answer is used for so long, because many steps can time out together."""
_CALLERS = ("make_calls", "_await_calls")
"""The methods of the executor below which the frames of a step begin."""
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)
_MAIN = re.compile(rb'node_process\.py", line \d+ in main\n')
"""The main thread is the last one in a dump."""
_ESCAPE = re.compile(r"\\(x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})")


def running_stacks(jobs: Iterable[Job]) -> Iterator[tuple[RunId, int, list[Place]]]:
    """Yield the run, the key and the stack of the current call of each job."""
    calls = {job: current[0] for job in jobs if (current := job.current)}
    on_threads = dict(_jobs_on_threads()) if calls else {}
    for job, call in calls.items():
        if job in on_threads:
            yield job.run, call.key, on_threads[job]
        elif (task := job.task) is not None:
            yield job.run, call.key, list(_awaiting(task.get_coro()))


def _jobs_on_threads() -> Iterator[tuple[object, list[Place]]]:
    for innermost in sys._current_frames().values():
        places: list[Place] = []
        for frame, number in traceback.walk_stack(innermost):
            place = frame.f_code.co_filename, number or 0, frame.f_code.co_name
            if _is_caller(place):
                yield frame.f_locals.get("job"), places[::-1]
                break
            places.append(place)


def _awaiting(coroutine: Any) -> Iterator[Place]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame.f_code.co_filename, frame.f_lineno or 0, frame.f_code.co_name
        coroutine = coroutine.cr_await
        wrapper = getattr(coroutine, "gi_frame", None)
        if wrapper is not None and wrapper.f_code is awaited_in.__code__:
            coroutine = wrapper.f_locals["awaitable"]  # It resumes the function itself, so Python knows no link.


def _is_caller(place: Place) -> bool:
    return place[2] in _CALLERS and is_ours(place[0])


class ProbedNode:
    """The node's end. Raises OSError if the memory of this name cannot be opened."""

    def __init__(self, name: str) -> None:
        self._memory = attach(name, SIZE_BYTES)
        self._dumps = offer_dumps(name)
        self._rewind()
        self._memory[_CAN_DUMP] = self._dumps is not None

    def answer(self, jobs: Iterable[Job]) -> None:
        """Show that the node is not blocked, and write the stacks if the launcher has asked for them."""
        memory = self._memory
        _TIME.pack_into(memory, _SEEN_AT, runtime.monotonic())
        if memory[_ASKED]:
            stacks = list(running_stacks(jobs))
            while len(text := json.dumps(stacks).encode() + b"\0") > _DUMP_AT - _ANSWER_AT:
                del stacks[len(stacks) // 2 :]
            memory[_ANSWER_AT : _ANSWER_AT + len(text)] = text
            self._rewind()
            memory[_ASKED] = False

    def _rewind(self) -> None:
        if self._dumps is not None:
            os.lseek(self._dumps, _DUMP_AT, os.SEEK_SET)


class StackProbe:
    """The launcher's end. Can be used from any thread."""

    def __init__(self, memory: mmap.mmap, pid: int) -> None:
        self._memory = memory
        self._pid = pid
        self._lock = runtime.RLock()  # The handler of an interrupt can ask too.
        self._asked_s = -math.inf
        self._by_call: dict[tuple[str, int], list[list[Place]]] = {}
        self._dumped: list[list[Place]] = []

    @property
    def seen_s(self) -> float:
        """When the node last had steps and was not blocked."""
        return float(_TIME.unpack_from(self._memory, _SEEN_AT)[0])

    def stacks_of(self, run: RunId, key: int) -> list[list[Place]]:
        """See StackSource."""
        with self._lock:
            if runtime.monotonic() - self._asked_s > _FRESH_S:
                self._by_call, self._dumped = {}, []
                try:
                    self._ask()
                except ValueError:  # The process has ended, and its memory is closed.
                    return []
                self._asked_s = runtime.monotonic()
            return self._by_call.get((run, key), self._dumped)

    def _ask(self) -> None:
        memory = self._memory
        memory[_ASKED] = True
        if _wait_until(lambda: not memory[_ASKED], self.seen_s + _SILENT_S):
            stacks = json.loads(memory[_ANSWER_AT : memory.find(b"\0", _ANSWER_AT)])
            self._by_call = {(run, key): [stack] for run, key, stack in stacks}
        elif memory[_CAN_DUMP]:
            memory[_DUMP_AT:] = bytes(SIZE_BYTES - _DUMP_AT)
            request_dump(self._pid)
            _wait_until(self._has_dump, runtime.monotonic() + _SILENT_S)
            self._dumped = list(_steps_in(memory[_DUMP_AT:].strip(b"\0").decode(errors="replace")))

    def _has_dump(self) -> bool:
        return _MAIN.search(self._memory[_DUMP_AT:]) is not None


def _wait_until(condition: Callable[[], bool], end_s: float) -> bool:
    while not condition() and runtime.monotonic() < end_s:
        runtime.sleep(_POLL_S)
    return condition()


def _steps_in(dump: str) -> Iterator[list[Place]]:
    """Yield the stacks of the threads that execute steps, from the text of faulthandler."""
    for thread in _ESCAPE.sub(lambda found: chr(int(found[1][1:], 16)), dump).split("\n\n"):
        places = [(file, int(number), function) for file, number, function in _FRAME.findall(thread)]
        depth = next((at for at, place in enumerate(places) if _is_caller(place)), None)
        is_truncated = "\n  ..." in thread
        if depth is not None or is_truncated:
            yield places[:depth][::-1]
