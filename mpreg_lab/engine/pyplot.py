"""The matplotlib backend of node processes, which cannot display figures."""

from __future__ import annotations

from matplotlib.backends.backend_agg import FigureCanvasAgg as FigureCanvas

from .output import show_figures

__all__ = ["FigureCanvas", "show"]


def show(**_: object) -> None:
    """Add the figures to the output of the step, and close them as a notebook does."""
    show_figures()
