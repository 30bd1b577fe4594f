"""The files behind the values of functions with `functools.cache`. Later calls use them without reading them."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab import runtime
from mpreg_lab.engine.program import program

from .ledger import Inputs, Ledger
from .states import changes_of


@dataclass
class _Contents:
    """What is known about the values of one function.

    Attributes:
        misses: Its number of misses when the last observed call ended.
        users: The number of observed calls in progress that can reach it.
        has_unseen: Whether some values were computed outside of observed calls.
        checked: The run for which `inputs` were last compared with the files.
    """

    inputs: Inputs = field(default_factory=dict)
    misses: int = 0
    users: int = 0
    has_unseen: bool = False
    checked: Hashable = None


_lock = runtime.Lock()
_contents: WeakKeyDictionary[Any, _Contents] = WeakKeyDictionary()


class Memoized:
    """The use of such a function by one call, which is about to begin.

    Args:
        run: The files are compared once for all calls of a run. None: they are compared for this call.
    """

    def __init__(self, function: Any, ledger: Ledger, run: Hashable) -> None:
        self._function, self._ledger = function, ledger
        self._has_ended = self._was_hit = False
        with _lock:
            known = self._known = _contents.setdefault(function, _Contents())
            if run is None or run != known.checked:
                known.checked = run
                self._drop_outdated()
            info = function.cache_info()
            if not known.users:
                known.has_unseen = bool(info.currsize) and (known.has_unseen or info.misses != known.misses)
                if not info.currsize:
                    known.inputs.clear()
            known.users += 1
        self._hits = info.hits
        ledger.memoized.setdefault(getattr(function.__wrapped__, "__code__", None), []).append(known.inputs)

    def end(self) -> None:
        """Note that the call has ended. It can be called repeatedly."""
        with _lock:
            if not self._has_ended:
                info = self._function.cache_info()
                self._has_ended, self._was_hit = True, info.hits != self._hits
                self._known.users -= 1
                self._known.misses = info.misses

    def add_to_call(self) -> None:
        """Let the files count as inputs of the call if it has used one of the values."""
        if self._was_hit:
            name = getattr(self._function, "__qualname__", "a function")
            if self._known.has_unseen:
                self._ledger.untracked[f"what {name} has kept in memory"] = None
                for key, state in self._ledger.unread().items():
                    self._known.inputs.setdefault(key, state)
            self._ledger.inherit(self._known.inputs, f"Call {name}.cache_clear()")

    def _drop_outdated(self) -> None:
        # The program cannot clear the copy in the process of a node, and a new node would read the new files too.
        if not program.is_here and any(map(changes_of, self._known.inputs.copy().values())):
            self._function.cache_clear()
            self._known.inputs.clear()
