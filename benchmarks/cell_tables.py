"""Write the times of `benchmarks.cells` into the README and `docs/reference/measurements.md`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.sections import replace_section

PARALLEL, WORKFLOW = "%%mpreg_parallel", "%%mpreg_workflow"
MAGICS = (WORKFLOW, PARALLEL)
_SHORTEST_S = 0.1
"""A briefer cell measures only the fixed cost of a magic, so its ratio to plain Python means nothing."""


class Row(NamedTuple):
    """The median seconds of the first and the second execution of a cell with each tool. joblib may have none."""

    title: str
    magic: str
    plain_s: Sequence[float]
    joblib_s: Sequence[float]
    magic_s: Sequence[float]


class Length(NamedTuple):
    """The median seconds of the first execution of a loop with this many items, without a magic and under each."""

    items: int
    plain_s: float
    magics_s: dict[str, float]


def table_of(rows: Sequence[Row]) -> str:
    """Return one table with these rows, grouped by their magic."""
    lines = ["| seconds (first execution) | plain Python | joblib | mpreg_lab |", "| --- | ---: | ---: | ---: |"]
    for magic in MAGICS:
        if of_magic := [line_of(row) for row in rows if row.magic == magic]:
            lines += [f"| **`{magic}`** | | | |", *of_magic]
    return "\n".join(lines)


def line_of(row: Row) -> str:
    """Return a row as a line of its table."""
    return f"| {row.title} | {' | '.join(map(_executions, (row.plain_s, row.joblib_s, row.magic_s)))} |"


def _executions(seconds: Sequence[float]) -> str:
    return f"{seconds[1]:.1f} ({seconds[0]:.1f})" if seconds else ""


def table_of_lengths(lengths: Sequence[Length]) -> str:
    """Return the first executions of a loop, with a column for each length."""
    lines = [
        f"| seconds, first execution | {' | '.join(f'{length.items} forests' for length in lengths)} |",
        "| --- |" + " ---: |" * len(lengths),
        f"| plain Python | {_figures(*(length.plain_s for length in lengths))} |",
    ]
    lines += [f"| `{magic}` | {_figures(*(length.magics_s[magic] for length in lengths))} |" for magic in MAGICS]
    return "\n".join(lines)


def for_readme(rows: Sequence[Row]) -> list[Row]:
    """Return the best, the median and the worst cell of each magic, by their second execution."""
    chosen = []
    for magic in MAGICS:
        ranked = [row for row in rows if row.magic == magic and row.plain_s[1] >= _SHORTEST_S]
        ranked.sort(key=lambda row: row.magic_s[1] / row.plain_s[1])
        chosen += [ranked[0], ranked[len(ranked) // 2], ranked[-1]]
    return chosen


def write(rows: Sequence[Row], lengths: Sequence[Length], after_load: str, footer: str, root: Path) -> None:
    """Write six rows into the README, and all else into the page of measurements."""
    chosen = for_readme(rows)
    others = [row for row in rows if row not in chosen]
    in_readme = [table_of(chosen), footer]
    method = "This table has the first execution of one loop at several lengths. Each item cross-validates a forest:"
    in_manual = [table_of(others), after_load, method, table_of_lengths(lengths), footer]
    replace_section(root / "README.md", "cells", "\n\n".join(in_readme))
    replace_section(root / "docs/reference/measurements.md", "cells", "\n\n".join(in_manual))


def _figures(*seconds: float) -> str:
    return " | ".join(f"{each:.1f}" for each in seconds)
