"""Tells whether a result of an earlier release may be wrong, because that release has noted less about its files."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Mapping
from pathlib import Path, PurePath
from types import FunctionType
from typing import Any

from mpreg_lab.engine.calling.loop_batches import LoopBatch
from mpreg_lab.engine.tracking.appends import note_start, was_rewritten
from mpreg_lab.engine.tracking.path_tests import only_guard
from mpreg_lab.engine.tracking.states import FILE, FOLDER, status_of
from mpreg_lab.engine.tracking.watch import path_tests_of
from mpreg_lab.protocol.file_states import unescaped
from mpreg_lab.protocol.messages import Call
from mpreg_lab.system import files
from mpreg_lab.system.paths import is_never_data
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.wrappers import WRAPPER_CODE, layers_of, name_of, user_function

from .about import UP_TO_1_2, UP_TO_1_3, About
from .library_files import may_use_other_files
from .unnoted_removals import may_have_missed_removal, names_removal

_LONGEST_HEADER_BYTES = 1 << 16


def may_be_wrong(
    about: About,
    call: Call,
    function: Callable[..., Any],
    values: Mapping[StepName, Payload],
    *,
    parts: Parts,
    batch: LoopBatch | None,
) -> bool:
    """Whether a result of 1.4.0 or earlier must be computed again, although the files that it lists are unchanged."""
    if not isinstance(about, UP_TO_1_3):
        return _may_lack_test(about, parts)
    existing = [each for each in about.files if each.is_output and each.aspect == "kind" and each.value]
    if any(each.value in (FILE, FOLDER) for each in existing) and names_removal(parts):
        return True  # It may have emptied what it then made or appended to.
    if any(each.value == FILE and _was_begun_anew(unescaped(each.path), about.computed_at) for each in existing):
        return True
    if batch is not None and _lacks_files_of_items(about, batch):
        return True
    if not isinstance(about, UP_TO_1_2):
        return False
    called: Any = call.arguments.value()[0][0] if call.function == SENT_FUNCTION else function
    is_item = call.loop is not None or batch is not None
    if not is_item and may_have_missed_removal(parts, name_of(user_function(called)), about.files):
        return True
    if not may_use_other_files(parts, {os.path.realpath(unescaped(each.path)) for each in about.files}):
        return False
    return _has_wrapper(values[called.step].value() if type(called) is Ref and called.step in values else called)


def _may_lack_test(about: About, parts: Parts) -> bool:
    """Whether a call may have created a file that it would now read, or a folder that it would now empty."""
    outputs = [each for each in about.files if each.is_output]
    has_begun_file = any(each.aspect == "appended" and each.value.startswith("0 ") for each in outputs)
    folders = [unescaped(each.path) for each in outputs if each.aspect == "kind" and each.value == FOLDER]
    if not has_begun_file and not folders:
        return False
    tests = path_tests_of(parts)
    if has_begun_file and not only_guard(tests.beyond_headers):
        return True
    written = {Path(unescaped(each.path)).absolute() for each in outputs}
    return tests.may_reset_folders and any(_has_other_files(folder, written) for folder in folders)


def _has_other_files(folder: str, written: set[Path]) -> bool:
    """Whether emptying a folder would remove more than what a call has written."""
    try:
        return not written.issuperset(Path(folder).absolute().iterdir())
    except OSError:
        return True


def _was_begun_anew(path: str, computed_at: float) -> bool:
    """Whether a file has been emptied since a call appended to it, or has only a header now."""
    status = status_of(path)
    if status is not None and status.st_mtime > computed_at and status.st_size < _LONGEST_HEADER_BYTES:
        try:
            with files.open_to_read(path) as file:
                has_rows = b"\n" in file.read().rstrip()
        except OSError:
            return True
        if not has_rows:
            note_start(path, 0, "")  # The other calls will find the rows of this one.
            return True
    return was_rewritten(path, 1, computed_at)


def _lacks_files_of_items(about: About, batch: LoopBatch) -> bool:
    """Whether an iteration was cached without the state of a file that is its item, as 0.6.0 did."""
    named = {os.path.realpath(each) for each in batch.arguments() if _is_file_of_user(each)}
    return bool(named) and not named <= {os.path.realpath(unescaped(each.path)) for each in about.files}


def _is_file_of_user(value: Any) -> bool:
    is_file = isinstance(value, str | PurePath) and os.path.isfile(value)  # noqa: PTH113  # Any text may come here.
    return is_file and not is_never_data(os.path.realpath(value))


def _has_wrapper(function: Any) -> bool:
    """Whether a function is called below one of our wrappers, where 1.2.0 missed the files of libraries."""
    inner = [layer.func if isinstance(layer, functools.partial) else layer for layer in layers_of(function)]
    return any(type(each) is FunctionType and each.__code__ in WRAPPER_CODE for each in inner)
