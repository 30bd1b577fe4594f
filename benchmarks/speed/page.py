"""Write the page `docs/speed.md` and its chart from the results of a run."""

from __future__ import annotations

import math
from html import escape
from pathlib import Path
from typing import TypedDict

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
        ["WebSockets", "Processes"],
        ["Echo"],
        ["ProcessPool", "Joblib", "Dask", "Ray", "IPyParallel"],
    ),
}
"""Groups of comparable contenders: mpreg_lab, the floors, the peers."""
CHARTS = ("call", "futures", "chain 1000", "fan-out 1000", "start", "transfer")

PAGE = """\
# Speed

`make bench` measures mpreg_lab and other projects in turn, and writes this page. The figures are medians. Times differ
between machines, so compare the figures of a row with each other.

Machine: {machine}. Rounds: {rounds}.

![The time of six loads for each project, on a logarithmic scale](images/speed.svg)

Blue dots are mpreg_lab, hollow dots are floors: the least that the same work takes in Python. Calls and steps are in
µs each, the other loads in ms.

{tables}
The last columns divide the best time of mpreg_lab by that of the floor and of the fastest other project. Above 1,
mpreg_lab is slower.

## Where other projects are faster

{faster}

## What is measured

- **Calls** add one to a number. A blocking call waits for the result. *In flight* means that each call is submitted
  separately, and all of them before the first result is read. *Map* passes all items at once to mpreg_lab, joblib and
  Dask. The other projects submit one call for each item, without chunks. The figure is the time per call.
- **Workflows** consist of steps that do almost nothing, so the figure is the overhead per step. In a *chain*, each step
  uses the result of the previous one. In a *fan-out*, all steps use the result of the first one. In *layers* of 20
  steps, each step uses two results of the previous layer. *Across nodes* means that each step is pinned to a node, and
  neighbours to different ones.
- **Start** is the time until new nodes have registered a function and answered a call.
- **100 MB** is an array that one node creates and another one reads.
- **Fits** are 33 small scikit-learn models. The figure is the processor time of all processes.

In each round, every project runs in a new process with three workers, one project after the other. A load is repeated
for 0.4 seconds. {reduced} run 200 calls and steps instead of 1,000. The pools of `concurrent.futures` and ipyparallel
return each result to the caller, which passes it on. joblib has no workflows. pipefunc runs them in the thread of the
caller, one step after the other.

The floors are `asyncio.run_coroutine_threadsafe` for calls in one process, a plain Python loop for workflows and fits,
and a blocking function that sends a message to a websocket echo.

Upstream MPREG is not installed by this command. It was measured in 2026 on a 2-core machine: 560 µs a call, 107-430 µs
a step.
{missing}"""


def write(results: Results, docs: Path) -> str:
    """Write the page and its chart into a folder. Returns the tables."""
    figures = results["figures"]
    tables = "\n".join(f"## {title}\n\n{_table(figures, *group)}" for title, group in GROUPS.items())
    reduced = [contender.title for contender in CONTENDERS.values() if contender.most_steps < 1_000]
    missing = "".join(f"- {what}: {why}\n" for what, why in sorted(results["missing"].items()))
    page = PAGE.format(
        rounds=results["rounds"],
        machine=results["machine"],
        tables=tables,
        faster=_faster(figures),
        reduced=f"{', '.join(reduced[:-1])} and {reduced[-1]}",
        missing=missing and f"\n## Not measured\n\n{missing}",
    )
    (docs / "images").mkdir(exist_ok=True)
    (docs / "speed.md").write_text(page)
    (docs / "images" / "speed.svg").write_text(chart(figures))
    return tables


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


def _faster(figures: dict[str, dict[str, float]]) -> str:
    """List the loads at which a peer is at least a tenth faster than comparable nodes of mpreg_lab."""
    lines = []
    for ours, _, peers in GROUPS.values():
        for peer in peers:
            ratios = {
                load.title: own / figures[peer][key]
                for key, load in LOADS.items()
                if key in figures.get(peer, {}) and (own := _best(figures, ours, key))
            }
            if loads := [f"{title} ({_number(ratio)} times)" for title, ratio in ratios.items() if ratio >= 1.1]:
                lines.append(f"- **{CONTENDERS[peer].title}**: {'; '.join(loads)}")
    return "\n".join(lines) or "None of them is faster at any of these loads."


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
