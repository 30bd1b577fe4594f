"""Handle errors with timeouts, retries and partial results.

One run computes the typical body mass of penguins in four ways. One step fails because of a real `NA` in the data, one
fails twice and then succeeds, one never ends and exceeds its timeout, and one succeeds. Steps that depend on a failed
step are skipped, and all others run. `answer` selects the best available result.
"""

from __future__ import annotations

import asyncio
import math
import statistics
import textwrap
from collections.abc import Sequence
from itertools import combinations

from mpreg_lab import LocalCluster, Run, Workflow, current_step, parse_workflow
from mpreg_lab.examples import Functions, offer

from .data_pipeline import Row, clean_rows, parse_csv, penguins_text, strict_mean

PREFERRED = ("exact_text", "searched", "unsteady", "cleaned")
"""The steps with results, in order of preference."""


# --- The functions that run on the nodes --------------------------------------------------------------------------


def mean_mass(rows: Sequence[Row]) -> float:
    """Return the mean body mass in g of all penguins with a known mass."""
    return statistics.fmean(_masses(rows))


def unsteady_mean(rows: Sequence[Row]) -> float:
    """Like `mean_mass`, over a simulated connection that fails twice.

    Raises:
        ConnectionResetError: On the first two attempts.
    """
    attempt = current_step().attempt
    if attempt < 3:
        raise ConnectionResetError(f"the connection broke in attempt {attempt}")
    return mean_mass(rows)


async def most_typical_group(rows: Sequence[Row]) -> float:
    """Return the mean mass in g of the group of penguins whose mean is closest to their median.

    This function tries all 2 to the power of 342 groups, so it never ends. It yields to the event loop regularly, which
    allows the timeout to stop it.
    """
    masses = _masses(rows)
    best = math.inf
    for size in range(1, len(masses) + 1):
        for tried, group in enumerate(combinations(masses, size)):
            middle = statistics.median(group)
            best = min(best, statistics.fmean(group), key=lambda mean: abs(mean - middle))
            if tried % 100 == 0:
                await asyncio.sleep(0)
    return best


def grams(mass_g: float) -> str:
    """Format a mass."""
    return f"{mass_g:.0f} g"


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {"": (parse_csv, clean_rows, strict_mean, mean_mass, unsteady_mean, most_typical_group, grams)}


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`."""
    return {"one": [], "two": []}


WORKFLOW = """
rows          = parse_csv(text)

# Fails, because two penguins have no mass (NA). The next step is skipped, because it depends on a failed step.
exact         = strict_mean(rows, "Body Mass (g)")
exact_text    = grams(exact)

# Succeeds on the third attempt, after delays of 10 and 20 ms.
clean         = clean_rows(rows)
unsteady_mass = unsteady_mean(clean.rows)  | retries(3, backoff=0.01)
unsteady      = grams(unsteady_mass)

# Exceeds its timeout.
search        = most_typical_group(clean.rows)  | timeout(0.2)
searched      = grams(search)

mass          = mean_mass(clean.rows)
cleaned       = grams(mass)
"""
"""The workflow, in the notation of `%%mpreg_workflow` cells."""


def workflow(text: str | None = None) -> Workflow:
    """Return a workflow that computes one figure in four ways. `text` None: the included penguin data."""
    return parse_workflow(WORKFLOW, {"text": penguins_text() if text is None else text}).workflow


def answer(run: Run) -> str | None:
    """Return the preferred step that has a result. None if no step has succeeded."""
    return next((name for name in PREFERRED if name in run.results), None)


def main() -> None:
    """Run the workflow without raising its errors, and print the outcome of each step and the result."""
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        run = cluster.run(workflow(), check=False)
    print(f"{'step':14} {'state':9} started  why")
    for name, step in run.frame().iterrows():
        line = f"{name:14} {step['status']:9} {step['attempts']:7}  {step['error']}"
        print(textwrap.fill(line, 79, subsequent_indent=" " * 34, drop_whitespace=True, replace_whitespace=False))
    if best := answer(run):
        print(f"\nThe typical penguin weighs {run[best]} (from step {best}).")
        print(f"Preferred steps without a result: {', '.join(PREFERRED[: PREFERRED.index(best)])}.")


# --- Helpers ------------------------------------------------------------------------------------------------------


def _masses(rows: Sequence[Row]) -> list[float]:
    return [row["body_mass_g"] for row in rows if row["body_mass_g"] is not None]


if __name__ == "__main__":
    main()
