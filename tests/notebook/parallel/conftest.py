"""One shell with one cluster of processes for each file of tests."""

import os

import pytest

from mpreg_lab.parallel_loops.runtime.planning import meter
from mpreg_lab.parallel_loops.runtime.preparing import nodes, preparation
from tests.notebook.parallel.comparing import open_notebook


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook


@pytest.fixture
def clock(monkeypatch, assume):
    """Lets each call of `slow` in the notebook take `clock.step_s` of processor time, on two processors."""

    class Clock:
        step_s = 0.0

        def monotonic(self):
            return self.step_s * getattr(os.times, "call_count", 0)

        process_time = thread_time = monotonic

    monkeypatch.setattr(meter, "runtime", Clock())
    monkeypatch.setattr(preparation, "runtime", meter.runtime)
    monkeypatch.setattr(nodes, "usable_processors", lambda: 2)
    assume("loops stay on nodes")  # The nodes would find that `slow` takes no time.
    assume("loops are brief")
    return meter.runtime
