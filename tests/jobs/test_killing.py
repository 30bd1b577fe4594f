"""A job that is killed at seeded moments, and runs again until it ends."""

import os
import random
import re
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from mpreg_lab.jobs import records
from mpreg_lab.jobs.records import Status
from mpreg_lab.store.default import default_store
from tests.jobs.notebooks import GATE, alive, family, latest, printed, start, write
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

FUNCTIONS = """
import os, subprocess, sys, time, zlib
def work(name, value):
    log = os.open("calls", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(log, f"{name}\\n".encode())
    os.close(log)
    time.sleep(0.05)  # At least so long, which is slow enough to be kept.
    return f"<{name} is {zlib.crc32(repr(value).encode())}>"
def item(n):
    return work(f"item{n}", n)
def epoch(n, weights):
    return work(f"epoch{n}", weights)
"""
ITEMS = "items = [item(n) for n in range(12)]"
EPOCHS = "weights = items\nfor n in range(12):\n    weights = epoch(n, weights)"
CALLS = 24
PROGRAM = "program = subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(600)'])"


def calls() -> list[str]:
    return Path("calls").read_text().split()


def kept() -> set[str]:
    """Return the calls whose results are in the store. Each result has the name of its call."""
    whole = [path for path, _ in default_store().cache.files() if path.name.isalnum()]
    return {name.decode() for path in whole for name in re.findall(rb"<(\w+) is \d+>", path.read_bytes())}


def left_behind() -> list[psutil.Process]:
    """Return the other processes in this test's directory. That finds those too whose parents have gone."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if process.pid != os.getpid() and Path(process.cwd()) == Path.cwd():
                found.append(process)
    return alive(found)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.weekly) for seed in range(1, 6))])
def test_a_killed_job_continues_from_the_cache_and_leaves_no_process(seed: int):
    plain: dict[str, object] = {}
    exec(f"{FUNCTIONS}\n{ITEMS}\n{EPOCHS}", plain)
    Path("calls").write_text("")
    chance = random.Random(seed)
    magic = "%%mpreg_parallel" if seed % 2 else "%%mpreg"
    write(
        "a.ipynb",
        f"%load_ext mpreg_lab\n{GATE}{FUNCTIONS}{PROGRAM}",
        f"%%mpreg --cache --always\n{ITEMS}",
        f"{magic} --cache\n{EPOCHS}",
        "wait_for('go')\nprint(items, weights)",
    )
    # The number of different calls that have begun. At 0, the kernel is starting.
    moments = [0, chance.randrange(1, 12), chance.randrange(13, 19), chance.randrange(19, CALLS + 1)]
    victims = ["runner", *chance.sample(["runner", "kernel", "runner"], 3)]
    if seed == 0:  # Each commit runs it, and each kill takes a new kernel.
        moments, victims = moments[1:3], ["runner", "kernel"]
    were_kept: set[str] = set()

    for number, (moment, victim) in enumerate(zip(moments, victims, strict=True), 1):
        earlier = len(calls())
        with start("run", "a.ipynb") as job:
            try:
                until(lambda: records.read_job(number) and len(family(job.pid)) > 1)  # noqa: B023
                until(lambda: len(set(calls())) >= moment)  # noqa: B023
                time.sleep(chance.uniform(0, 0.05))  # It varies the moment. The test holds for any.
                if victim == "kernel":
                    until(lambda: latest().progress != "starting")
                    next(each for each in family(job.pid)[1:] if "ipykernel_launcher" in each.cmdline()).kill()
                    job.communicate()
            finally:
                job.kill()

        until(lambda: not left_behind())
        assert latest().status is Status.KILLED
        assert were_kept.isdisjoint(calls()[earlier:])
        were_kept |= kept()

    earlier = len(calls())
    Path("go").touch()
    with start("run", "a.ipynb") as job:
        log = job.communicate()[0]

    assert job.returncode == 0, log
    assert printed("a.out.ipynb").splitlines()[-1] == f"{plain['items']} {plain['weights']}"
    assert len(were_kept) >= moments[-1] - 1
    assert were_kept.isdisjoint(calls()[earlier:])
    until(lambda: not left_behind())
