"""Removes what the workers of joblib leave in memory when they are killed together with their node.

A further process of joblib would do that, but it is in the same process group. The names contain the id of the node.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

_SHARED_MEMORY = Path("/dev/shm")  # Linux has it. Elsewhere, nothing is found.


def remove_leftovers(process: int) -> None:
    """Remove the semaphores and the mapped arrays of a process that has ended."""
    with suppress(OSError):
        for folder in _SHARED_MEMORY.glob(f"joblib_memmapping_folder_{process}_*"):
            shutil.rmtree(folder, ignore_errors=True)
        for semaphore in _SHARED_MEMORY.glob(f"sem.loky-{process}-*"):
            semaphore.unlink()
