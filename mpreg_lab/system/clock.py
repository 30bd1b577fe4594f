"""The clock for durations. All processes of a machine read the same one."""

from __future__ import annotations

import sys
import time

IS_COARSE = sys.platform == "win32" and sys.version_info < (3, 13)
"""Whether `time.monotonic`, which is also the clock of asyncio, advances only every 15.6 ms."""

monotonic = time.perf_counter if IS_COARSE else time.monotonic
RESOLUTION_S = time.get_clock_info("perf_counter" if IS_COARSE else "monotonic").resolution


if sys.platform == "linux":

    def boot_time_s() -> float:
        """Return when the machine was started, as `time.time` would have said. `/proc` counts from then."""
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
