"""What nbval compares, so that a notebook passes however long its cells took, also if the last release has saved it.

Prints, displays, values and errors are compared. The view of a run is reduced to its results and errors. A sanitize
file that knows the markup of views asks for their steps too. The pytest plugin applies all this before that file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from mpreg_lab.client.runs.nbval_hints import HINTS

from .plain_cells import has_own_output
from .saved_messages import (
    IN_NOTEBOOK,
    SEED_WARNING,
    Output,
    changed,
    without_late_notes,
    without_messages,
    without_python_warnings,
)
from .saved_views import (
    ADDED,
    FIRST_LINE,
    SavedView,
    is_divided_differently,
    leave_out_stages,
    match_errors_of_stages,
    read_view,
)

PATTERNS = {
    # The text of the picture has the names and states of the steps.
    r'<img (?:class="mpreg-timing" )?(alt="Dependency graph: [^"]*") src="[^"]*">': r"<img \1>",
    rf'{ADDED}|<img class="mpreg-spread"[^>]*>': "",
    r'(<img class="mpreg-timing")[^>]*>': r"\1>",
    r'(<span class="mpreg-timing")[^>]*>[^<]*</span>': r"\1></span>",
    # `%mpreg status` has this line only on some machines.
    r"a template process prepares the next nodes.*\n?": "",
    # The place of a warning. The release decides whether its line is a step, or runs in the notebook.
    r"<(?:cell|workflow) [0-9a-f]{8}>(?=:\d+: )": "<workflow>",
    # Which node gets a step depends on which one was free.
    r"( on node (?:'|&#x27;)node-)\d+": r"\1",
    r'<span data-rounded="([^"]*)">[^<]*</span>': r"\1",
    FIRST_LINE: r"\1",
    # The steps of a comparison are sorted by their times.
    r'(<div class="mpreg-comparison">.*?)<details><summary>Steps</summary>.*?</details>': r"\1",
    # Whether the message has the name of the node depends on how its end was noticed.
    r"(?<=coordinated the run has ended) \(\S+\)": "",
    # The lines that a message names depend on the division of their cell.
    r"\b(?:line \d+|lines [\d, ]+(?: are one step, which)?)(?= has (?:left a fig|a cached|changed a copy)|: in Py)": "",
}
"""Regular expressions and their replacements."""

_WIDGET = "application/vnd.jupyter.widget-view+json"
_PASSING = re.compile(
    r'<div class="mpreg-saved-note">'  # A progress line.
    r'|<div class="mpreg-run-static"><section class="mpreg-added">'  # The graph of the notebook, or a load test.
)
_LOAD_TEST = re.compile(r"Load test(?: of .*)?: (?:[\d,]+ requests? in |nothing was measured)|Load tests compared: ")
_PARALLEL = re.compile(r"^\s*%%mpreg_parallel\b", re.MULTILINE)
_IN_ORDER = re.compile(r"\d statements?: ")
"""In the headline of a cell that the notebook has run in order."""
_IN_PROGRESS = re.compile(r"\d of [\d,]+ done")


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
        if self.is_plain and not any(map(self._is_own, (*new, *saved))):
            has_detached = any("--detach" in source for source in self.sources)
            new, saved = (without_late_notes(each, has_detached=has_detached) for each in (new, saved))
            return self.compare(new, saved, *args, **kwargs)
        new_lines, saved_lines = _lines_in_notebook(new), _lines_in_notebook(saved)
        has_lines_in_notebook = bool(new_lines or saved_lines)
        new, saved = without_messages(new, saved, _sanitized)
        is_in_order, was_in_order = (any(map(_is_in_order, each)) for each in (new, saved))
        # A step gives a warning another place than the notebook, and repeats it less.
        if new_lines != saved_lines or is_in_order != was_in_order:
            new, saved = without_python_warnings(new), without_python_warnings(saved)
        new, new_views = self._split(new)
        saved, saved_views = self._split(saved)
        if is_in_order and not was_in_order and saved_views:
            saved_views = []
            if _count_displays(new) > _count_displays(saved):  # As steps, the cell has not displayed its value.
                new = [output for output in new if output["output_type"] != "execute_result"]
        if has_lines_in_notebook and not (new_views and saved_views):
            new_views = saved_views = []  # The release decides whether any line is left for a run.
        has_raised = any(output["output_type"] == "error" for output in new)
        for (output, view), (_, earlier) in zip(new_views, saved_views, strict=False):
            self._reduce(view, earlier, _hints_of(output), has_raised=has_raised, is_divided=has_lines_in_notebook)
            _match_failed_items(view, earlier)
        # Views come last, because that of a slow run takes the place of its progress line, above other outputs.
        for outputs, views in ((new, new_views), (saved, saved_views)):
            for output, view in views:
                data = {view.mime_type: view.text(has_steps=self._compares_steps)}
                outputs.append(changed(output, data=data))
        return self.compare(new, saved, *args, **kwargs)

    @property
    def _compares_steps(self) -> bool:
        return any("mpreg-timing" in pattern and pattern not in PATTERNS for pattern in self.patterns)

    def _is_own(self, output: Output) -> bool:
        """Whether an output is a view, a message or an error of this package. A plain cell can show a run."""
        view = read_view(output.get("data", {}))
        return view is not None or has_own_output([output]) or self._is_for_watching(output, view)

    def _split(self, outputs: Sequence[Output]) -> tuple[list[Output], list[tuple[Output, SavedView]]]:
        """Return the ordinary outputs, and the views of runs. Leave out what only lets the user watch."""
        ordinary, views = [], []
        for output in outputs:
            view = read_view(output.get("data", {}))
            if self._is_for_watching(output, view):
                continue
            if view is None:
                ordinary.append(output)
            else:
                views.append((output, view))
        return ordinary, views

    def _is_for_watching(self, output: Output, view: SavedView | None) -> bool:
        data = output.get("data", {})
        html: str = data.get("text/html", "")
        is_live_view = data.get("text/plain") == "" and data.keys() <= {"text/plain", _WIDGET}
        if is_live_view or _PASSING.match(html) or _LOAD_TEST.match(data.get("text/plain", "")):
            return True
        if html.startswith('<div class="mpreg-cluster-static">'):  # Later cells update it.
            return not self._compares_steps
        if _is_in_order(output):  # Timing decides where its lines and items ran.
            return True
        if output["output_type"] != "display_data":
            return False
        if _PARALLEL.search(self.source) and (view is None or not html):
            # The view of a loop has iterations in place of steps.
            return view is not None or html.startswith('<div class="mpreg-run-static">')
        return view is not None and view.headline.startswith("joblib, ")

    def _reduce(
        self, new: SavedView, saved: SavedView, hints: Mapping[str, Any] | None, *, has_raised: bool, is_divided: bool
    ) -> None:
        """Remove from two views of a run what may differ although the cell computes the same."""
        if _IN_PROGRESS.search(new.headline):  # nbval does not see the update at the end of a detached run.
            vars(saved).update(vars(new))
            return
        if any(re.search(SEED_WARNING, text) for text in (*new.printed, *saved.printed)):
            new.printed = saved.printed = []  # Which step has this warning depends on where the steps have run.
        if hints is None:  # The run is not that of a cell.
            return
        for view in (new, saved):  # Whether a line counts as a call or as an expression depends on the variables.
            view.rows = [replace(row, function=row.function.partition("(")[0]) for row in view.rows]
        if not new.results:  # A cell that assigns shows only the value of its last line.
            saved.results = {}
        is_divided = is_divided or is_divided_differently(new, saved)
        leave_out_stages(new, saved, set(hints["lines"]), self.sources)
        match_errors_of_stages(new, saved, has_raised=has_raised, has_failed=hints.get("has_failed", False))
        # The rows say what the counts do, unless the table is cut.
        has_stages = hints["has_stages"] or new.stages or saved.stages
        new.has_counts = saved.has_counts = new.is_cut and not has_stages and not is_divided
        # The cell of a run has these prints too. Releases give warnings different places.
        has_warning = any("Warning: " in text for text in (*new.printed, *saved.printed))
        if "%%mpreg" in self.source or has_stages or is_divided or has_warning:
            new.printed = saved.printed = []
        if is_divided:
            new.rows = saved.rows = []
            if has_raised:  # A joined step stops at its first error.
                new.errors = saved.errors = set()
                new.failed_items = saved.failed_items = {}
            common = [name for name in saved.results if name in new.results]
            for view in (new, saved):
                view.results = {name: view.results[name] for name in common}


def _is_in_order(output: Output) -> bool:
    view = read_view(output.get("data", {}))
    return view is not None and _IN_ORDER.search(view.headline) is not None


def _count_displays(outputs: Sequence[Output]) -> int:
    return sum(output["output_type"] in ("display_data", "execute_result") for output in outputs)


def _sanitized(text: str) -> str:
    for pattern, replacement in PATTERNS.items():
        text = re.sub(pattern, replacement, text)
    return text


def _lines_in_notebook(outputs: Sequence[Output]) -> list[str]:
    """Return the notes that say which lines of a cell the notebook has run itself."""
    return [note for output in outputs for note in re.findall(IN_NOTEBOOK, output.get("text", ""))]


def _hints_of(output: Output) -> Mapping[str, Any] | None:
    metadata = output.get("metadata", {})
    hints: Mapping[str, Any] | None = metadata.get("text/html", metadata).get(HINTS)
    return hints


def _match_failed_items(new: SavedView, saved: SavedView) -> None:
    """Keep the failed items of the lines that both views have."""
    common = [name for name in saved.failed_items if name in new.failed_items]
    for view in (new, saved):
        view.failed_items = {name: view.failed_items[name] for name in common}
