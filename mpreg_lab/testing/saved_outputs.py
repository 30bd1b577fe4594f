"""What nbval compares, so that a notebook passes however long its cells took.

Prints, displays, values and errors are compared. The view of a run is not: the data in its metadata takes its place,
which has the results and errors that it shows. See `view.reports.compared`. A sanitize file that knows the markup of
views asks for their steps too. The pytest plugin applies all this before that file.

A view lacks that data if its run was in progress, or if a release before 2.0 has saved it. The views of such a cell
are not compared, but its other outputs are.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any

from mpreg_lab.view.reports.compared import KEY, MIME_TYPE, Compared

from .plain_cells import has_cell_magic, has_own_output
from .saved_messages import Output, changed, without_late_notes, without_messages, without_python_warnings
from .updated_outputs import NOTE, with_updates

PATTERNS = {
    # For the outputs that have no data, such as the list of runs.
    r'<section class="mpreg-added">.*?</section>': "",
    r'(<img class="mpreg-timing")[^>]*>': r"\1>",
    r'(<span class="mpreg-timing")[^>]*>[^<]*</span>': r"\1></span>",
    # The text of a figure says how its cell was divided, and where its iterations have run.
    r"^(RunFigure\((?:graph|timeline|latency)), .*": r"\1)",
    # `%mpreg status` has this line only on some machines.
    r"a template process prepares the next nodes.*\n?": "",
    # The place of a warning. The release decides whether its line is a step, or runs in the notebook.
    r"<(?:cell|workflow) [0-9a-f]{8}>(?=:\d+: )": "<workflow>",
    r"(?<!\S)\S*ipykernel_\d+[\\/]\d+\.py(?=:\d+: )": "<workflow>",
    # Which node gets a step depends on which one was free.
    r"( on node (?:'|&#x27;)node-)\d+": r"\1",
    # The steps of a comparison are sorted by their times.
    r'(<div class="mpreg-comparison">.*?)<details><summary>Steps</summary>.*?</details>': r"\1",
    # Whether the message has the name of the node depends on how its end was noticed.
    r"(?<=coordinated the run has ended) \(\S+\)": "",
    # The lines that a message names depend on the division of their cell.
    r"\b(?:line \d+|lines [\d, ]+(?: are one step, which)?)(?= has (?:left a fig|a cached|changed a copy)|: in Py)": "",
}
"""Regular expressions and their replacements."""

_WIDGET = "application/vnd.jupyter.widget-view+json"
_PASSING = (
    NOTE,
    '<div class="mpreg-run-static"><section class="mpreg-added">',  # The graph of the notebook, or a load test.
)
_VIEWS = ('<div class="mpreg-run-static">', '<div class="mpreg-run-again">')
_TEXT_VIEW = re.compile(r".*\d (?:step|statement)s?: (?s:.*)\n\n +Step +Node ")
"""Only text has no markup that tells whose it is."""
_LOAD_TEST = re.compile(r"Load test(?: of .*)?: (?:[\d,]+ requests? in |nothing was measured)|Load tests compared: ")


@dataclass(frozen=True)
class CellComparison:
    """Takes the place of nbval's comparison of the outputs of a cell.

    Attributes:
        compare: The comparison of nbval.
        source: The code of the cell.
        sources: The code of the cells whose runs it may show.
        patterns: The sanitize patterns, to which nbval adds those of the user before the first cell runs.
        is_plain: Whether its code runs no work on a cluster. Its prints are then compared as they are.
    """

    compare: Callable[..., bool]
    source: str = ""
    sources: Sequence[str] = ()
    patterns: Collection[str] = ()
    is_plain: bool = False

    def __call__(self, new: Sequence[Output], saved: Sequence[Output], *args: Any, **kwargs: Any) -> bool:
        new = with_updates(new)
        if self.is_plain and not any(self._is_left_out(each) or has_own_output([each]) for each in (*new, *saved)):
            has_detached = any("--detach" in source for source in self.sources)
            new, saved = (without_late_notes(each, has_detached=has_detached) for each in (new, saved))
            return self.compare(new, saved, *args, **kwargs)
        new, saved = without_messages(new, saved, _sanitized)
        new_runs, saved_runs = _runs(new), _runs(saved)
        is_in_order, was_in_order = _is_in_order(new_runs), _is_in_order(saved_runs)
        has_saved_view = any(map(_is_view, saved))
        lacks_data = _lacks_data(new) or _lacks_data(saved)
        lacks_data |= bool(new_runs) and not saved_runs and has_cell_magic(self.source)  # It was saved without a run.
        new, saved = ([each for each in outputs if not self._is_left_out(each)] for outputs in (new, saved))
        if is_in_order and not was_in_order and has_saved_view and _count_displays(new) > _count_displays(saved):
            new = [output for output in new if output["output_type"] != "execute_result"]  # Only its view had it.
        if lacks_data or is_in_order != was_in_order:
            # A step gives a warning another place than the notebook, and repeats it less.
            return self.compare(without_python_warnings(new), without_python_warnings(saved), *args, **kwargs)
        new_views, saved_views = self._views(new_runs, saved_runs), self._views(saved_runs, new_runs)
        return self.compare([*new, *new_views], [*saved, *saved_views], *args, **kwargs)

    @property
    def _compares_steps(self) -> bool:
        return any("mpreg-timing" in pattern and pattern not in PATTERNS for pattern in self.patterns)

    def _is_left_out(self, output: Output) -> bool:
        """Whether an output is the view of a run, or only lets the user watch."""
        data = output.get("data", {})
        html: str = data.get("text/html", "")
        if html.startswith('<div class="mpreg-cluster-static">'):  # Later cells update it.
            return not self._compares_steps
        is_live_view = data.get("text/plain") == "" and data.keys() <= {"text/plain", _WIDGET}
        is_passing = html.startswith(_PASSING) or _LOAD_TEST.match(data.get("text/plain", "")) is not None
        return is_live_view or is_passing or _is_view(output) or _has_data(output)

    def _views(self, runs: Sequence[Output], others: Sequence[Output]) -> list[Output]:
        """Return the outputs that stand for the views of a cell, given those of its other execution."""
        views = []
        runs, others = ([each for each in outputs if _has_parts(each)] for outputs in (runs, others))
        for position, run in enumerate(runs):
            other = _data_of(others[position]) if position < len(others) else Compared()
            if text := self._text(_data_of(run), other):
                views.append(changed(run, data={"view of a run": text}, metadata={}))
        return views

    def _text(self, own: Compared, other: Compared) -> str:
        if other and own.get("stages") != other.get("stages"):
            # A loop is divided in another way, so only its results must be equal. Each begins with its name.
            names = {result.partition("\n")[0] for result in other.get("results", ())}
            return "\n".join(result for result in own.get("results", ()) if result.partition("\n")[0] in names)
        stage_errors, printed = own.get("stage_errors", []), own.get("printed", [])
        # The earliest error is in both runs. Which others are depends on when they have stopped.
        stage_errors = [error for error in stage_errors if error in other.get("stage_errors", ())] or stage_errors
        # The cell of a run has these prints too. Which step has a warning depends on where the steps have run.
        if "%%mpreg" in self.source or any("Warning: " in text for text in (*printed, *other.get("printed", ()))):
            printed = []
        steps = own.get("steps", []) if self._compares_steps else []
        return "\n".join([*own.get("errors", ()), *stage_errors, *own.get("results", ()), *printed, *steps])


def compare_despite_progress(
    compare: Callable[..., bool], new: Sequence[Output], saved: Sequence[Output], *args: Any, **kwargs: Any
) -> bool:
    """Compare a cell of a notebook that does not name this package, but may use it through a module.

    Such a cell shows progress if it is slower than when it was saved.
    """
    return (CellComparison(compare) if has_own_output(new) else compare)(new, saved, *args, **kwargs)


def _has_data(output: Output) -> bool:
    return KEY in output.get("metadata", {}) or MIME_TYPE in output.get("data", {})


def _data_of(run: Output) -> Compared:
    compared: Compared = run["data"][MIME_TYPE] if MIME_TYPE in run["data"] else run["metadata"][KEY]
    return compared


def _has_parts(run: Output) -> bool:
    return bool(_data_of(run).keys() - {"in_order"})


def _runs(outputs: Sequence[Output]) -> list[Output]:
    return list(filter(_has_data, outputs))


def _is_in_order(runs: Sequence[Output]) -> bool:
    return any(_data_of(run).get("in_order") for run in runs)


def _is_view(output: Output) -> bool:
    data = output.get("data", {})
    if "text/html" in data:
        return bool(data["text/html"].startswith(_VIEWS) and not data["text/html"].startswith(_PASSING))
    return _TEXT_VIEW.match(data.get("text/plain", "")) is not None


def _lacks_data(outputs: Sequence[Output]) -> bool:
    """Whether a cell has a view without data. That of a cell in order is with its widget."""
    return sum(map(_is_view, outputs)) > len(_runs(outputs))


def _count_displays(outputs: Sequence[Output]) -> int:
    return sum(output["output_type"] in ("display_data", "execute_result") for output in outputs)


def _sanitized(text: str) -> str:
    for pattern, replacement in PATTERNS.items():
        text = re.sub(pattern, replacement, text)
    return text
