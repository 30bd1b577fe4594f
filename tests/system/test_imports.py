"""Libraries that a node process imports while it loads functions."""

import threading
from colorsys import rgb_to_hls

from mpreg_lab import LocalCluster


def test_the_thread_that_has_imported_a_library_for_a_function_does_not_end():
    def importers_alive(unused=rgb_to_hls):
        importers = [thread for thread in threading.enumerate() if thread.name == "mpreg-loads-functions"]
        for thread in importers:
            thread.join(0.2)
        return any(thread.is_alive() for thread in importers)

    with LocalCluster(1, processes=True) as cluster:
        cluster.register(importers_alive)

        assert cluster.call("importers_alive")
