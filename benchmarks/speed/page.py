"""Write the results of a run into `docs/measurements.md`, its chart, and the README."""

from __future__ import annotations

import math
from html import escape
from pathlib import Path
from typing import TypedDict

from benchmarks.sections import replace_section
from benchmarks.speed.contenders import CONTENDERS, FLOORS, OURS
from benchmarks.speed.loads import LOADS


class Results(TypedDict):
    """The results that `make bench` stores as JSON."""

    machine: str
    rounds: int
    figures: dict[str, dict[str, float]]
    """For each contender, the median of each load in the load's unit."""
    missing: dict[str, str]
    """The contenders that could not be installed or measured, with the reasons."""


GROUPS = {
    "In one process": (["Memory"], ["Floor"], ["ThreadPool", "PipeFunc"]),
    "Between processes, or over sockets": (
        ["WebSockets", "Processes", "OnDask"],
        ["Echo"],
        ["ProcessPool", "Joblib", "Dask", "Ray", "IPyParallel"],
    ),
}
"""Groups of comparable contenders: mpreg_lab, the floors, the peers."""
CHARTS = ("call", "futures", "chain 1000", "fan-out 1000", "start", "transfer")
HEADLINE_LOADS = ("start", "call", "fan-out 1000")
HEADLINE_CONTENDERS = ("Processes", "ProcessPool", "Dask")


def write(results: Results, root: Path) -> str:
    """Write the sections and the chart into a checkout. Returns the tables."""
    figures = results["figures"]
    tables = "\n".join(f"### {title}\n\n{_table(figures, *group)}" for title, group in GROUPS.items())
    reduced = [contender.title for contender in CONTENDERS.values() if contender.most_steps < 1_000]
    machine = f"Machine: {results['machine']}."
    text = (
        f"{machine} Rounds: {results['rounds']}. "
        f"{', '.join(reduced[:-1])} and {reduced[-1]} run 200 calls and steps instead of 1,000.\n\n{tables}"
    )
    if results["missing"]:
        text += "\nNot measured:\n\n" + "".join(
            f"- {what}: {why}\n" for what, why in sorted(results["missing"].items())
        )
    replace_section(root / "docs" / "measurements.md", "speed", text)
    replace_section(root / "README.md", "headline", f"{_headline(figures)}\n{machine}")
    (root / "docs" / "images" / "speed.svg").write_text(chart(figures), encoding="utf-8")
    return tables


def _headline(figures: dict[str, dict[str, float]]) -> str:
    rows = [
        ["", *(CONTENDERS[name].title for name in HEADLINE_CONTENDERS)],
        ["---", *["---:"] * len(HEADLINE_CONTENDERS)],
    ]
    for key in HEADLINE_LOADS:
        numbers = (_number(figures.get(name, {}).get(key)) for name in HEADLINE_CONTENDERS)
        rows.append([f"{LOADS[key].title} ({LOADS[key].unit})", *numbers])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def _number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if value >= 10 else f"{value:.2g}"


def _best(figures: dict[str, dict[str, float]], names: list[str], load: str) -> float | None:
    return min((figures[name][load] for name in names if load in figures.get(name, {})), default=None)


def _table(figures: dict[str, dict[str, float]], ours: list[str], floors: list[str], peers: list[str]) -> str:
    """One row per load, and two ratios: the best time of mpreg_lab by the floor, and by the fastest peer."""
    names = [name for name in (*ours, *floors, *peers) if name in figures]
    titles = [CONTENDERS[name].title.split(":")[0].removeprefix("mpreg_lab, ") for name in names]
    rows = [["", "", *titles, "÷ floor", "÷ best peer"]]
    for key, load in LOADS.items():
        own = _best(figures, ours, key)
        if own is None:
            continue
        ratios = [own / other if (other := _best(figures, group, key)) else None for group in (floors, peers)]
        rows.append(
            [load.title, load.unit, *(_number(figures[name].get(key)) for name in names), *map(_number, ratios)]
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * widths[0], "-" * widths[1], *("-" * (width - 1) + ":" for width in widths[2:])])
    lines = (" | ".join([row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:])]) for row in rows)
    return "".join(f"| {line} |\n" for line in lines)


_STYLE = """
text{font:11px system-ui,-apple-system,'Segoe UI',Roboto,'Noto Sans',sans-serif}.title{font-weight:600}
.page{fill:#ffffff}.peer{fill:#3c444d}.ours{fill:#0072b2}.floor{fill:#ffffff;stroke:#3c444d}line{stroke:#c9cfd6}
@media(prefers-color-scheme:dark){
.page{fill:#14181d}.peer{fill:#c9d1d9}.ours{fill:#56b4e9}.floor{fill:#14181d;stroke:#c9d1d9}line{stroke:#46505b}}
"""


def chart(figures: dict[str, dict[str, float]]) -> str:
    """Draw a panel for each load of `CHARTS`: one row per contender, the fastest first, on a logarithmic scale."""
    width, row, left = 400, 17, 180
    parts, top, bottom = list[str](), 0, 0
    for number, key in enumerate(CHARTS):
        if number % 2 == 0:
            top = bottom
        x = number % 2 * width + 12
        found = sorted((loads[key], name) for name, loads in figures.items() if key in loads)
        parts.append(f'<text class="peer title" x="{x}" y="{top + 24}">{LOADS[key].title}, {LOADS[key].unit}</text>')
        scale = (width - left - 80) / math.log(max(found[-1][0] / found[0][0], 10)) if found else 0
        for i, (value, name) in enumerate(found, 1):
            y, title = top + 28 + i * row, CONTENDERS[name].title
            at = x + left + scale * math.log(value / found[0][0])
            kind = "ours" if CONTENDERS[name] in OURS else "floor" if CONTENDERS[name] in FLOORS else "peer"
            parts += [
                f'<text class="{"ours" if kind == "ours" else "peer"}" x="{x}" y="{y}">{escape(title)}</text>',
                f'<line x1="{x + left}" x2="{at:.0f}" y1="{y - 4}" y2="{y - 4}"/>',
                f'<circle class="{kind}" cx="{at:.0f}" cy="{y - 4}" r="4"/>',
                f'<text class="peer" x="{at + 9:.0f}" y="{y}">{_number(value)}</text>',
            ]
        bottom = max(bottom, top + 40 + len(found) * row)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * width} {bottom}" width="{2 * width}" role="img">'
        f'<title>Speed</title><style>{_STYLE}</style><rect class="page" width="100%" height="100%"/>'
        f"{''.join(parts)}</svg>\n"
    )
