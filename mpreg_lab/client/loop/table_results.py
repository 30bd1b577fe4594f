"""The results of an `apply` in which items have failed with `on_error`.

pandas takes the shape of its result from the first item, and NumPy also the type. So pandas gets a good result in place
of each bad one. The rows or columns that it makes of these are then removed, or filled with the value of `on_error`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any

import numpy as np
import pandas as pd
from pandas.api.types import is_list_like


class TableResults:
    """The results of the function.

    Args:
        left_out: The positions of the items that have failed with `on_error="skip"`. The values lack them.
        replaced: Those of the items whose result is the value of `on_error`.

    Attributes:
        values: One for each item, for pandas.
        gaps: The positions at which a good result stands in.
        fallback: The value of `on_error`. None also for "skip".
    """

    def __init__(self, values: list[Any], left_out: list[int], replaced: list[int]) -> None:
        self.values = values
        self.gaps = left_out
        self.fallback = values[replaced[0]] if replaced else None
        self._replaced = replaced
        stand_in = values[0] if values else None
        for position in left_out:
            values.insert(position, stand_in)

    def hide_fallbacks(self, *, is_array: bool = False) -> None:
        """Let a good result stand in for the value of `on_error`, unless that has the same form.

        Args:
            is_array: Whether the results are written into an array, whose type may not hold the value.
        """
        bad = {*self._replaced, *self.gaps}
        if not bad:
            return
        good = [value for position, value in enumerate(self.values) if position not in bad]
        if is_array or not all(_have_same_form(value, self.fallback) for value in good):
            self.gaps = sorted(bad)
            for position in bad:
                self.values[position] = good[0] if good else 0

    def mended(self, result: Any, positions: Sequence[int], axis: int = 0) -> Any:
        """Return the result of pandas without the stand-ins, which are in these rows or columns."""
        if not positions:
            return result
        if self._replaced:
            return filled(result, positions, self.fallback, axis)
        return result.take(np.delete(np.arange(result.shape[axis]), positions), axis=axis)


def filled(result: Any, positions: Sequence[int], fallback: Any, axis: int = 0) -> Any:
    """Return a Series or a table that has the value of `on_error` in these rows or columns."""
    if result.ndim == 1:
        return _filled_column(result, positions, fallback)
    result = result.copy()
    cells = _cells(fallback, result.axes[1 - axis])
    if axis == 0:
        for column, cell in enumerate(cells):
            result.isetitem(column, _filled_column(result.iloc[:, column], positions, cell))
    else:
        for column in positions:
            result.isetitem(column, pd.Series(cells, result.index))
    return result


def _have_same_form(value: Any, fallback: Any) -> bool:
    if not is_list_like(fallback):
        return not is_list_like(value)
    return type(value) is type(fallback) and (isinstance(value, dict) or len(value) == len(fallback))


def _cells(fallback: Any, labels: pd.Index[Any]) -> list[Any]:
    """Spread the value of `on_error` over a row or a column with these labels."""
    if isinstance(fallback, dict):
        if all(key in labels for key in fallback):
            return [fallback.get(label, np.nan) for label in labels]
    elif is_list_like(fallback) and len(fallback) == len(labels):
        return list(fallback)
    is_empty = fallback is None or (is_list_like(fallback) and not len(fallback))
    return [np.nan if is_empty else fallback] * len(labels)


def _filled_column(column: Any, positions: Sequence[int], value: Any) -> Any:
    if column.dtype != object and not is_list_like(value):
        with suppress(TypeError, ValueError):  # Categories and nullable numbers cannot hold each value.
            return column.mask(np.isin(np.arange(len(column)), positions), np.nan if value is None else value)
    cells = column.to_numpy(object, copy=True)
    for position in positions:
        cells[position] = deepcopy(value)
    return pd.Series(cells, column.index, dtype=object).__finalize__(column)
