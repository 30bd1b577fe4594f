"""Tells whether the bytes that a cached call has appended to a file are still there.

Only the range of the call is compared, so a loop that appends takes linear time. Equal bytes alone prove nothing: if
the file was begun anew, another item may just have written an equal row at that place. So the processes of a user also
share a log of the offsets at which they have begun to write.
"""

from __future__ import annotations

import functools
import os
import sys
import traceback
from contextlib import suppress
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.libraries import catalog
from mpreg_lab.protocol.file_states import FileState
from mpreg_lab.step_context import current_step
from mpreg_lab.system import files
from mpreg_lab.system.permissions import runtime_folder
from mpreg_lab.values.comparing.hashing import digest_of, new_hash
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.blocks import run_block

from .digests import SharedLog

_CHUNK_BYTES = 1 << 20
_MOST_LOG_BYTES = 2 << 20
_MOST_FILES = 10_000
_WRITERS = (catalog.writes_file, catalog.writes_given_file, catalog.exports_file, catalog.exports_to_given_file)


class _Start(NamedTuple):
    """A call of a run has found a file with so many bytes, at a time in seconds since 1970."""

    run: str
    at: float
    offset: int


_starts: dict[str, list[_Start]] = {}
_ends: dict[str, tuple[str, int]] = {}
"""The run of the last call in this process that has appended to each file, and the size that it has left."""
_lock = runtime.Lock()


def begin_append(path: str, run: str) -> int:
    """Return the size of a file to which a call is about to append."""
    at = runtime.time()  # First, so that the size includes the rows of all calls that have ended by then.
    size_bytes = _size_of(path)
    last_run, end = _ends.get(os.path.abspath(path), ("", 0))
    if run != last_run or size_bytes < end:  # Otherwise, the log has an earlier offset.
        note_start(path, size_bytes, run, at)
        if len(_ends) > _MOST_FILES:
            _ends.clear()
        _ends[os.path.abspath(path)] = run, size_bytes
    return size_bytes


def is_export_of_statement() -> bool:
    """Whether this thread is in the writer of a library, below statements of a cell that are no item of a loop."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    if not any(frame.f_code is run_block.__code__ for frame in frames) or current_step().step.endswith("]"):
        return False
    called = ""
    for frame in frames:
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith("mpreg_lab.") and not is_library(module):
            break
        if "<locals>" not in frame.f_code.co_qualname:  # The wrapper of a decorator has another name.
            called = frame.f_code.co_name
    return any(matches(called) for matches in _WRITERS)


def note_start(path: str, offset: int, run: str, at: float | None = None) -> None:
    """Tell all processes that a file keeps nothing of earlier calls from an offset on."""
    if (log := _log()) is not None:
        log.add(f"{_key(path)} {_short(run)} {runtime.time() if at is None else at!r} {offset}")


def appended_state(path: str, start: int) -> FileState:
    """Return the state of the range from an offset to the end of a file. It can include rows of other calls."""
    end = _size_of(path)
    if (last := _ends.get(os.path.abspath(path))) is not None:
        _ends[os.path.abspath(path)] = last[0], end
    if end == start:
        return FileState(path, "kind", "file")
    start = start if start < end else 0  # The file was emptied during the call.
    return FileState(path, "appended", f"{start} {end} {_digest(path, start, end)}")


def has_range(path: str, state: FileState) -> bool:
    """Whether a file has the bytes of an `appended_state`."""
    start, end, digest = state.value.split()
    return _digest(path, int(start), int(end)) == digest


def end_of(state: FileState) -> int:
    """Return the offset after the range of an `appended_state`."""
    return int(state.value.split()[1])


def was_rewritten(path: str, end: int, since_at: float, run: str = "") -> bool:
    """Whether a call has begun to write a file before an offset, either after a time or in a run.

    Ask after the bytes have been compared: a writer adds to the log before it adds to the file.
    """
    with _lock:
        if len(_starts) > _MOST_FILES * 10:
            _starts.clear()
        for line in log.new_lines() if (log := _log()) else ():
            with suppress(ValueError):  # The log was emptied while it was read.
                key, of_run, at, offset = line.split()
                _starts.setdefault(key, []).append(_Start(of_run, float(at), int(offset)))
        starts = _starts.get(_key(path), ())
    own = run and _short(run)
    return any(each.offset < end and (each.at > since_at or each.run == own) for each in starts)


@functools.cache
def _log() -> SharedLog | None:
    """Return the log. None: there is no private folder for it, so only the bytes are compared."""
    try:
        return SharedLog(runtime_folder(create=True) / "appends_1", _MOST_LOG_BYTES)
    except OSError:
        return None


def _digest(path: str, start: int, end: int) -> str:
    found = new_hash()
    with suppress(OSError), files.open_to_read(path) as file:
        file.seek(start)
        while start < end and (chunk := file.read(min(_CHUNK_BYTES, end - start))):
            found.update(chunk)
            start += len(chunk)
    return str(found.hexdigest())


def _size_of(path: str) -> int:
    try:
        return files.status(path).st_size
    except OSError, ValueError:
        return 0


def _key(path: str) -> str:
    return _short(os.path.realpath(path))


def _short(text: str) -> str:
    return digest_of(os.fsencode(text)).hex()[:16]
