"""Saves the ended iterations of a batch whose prints are about to be shown, so that an interrupt does not lose them.

A batch returns its results at its end. If its iterations take longer than the earlier ones have, that can be minutes
after the first ones have printed that they are done.
"""

# ruff: noqa: PTH105, PTH118, PTH123

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.unpickling import load_with

from .results import BatchResult

_ALL_INLINE = 1 << 62


class Checkpoints:
    """Those of one batch. Each is made on a thread of its own, beside the running iteration.

    Args:
        folder: That of the journal.
        first: The number of the batch's first iteration.
        result_of: Returns the result of so many first iterations. None: they have not passed their check.

    Attributes:
        saved: The number of iterations in the latest one.
    """

    def __init__(self, folder: str, first: int, result_of: Callable[[int], BatchResult | None]) -> None:
        self._path = _path_of(folder, first)
        self._result_of: Callable[[int], BatchResult | None] | None = result_of
        self._is_saving = False
        self._lock = runtime.Lock()
        self._asked = 0
        self.saved = 0

    def request(self, count: int) -> None:
        """Begin to save so many iterations, unless that has been tried."""
        if count > self._asked and not self._is_saving:
            self._asked = count
            self._is_saving = True
            runtime.Thread(target=self._save, args=(count,), name="mpreg-checkpoint", daemon=True).start()

    def _save(self, count: int) -> None:
        # It runs code of the values' classes. Without a checkpoint, the prints wait for the end of the batch.
        with self._lock, suppress(Exception):
            result = None if self._result_of is None else self._result_of(count)
            if result is not None:
                with open(f"{self._path}.partial", "wb") as file:
                    file.write(pack_value(result, _ALL_INLINE)[0])
                os.replace(f"{self._path}.partial", self._path)
                self.saved = count
        self._is_saving = False

    def close(self) -> None:
        """Make no further one. The batch can then use its checks itself."""
        with self._lock:
            self._result_of = None


def load_checkpoint(folder: str, first: int) -> BatchResult | None:
    """Return the latest checkpoint of a batch. None: it has none."""
    try:
        with open(_path_of(folder, first), "rb") as file:
            result: BatchResult = load_with(file.read(), ())
    except OSError:
        return None
    return result


def _path_of(folder: str, first: int) -> str:
    return os.path.join(folder, f"checkpoint-{first}")
