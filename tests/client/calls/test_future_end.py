"""A notebook waits with `on_end`, and then reads the event of the future, on another thread."""

import threading
from queue import SimpleQueue

from mpreg_lab import LocalCluster


def test_the_event_of_a_future_is_set_before_its_waiters_are_called():
    go, seen = threading.Event(), SimpleQueue()
    with LocalCluster(1) as cluster:
        future = cluster.submit(lambda: go.wait(30))
        ended = future._ended()
        future.on_end(lambda: seen.put(ended.is_set()))

        go.set()

        assert seen.get(timeout=30) is True
