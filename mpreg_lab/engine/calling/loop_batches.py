"""What the cache must know about the argument with which a `%%mpreg_parallel` loop calls its work."""

from __future__ import annotations

from abc import ABC, abstractmethod
from types import FunctionType
from typing import Any

from mpreg_lab.engine.settings.library_values import Assigned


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
