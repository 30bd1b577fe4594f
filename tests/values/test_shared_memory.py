"""Frames in shared memory. Both ends are in the test process, which opens its own file descriptors."""

from __future__ import annotations

import ctypes
import gc
import os
import resource
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import psutil
import pytest

from mpreg_lab.engine.disk import Disk
from mpreg_lab.errors import ProtocolError
from mpreg_lab.system import memory_files
from mpreg_lab.values import shared_memory
from mpreg_lab.values.mappings import Region, writable
from mpreg_lab.values.shared_memory import IncomingFilePart, IncomingFrame, OutgoingMemory

pytestmark = pytest.mark.skipif(not shared_memory.available(), reason="only on Linux")


def passed(*parts: bytes | memoryview, memory: OutgoingMemory | None = None) -> memoryview:
    """Return a frame as the receiver has it."""
    outgoing = memory or OutgoingMemory("name")
    incoming = IncomingFrame("u", "name", os.getpid(), outgoing.descriptor, sum(map(len, parts)))
    assert [*outgoing.write(parts)][-1] == incoming.size_bytes
    if memory is None:
        outgoing.close()
    return incoming.read()


def files() -> int:
    """The number of open files of this process."""
    return len(list(Path("/proc/self/fd").iterdir()))


def test_a_frame_arrives_whole_and_is_released():
    parts = [bytes([i]) * 1000 for i in range(200)] * 30
    gc.collect()
    before = files()

    frame = passed(*parts)

    assert bytes(frame) == b"".join(parts)
    del frame
    assert files() == before


def test_copies_can_be_modified():
    array = np.arange(10_000.0)
    frame = passed(bytes(64), array.tobytes())
    one, other = (np.frombuffer(writable([frame[64:]])[0]) for _ in range(2))
    one[0] = 5.0
    del frame

    assert one[:2].tolist() == [5.0, 1.0]
    assert (other == array).all()


def test_memory_is_free_when_neither_the_receiver_nor_its_forks_use_it():
    memory = OutgoingMemory("name")
    frame = passed(b"longer value", memory=memory)
    end, other_end = os.pipe()
    if not (fork := os.fork()):
        os.read(end, 1)
        os._exit(0)

    assert not memory.free
    del frame
    assert not memory.free
    os.write(other_end, b"!")
    os.waitpid(fork, 0)
    assert memory.free
    assert bytes(passed(b"value", memory=memory)) == b"value"
    for descriptor in (end, other_end, memory.descriptor):
        os.close(descriptor)


def test_a_small_part_does_not_keep_the_frame():
    before = files()
    frame = passed(b"small", bytes(1000))

    (small,) = writable([frame[:5]])

    del frame
    assert files() == before
    assert bytes(small) == b"small"


def test_other_files_are_not_opened(tmp_path: Path):
    with (tmp_path / "file").open("w+b") as file:
        for descriptor in (file.fileno(), 10_000):
            with pytest.raises(ProtocolError, match="not accessible"):
                IncomingFrame("u", "name", os.getpid(), descriptor, 1)
    outgoing = OutgoingMemory("name")
    with pytest.raises(ProtocolError, match="something else"):
        IncomingFrame("u", "other", os.getpid(), outgoing.descriptor, 1)
    outgoing.close()


def test_a_frame_survives_the_process_that_wrote_it():
    code = """
import sys
from mpreg_lab.values.shared_memory import OutgoingMemory
frame = OutgoingMemory("name")
[*frame.write([b"value"])]
print(frame.descriptor, flush=True)
sys.stdin.read()
"""
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        incoming = IncomingFrame("u", "name", process.pid, int(process.stdout.readline()), 5)
        process.kill()

    assert bytes(incoming.read()) == b"value"


def test_many_frames_need_few_files(monkeypatch):
    gc.collect()
    monkeypatch.setattr(shared_memory, "_MOST_FRAMES", shared_memory._open_count() + 3)
    before = files()

    frames = [passed(b"%d" % i) for i in range(10)]  # Copied when there are too many.

    assert list(map(bytes, frames)) == [b"%d" % i for i in range(10)]
    assert files() == before + 3


def test_frames_leave_most_files_to_others_if_the_limit_is_low():
    limits, before = resource.getrlimit(resource.RLIMIT_NOFILE), files()
    limit = 256 + psutil.Process().num_fds()  # The libraries of earlier tests keep files open.
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limits[1]))
    try:
        frames = [passed(b"%d" % i) for i in range(limit)]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)

    assert list(map(bytes, frames)) == [b"%d" % i for i in range(limit)]
    assert files() <= before + limit // 4


def test_memory_is_released_if_it_is_not_enough(monkeypatch):
    outgoing = OutgoingMemory("name")
    incoming = IncomingFrame("u", "name", os.getpid(), outgoing.descriptor, 5 << 20)
    writing = outgoing.write([bytes(5 << 20)])
    next(writing)
    monkeypatch.setattr(os, "pwritev", lambda *_: 1)

    with pytest.raises(OSError, match="not enough"):
        next(writing)

    assert os.fstat(outgoing.descriptor).st_size == 0
    with pytest.raises(ProtocolError, match="not complete"):
        incoming.read()
    outgoing.close()


@pytest.mark.parametrize("offered", ["memfd_create", "syscall"])
def test_files_in_memory_need_neither_a_new_build_of_python_nor_a_new_c_library(offered, monkeypatch):
    library = SimpleNamespace(**{offered: getattr(ctypes.CDLL(None, use_errno=True), offered)})
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr(ctypes, "CDLL", lambda *_, **__: library)
    monkeypatch.setattr(memory_files, "_memfd_create", memory_files._memfd_create.__wrapped__)

    assert shared_memory.available()
    descriptor, path = memory_files.file_in_memory("test")
    with os.fdopen(descriptor, "wb", buffering=0) as file:
        file.write(b"shared")
        assert Path(path).read_bytes() == b"shared"
        assert not os.get_inheritable(descriptor)
    with pytest.raises(OSError, match="Invalid argument"):
        memory_files.file_in_memory("long" * 100)


def part_of(region: Region, **changes: Any) -> IncomingFilePart:
    """Return a result on disk as the receiver has it."""
    place = {key: getattr(region, key) for key in ("name", "descriptor", "size_bytes", "offset")}
    return IncomingFilePart(process=os.getpid(), **place | changes)


def test_the_results_in_one_file_share_a_descriptor_and_outlive_their_writer(tmp_path):
    gc.collect()
    before = files()
    disk = Disk(str(tmp_path))
    regions = [disk.write("run", [bytes([n]) * 5000]) for n in range(3)]

    contents = [part_of(region).read() for region in regions]
    del regions, disk

    assert files() == before + 1
    assert list(map(bytes, contents)) == [bytes([n]) * 5000 for n in range(3)]
    del contents
    assert files() == before


def test_a_result_in_a_file_is_copied_if_too_many_files_are_open(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_memory, "_MOST_FRAMES", 0)
    disk = Disk(str(tmp_path))
    regions = [disk.write("run", [bytes([n]) * 5000]) for n in range(2)]
    gc.collect()
    before = files()

    content = part_of(regions[1]).read()

    assert (bytes(content), files()) == (bytes([1]) * 5000, before)


def test_another_file_or_one_that_is_too_short_is_refused(tmp_path):
    disk = Disk(str(tmp_path))
    region, other = disk.write("run", [bytes(5000)]), disk.write("other run", [bytes(5000)])

    with pytest.raises(ProtocolError, match="not accessible"):
        part_of(region, descriptor=other.descriptor)
    with pytest.raises(ProtocolError, match="not complete"):
        part_of(region, size_bytes=5001)
