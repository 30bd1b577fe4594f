"""matplotlib. An unpickled figure would register itself in pyplot."""

from __future__ import annotations

import copyreg
import io
from typing import Any

from mpreg_lab.values.class_rules import Rules


def rules_for(kind: type) -> Rules | None:
    """Return the rules for figures."""
    is_figure = any((base.__module__, base.__name__) == ("matplotlib.figure", "Figure") for base in kind.__mro__)
    return Rules(reduce=_reduce_figure) if is_figure else None


def _reduce_figure(figure: Any) -> Any:
    """Omit the registration in pyplot. Otherwise, a notebook would display the figure again at the end of the cell."""
    state: dict[str, Any] = figure.__getstate__()
    for name in ("_restore_to_pylab", "_repr_png_"):
        state.pop(name, None)
    new = copyreg.__newobj__  # type: ignore[attr-defined]  # typeshed does not have it
    return new, (type(figure),), state, None, None, restore_figure


def restore_figure(figure: Any, state: dict[str, Any]) -> None:
    """Restore the state of a figure."""
    figure.__setstate__(state)
    # IPython only displays figures automatically after pyplot has created one in the same process.
    figure._repr_png_ = _Png(figure)


class _Png:
    """Draws a figure. It is pickled as None, because files with the figure may be read without this package."""

    def __init__(self, figure: Any) -> None:
        self._figure = figure

    def __call__(self) -> bytes:
        file = io.BytesIO()
        self._figure.savefig(file, format="png", bbox_inches="tight")
        return file.getvalue()

    def __reduce__(self) -> Any:
        return type(None), ()
