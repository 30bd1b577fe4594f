"""Slots and thread limits follow the CPU quota of a container."""

import os
from pathlib import Path

from mpreg_lab.cluster import spec
from mpreg_lab.system.machine import usable_processors

V2 = {"proc/self/mountinfo": "30 20 0:26 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw\n"}
V1 = {
    "proc/self/cgroup": "5:memory:/other\n3:cpu,cpuacct:/docker/abc/job\n",
    "proc/self/mountinfo": "31 20 0:27 /docker/abc /groups/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n",
    "groups/cpu,cpuacct/job/cpu.cfs_period_us": "100000\n",
}
MACHINES = {
    "no control groups": ({}, 16),
    "version 2": ({"sys/fs/cgroup/cpu.max": "200000 100000\n"}, 2),
    "a part of a processor": ({"sys/fs/cgroup/cpu.max": "50000 100000\n"}, 1),
    "more than the affinity": ({"sys/fs/cgroup/cpu.max": "6400000 100000\n"}, 16),
    "no limit": ({"sys/fs/cgroup/cpu.max": "max 100000\n"}, 16),
    "unreadable files": ({"sys/fs/cgroup/cpu.max": "1 0", "proc/self/cgroup": "?", "proc/self/mountinfo": "?"}, 16),
    "a parent has the lower limit": (
        V2
        | {
            "proc/self/cgroup": "0::/users/ana\n",
            "sys/fs/cgroup/users/cpu.max": "250000 100000\n",
            "sys/fs/cgroup/users/ana/cpu.max": "800000 100000\n",
            "sys/fs/cgroup/users/bo/cpu.max": "100000 100000\n",
        },
        3,
    ),
    "version 1": (V1 | {"groups/cpu,cpuacct/job/cpu.cfs_quota_us": "400000\n"}, 4),
    "version 1 without a limit": (V1 | {"groups/cpu,cpuacct/job/cpu.cfs_quota_us": "-1\n"}, 16),
}


def test_the_lowest_of_the_affinity_and_all_quotas_counts(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(16)), raising=False)
    for name, (files, expected) in MACHINES.items():
        for path, text in files.items():
            (tmp_path / name / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name / path).write_text(text)

        assert usable_processors(tmp_path / name) == expected, name


def test_slots_and_threads_are_shares_of_the_usable_processors(monkeypatch):
    monkeypatch.setattr(spec, "usable_processors", lambda: 12)

    assert spec.node_specs(2)[0].slots == 12
    assert spec.node_specs(2, processes=True)[0].slots == 6
    assert spec.node_specs(2, 2, processes=True)[0].threads == 3
