"""The small histograms in the headings of numeric columns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

import msgspec

SHORT_NUMBER = 10
"""A number with at most so many characters is never rounded in a table or a caption."""
_BINS, _LEAST_BINS = 14, 5
_LARGEST = 1e300
"""The difference of larger numbers can overflow."""


class Spread(msgspec.Struct, frozen=True):
    """How many numbers of a column are in each equal part of the range from `least` to `most`."""

    counts: list[int]
    least: str
    most: str


def is_drawable(value: object) -> bool:
    """Return whether a value has a place on an axis. NaN and infinities have none."""
    return (type(value) is float or type(value) is int) and -_LARGEST < value < _LARGEST


def number_text(value: float, digits: int = 4) -> str:
    """Return a short form of a number. Those with up to seven places have no exponent."""
    if 10**digits <= abs(value) < 1e7:
        return f"{value:,.0f}"
    return f"{value:.{digits}g}".replace("e+0", "e").replace("e+", "e").replace("e-0", "e-")


def float_text(value: float) -> str:
    """Return a number for a table. A whole or short one is exact, and others keep six digits and two decimals."""
    if value.is_integer() and abs(value) < 1e16:
        return f"{value:.0f}"
    exact = f"{value:.15g}"  # Further digits are the noise of arithmetic, as in 0.1 + 0.2.
    if len(exact) <= SHORT_NUMBER and abs(value) < 1e13:
        return exact
    if 1e4 <= abs(value) < 1e16:
        return f"{value:.2f}"
    rounded = f"{value:.6g}"
    return exact if abs(value) < 1e4 and float(rounded).is_integer() else rounded


def spread_of(cells: Iterable[Any]) -> Spread | None:
    """Return the histogram of the finite numbers among the cells. None if there are not two different ones."""
    found = {value: count for value, count in Counter(cells).items() if is_drawable(value)}
    if len(found) < 2:
        return None
    least, most = min(found), max(found)
    bins = _bin_count(sum(found.values()), most - least, is_whole=all(type(value) is int for value in found))
    counts = [0] * bins
    for value, count in found.items():
        counts[min(bins - 1, int((value - least) / (most - least) * bins))] += count
    return Spread(counts, number_text(least, 3), number_text(most, 3))


def _bin_count(values: int, span: float, *, is_whole: bool) -> int:
    """Return a bin for each of a few whole numbers. Few other values share bins, or the bars would have no shape."""
    if is_whole and span < _BINS:
        return int(span) + 1
    return min(_BINS, max(_LEAST_BINS, values // 2))


def spread_of_array(column: Any) -> Spread | None:
    """Same as `spread_of`, for anything that NumPy can convert."""
    import numpy as np

    values = np.asarray(column)
    if values.dtype.kind not in "iuf":
        return None
    is_whole = values.dtype.kind != "f"
    values = values.astype(float, copy=False)
    values = values[np.abs(values) < _LARGEST]
    if not len(values) or (least := float(values.min())) == (most := float(values.max())):
        return None
    bins = _bin_count(len(values), most - least, is_whole=is_whole)
    places = np.minimum(((values - least) / (most - least) * bins).astype(int), bins - 1)
    return Spread(np.bincount(places, minlength=bins).tolist(), number_text(least, 3), number_text(most, 3))
