"""Shared memory on Linux and Windows. Other systems send the same values in chunks."""

import os

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import ProtocolError
from mpreg_lab.values import shared_memory
from mpreg_lab.values.mappings import place_of, writable


def test_shared_memory_outlives_its_writer_and_is_copied_only_on_write():
    content = os.urandom(5_000_001)
    if not shared_memory.available():
        with pytest.raises(OSError, match="no shared memory"):
            shared_memory.written([content])
        return
    first = shared_memory.written([content[:3], content[3:]])
    name, descriptor = first.name, first.descriptor
    second = shared_memory.IncomingFrame("u", name, os.getpid(), descriptor, len(content))
    del first

    frame = second.read()
    (copy,) = writable([frame])
    copy[0] ^= 1

    assert place_of(frame) == (second, 0)
    assert bytes(frame) == bytes(second.copy()) == content
    assert second.start(16) == content[:16]
    del second, frame, copy
    with pytest.raises(ProtocolError, match="not accessible"):
        shared_memory.IncomingFrame("u", name, os.getpid(), descriptor, len(content))


def test_a_large_result_reaches_another_node_and_the_client_in_shared_memory():
    def make():
        return np.arange(3_000_000.0)

    def use(values):
        values[0] = 5.0
        return float(values[:3].sum()), shared_memory.held_bytes() >= values.nbytes

    with LocalCluster(2, processes=True) as cluster:
        cluster.register(make)
        cluster.register(use)
        run = cluster.run(Workflow([Step("x", "make", node="node-1"), Step("y", "use", (Ref("x"),), node="node-2")]))

        assert run["y"] == (8.0, shared_memory.available())
        assert (run["x"] == make()).all()
