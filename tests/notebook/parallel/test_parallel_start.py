"""A loop that needs a new cluster goes on in the notebook while the processes of the nodes start."""

import psutil
import pytest

from mpreg_lab import running_clusters
from mpreg_lab.parallel_loops.runtime import loop, parallel_run
from mpreg_lab.system.machine import usable_processors
from tests.notebook.parallel.comparing import open_notebook


@pytest.mark.parametrize(("longest_s", "travels"), [(3600, False), (0, True)])
def test_a_loop_only_waits_so_long_for_its_nodes_and_leaves_no_unused_process(
    tmp_path, monkeypatch, longest_s, travels
):
    def is_importing():
        started.update({*psutil.Process().children()} - before)
        return True

    for name in ("_BRIEFEST_S", "_WORTH_SENDING_S", "_WORTH_STARTING_S"):
        monkeypatch.setattr(loop, name, 0)
    monkeypatch.setattr(loop, "_LONGEST_TRIAL_S", 3600)
    monkeypatch.setattr(parallel_run, "_JUDGED_AFTER_S", 3600)
    monkeypatch.setattr(loop, "_LONGEST_START_S", longest_s)
    monkeypatch.setattr(loop, "is_template_importing", is_importing)
    before, started = {*psutil.Process().children()}, set()

    with open_notebook(tmp_path) as notebook:
        seen = notebook.compare("out = []", "for i in range(1000):\n  out.append(slow(i))", "")
        clusters = len(running_clusters())

    assert (seen.here < 1000, clusters) == (travels, int(travels))
    assert len(started) == (not travels and usable_processors() > 1)
    assert not any(process.is_running() for process in started)
