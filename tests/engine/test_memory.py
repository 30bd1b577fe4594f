"""Results that leave memory, and come back."""

from __future__ import annotations

import gc
import os
import resource
import tempfile
import threading
import weakref
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from mpreg_lab.engine import disk
from mpreg_lab.engine import memory as module
from mpreg_lab.engine.memory import Memory
from mpreg_lab.system.machine import is_in_memory, usable_memory_bytes
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.payload import Payload
from tests.support.waiting import until

MB = 1_000_000


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch):
    monkeypatch.setattr(module, "IDLE_BYTES", 0)
    monkeypatch.setattr(module, "_BACKLOG_BYTES", 0)


def settle(memory: Memory) -> None:
    """Wait until nothing is due to be written."""
    memory.wait(lambda: False)


def idle(memory: Memory, value: Any, run: str = "run") -> Payload:
    payload = value if isinstance(value, Payload) else Payload(value)
    memory.idle(payload, run)
    settle(memory)
    return payload


def block(number: int) -> np.ndarray:
    return np.full(MB // 8, float(number))


def open_files(folder: Path) -> int:
    return sum(str(folder) in os.path.realpath(path) for path in Path("/proc/self/fd").iterdir())


def test_the_newest_idle_results_stay_in_memory(monkeypatch, tmp_path):
    monkeypatch.setattr(module, "IDLE_BYTES", 3 * MB)  # The needed result takes a third of this room.
    memory, needed = Memory(folder=str(tmp_path)), Payload(block(9))
    memory.add(needed, "run")

    payloads = [idle(memory, block(i)) for i in range(5)]

    assert [payload.memory_bytes for payload in (needed, *payloads)] == [MB, 0, 0, 0, MB, MB]
    assert memory.use_per_node() == (3 * MB, 0, 3 * MB, 3 * MB)
    assert [payload.copy().mean() for payload in payloads] == [0, 1, 2, 3, 4]


def test_files_have_no_names_and_end_with_their_run(tmp_path):
    memory = Memory(folder=str(tmp_path))
    first, second = ([idle(memory, block(i)[:20_000], run) for i in range(3)] for run in "ab")
    assert (open_files(tmp_path), list(tmp_path.iterdir())) == (2, [])

    del first
    assert open_files(tmp_path) == 1
    kept = second[1].copy()
    del second
    assert kept.mean() == 1
    del kept
    assert (open_files(tmp_path), memory.use_per_node().spilled_bytes) == (0, 0)


def test_many_results_need_few_files(tmp_path):
    memory = Memory(folder=str(tmp_path))

    payloads = [idle(memory, bytes([i]) * 20_000, f"run {i}") for i in range(200)]

    assert open_files(tmp_path) <= 40
    assert [payload.value() for payload in payloads] == [bytes([i]) * 20_000 for i in range(200)]


def test_values_come_back_with_their_types():
    memory, count = Memory(), 20_000
    arrays = [
        np.arange(count, dtype=">i2").reshape(4, -1).T,
        np.arange(count, dtype="f4")[::-2],
        np.arange(count).astype("M8[ms]"),
        np.zeros(count, [("a", "u1"), ("b", "f8")]),
        np.ma.masked_less(np.arange(count), 5),
        np.array([str(i) for i in range(count)], object),
    ]
    numbers = range(count)
    frame = pd.DataFrame(
        {"n": pd.array(numbers, "Int32"), "s": map(str, numbers), "c": pd.Categorical([1, 2] * 10_000)}
    )
    for pack in (False, True):
        for value in (
            *arrays,
            frame,
            frame["s"],
            "é" * count,
            bytearray(count),
            Counter(numbers),
            [*map(str, numbers)],
        ):
            payload = idle(memory, Payload.packed(*Payload(value).pack()) if pack else value)
            assert payload.memory_bytes == 0, type(value)
            for found in (payload.copy(), Payload.packed(*payload.pack()).value(), payload.value()):
                assert type(found) is type(value)
                if isinstance(value, np.ndarray):
                    assert (found.dtype, found.tolist()) == (value.dtype, value.tolist())
                else:
                    assert value.equals(found) if hasattr(value, "equals") else found == value


def test_a_change_of_a_copy_reaches_neither_the_disk_nor_other_copies():
    payload = idle(Memory(), block(1))
    one, other = payload.copy(), payload.copy()

    one += 1

    assert (one.mean(), other.mean(), payload.copy().mean()) == (2, 1, 1)


def test_classes_resources_and_fingerprints_stay_the_same():
    @dataclass
    class Model:
        weights: np.ndarray
        folder: Any = None

    memory = Memory()
    plain = Payload(Model(block(2)))
    fingerprint = plain.fingerprint()
    idle(memory, plain)
    payload = idle(memory, Model(block(1), tempfile.TemporaryDirectory()))
    gc.collect()

    found = payload.copy()
    assert (payload.memory_bytes, type(found), found.weights.mean()) == (0, Model, 1)
    assert Path(found.folder.name).exists()
    assert (plain.memory_bytes, plain.fingerprint()) == (0, fingerprint)
    assert Payload.packed(*plain.pack()).value().weights.mean() == 2
    found.folder.cleanup()


class Unloadable:
    def __reduce__(self):
        return int, ("no number",)


class Refusing:
    def __reduce__(self):
        raise OSError("not the disk")


def test_what_cannot_be_pickled_or_unpickled_stays_in_memory(caplog):
    memory = Memory()
    for part in (threading.Lock(), Unloadable(), Refusing()):
        value = [block(1), part]

        assert idle(memory, value).value() is value
    assert idle(memory, block(1)).memory_bytes == 0
    assert not caplog.records


def test_a_value_that_was_loaded_again_leaves_memory_without_a_write():
    memory = Memory()
    payload = idle(memory, list(range(300_000)))
    spilled = memory.use_per_node().spilled_bytes

    assert payload.value()[-1] == 299_999
    settle(memory)

    assert (payload.memory_bytes, memory.use_per_node().spilled_bytes) == (0, spilled)


def test_needed_results_leave_memory_near_the_limit_with_one_message(caplog):
    memory, payloads = Memory(5 * MB), [Payload(block(i)) for i in range(8)]

    for payload in payloads:
        memory.add(payload, "run")
        settle(memory)

    assert [payload.memory_bytes for payload in payloads] == [0] * 5 + [MB] * 3
    (message,) = caplog.messages
    assert "5 MB" in message
    assert "memory_limit" in message


@pytest.mark.parametrize(
    ("kind", "size_mb", "waits"),
    [(np.array, 15, False), (np.array, 17, True), (pd.Series, 63, False), (pd.Series, 65, True)],
)
def test_steps_go_on_while_a_small_backlog_is_written(monkeypatch, kind, size_mb, waits):
    monkeypatch.setattr(module, "_BACKLOG_BYTES", 16 * MB)
    memory, may_write, write = Memory(), threading.Event(), disk.Disk.write
    monkeypatch.setattr(disk.Disk, "write", lambda *args: may_write.wait() and write(*args))
    payload = Payload(kind(np.zeros(size_mb * MB // 8)))

    memory.idle(payload, "run")
    must_wait = memory.must_wait(0.0)
    may_write.set()

    assert must_wait == waits
    until(lambda: not payload.memory_bytes)


def test_steps_wait_for_a_slow_disk_but_not_for_ever(monkeypatch):
    memory, may_write, write = Memory(), threading.Event(), disk.Disk.write
    monkeypatch.setattr(disk.Disk, "write", lambda *args: may_write.wait() and write(*args))
    payload = Payload(block(1))

    memory.idle(payload, "run")

    assert (memory.is_tight, memory.must_wait(1.0), memory.must_wait(3600.0)) == (True, True, False)
    assert payload.copy().mean() == 1
    may_write.set()
    settle(memory)
    assert (memory.is_tight, payload.memory_bytes) == (False, 0)


def test_only_steps_without_inputs_wait_for_memory_that_cannot_be_freed():
    memory, payload = Memory(MB, spills=False), Payload(block(1))

    memory.add(payload, "run")

    assert memory.must_wait(0.0, can_yield=True)
    assert not memory.must_wait(0.0)
    assert not memory.must_wait(60.0, can_yield=True)


def test_a_full_disk_gives_one_message_and_loses_nothing(monkeypatch, tmp_path, caplog):
    monkeypatch.setattr(module, "_TRY_AGAIN_S", 3600.0)
    memory, limits = Memory(folder=str(tmp_path)), resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (MB // 2, limits[1]))
    try:
        payloads = [idle(memory, block(i)) for i in range(3)]
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)

    assert [(payload.memory_bytes, payload.copy().mean()) for payload in payloads] == [(MB, 0), (MB, 1), (MB, 2)]
    (message,) = caplog.messages
    assert str(tmp_path) in message
    assert "stay in memory" in message


def test_files_leave_a_part_of_the_disk_free(monkeypatch):
    monkeypatch.setattr(disk, "_RESERVE_BYTES", 1 << 60)

    with pytest.raises(OSError, match="too little space"):
        disk.Disk().write("run", [b"value"])


def test_a_folder_in_memory_is_not_used():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        files = disk.Disk(folder)

        assert bytes(files.write("run", [b"a ", b"value"]).read()) == b"a value"
        assert is_in_memory(Path(folder))
        assert not is_in_memory(files.folder)


def test_sizes_are_estimated_within_a_factor_of_two():
    @dataclass
    class Model:
        layers: dict[str, np.ndarray]

    texts = [f"{i:0951}" for i in range(1000)]
    loop: list[Any] = [block(1)]
    loop.append(loop)
    values = [
        block(1),
        bytes(MB),
        texts,
        np.array(texts, object),
        pd.DataFrame({"a": texts}),
        pd.Series(texts, dtype=object),
    ]
    for value in (*values, {"x": (1, block(1))}, Model({"a": block(1)}), loop, [i / 3 for i in range(25_000)]):
        assert MB / 2 < estimated_bytes(value) < 2 * MB, type(value)


def test_the_limit_of_a_container_counts(tmp_path):
    machine = usable_memory_bytes(tmp_path)
    for name, text, expected in [
        ("memory.max", "max\n", machine),
        ("memory/memory.limit_in_bytes", "9223372036854771712\n", machine),
        ("memory/memory.limit_in_bytes", "300000000\n", 300 * MB),
        ("memory.max", "200000000\n", 200 * MB),
    ]:
        file = tmp_path / "sys/fs/cgroup" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

        assert usable_memory_bytes(tmp_path) == expected, text


def test_copies_that_were_made_for_packing_are_released():
    payload = Payload([block(1)[::2]])
    copy = weakref.ref(payload.pack()[1][0].obj)

    payload.release_buffers()

    assert copy() is None
    assert Payload.packed(*payload.pack()).value()[0].sum() == MB // 16
