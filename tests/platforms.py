"""Which tests run on Windows and macOS, and why the others in their files do not. `scripts/portable.py` runs them.

Names are relative to `tests`. A name without brackets stands for all parameters of a test.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Mapping

__all__ = ["EXCLUDED", "FILES", "QUICK", "is_excluded"]

FILES = (
    "cluster/test_processes.py",
    "cluster/test_futures.py",
    "cluster/test_executor.py",
    "cluster/test_store.py",
    "cluster/test_cache.py",
    "cluster/test_memory_limit.py",
    "cluster/test_standalone.py",
    "stored",
    "system",
    "transport/test_websocket.py",
    "input/test_terminal.py",
    "test_cli.py",
)

QUICK = ()
"""The part that CI runs with Wine."""

EXCLUDED: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "Windows": {},
    "Wine": {},
    "macOS": {},
}
"""For each system, the reasons and their tests. Those of Windows also apply to Wine."""


def _systems() -> tuple[str, ...]:
    if sys.platform == "win32":
        return ("Windows", "Wine") if hasattr(ctypes.WinDLL("ntdll"), "wine_get_version") else ("Windows",)
    return ("macOS",) if sys.platform == "darwin" else ()


_HERE = {f"tests/{name}" for system in _systems() for names in EXCLUDED[system].values() for name in names}


def is_excluded(test: str) -> bool:
    """Return whether the test with this id of pytest cannot run on this system."""
    return test in _HERE or test.partition("[")[0] in _HERE
