"""Measures how long a cached pipeline over files takes if nothing has changed: `make bench ONLY=unchanged`. Linux only.

Each contender fills its cache in one process, and is measured in later ones. All work in one process and keep their
results on disk. joblib and pipefunc do not look at files, so they get the stamp or digest of each as an argument.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import joblib
import numpy as np
import pipefunc

from benchmarks.machine import describe_machine
from benchmarks.sections import replace_section
from mpreg_lab import Group, LocalCluster, Ref, Step, Workflow

ROOT = Path(__file__).parents[1]
STEPS, MEGABYTES = 1000, 1000

Pipeline = Callable[[list[str]], float]


def load(path: str, version: object = None) -> list[int]:
    return list(map(int, np.bincount(np.fromfile(path, "u1") // 16, minlength=16)))


def clean(counts: list[int]) -> list[int]:
    return counts[:-1]


def score(cleaned: list[int]) -> float:
    return float(np.dot(cleaned, np.arange(len(cleaned))))


def total(scores: list[float]) -> float:
    return float(sum(scores))


def stamp(path: str) -> object:
    status = Path(path).stat()
    return status.st_size, status.st_mtime_ns


def digest(path: str) -> object:
    with Path(path).open("rb") as file:
        return hashlib.file_digest(file, "md5").hexdigest()


def with_mpreg_lab(folder: Path) -> Pipeline:
    cluster = LocalCluster(1, store=folder)
    step = partial(Step, cache=True)
    for function in (load, clean, score, total):
        cluster.register(function)

    def run(paths: list[str]) -> float:
        steps = [step(f"load[{i}]", "load", [path]) for i, path in enumerate(paths)]
        steps += [step(f"clean[{i}]", "clean", [Ref(f"load[{i}]")]) for i in range(len(paths))]
        steps += [step(f"score[{i}]", "score", [Ref(f"clean[{i}]")]) for i in range(len(paths))]
        steps.append(step("total", "total", [[Ref(f"score[{i}]") for i in range(len(paths))]]))
        groups = [Group(name, [f"{name}[{i}]" for i in range(len(paths))]) for name in ("load", "clean", "score")]
        return float(cluster.run(Workflow(steps, groups=groups))["total"])

    return run


def with_joblib(version: Callable[[str], object], folder: Path) -> Pipeline:
    loads, cleans, scores, totals = map(joblib.Memory(folder, verbose=0).cache, (load, clean, score, total))
    return lambda paths: float(totals([scores(cleans(loads(path, version(path)))) for path in paths]))


def with_pipefunc(folder: Path) -> Pipeline:
    functions = [
        pipefunc.PipeFunc(load, "counts", mapspec="path[i], version[i] -> counts[i]", cache=True),
        pipefunc.PipeFunc(clean, "cleaned", mapspec="counts[i] -> cleaned[i]", cache=True),
        pipefunc.PipeFunc(score, "scores", mapspec="cleaned[i] -> scores[i]", cache=True),
        pipefunc.PipeFunc(total, "total", cache=True),
    ]
    cache = {"cache_dir": folder, "lru_shared": False}
    pipeline = pipefunc.Pipeline(functions, cache_type="disk", cache_kwargs=cache, validate_type_annotations=False)

    def run(paths: list[str]) -> float:
        inputs = {"path": paths, "version": [str(stamp(path)) for path in paths]}
        return float(pipeline.map(inputs, parallel=False, storage="dict", show_progress=False)["total"].output)

    return run


CONTENDERS: dict[str, tuple[str, Callable[[Path], Pipeline]]] = {
    "mpreg_lab": ("mpreg_lab", with_mpreg_lab),
    "joblib": ("joblib.Memory, size and time", partial(with_joblib, stamp)),
    "joblib-md5": ("joblib.Memory, MD5", partial(with_joblib, digest)),
    "pipefunc": ("pipefunc, size and time", with_pipefunc),
}
ROWS = {
    "first_ms": "first run (ms)",
    "restart_ms": "unchanged, after a restart (ms)",
    "again_ms": "unchanged, in the same process (ms)",
    "read_mb": "read after a restart (MB)",
}


def work(name: str, folder: Path) -> None:
    """Run the pipeline in this process, and print the result and the figures."""
    paths = sorted(map(str, (folder / "data").iterdir()))
    begun_s, before = time.perf_counter(), _read_bytes()
    pipeline = CONTENDERS[name][1](folder / name)
    result = pipeline(paths)
    figures = {"result": result, "ms": (time.perf_counter() - begun_s) * 1000, "mb": (_read_bytes() - before) / 1e6}
    begun_s = time.perf_counter()
    assert pipeline(paths) == result
    print(json.dumps(figures | {"again_ms": (time.perf_counter() - begun_s) * 1000}))


def _read_bytes() -> int:
    return int(re.findall(r"rchar: (\d+)", Path("/proc/self/io").read_text())[0])


def measure(names: list[str], steps: int, megabytes: float, rounds: int) -> dict[str, dict[str, float]]:
    """Return the medians of each contender, by the keys of ROWS."""
    with tempfile.TemporaryDirectory(prefix="unchanged-") as temporary:
        data, count, rng = Path(temporary, "data"), (steps - 1) // 3, np.random.default_rng(0)
        data.mkdir()
        for number in range(count):
            (data / f"{number}.bin").write_bytes(rng.bytes(int(megabytes * 1e6 / count)))
        expected = total([score(clean(load(str(path)))) for path in data.iterdir()])

        def in_new_process(name: str) -> dict[str, float]:
            command = [sys.executable, "-m", "benchmarks.unchanged", "--work", temporary, "--only", name]
            found: dict[str, float] = json.loads(subprocess.check_output(command, cwd=ROOT).splitlines()[-1])
            assert found["result"] == expected, name
            return found

        figures = {}
        for name in names:
            first, *later = (in_new_process(name) for _ in range(1 + rounds))
            medians = [statistics.median(each[key] for each in later) for key in ("ms", "again_ms", "mb")]
            figures[name] = dict(zip(ROWS, (first["ms"], *medians), strict=True))
        return figures


def table(figures: dict[str, dict[str, float]]) -> str:
    rows = [["", *(CONTENDERS[name][0] for name in figures)], ["---", *["---:"] * len(figures)]]
    rows += [[title, *(f"{found[key]:,.0f}" for found in figures.values())] for key, title in ROWS.items()]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.unchanged", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=CONTENDERS, default=list(CONTENDERS), metavar="NAME")
    parser.add_argument("--steps", type=int, default=STEPS)
    parser.add_argument("--megabytes", type=float, default=MEGABYTES)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--work", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work is not None:
        work(options.only[0], options.work)
        return
    if options.steps < 4 or options.rounds < 1:
        parser.error("it needs at least 4 steps and 1 round")
    text = table(measure(options.only, options.steps, options.megabytes, options.rounds))
    print(text)
    if (options.only, options.steps, options.megabytes) == (list(CONTENDERS), STEPS, MEGABYTES):
        machine = f"Machine: {describe_machine()}. Rounds: {options.rounds}."
        replace_section(ROOT / "docs/reference/measurements.md", "unchanged", f"{machine}\n\n{text}")
        print("docs/reference/measurements.md is written")


if __name__ == "__main__":
    main()
