"""How long the threads of a process have waited for a processor."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path


def queued_by_thread_s(process: int) -> dict[int, float]:
    """Return for each thread how long it was ready to run while others had the processors. Empty: it is not known."""
    found: dict[int, float] = {}
    if sys.platform == "linux":
        with suppress(OSError):  # The process has ended.
            for thread in Path(f"/proc/{process}/task").iterdir():
                with suppress(OSError, IndexError, ValueError):
                    found[int(thread.name)] = int((thread / "schedstat").read_bytes().split()[1]) / 1e9
    return found
