"""Compare the results of the tools, and write their times into the README and `docs/measurements.md`."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from benchmarks.everyday.jobs import JOBS
from benchmarks.everyday.tools import LOOP
from benchmarks.sections import replace_section

Round = Mapping[str, Mapping[str, tuple[float, Sequence[float]]]]
"""For each tool and job: the seconds and the results."""


def check(measured: Round) -> None:
    """Raise ValueError if a tool has other results than the loop."""
    for tool, jobs in measured.items():
        for job, (_, results) in jobs.items():
            _, expected = measured[LOOP][job.removesuffix(", kept")]
            if len(results) != len(expected) or not np.allclose(results, expected, rtol=1e-9, atol=0):
                raise ValueError(f"{tool} has other results than the loop for the job {job!r}")


def table(rounds: Sequence[Round]) -> str:
    """Return the medians as Markdown."""

    def seconds(tool: str, job: str) -> str:
        times_s = [measured[tool][job][0] for measured in rounds if job in measured[tool]]
        return f"{statistics.median(times_s):.2f}" if times_s else ""

    def cell(tool: str, job: str) -> str:
        kept = seconds(tool, f"{job}, kept")
        return f"{kept} ({seconds(tool, job)})" if kept else seconds(tool, job)

    tools = list(rounds[0])
    rows = [["seconds", *tools], ["---", *["---:"] * len(tools)]]
    rows += [[job.title.format(job.count), *(cell(tool, name) for tool in tools)] for name, job in JOBS.items()]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def write(text: str, root: Path) -> None:
    for page in ("README.md", "docs/measurements.md"):
        replace_section(root / page, "everyday", text)
