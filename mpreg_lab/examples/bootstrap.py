"""Compute how certain a result is: 95 % confidence intervals from 90,000 random samples, on all processors.

A penguin with longer flippers is heavier, but by how much? The fit of `data-pipeline` gives one number per species.
Here, it is repeated for random samples of the same penguins ("bootstrap"). The results vary as much as they would with
other penguins. Each step computes for a few tenths of a second, so separate processes speed it up.
"""

from __future__ import annotations

import os
import random
import statistics
from collections.abc import Sequence

from mpreg_lab import LocalCluster, Workflow, parse_workflow
from mpreg_lab.examples import Functions, offer

from .data_pipeline import clean_rows, parse_csv, penguins_text

Point = tuple[float, float]
"""The flipper length in millimetres and the body mass in grams of a penguin."""


def measured(text: str) -> dict[str, list[Point]]:
    """Return the known values of each species."""
    points: dict[str, list[Point]] = {}
    for row in clean_rows(parse_csv(text)).rows:
        points.setdefault(row["species"], []).append((row["flipper_length_mm"], row["body_mass_g"]))
    return points


def fit_samples(points: Sequence[Point], count: int, seed: int) -> list[float]:
    """Fit body mass over flipper length for random samples of the penguins, and return the slopes."""
    random_ = random.Random(seed)
    slopes = []
    for _ in range(count):
        lengths, masses = zip(*random_.choices(points, k=len(points)), strict=True)
        slopes.append(statistics.linear_regression(lengths, masses).slope)
    return slopes


def interval(slopes: Sequence[Sequence[float]]) -> tuple[float, float]:
    """Return the range that contains the middle 95 % of all slopes."""
    cuts = statistics.quantiles([slope for part in slopes for slope in part], n=40)
    return cuts[0], cuts[-1]


def picture(intervals: dict[str, tuple[float, float]]) -> str:
    """Draw the intervals on a common axis, one character for two grams."""
    lines = ["Body mass in grams per extra millimetre of flipper (95 % confidence):", ""]
    for species, (low, high) in sorted(intervals.items(), key=lambda item: sum(item[1])):
        bar = " " * round(low / 2) + "├" + "─" * (round(high / 2) - round(low / 2) - 1) + "┤"
        lines.append(f"{species:10} {bar:40} {low:.0f} to {high:.0f} g")
    return "\n".join(lines)


FUNCTIONS: Functions = {"": (measured, fit_samples, interval, picture)}

WORKFLOW = """
birds     = measured(text)
adelie    = [fit_samples(birds["Adelie"], count, seed) for seed in seeds]
chinstrap = [fit_samples(birds["Chinstrap"], count, seed) for seed in seeds]
gentoo    = [fit_samples(birds["Gentoo"], count, seed) for seed in seeds]
report    = picture({"Adelie": interval(adelie), "Chinstrap": interval(chinstrap), "Gentoo": interval(gentoo)})
"""
"""The workflow, in the notation of `%%mpreg_workflow` cells."""


def nodes() -> dict[str, list[str]]:
    """Return a node for each processor, at least two and at most eight."""
    return {f"worker-{n}": [] for n in range(1, 1 + min(8, max(2, os.cpu_count() or 2)))}


def workflow(samples: int = 30_000, parts: int = 8) -> Workflow:
    """Return the workflow.

    Args:
        samples: The number of samples for each species.
        parts: The number of steps for each species.
    """
    values = {"text": penguins_text(), "count": samples // parts, "seeds": range(parts)}
    return parse_workflow(WORKFLOW, values).workflow


def main() -> None:
    """Run the workflow with one process per processor, and print the intervals."""
    with LocalCluster(nodes(), processes=True) as cluster:
        offer(cluster, FUNCTIONS)
        print(cluster.run(workflow())["report"])


if __name__ == "__main__":
    main()
