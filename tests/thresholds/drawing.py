"""Draws small values for the constants in `table.txt`, so that small programs take the paths of large ones."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from pathlib import Path

Thresholds = dict[str, float]

REASONS = ("wait", "limit", "text", "tuning", "format")
"""Why a constant is not drawn. The table explains them."""


def _read_table() -> dict[str, list[str]]:
    lines = Path(__file__).with_name("table.txt").read_text(encoding="utf-8").splitlines()
    rows = [line.partition("#")[0].split() for line in lines]
    return {row[0]: row[1:] for row in rows if row}


TABLE = _read_table()
DRAWN = {name: [*map(json.loads, words)] for name, words in TABLE.items() if words[0] not in REASONS}


def draw(seed: object) -> Thresholds:
    """Return the constants that differ from the real ones for a seed. For one seed in five, none does."""
    # A small value often turns a path off, and with it the paths behind it. So most seeds change less than half.
    share = random.Random(f"thresholds {seed}").choice((0.0, 0.2, 0.4, 0.4, 0.8))
    drawn = {}
    for name, values in DRAWN.items():
        # Each has its own generator, so that a new line of the table does not change the others.
        chance = random.Random(f"{name} {seed}")
        if chance.random() < share:
            drawn[name] = chance.choice(values)
    return drawn


def needed(thresholds: Thresholds, fails: Callable[[Thresholds], bool]) -> Thresholds:
    """Return a part of the thresholds with which a test still fails, and from which none can be removed."""
    size = len(thresholds)
    while size:
        names = list(thresholds)
        for start in range(0, len(names), size):
            removed = names[start : start + size]
            fewer = {name: value for name, value in thresholds.items() if name not in removed}
            if fails(fewer):
                thresholds = fewer
        size //= 2
    return thresholds
