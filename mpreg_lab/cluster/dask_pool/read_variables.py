"""Finds the environment variables that the user's code reads on a worker, so that the program can say if they differ.

A value can be a secret. The worker sends a digest of its own value, and nothing about that of the program leaves it.
Libraries do not count: they read many variables that should differ between machines, such as HOME and TMPDIR.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections import deque
from collections.abc import Callable, Iterable
from types import CodeType, FrameType
from typing import Any

from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.system.environment import key_of, variables
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

_PASSING_ON = ("os", "collections.abc", "_collections_abc")


def digest_of_value(session: str, value: bytes | None) -> bytes:
    """Return what is compared of a variable. It is empty if the variable is not set."""
    return b"" if value is None else hashlib.sha256(session.encode() + value).digest()


class ReadVariables:
    """Observes this process from its creation on.

    Args:
        is_of_worker: Returns whether a variable has this value from the worker, and not from the program or a step.
    """

    def __init__(self, is_of_worker: Callable[[bytes, bytes | None], bool]) -> None:
        self._is_of_worker = is_of_worker
        self._seen: set[tuple[bytes, bytes | None]] = set()
        self._new: deque[tuple[bytes, bytes | None]] = deque()
        self._copying: set[tuple[CodeType, int]] = set()
        """The instructions that read all variables, as `dict(os.environ)` does."""
        kind = type(os.environ)
        patches = [Patch(kind, "__getitem__", self._noting_one), Patch(kind, "__iter__", self._noting_all)]
        Patches({"os": lambda _: patches}).hold(self)

    def take(self, session: str) -> list[tuple[bytes, bytes]]:
        """Return the names and digests of the variables that were read for the first time."""
        new = [self._new.popleft() for _ in range(len(self._new))]
        return [(name, digest_of_value(session, value)) for name, value in new]

    def _noting_one(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def get_item(environment: Any, name: Any) -> Any:
            frame = _of_user(sys._getframe().f_back)
            if frame and isinstance(name, str | bytes) and (frame.f_code, frame.f_lasti) not in self._copying:
                self._note([name])
            return original(environment, name)

        return get_item

    def _noting_all(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def iterate(environment: Any) -> Any:
            if frame := _of_user(sys._getframe().f_back):
                self._copying.add((frame.f_code, frame.f_lasti))
                # Reads of the copy cannot be seen, so the names in the function count.
                self._note([text for text in mentions(frame.f_code).texts if text.isidentifier()])
            return original(environment)

        return iterate

    def _note(self, names: Iterable[str | bytes]) -> None:
        for name in map(key_of, names):
            read = name, variables().get(name)
            if read not in self._seen and self._is_of_worker(*read):
                self._seen.add(read)
                self._new.append(read)


def _of_user(frame: FrameType | None) -> FrameType | None:
    """Return the frame that reads the environment, if it runs code of the user."""
    while frame is not None:
        module = frame.f_globals.get("__name__")
        if module not in _PASSING_ON and frame.f_code.co_qualname.partition(".")[0] != "expandvars":
            return None if is_library(module) else frame
        frame = frame.f_back
    return None
