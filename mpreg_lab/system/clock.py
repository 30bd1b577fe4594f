"""When the machine was started."""

from __future__ import annotations

import sys
import time

if sys.platform == "linux":

    def boot_time_s() -> float:
        """Return when the machine was started, as `time.time` would have said. `/proc` counts from then."""
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
