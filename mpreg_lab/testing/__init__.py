"""Test helpers: the classes and functions behind the fixtures of the pytest plugin. See docs/guide/testing.md.

Each public name is imported on first use.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .checks import (
        assert_ran_in_order,
        assert_steps_failed,
        assert_steps_ran,
        assert_steps_skipped,
        record_snapshot,
    )
    from .clients import ServerClient
    from .clock import Ran, VirtualClock
    from .context import AsyncTestContext
    from .leaks import LeakWarning
    from .recorder import Recorded, Recorder
    from .servers import Server, ServerSettings

__all__ = [
    "AsyncTestContext",
    "LeakWarning",
    "Ran",
    "Recorded",
    "Recorder",
    "Server",
    "ServerClient",
    "ServerSettings",
    "VirtualClock",
    "assert_ran_in_order",
    "assert_steps_failed",
    "assert_steps_ran",
    "assert_steps_skipped",
    "record_snapshot",
]

_MODULES = {
    "clients": ("ServerClient",),
    "clock": ("Ran", "VirtualClock"),
    "context": ("AsyncTestContext",),
    "leaks": ("LeakWarning",),
    "recorder": ("Recorded", "Recorder"),
    "servers": ("Server", "ServerSettings"),
}
"""The modules that define the public names. The others are in `checks`."""


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    home = next((module for module, names in _MODULES.items() if name in names), "checks")
    value = globals()[name] = getattr(import_module(f"{__name__}.{home}"), name)
    return value


def __dir__() -> list[str]:
    return list(__all__)
