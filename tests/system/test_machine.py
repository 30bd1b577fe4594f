"""The files of `/proc` and of control groups can be long, empty or unreadable."""

import os
import sys

import psutil
import pytest

from mpreg_lab.system import machine, processes
from mpreg_lab.system.machine import PeakMemory, free_memory_bytes, usable_memory_bytes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="these files exist only on Linux")
MB = 1_000_000
UNLIMITED = 9223372036854771712


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.fixture
def measure(tmp_path, monkeypatch):
    """Return the growth of a process that has these files. A file of None cannot be used."""
    monkeypatch.setattr(machine, "_page_faults", iter(range(100)).__next__)

    def growth_bytes(**files):
        files = {"clear_refs": "", "statm": "9 0 0", "status": "Name:\tpython\nVmHWM:\t 8 kB\n"} | files
        for name, text in files.items():
            (tmp_path / name).write_text(text or "")
        open_file = os.open

        def open_instead(path, mode):
            name = path.rpartition("/")[2]
            return open_file(tmp_path / name, mode if files[name] is not None else os.O_PATH)

        with monkeypatch.context() as patch:
            patch.setattr(os, "open", open_instead)
            memory = PeakMemory()
        try:
            memory.begin()
            return memory.growth_bytes()
        finally:
            for descriptor in memory._files:
                os.close(descriptor)

    return growth_bytes


def test_the_peak_is_found_after_any_number_of_groups(measure):
    for size in (0, *range(4060, 4100), 700_000):
        assert measure(status=f"Groups:\t{'1' * size}\nVmHWM:\t 12345 kB\n") == 12345 * 1024, size


def test_the_peak_is_unknown_if_a_file_is_refused_or_lacks_it(measure):
    assert measure() == 8 * 1024
    for name, text in [("clear_refs", None), ("statm", None), ("statm", ""), ("status", None), ("status", "Name: x\n")]:
        assert measure(**{name: text}) is None, (name, text)


@pytest.mark.parametrize(
    ("own", "of_parents", "limit"), [(UNLIMITED, 300 * MB, 300 * MB), (200 * MB, 200 * MB, 200 * MB)]
)
def test_the_limit_of_a_hidden_parent_counts_in_version_1(tmp_path, own, of_parents, limit):
    stat = f"hierarchical_memory_limit {of_parents}\nhierarchical_memsw_limit 1\ntotal_rss {50 * MB}\n"
    write(tmp_path / "sys/fs/cgroup/memory", {"memory.limit_in_bytes": f"{own}\n", "memory.stat": stat})

    assert (usable_memory_bytes(tmp_path), free_memory_bytes(tmp_path)) == (limit, limit - 50 * MB)


@pytest.mark.parametrize("stat", [f"hierarchical_memory_limit {UNLIMITED}", "hierarchical_memory_limit", "anon ?"])
def test_statistics_without_a_limit_or_a_number_change_nothing(tmp_path, monkeypatch, stat):
    memory = psutil.virtual_memory()._replace(available=1_024_000)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    expected = usable_memory_bytes(tmp_path), 1_024_000

    write(tmp_path / "sys/fs/cgroup", {"memory.max": "max\n", "memory.stat": stat})

    assert (usable_memory_bytes(tmp_path), free_memory_bytes(tmp_path)) == expected


def test_empty_files_of_a_process_are_no_error(monkeypatch):
    monkeypatch.setattr("pathlib.Path.read_bytes", lambda _: b"")

    assert processes.activity(os.getpid()) is None
    assert machine.private_bytes() is None
