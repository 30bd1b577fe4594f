"""matplotlib. An unpickled figure would register itself in pyplot."""

from __future__ import annotations

import copyreg
import io
import json
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules


def rules_for(kind: type) -> Rules | None:
    """Return the rules for figures, colormaps, and the registries of callbacks, which count their pickles."""
    if (kind.__module__, kind.__name__) == ("matplotlib.cbook", "CallbackRegistry"):
        return Rules(lasting=lambda _: ())
    if any((base.__module__, base.__name__) == ("matplotlib.colors", "Colormap") for base in kind.__mro__):
        return Rules(lasting=_without_table)
    is_figure = any((base.__module__, base.__name__) == ("matplotlib.figure", "Figure") for base in kind.__mro__)
    return Rules(reduce=_reduce_figure) if is_figure else None


def _without_table(colormap: Any) -> tuple[Any, ...]:
    """Return the attributes of a colormap without the table of colors, which its first use computes."""
    return ({name: value for name, value in vars(colormap).copy().items() if name not in ("_isinit", "_lut")},)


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

    def __call__(self) -> bytes | None:
        if _has_only_other_formats():
            return None
        file = io.BytesIO()
        self._figure.savefig(file, format="png", bbox_inches="tight")
        return file.getvalue()

    def __reduce__(self) -> Any:
        return type(None), ()


def _has_only_other_formats() -> bool:
    """Whether IPython draws figures itself, and not as PNG, as after `set_matplotlib_formats("svg")`."""
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    shell = None if get_shell is None else get_shell()
    if shell is None:
        return False
    figure_class = sys.modules["matplotlib.figure"].Figure
    formatters = shell.display_formatter.formatters
    kinds = {kind for kind, formatter in formatters.items() if figure_class in formatter.type_printers}
    return bool(kinds) and "image/png" not in kinds


def open_figures() -> list[object]:
    """Return a summary of the figures that pyplot has open, which changes when something is added or labelled."""
    managers = sys.modules["matplotlib._pylab_helpers"].Gcf.get_all_fig_managers()
    figures = sorted((manager.canvas.figure for manager in managers), key=id)
    return [(id(figure), len(figure.get_children()), *map(_summary, figure.axes)) for figure in figures]


def _summary(axes: Any) -> object:
    return len(axes.get_children()), axes.get_title(), axes.get_xlabel(), axes.get_ylabel()


# --- parameters -----------------------------------------------------------------------------------------------------

_OF_THE_FRONTEND = ("backend", "backend_fallback", "interactive")
_COLORS = "<colors>"
_COLORMAP = "<colormap>"
"""Like parameters, the meaning of colors such as "r", and the default colormap. The themes of seaborn set both."""


def parameters() -> dict[str, Any]:
    """Return a copy of `rcParams`. Its own methods would choose a backend."""
    matplotlib = sys.modules["matplotlib"]
    found: dict[str, Any] = dict(dict.items(matplotlib.rcParams))
    named = matplotlib.colors.get_named_colors_mapping()
    found[_COLORS] = {
        code: named[code] for code, color in matplotlib.colors.BASE_COLORS.items() if named[code] is not color
    }
    return found


def style() -> dict[str, Any]:
    """Return `parameters` without those that pyplot sets when it draws for the first time."""
    found = parameters()
    for name in _OF_THE_FRONTEND:
        found.pop(name, None)
    return found


def changed_parameters(found: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of `parameters` that differ from their defaults, as JSON represents them."""
    changed, defaults = {}, sys.modules["matplotlib"].rcParamsDefault
    for name, value in found.items():
        with suppress(TypeError, ValueError):  # It is an object, such as a path effect.
            if name not in _OF_THE_FRONTEND and value != dict.get(defaults, name):
                changed[name] = json.loads(json.dumps(repr(value) if name == "axes.prop_cycle" else value))
    colormaps = getattr(sys.modules["matplotlib"], "colormaps", {})
    if changed.get("image.cmap") in colormaps:
        colormap = colormaps[changed["image.cmap"]]
        changed[_COLORMAP] = colormap(range(colormap.N)).tolist()
    return changed


def use_parameters(matplotlib: Any, wanted: Mapping[str, Any], before: Iterable[str]) -> None:
    """Apply the result of `changed_parameters`, and reset the other parameters that were set before."""
    named = matplotlib.colors.get_named_colors_mapping()
    for code, color in (matplotlib.colors.BASE_COLORS | wanted.get(_COLORS, {})).items():
        named[code] = tuple(color) if isinstance(color, list) else color
    if _COLORMAP in wanted and wanted["image.cmap"] not in matplotlib.colormaps:
        # It is not registered, because its library may be imported later, and register it too.
        wanted = {**wanted, "image.cmap": matplotlib.colors.ListedColormap(wanted[_COLORMAP], wanted["image.cmap"])}
    for name in {*before, *wanted} - {_COLORS, _COLORMAP}:
        with suppress(KeyError, ValueError):  # A library that is not imported here has defined it.
            matplotlib.rcParams[name] = wanted[name] if name in wanted else matplotlib.rcParamsDefault[name]
