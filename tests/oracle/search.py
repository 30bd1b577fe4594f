"""Searches for programs whose results differ from those of plain Python: `python -m tests.oracle.search`.

--seeds 5000               tests new seeds on all processors, and prints those that failed
--seeds 5000 --first 100   tests the seeds from 100 on
--seeds 5000 --cells       tests only ordinary cells
--seeds 300 --versions     tests cells that replace a value line by line
--seeds 300 --copies       tests sets, shared rows and attributes of tables
--seed 123                 prints the program of one seed, and the difference
--seed 123 --shrink        keeps only the thresholds that cause the difference

To test another version of mpreg_lab, put its folder on PYTHONPATH.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from tests.oracle.cells import generate as cell_of
from tests.oracle.copies import generate as copies_of
from tests.oracle.pipelines import generate as pipeline_of
from tests.oracle.programs import Program, on_dask
from tests.oracle.programs import generate as program_of
from tests.oracle.versions import generate as versions_of
from tests.thresholds import drawing, override

HERE = Path(__file__).parent
_BATCH = 700
"""The most programs that share a kernel."""
_SEEDS_PER_DRAW = 20
_SEEDS_PER_DRAW_ON_PROCESSES = 60
_SEEDS_PER_DRAW_OF_CELLS = 1200
"""Consecutive seeds have the same thresholds on one kind of cluster, because other ones need a new cluster."""


@dataclass
class Findings:
    """The outcome of some programs."""

    differences: dict[int, str] = field(default_factory=dict)
    """By seed. Empty for a program that gave the right results."""
    took_s: dict[int, float] = field(default_factory=dict)
    package: str = ""
    """The folder from which mpreg_lab was imported."""

    @property
    def failed(self) -> dict[int, str]:
        return {seed: text for seed, text in sorted(self.differences.items()) if text}


def is_pipeline(seed: int) -> bool:
    """Return whether a seed stands for a pipeline over files, as every sixth does."""
    return seed % 6 == 2


def is_cell(seed: int) -> bool:
    """Return whether a seed stands for an ordinary cell with the magic, as every sixth does."""
    return seed % 6 == 5


def generate(seed: int) -> Program:
    """Return the program of a seed, with its thresholds."""
    if is_cell(seed):
        program = cell_of(seed)
        return replace(program, thresholds=drawing.draw(f"{program.launch} {seed // _SEEDS_PER_DRAW_OF_CELLS}"))
    program = pipeline_of(seed) if is_pipeline(seed) else program_of(seed)
    sharing = _SEEDS_PER_DRAW_ON_PROCESSES if "processes" in program.launch else _SEEDS_PER_DRAW
    return replace(program, thresholds=drawing.draw(f"{program.launch} {seed // sharing}"))


def shrink(program: Program) -> Program:
    """Remove thresholds as long as the program still fails."""

    def fails(thresholds: drawing.Thresholds) -> bool:
        return bool(run_batch([replace(program, thresholds=thresholds)]).failed)

    return replace(program, thresholds=drawing.needed(program.thresholds, fails))


def batches(programs: Iterable[Program], processes: int = 1) -> list[list[Program]]:
    """Group programs so that few kernels and clusters must start."""
    programs = sorted(programs, key=lambda each: ("store" in each.launch, each.launch, is_cell(each.seed), each.seed))
    found = []
    for has_pyarrow in (True, False):
        group = [program for program in programs if program.has_pyarrow == has_pyarrow]
        size = min(_BATCH, len(programs) // processes + 1)
        found += [group[start : start + size] for start in range(0, len(group), size)]
    return found


def run_batch(programs: list[Program]) -> Findings:
    """Run programs in one kernel, and those with a restart in a second one."""
    findings = Findings()
    with tempfile.TemporaryDirectory(prefix="oracle-") as temporary:
        folder = Path(temporary).resolve()
        for session in range(max(len(program.sessions) for program in programs)):
            todo = [p for p in programs if session < len(p.sessions) and not findings.differences.get(p.seed)]
            while todo:  # A kernel ends early if a program hangs or crashes it.
                done = dict(_run_kernel(folder, todo, session, findings))
                prefix = "after the restart, " * session
                findings.differences |= {seed: text and prefix + text for seed, text in done.items()}
                todo = [program for program in todo if program.seed not in done]
    return findings


def _prepare(folder: Path, programs: list[Program]) -> None:
    """Write the files that a kernel needs. This undoes the edits of an earlier kernel that ended early."""
    files = {
        f"{side}/{name}": text for side in ("plain", "cluster") for p in programs for name, text in p.files.items()
    }
    files |= dict.fromkeys(("plain/empty", "cluster/empty", "site-packages/oracle/__init__.py", "results"), "")
    if not programs[0].has_pyarrow:
        files["site-packages/pyarrow.py"] = "raise ModuleNotFoundError(\"No module named 'pyarrow'\", name='pyarrow')"
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding="utf-8")
    for name in ("kernel.py", "describe.py", "placed.py", "reruns.py", "service.py"):
        shutil.copy(HERE / name, folder / "site-packages" / "oracle")
    for name in ("oracle/override.py", "sitecustomize.py"):  # for the kernel, and for its nodes
        shutil.copy(override.__file__, folder / "site-packages" / name)


def _run_kernel(folder: Path, programs: list[Program], session: int, findings: Findings) -> Iterator[tuple[int, str]]:
    """Yield the seeds that a kernel has run, each with its difference."""
    _prepare(folder, programs)
    sent = [
        {"seed": p.seed, "launch": p.launch, "thresholds": p.thresholds, "cells": [*map(asdict, p.sessions[session])]}
        for p in programs
    ]
    (folder / "programs.json").write_text(json.dumps(sent))
    inherited = [Path(path).resolve() for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path]
    environment = {
        **{name: value for name, value in os.environ.items() if not name.startswith(("MPREG_", "DASK_", "PYTEST_"))},
        "MPREG_CACHE_HOME": str(folder / "caches"),
        "MPREG_LAB_STRICT_VIEWS": "1",
        "MPREG_PROGRESS": "off",  # Advice after a slow cell would differ from the output of plain Python.
        "PYTHONPATH": os.pathsep.join(map(str, [folder / "site-packages", *inherited, HERE.parents[1]])),
        "PYTHONHASHSEED": str(1 + session),
        "IPYTHONDIR": str(folder / "ipython"),
    }
    code = "import pathlib, oracle.kernel; oracle.kernel.main(pathlib.Path.cwd())"
    with (folder / "output").open("wb") as output:
        ended = subprocess.run(
            [sys.executable, "-c", code],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    lines = [json.loads(line) for line in (folder / "results").read_text().splitlines()]
    end = f"the kernel ended with {ended.returncode}:\n{(folder / 'output').read_text(errors='replace')[-12000:]}"
    # A crash between two programs belongs to neither, and must not go unnoticed.
    if len(lines) < 2 or (ended.returncode and "difference" in lines[-1]):
        raise RuntimeError(end)
    findings.package = lines[0]["package"]
    findings.took_s |= {line["seed"]: line["took_s"] for line in lines if "took_s" in line}
    yield from {line["seed"]: line.get("difference", end) for line in lines[1:]}.items()


def main() -> int:
    """Return 1 if a seed failed, otherwise 0."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, help="show the program of one seed")
    parser.add_argument("--shrink", action="store_true", help="leave out the thresholds that make no difference")
    parser.add_argument("--thresholds", type=json.loads, help="for one seed: these in place of the drawn ones, as JSON")
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, help="the first of the seeds; by default a random one")
    parser.add_argument("--processes", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--dask", action="store_true", help="with DaskCluster in place of LocalCluster")
    parser.add_argument("--cells", action="store_true", help="only the seeds of ordinary cells")
    parser.add_argument("--versions", action="store_true", help="with the programs of versions.py")
    parser.add_argument("--copies", action="store_true", help="with the programs of copies.py")
    options = parser.parse_args()

    def program_of(seed: int) -> Program:
        program = versions_of(seed) if options.versions else copies_of(seed) if options.copies else generate(seed)
        return on_dask(program) if options.dask else program

    if options.seed is not None:
        program = program_of(options.seed)
        if options.thresholds is not None:
            program = replace(program, thresholds=options.thresholds)
        if options.shrink:
            program = shrink(program)
        print(program, flush=True)
        findings = run_batch([program])
        print(f"\nwith {findings.package}:")
        print(_printable(findings.differences[program.seed]) or "the same as plain Python")
        return bool(findings.failed)
    first = random.randrange(10**9) if options.first is None else options.first
    wanted = (seed for seed in itertools.count(first) if is_cell(seed) or not options.cells)
    seeds = list(itertools.islice(wanted, options.seeds))
    print(f"seeds {first} to {max(seeds, default=first)}", flush=True)
    total, programs = Findings(), map(program_of, seeds)
    with ThreadPoolExecutor(options.processes) as pool:
        for findings in pool.map(run_batch, batches(programs, options.processes)):
            total.differences |= findings.differences
            for seed, text in findings.failed.items():
                shown = [f"    {line:.200}" for line in _printable(text).splitlines()[:4]]
                print(f"seed {seed}: {program_of(seed).summary}", *shown, sep="\n")
            print(f"... {len(total.differences)} seeds with {findings.package}, {len(total.failed)} failed", flush=True)
    if failed := total.failed:
        print(f"\n{len(failed)} of {options.seeds} seeds failed. For the program of one, use --seed {min(failed)}")
    else:
        print(f"{options.seeds} seeds, the same results as plain Python")
    return bool(failed)


def _printable(text: str) -> str:
    return text.encode("ascii", "backslashreplace").decode()


if __name__ == "__main__":
    sys.exit(main())
