"""The tables of `docs/reference/measurements.md`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from benchmarks.memory.engines import CONTENDERS, LOOP, PEER
from benchmarks.memory.loads import LOADS
from benchmarks.memory.measuring import Figures

Results = Mapping[str, Mapping[str, Figures | str]]
"""For each load and contender: the figures, or why there are none."""


def tables(results: Results) -> str:
    """Return the tables as Markdown, and a list of the loads that have failed."""
    names = [name for name in CONTENDERS if any(name in found for found in results.values())]
    compared = [name for name in names if name != LOOP]
    parts = [
        "### Peak memory in MB",
        _comparison(results, compared, "peak_mb", ",.0f", "ideal", lambda load: f"{LOADS[load].ideal_mb or ''}"),
        "### Duration in seconds",
        _comparison(results, compared, "wall_s", ".1f", LOOP, lambda load: _cell(results, load, LOOP, "wall_s", ".1f")),
    ]
    failed = [
        f"- {load}, {name}: {why}" for load, found in results.items() for name, why in found.items() if type(why) is str
    ]
    if failed:
        parts += ["Not measured:", "\n".join(failed)]
    return "\n\n".join(parts)


def _figure(results: Results, load: str, name: str, field: str) -> float | None:
    found = results.get(load, {}).get(name)
    return getattr(found, field) if isinstance(found, Figures) else None


def _cell(results: Results, load: str, name: str, field: str, digits: str) -> str:
    figure = _figure(results, load, name, field)
    return "" if figure is None else format(figure, digits)


def _ratio(above: float | None, below: float | None, digits: str) -> str:
    return format(above / below, digits) if above is not None and below else ""


def _comparison(
    results: Results, names: Sequence[str], field: str, digits: str, floor: str, floor_of: Callable[[str], str]
) -> str:
    ours = [name for name in names if name != PEER]
    rows = [["load", "as", floor, *names, *(f"{name} ÷ {PEER}" for name in ours)]]
    for load in results:
        peer = _figure(results, load, PEER, field)
        figures = [_cell(results, load, name, field, digits) for name in names]
        ratios = [_ratio(_figure(results, load, name, field), peer, ".2f") for name in ours]
        rows.append([LOADS[load].title, load.partition("/")[2], floor_of(load), *figures, *ratios])
    return _markdown(rows)


def _markdown(rows: list[list[str]]) -> str:
    """Return a table whose first two columns are text, and whose others are numbers."""
    widths = [max(3, *map(len, column)) for column in zip(*rows, strict=True)]
    rule = ["-" * width if i < 2 else "-" * (width - 1) + ":" for i, width in enumerate(widths)]
    lines = (
        [*map(str.ljust, row[:2], widths), *map(str.rjust, row[2:], widths[2:])] for row in (rows[0], rule, *rows[1:])
    )
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
