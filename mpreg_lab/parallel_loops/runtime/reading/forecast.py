"""Predicts `key in container` and `len(container)` for an iteration whose predecessors have not had their turn.

It assumes that each earlier iteration that is not skipped adds its key. That is only a guess:
`Prefetcher.first_changed` compares it with the real container when the iteration has its turn.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression
from mpreg_lab.parallel_loops.analysis.jumps import Growing


class Forecast:
    """The future of one container."""

    def __init__(self, growing: Growing, origin: Origin) -> None:
        self._growing = growing
        self._code = None if growing.key is None else compile_expression(growing.key, origin)
        self._keys: set[Any] = set()
        self._key: Any = None
        self._length: int | None = None

    def lookups(self, scope: dict[str, Any]) -> dict[str, Any]:
        """Return the lookups of the next iteration. Its variables have them for the container as it is now."""
        growing = self._growing
        predicted = {}
        if self._code is not None and growing.has_key in scope:
            self._key = eval(self._code, scope)  # noqa: S307  # It is a part of the user's cell.
            predicted[growing.has_key] = self._key in self._keys or scope[growing.has_key]
        if growing.length in scope:
            if self._length is None:
                self._length = scope[growing.length]
            predicted[growing.length] = self._length
        return predicted

    def add(self, inputs: Mapping[str, Any]) -> None:
        """Note that this iteration is not skipped."""
        self._keys.add(self._key)
        if self._length is not None and (self._growing.keeps_duplicates or not inputs[self._growing.has_key]):
            self._length += 1
