"""The parts of a run's view that nbval compares, as data for the metadata of its output.

A notebook is saved with that metadata, so it must have nothing that the view does not show. It has no times, nodes or
tracebacks, which differ between executions, and no layout, which differs between releases. `testing.saved_outputs`
reads it. An output without the key, such as that of a run in progress, is not compared.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import TypedDict

from mpreg_lab.view.formats.style import clip, line, text_table
from mpreg_lab.view.formats.values import encodable, is_picture
from mpreg_lab.view.summaries.failures import MOST_NAMED, FailureGroup, failure_groups, name_of
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.view.summaries.joined_names import main_lines
from mpreg_lab.view.summaries.tables import labelled_results
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord, StepStatus, consequential
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.text import plain

from .html import MOST_CHARACTERS, MOST_RESULTS, MOST_STEPS, previews_of
from .text import MOST_LINES

KEY = "mpreg_lab"
MIME_TYPE = "application/vnd.mpreg-lab.compared+json"
"""The view of a slow run replaces a note, whose metadata must not change. So its data has the same under this type."""
_WIDTH = 78
"""The characters that a text view has for a line of a result, of a print or of an error."""


class Compared(TypedDict, total=False):
    """The value of `KEY`. Each result, error, print and step is one text. Empty parts are missing.

    Attributes:
        in_order: Whether the notebook has run the cell in order. Timing decides the rest of such a view.
        stage_errors: The first error of each stage in a run that has failed. Timing decides whether further stages
            fail before the run has stopped.
        stages: The number of stages. It decides which steps there are, and so which of them print or fail.
        steps: Their names and states, without the stages, and the faults.
    """

    in_order: bool
    results: list[str]
    errors: list[str]
    stage_errors: list[str]
    printed: list[str]
    stages: int
    steps: list[str]


Metadata = dict[str, Compared]
IN_ORDER: Metadata = {KEY: {"in_order": True}}


def metadata_of_run(record: RunRecord, results: Mapping[str, object], text: str | None = None) -> Metadata:
    """Return the metadata for the view of a run that has ended.

    Args:
        text: The view, if it is text. That cuts off more than HTML.
    """
    is_text = text is not None

    def shown(*parts: str) -> str:
        if text is None:
            return "\n".join(parts)
        lines = (clip(each, _WIDTH) for part in parts for each in part.splitlines())
        return "\n".join(each for each in lines if each in text)

    compared = Compared(results=[], errors=[], stage_errors=[], printed=[], stages=_count_stages(record))
    for name, value in islice(labelled_results(record, results).items(), MOST_RESULTS):
        compared["results"].append(shown(*_result(name, value, is_text=is_text)))
    failed_stages = set()
    for group in failure_groups(record)[:MOST_RESULTS]:
        row = group.steps[0]
        if record.status is RunStatus.DONE or not _is_stage(record, row):
            compared["errors"].append(shown(*_error(record, row, text), *_others(record, group)))
        elif record.table.functions[row] not in failed_stages:
            failed_stages.add(record.table.functions[row])
            compared["stage_errors"].append(shown(*_error(record, row, text)))
    for row in sorted(row for row, printed in record.table.printed.copy().items() if plain(printed))[:MOST_RESULTS]:
        printed = plain(record.table.printed[row])
        lines = printed.splitlines()[-MOST_LINES:] if is_text else [clip(printed, MOST_CHARACTERS).rstrip()]
        compared["printed"].append(shown(line(record.title(record.table.names[row])), *lines))
    if not isinstance(record, IterationsRecord):  # Timing decides which iterations of a loop are steps.
        compared["steps"] = _counts(record) + ([] if is_text else _steps(record, record.table.status) + _faults(record))
    return _without_empty_parts(compared)


def metadata_of_plan(record: RunRecord, states: Sequence[str] | None = None) -> Metadata:
    """Return the metadata for the view of a dry run, given what the cache says about each step."""
    compared = Compared(stages=_count_stages(record), steps=_steps(record, states or record.table.status))
    return _without_empty_parts(compared)


def _without_empty_parts(compared: Compared) -> Metadata:
    return {KEY: encodable({name: part for name, part in compared.items() if part})}


def _result(name: str, value: object, *, is_text: bool) -> list[str]:
    title = line(name, 40)
    if is_picture(value):
        return [title]
    exact, rounded = previews_of(name, value)
    about = ", ".join(filter(None, (rounded.type_name, rounded.note)))
    if rounded.kind == "text":
        lines = rounded.text.rstrip().expandtabs(4).splitlines()
        return [title, about, *(lines[:MOST_LINES] if is_text else lines)]
    if is_text:
        return [title, about, *text_table([rounded.columns, *rounded.rows], rounded.numeric, _WIDTH)]
    # The last digits vary between machines. More rounded numbers may fit into a preview than the view shows.
    rows = (map(_cell, *pair) for pair in zip(exact.rows, rounded.rows, strict=False))
    return [title, about, *(" | ".join(row) for row in (exact.columns, *rows))]


def _cell(exact: str, rounded: str) -> str:
    return rounded if any(map(str.isdigit, exact)) else exact  # Only the exact form of a secret may be masked.


def _error(record: RunRecord, row: int, text: str | None) -> list[str]:
    failure = record.table.failure[row]
    message = clip(Mask().message(plain(failure.message)), MOST_CHARACTERS)
    first, *rest = f"{line(failure.type_name)}: {message}".splitlines()
    if text is not None:  # Its traceback may have a module before the type, which leaves less room for the message.
        first = next((first[:end] for end in range(_WIDTH, 0, -1) if first[:end] in text), "")
    return [line(record.title(record.table.names[row])), first, *rest]


def _others(record: RunRecord, group: FailureGroup) -> list[str]:
    table, (_, *others) = record.table, group.steps
    found = [f"{len(others):,} more"] if others else []
    for row in others[:MOST_NAMED]:
        found += [line(name_of(record, table.names[row]), 60), line(Mask().message(table.failure[row].message), 160)]
    return found


def _is_stage(record: RunRecord, row: int) -> bool:
    found = None if record.cell is None else record.cell.of(record.table.names[row])
    return found is not None and (found.is_stage or found.is_temporary)


def _count_stages(record: RunRecord) -> int:
    return 0 if record.cell is None else sum(each.is_stage or each.is_temporary for each in record.cell.lines.values())


def _counts(record: RunRecord) -> list[str]:
    if _count_stages(record):
        return []
    return [f"{count:,} {status}" for status in StepStatus if (count := record.count(status))]


def _steps(record: RunRecord, states: Sequence[str]) -> list[str]:
    titles, has_stages = main_lines(record), _count_stages(record) > 0
    found = []
    for row in range(min(len(record.table), MOST_STEPS)):
        if _is_stage(record, row):
            continue
        step = StepRecord(record.table, row)
        parts = [line(titles.get(step.name) or record.title(step.name), 200), str(states[row])]
        if record.cell is None:  # The function of a line is its code.
            parts.append(line(step.plan.function))
        parts += [line(", ".join(step.plan.resources)), str(step.attempts or "")]
        # If a stage needs the notebook, the cell goes on in a second run, which reuses the lines that have ended.
        if has_stages and step.status in (StepStatus.DONE, StepStatus.REUSED):
            parts = parts[:1]
        found.append(" | ".join(filter(None, parts)))
    return sorted(found)


def _faults(record: RunRecord) -> list[str]:
    return [line(fault.text) for fault in consequential(record.faults)[:MOST_STEPS]]
