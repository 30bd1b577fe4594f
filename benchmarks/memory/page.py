"""The table of `docs/reference/measurements.md`."""

from __future__ import annotations

from collections.abc import Mapping

from benchmarks.memory.engines import CONTENDERS, LOOP
from benchmarks.memory.loads import LOADS
from benchmarks.memory.measuring import Figures

Results = Mapping[str, Mapping[str, Figures | str]]
"""For each load and contender: the figures, or why there are none."""


def table(results: Results) -> str:
    """Return the table as Markdown, and a list of the loads that have failed."""
    names = [name for name in CONTENDERS if name != LOOP and any(name in found for found in results.values())]
    rows = [["peak MB (seconds)", "as", "ideal (loop)", *names], ["---", "---", *["---:"] * (len(names) + 1)]]
    for load, found in results.items():
        figures = [_cell(found.get(name)) for name in names]
        loop_s = f" ({loop.wall_s:.1f})" if isinstance(loop := found.get(LOOP), Figures) else ""
        floor = f"{LOADS[load].ideal_mb or ''}{loop_s}".strip()
        rows.append([LOADS[load].title, load.partition("/")[2], floor, *figures])
    parts = ["\n".join(f"| {' | '.join(row)} |" for row in rows)]
    failed = [
        f"- {load}, {name}: {why}" for load, found in results.items() for name, why in found.items() if type(why) is str
    ]
    if failed:
        parts += ["Not measured:", "\n".join(failed)]
    return "\n\n".join(parts)


def _cell(found: Figures | str | None) -> str:
    return f"{found.peak_mb:,.0f} ({found.wall_s:.1f})" if isinstance(found, Figures) else ""
