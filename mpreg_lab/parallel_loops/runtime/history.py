"""What earlier executions of loops have shown, for as long as the kernel lives."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.reasons import Reason
from mpreg_lab.values.inspection.bytecode import mentions

from .meter import Meter
from .options import CellOptions

_MOST_REMEMBERED = 256


@dataclass
class Remembered:
    """What is known of a loop with a certain text, code and flags.

    Attributes:
        meter: The costs of its last execution.
        learned: The variables that it changes, each with the reason.
        reason: Why it must run in order.
    """

    meter: Meter | None = None
    learned: dict[str, str] = field(default_factory=dict)
    reason: Reason | None = None


class Waste:
    """The time that went into preparing loops which then proved brief. Many small losses must not add up."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forget all of it."""
        self._wasted_s = 0.0
        self._at_s = 0.0

    @property
    def unpaid_s(self) -> float:
        """The part that still counts."""
        return policy.unpaid_s(self._wasted_s, runtime.monotonic() - self._at_s)

    def add(self, wasted_s: float) -> None:
        """Note a further loss."""
        self._wasted_s = self.unpaid_s + wasted_s
        self._at_s = runtime.monotonic()


waste = Waste()
_remembered: dict[object, Remembered] = {}


def remembered(loop: ast.For, variables: Mapping[str, Any], options: CellOptions) -> Remembered:
    """Return the record of a loop, which the caller may add to."""
    key = ast.dump(loop), own_code({name.id for name in free_names(loop)}, variables), options
    found = _remembered[key] = _remembered.pop(key, Remembered())
    for oldest in list(_remembered)[:-_MOST_REMEMBERED]:
        del _remembered[oldest]
    return found


def forget_loops() -> None:
    """Let all loops begin without knowledge of earlier executions."""
    _remembered.clear()
    waste.clear()


def own_code(names: Iterable[str], namespace: Mapping[str, Any]) -> frozenset[Any]:
    """Return the code of the functions that some variables lead to. What was learned of a loop holds only for this."""
    found = set()
    todo = list(names)
    for name in todo:
        value = namespace.get(name)
        members = vars(value).values() if isinstance(value, type) else [value]
        for function in members:
            if type(function) is FunctionType and function.__code__ not in found:
                found.add(function.__code__)
                if function.__globals__.get("__name__") == namespace.get("__name__"):
                    todo += mentions(function.__code__).variables
    return frozenset(found)
