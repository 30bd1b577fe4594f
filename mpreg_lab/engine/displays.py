"""Takes the place of `display` of IPython in node processes. What it shows travels in the output of the step."""

from __future__ import annotations

import sys
from contextlib import suppress

from mpreg_lab.workflow.steps.text import display_mark, figure_mark, whole

from .figures import painter
from .output import LIMIT, current_output

_METHODS = {
    "text/html": "_repr_html_",
    "text/markdown": "_repr_markdown_",
    "text/latex": "_repr_latex_",
    "image/svg+xml": "_repr_svg_",
}


def display(*values: object, **_: object) -> None:
    """Add values to the output of the step. Like figures, only the first ones of a run are more than text."""
    printed = current_output()
    for value in values:
        text = f"{value!r}\n"
        forms = _forms(value) if len(text) <= LIMIT else {}
        if printed is not None and forms and printed.figures.may_display():
            printed.figures.shown.append(display_mark(forms, whole(text), painter.display_key))
            printed.write(figure_mark(""))
        else:
            sys.stdout.write(text)


def _forms(value: object) -> dict[str, str]:
    """Return the rich forms of a value. The formatter of IPython is slow to import, and a node may lack it."""
    found = {}
    for kind, method in _METHODS.items():
        with suppress(Exception):  # Most values have no such method. As in a notebook, a broken one fails no line.
            if isinstance(form := getattr(type(value), method)(value), str):
                found[kind] = whole(form)
    return found
