"""The large arguments that the cached calls of a loop with `share_values=True` have in common. They are read once.

As for a global variable, a value is read again after the first call that was made with it. If that has changed it, the
next call begins anew.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.tracking.named import Named
from mpreg_lab.values.comparing.fingerprint import LARGE, Fingerprint, fingerprint

_MOST_VALUES = 16
"""Large items that occur only once must not stay in memory."""


@dataclass
class _Known:
    value: Any
    """It is kept, so that no other object gets its address."""
    fingerprint: Fingerprint
    named: Named | None = None
    is_checked: bool = False


class SharedArguments:
    """What is known about the arguments of one loop. Thread-safe."""

    def __init__(self) -> None:
        self._known: OrderedDict[int, _Known] = OrderedDict()
        self._lock = runtime.Lock()

    def fingerprint(self, value: Any) -> Fingerprint:
        """Return the fingerprint of an argument for a key."""
        with self._lock:
            if (known := self._known.get(id(value))) is not None:
                self._known.move_to_end(id(value))
                return known.fingerprint
            found = fingerprint(value, gives_up=True)
            if found.effort > LARGE:
                self._known[id(value)] = _Known(value, found)
                if len(self._known) > _MOST_VALUES:
                    self._known.popitem(last=False)
            return found

    def named(self, value: Any) -> Named:
        """Return the paths in an argument."""
        known = self._known.get(id(value))
        if known is None:
            return Named(value)
        if known.named is None:
            known.named = Named(value)
        return known.named

    def has_changed(self, value: Any, before: Fingerprint) -> bool:
        """Return whether an argument differs from its fingerprint, after a call."""
        with self._lock:
            known = self._known.get(id(value))
            if known is not None and known.is_checked:
                return known.fingerprint.digest != before.digest
            digest = fingerprint(value, gives_up=True).digest
            if known is not None and digest == known.fingerprint.digest:
                known.is_checked = True
            elif known is not None:
                del self._known[id(value)]
            return digest != before.digest
