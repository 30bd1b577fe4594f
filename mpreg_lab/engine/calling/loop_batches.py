"""What the cache and the watches must know about the work of a `%%mpreg_parallel` loop, and about its argument."""

from __future__ import annotations

from abc import ABC, abstractmethod
from types import FunctionType
from typing import Any

from mpreg_lab.engine.settings.library_values import Assigned

CHECKS_ITSELF = "_mpreg_checks_itself"
"""The attribute that marks such a function as `is_checked` finds."""


def is_checked(function: Any) -> bool:
    """Whether a function finds its own changes, and its caller acts on them: see `parallel_loops/worker`."""
    return type(function) is FunctionType and CHECKS_ITSELF in function.__dict__


class LoopBatch(ABC):
    """The base of `parallel_loops.worker.work.Batch`, which is above the level of the cache."""

    @abstractmethod
    def arguments(self) -> list[Any]:
        """Return the values that count as the arguments of a call do. They can name files."""

    @abstractmethod
    def earlier_call(self, function: FunctionType, assigned: list[Assigned]) -> tuple[FunctionType, LoopBatch] | None:
        """Return the function and the batch as release 0.6.0 made them. None: they are the same, or not known.

        Args:
            assigned: What the notebook has assigned to libraries.
        """

    @abstractmethod
    def earlier_seed(self, function: FunctionType) -> int | None:
        """Return the seed that 0.6.0 gave the loop. None: it has none, or its results do not show their draws."""

    @abstractmethod
    def may_have_drawn(self, result: Any) -> bool:
        """Return whether the iterations of a cached result may have used a global random generator."""
