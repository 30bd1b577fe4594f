"""Tells rows that a step appends to a file of data from the lines of a log. A cached result adds neither."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Iterable

import msgspec

from mpreg_lab.libraries import catalog
from mpreg_lab.protocol.file_states import FileState, readable, unescaped
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.blocks import run_block

from .digests import stamp_of
from .states import FILE, status_of

_OF_DATA = frozenset(("csv", "tsv", "json", "jsonl", "ndjson", "dat", "bin", "npy", "pkl", "pickle"))
_WRITERS = (catalog.writes_file, catalog.writes_given_file, catalog.exports_file, catalog.exports_to_given_file)


class Filled(msgspec.Struct, frozen=True):
    """A file that a call has created by appending, so that it has only the rows of this call.

    Attributes:
        state: Its content after the call.
        is_export: See `is_export_of_statement`. The call is then only a hit below a removal of the file.
    """

    state: FileState
    is_export: bool


def is_export_of_statement() -> bool:
    """Whether this thread is in a writer of a library, such as `to_csv`, below the statements of a cell."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    if not any(frame.f_code is run_block.__code__ for frame in frames):
        return False
    called = ""
    for frame in frames:
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith("mpreg_lab.") and not is_library(module):
            break
        if "<locals>" not in frame.f_code.co_qualname:  # The wrapper of a decorator has another name.
            called = frame.f_code.co_name
    return any(matches(called) for matches in _WRITERS)


def logs_among(files: Iterable[FileState]) -> list[FileState]:
    """Return the files to which a call has appended. Of such an output, only its existence is noted."""
    return [each for each in files if each.is_output and each.aspect == "kind" and each.value == FILE]


def appended_data(files: Iterable[FileState]) -> list[str]:
    """Return the files of data to which a call has appended."""
    paths = [each.path for each in logs_among(files) if not _is_complete(each)]
    return [readable(path) for path in paths if _OF_DATA.intersection(os.path.basename(path).lower().split(".")[1:])]


def _is_complete(log: FileState) -> bool:
    """Whether the call has removed a file before its appends, and the file is as it has left it."""
    status = None if log.stamp is None else status_of(unescaped(log.path))
    return status is not None and stamp_of(status) == log.stamp
