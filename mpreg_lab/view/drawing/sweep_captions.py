"""The captions of sweeps, which users quote: the best items with their ties, in the numbers of their table."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from decimal import ROUND_FLOOR, Context

from mpreg_lab.view.formats.cells import Cell
from mpreg_lab.view.formats.spreads import float_text, number_text
from mpreg_lab.view.formats.style import counted

from .axes import value_text

Setting = tuple[Cell, ...]
"""The values of all parameters of an item. Replicates share it."""

_MOST_TIES = 4


def mean_of(values: Sequence[float]) -> float:
    """Return the mean. That of equal numbers is exact, however large they are."""
    return values[0] if len(set(values)) == 1 else math.fsum(values) / len(values)


def result_text(value: float) -> str:
    """Return a result as its table has it."""
    return float_text(value) if type(value) is float else str(value)


def setting_text(names: Sequence[str], setting: Setting) -> str:
    """Return a text such as `C=10, kernel=rbf`."""
    pairs = zip(names, setting, strict=True)
    return ", ".join(f"#{value}" if name == "#" else f"{name}={value_text(value)}" for name, value in pairs)


def extremes_text(names: Sequence[str], results: Mapping[Setting, float]) -> str:
    """Name the settings with the highest and the lowest result. Empty if there is only one."""
    if len(results) < 2:
        return ""
    settings: dict[float, list[Setting]] = {}
    for setting, result in results.items():
        settings.setdefault(_without_noise(result), []).append(setting)
    ordered = sorted(settings)
    if len(ordered) == 1:
        return f"All {len(results):,} are tied at {reached_text(ordered[0], -math.inf)}."
    texts = []
    for word, result, runner_up in (("Highest", ordered[-1], ordered[-2]), ("Lowest", ordered[0], ordered[1])):
        first, *ties = settings[result]
        text = f"{word} {reached_text(result, runner_up)} at {setting_text(names, first)}"
        if ties:
            text += ", tied with " + "; ".join(setting_text(names, tie) for tie in ties[:_MOST_TIES])
        if len(ties) > _MOST_TIES:
            text += f" and {len(ties) - _MOST_TIES:,} more"
        texts.append(f"{text}.")
    return " ".join(texts)


def _without_noise(value: float) -> float:
    """Make 0.1 + 0.2 a tie of 0.3. The last digits of a larger number can be cents."""
    return float(f"{value:.15g}") if type(value) is float and abs(value) < 1e12 else value


def reached_text(value: float, runner_up: float) -> str:
    """Return an extreme result as its table has it, or with all digits if it looks like the next best there."""
    text = result_text(value)
    return repr(_without_noise(value)).removesuffix(".0") if text == result_text(runner_up) else text


def distribution_text(results: Sequence[float]) -> str:
    """Return the mean, the median and the deviation, for a histogram."""
    results = sorted(results)
    mean = mean_of(results)
    median = mean_of(results[(len(results) - 1) // 2 : len(results) // 2 + 1])
    text = f"{counted(len(results), 'result')}: mean {label_text(mean)}, median {label_text(median)}"
    if len(results) == 1:
        return f"{text}."
    deviation = math.hypot(*[result - mean for result in results]) / math.sqrt(len(results) - 1)
    return f"{text}, standard deviation {number_text(deviation, 3)}."


def label_text(value: float, digits: int = 4) -> str:
    """Return a result in little room. A score just below a perfect one is not rounded up to it."""
    text = number_text(value, digits)
    if text in ("1", "100") and _without_noise(value) < int(text):
        return str(Context(digits, ROUND_FLOOR).create_decimal(value))
    return text
