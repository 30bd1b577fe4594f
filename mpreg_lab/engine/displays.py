"""Takes the place of `display` of IPython in node processes. What it shows travels in the output of the step."""

from __future__ import annotations

import sys

from mpreg_lab.workflow.steps.text import display_mark, figure_mark, whole

from .figures import painter
from .output import LIMIT, current_output, failure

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
        render = getattr(type(value), method, None)
        if not callable(render):
            continue
        try:
            form = render(value)
        except NotImplementedError:  # For IPython, it means that there is no such form.
            continue
        except Exception as error:  # noqa: BLE001 - user code. As in a notebook, it is shown and fails no line.
            cause = f"{type(error).__name__}: {failure(error).message}"
            sys.stderr.write(f"display() cannot use {type(value).__name__}.{method}, which raised {cause}\n")
            continue
        if isinstance(form, str):
            found[kind] = whole(form)
    return found
