"""Let timeouts expire in the situation that a test is about, however long a busy machine takes to get there."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from mpreg_lab.client import aio, session
from mpreg_lab.engine.driver import Driver
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from tests.cluster.ledger import PATIENCE_S

__all__ = ["postpone_timeouts", "wait_for_entry_nodes"]

_LOOK_AGAIN_S = 0.01


def postpone_timeouts(monkeypatch: pytest.MonkeyPatch, may_expire: Callable[[RunRecord], bool]) -> None:
    """Timeouts of steps and runs expire only while a condition is true. The entry node must be in this process."""
    time_out, limit = RunScheduler._time_out, Driver.limit

    def time_out_later(scheduler, key, now_s):
        if may_expire(scheduler.record):
            time_out(scheduler, key, now_s)
        else:
            scheduler._deadlines.time_out_at(key, scheduler.attempts.number[key], now_s + _LOOK_AGAIN_S)

    def limit_later(driver, timeout_s, cause):
        def look():
            with driver._lock:
                if driver.scheduler.done or may_expire(driver.scheduler.record):
                    limit(driver, timeout_s, cause)
                else:
                    driver._loop.call_later(_LOOK_AGAIN_S, look)

        driver._loop.call_soon_threadsafe(look)

    monkeypatch.setattr(RunScheduler, "_time_out", time_out_later)
    monkeypatch.setattr(Driver, "limit", limit_later)
    wait_for_entry_nodes(monkeypatch)


def wait_for_entry_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients leave it to the entry node to end a run at its timeout, even if that node is late."""
    for module in (aio, session):
        monkeypatch.setattr(module, "OVERDUE_S", PATIENCE_S)
