"""Write the results of a run into `docs/reference/measurements.md`."""

from __future__ import annotations

from pathlib import Path
from typing import TypedDict

from benchmarks.sections import replace_section
from benchmarks.speed.contenders import CONTENDERS
from benchmarks.speed.loads import LOADS


class Results(TypedDict):
    """The results that `make bench` stores as JSON."""

    machine: str
    rounds: int
    figures: dict[str, dict[str, float]]
    """For each contender, the median of each load in the load's unit."""
    missing: dict[str, str]
    """The contenders that could not be installed or measured, with the reasons."""


def write(results: Results, root: Path) -> str:
    """Write the section into a checkout, and return its text."""
    reduced = [
        each.title for name, each in CONTENDERS.items() if each.most_steps < 1_000 and name in results["figures"]
    ]
    text = (
        f"Machine: {results['machine']}. Rounds: {results['rounds']}. "
        f"These run 200 calls and steps instead of 1,000: {'; '.join(reduced) or 'none'}.\n\n"
        f"{_table(results['figures'])}"
    )
    if results["missing"]:
        text += "\nNot measured:\n\n" + "".join(
            f"- {what}: {why}\n" for what, why in sorted(results["missing"].items())
        )
    replace_section(root / "docs/reference/measurements.md", "speed", text)
    return text


def _number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if value >= 10 else f"{value:.2g}"


def _table(figures: dict[str, dict[str, float]]) -> str:
    names = [name for name in CONTENDERS if name in figures]
    rows = [["", "", *(CONTENDERS[name].title for name in names)], ["---", "---", *["---:"] * len(names)]]
    for key, load in LOADS.items():
        rows.append([load.title, load.unit, *(_number(figures[name].get(key)) for name in names)])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)
