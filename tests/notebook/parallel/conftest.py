"""One shell with one cluster of processes for each file of tests."""

import os

import pytest

from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.parallel_loops.runtime.planning import meter
from mpreg_lab.parallel_loops.runtime.preparing import nodes, preparation
from mpreg_lab.parallel_loops.runtime.running import dispatch
from tests.notebook.parallel.comparing import open_notebook


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook


@pytest.fixture
def clock(monkeypatch):
    """Lets each call of `slow` in the notebook take `clock.step_s` of processor time, on two processors."""

    class Clock:
        step_s = 0.0

        def monotonic(self):
            return self.step_s * getattr(os.times, "call_count", 0)

        process_time = thread_time = monotonic

    monkeypatch.setattr(meter, "runtime", Clock())
    monkeypatch.setattr(preparation, "runtime", meter.runtime)
    monkeypatch.setattr(nodes, "usable_processors", lambda: 2)
    monkeypatch.setattr(dispatch, "_JUDGED_AFTER_S", 3600)  # The nodes would find that `slow` takes no time.
    monkeypatch.setattr(loop, "SLOW_S", 3600)
    return meter.runtime
