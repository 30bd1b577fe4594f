"""Shows a ledger the paths that the work computes and passes to native code, as in `cv2.imwrite(f"{n}.png", image)`.

Python raises no audit event for such a file. Its stamps before and after the call tell whether it was read or written.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from types import ModuleType
from typing import Any

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.tracking import hooks
from mpreg_lab.engine.tracking.observer import version_of
from mpreg_lab.engine.tracking.watch import are_observed
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.support.replacements import Replacement
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from .claims import is_file_name
from .journal import Use
from .removals import GuardingObserver

_MAY_TAKE_PATH = re.compile("(?<!th)read|write|load|save|dump|open|export|(?<!pro)file", re.I)
"""To replace all functions of a library would slow down its arithmetic, and hide it from compilers."""
_WRITES = re.compile("write|save|dump|export", re.I)
_WRITING_MODE = re.compile(r"[wa][bt+]*|r[bt]?\+[bt]?")
_PATH = re.compile(r"[^\n\0]{1,1000}")
_current: ContextVar[GuardingObserver | None] = ContextVar("mpreg_ledger_of_native_calls", default=None)


@contextmanager
def reporting_paths(check: ChangeCheck, ledger: GuardingObserver) -> Iterator[None]:
    """In this context, replace the functions of unobserved libraries that the user's code calls through a module."""
    with ExitStack() as stack:
        stack.callback(_current.reset, _current.set(ledger))
        for module, name in () if are_observed(check.libraries) else set(_named_functions(check)):
            patches = _patches_for(module, name)
            stack.callback(patches.release, ledger)
            patches.hold(ledger)
        yield


def _named_functions(check: ChangeCheck) -> Iterator[tuple[str, str]]:
    for function in check.own_functions:
        for variable, paths in mentions(function.__code__).variables.items():
            for path in paths:
                owner = function.__globals__.get(variable)
                for name in path:
                    if not isinstance(owner, ModuleType):
                        break
                    module = owner.__name__
                    owner = vars(owner).get(name)
                    is_function = callable(owner) and not isinstance(owner, type | ModuleType)
                    is_unobserved = is_library(module) and not are_observed([module.partition(".")[0]])
                    if is_function and is_unobserved and _MAY_TAKE_PATH.search(name):
                        yield module, name


@functools.cache
def _patches_for(module: str, name: str) -> Patches:
    return Patches({module: lambda owner: [Patch(owner, name, functools.partial(_Stamping, owner, name))]})


class _Stamping(Replacement):
    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        ledger = _current.get()
        if ledger is None:
            return self._original(*args, **kwargs)
        texts = [os.fsdecode(each) for each in (*args, *kwargs.values()) if isinstance(each, str | os.PathLike)]
        stamps = {text: version_of(text) for text in texts if _PATH.fullmatch(text)}
        writes = _WRITES.search(self._name) or any(map(_WRITING_MODE.fullmatch, stamps))
        with hooks.unreported(sys._getframe(1)):
            for path, stamp in stamps.items():
                if writes and (stamp is not None or is_file_name(path)):
                    ledger.claim(path, Use.WRITES if is_file_name(path) and path == texts[0] else Use.NAMES)
                ledger.name(path)
        try:
            return self._original(*args, **kwargs)
        finally:
            with hooks.unreported(sys._getframe(1)):
                for path, stamp in stamps.items():
                    if version_of(path) != stamp:
                        ledger.write_unseen(path)
                    elif stamp is not None:
                        ledger.read(path, own=True)
