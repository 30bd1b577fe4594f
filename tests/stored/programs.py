"""Programs that share a store in the stress test: `python -m tests.stored.programs ROLE FOLDER SEED COUNT`."""

from __future__ import annotations

import itertools
import os
import random
import sys
import threading
from pathlib import Path

from mpreg_lab import LocalCluster, Ref, Run, Step, Store, Workflow
from mpreg_lab.system.processes import kill

SIZES = (10, 70_000, 200_000)
FILE_EVENTS = {"open", "os.mkdir", "os.rename", "os.remove", "os.listdir", "sqlite3.connect"}


def content(number: int, size: int) -> bytes:
    return random.Random(number).randbytes(size)


def expected(name: str) -> list[bytes]:
    """Return the results of the run with this name."""
    _, number, size = name.split()
    return [content(int(number), int(size)), content(int(number), int(size))[::-1]]


def saved_results(store: Store, run_id: str) -> list[bytes]:
    return [payload.value() for payload in store.values(run_id, (0, 1)).values()]  # type: ignore[arg-type]


def write(folder: str, rng: random.Random, count: int, kind: str = "kept") -> None:
    """Save runs, and print the id of each one that is confirmed. In between, look at the store and remove runs."""
    with LocalCluster(1, store=folder) as cluster:
        cluster.register(content)
        cluster.register(lambda data: data[::-1], name="reverse")
        for _ in range(count):
            number, size, is_temporary = rng.randrange(20), rng.choice(SIZES), rng.random() < 0.2
            steps = [Step("data", "content", (number, size), cache=True), Step("back", "reverse", (Ref("data"),))]
            run = cluster.submit(Workflow(steps, name=f"{'temporary' if is_temporary else kind} {number} {size}"))
            if rng.random() < 0.3:
                len(Store(folder).runs)
            assert run.wait()["back"] == expected(run.record.name)[1]
            assert run.flush is not None
            assert run.flush(100)
            if is_temporary:
                Store(folder).remove(run)
            else:
                os.write(1, f"{run.id}\n".encode())


def write_in_threads(folder: str, rng: random.Random, count: int) -> None:
    """Use two clusters in one process."""
    threading.excepthook = lambda failure: (threading.__excepthook__(failure), os._exit(1))
    other = threading.Thread(target=write, args=(folder, random.Random(rng.random()), count // 2))
    other.start()
    write(folder, rng, count // 2)
    other.join()


def die(folder: str, rng: random.Random, count: int) -> None:
    """Save runs until this program is killed, just before one of the operations on the files of the store."""
    last, operations = rng.randrange(5 * count), itertools.count()

    def kill_at_last(event: str, arguments: tuple[object, ...]) -> None:
        is_in_store = event == "fcntl.flock" or (event in FILE_EVENTS and folder in str(arguments[0]))
        if is_in_store and next(operations) == last:
            kill(os.getpid())

    sys.addaudithook(kill_at_last)
    write(folder, rng, sys.maxsize, "mortal")


def read(folder: str, rng: random.Random, count: int) -> None:
    """Check the store until there is a file with its name and the suffix `.finished`."""
    store = Store(folder)
    seen: set[str] = set()
    while not Path(f"{folder}.finished").exists():
        runs = [run for run in store.runs if not run.name.startswith("temporary")]
        assert seen <= {run.id for run in runs}, "a run has disappeared"
        seen |= {run.id for run in runs}
        assert [run for run in runs if run.status == "failed" and run.name.startswith("kept")] == []
        for run in runs[-3:]:
            if run.status == "done":
                assert saved_results(store, run.id) == expected(run.name), run
        if rng.random() < 0.05:
            with LocalCluster(1, store=store) as cluster:
                for loaded in cluster.runs[-3:]:
                    if loaded.record.name.startswith("kept"):
                        assert isinstance(loaded, Run)
                        assert [loaded["data"], loaded["back"]] == expected(loaded.record.name)


if __name__ == "__main__":
    role, folder, seed, count = sys.argv[1:]
    globals()[role](folder, random.Random(seed), int(count))
