"""Finds the figures of a cell, and the results that only exist because its statements have become steps."""

from __future__ import annotations

from collections.abc import Iterable

from mpreg_lab.inline_figures import Formats, displayed_forms
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.values import data_uri, is_picture
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.blocks import Missing, variable
from mpreg_lab.workflow.steps.output_codec import Display, Figure, decode, has_pictures
from mpreg_lab.workflow.steps.text import MOST_FIGURES


def figures_in(outputs: Iterable[str]) -> list[str]:
    """Return the first figures and displayed images in the output of steps, as data URIs."""
    found: list[str] = []
    for shown in (part for printed in filter(has_pictures, outputs) for part in decode(printed)):
        if not isinstance(shown, Figure | Display):
            continue
        forms = shown.forms() if isinstance(shown, Display) else displayed_forms(shown.image, Formats())[0]
        if kind := next(filter(forms.get, ("image/png", "image/jpeg", "image/svg+xml")), None):
            found.append(data_uri(forms[kind], kind))
        if len(found) == MOST_FIGURES:
            break
    return found


def is_worth_showing(record: RunRecord, name: str, value: object) -> bool:
    """Return whether a view should show a result."""
    first = value[0] if type(value) is list and value else value
    if type(first).__module__ == "mpreg_lab.parallel_loops.worker.results":
        return False  # A store has the batches of a loop, but not its log.
    if value is None:
        # A line such as `print(x)` is named after its code. A notebook does not show its None either.
        return "(" not in name
    if not is_picture(value) or name not in record.steps:
        return type(value) is not Missing
    # The lines that draw have shown their figure. `fig` and `ax`, which are taken from their step, would repeat it.
    table = record.table
    row = record.steps[StepName(name)]._key
    if table.functions[row] != variable.__name__:
        return True
    sources = set(table.needs[row])
    # A variable can have passed through further lines, such as `ax.figure.savefig(...)`.
    todo = list(sources) if name.isidentifier() else []
    for each in todo:
        todo += set(table.needs[each]) - sources
        sources.update(table.needs[each])
    return not any(has_pictures(table.printed.get(each, "")) for each in sources)
