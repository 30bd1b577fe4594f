"""Compare the results of the tools, and write their times into `docs/reference/measurements.md`."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import numpy as np

from benchmarks.everyday.jobs import JOBS
from benchmarks.everyday.tools import LOOP
from benchmarks.sections import replace_section

Round = Mapping[str, Mapping[str, tuple[float, float, Sequence[float]]]]
"""For each tool and job: the seconds, the processor time of the caller, and the results."""
_TICK_S = 0.001
"""With a small `--scale`, a coarse clock can report that a loop has taken no time."""


def check(measured: Round) -> None:
    """Raise ValueError if a tool has other results than the loop."""
    for tool, jobs in measured.items():
        for job, (_, _, results) in jobs.items():
            _, _, expected = measured[LOOP][job.removesuffix(", kept")]
            if len(results) != len(expected) or not np.allclose(results, expected, rtol=1e-9, atol=0):
                raise ValueError(f"{tool} has other results than the loop for the job {job!r}")


def tables(rounds: Sequence[Round]) -> str:
    """Return the medians of the times, and of the caller's share, as Markdown."""

    def share(tool: str, job: str) -> str:
        shares = []
        for measured in rounds:
            if job in measured[tool]:
                loop_s = measured[LOOP][job.removesuffix(", kept")][1]
                shares.append(measured[tool][job][1] / max(loop_s, _TICK_S))
        return f"{100 * statistics.median(shares):.0f}" if shares else ""

    parallel = [tool for tool in rounds[0] if tool != LOOP]
    shares = _table("processor time of the caller, in % of the loop's", parallel, share)
    return f"{_times(rounds)}\n\n{shares}"


def _times(rounds: Sequence[Round]) -> str:
    return _table("seconds", list(rounds[0]), partial(_seconds, rounds))


def _seconds(rounds: Sequence[Round], tool: str, job: str) -> str:
    """Return the median time, or an empty text if the tool has not run the job."""
    times_s = [measured[tool][job][0] for measured in rounds if job in measured.get(tool, ())]
    return f"{statistics.median(times_s):.2f}" if times_s else ""


def _table(title: str, tools: Sequence[str], figure: Callable[[str, str], str]) -> str:
    def cell(tool: str, job: str) -> str:
        kept = figure(tool, f"{job}, kept")
        return f"{kept} ({figure(tool, job)})" if kept else figure(tool, job)

    rows = [[title, *tools], ["---", *["---:"] * len(tools)]]
    rows += [[job.title.format(job.count), *(cell(tool, name) for tool in tools)] for name, job in JOBS.items()]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def write(rounds: Sequence[Round], footer: str, root: Path) -> None:
    """Write the times into the page of measurements."""
    replace_section(root / "docs/reference/measurements.md", "everyday", f"{_times(rounds)}\n\n{footer}")
