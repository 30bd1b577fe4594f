"""Everything that differs between operating systems. No other part of the package asks which one it runs on.

Each module has one subject, and the same functions on all systems. The calls of the Windows API are in `windows`, which
only these modules import. Linux uses the standard library alone. Other systems also use psutil.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

IN_BROWSER = sys.platform == "emscripten"
"""Whether this is a browser tab. It has no processes and no sockets, and its files are in memory."""


def after_fork(function: Callable[[], object]) -> None:
    """Call a function in each fork of this process, if the system has forks."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)
