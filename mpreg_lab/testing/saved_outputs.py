"""What nbval does not compare, so that a notebook passes whichever release has saved it.

The pytest plugin applies this to saved and new outputs alike, before the patterns of the user's sanitize file.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, cast

from mpreg_lab.client.runs.nbval_hints import HINTS
from mpreg_lab.terminal import is_advice, is_warning

from .saved_views import ADDED, SavedView, leave_out_stages, read_view

Output = Mapping[str, Any]

PATTERNS = {
    # The text of the picture has the names and states of the steps.
    r'<img (?:class="mpreg-timing" )?(alt="Dependency graph: [^"]*") src="[^"]*">': r"<img \1>",
    rf'{ADDED}|<img class="mpreg-spread"[^>]*>': "",
    # `%mpreg status` has this line only on some machines.
    r"a template process prepares the next nodes.*\n?": "",
    # Commands that the help of earlier releases lacks.
    r"  graph +Draw the workflow cells.*\n": "",
    r'<span data-rounded="([^"]*)">[^<]*</span>': r"\1",
    # Messages whose words have changed.
    r"(belongs to a workflow cell, and is not a variable\.) To use it, .*": r"\1",
    r"(characters\. To see all output): .*": r"\1",
    "(cached with no output), (?:as by earlier releases|so any prints and figures are missing here)": r"\1",
}
"""Regular expressions and their replacements."""

_ADVICE = re.compile(
    r"^The arguments took .* before the run, one after another:\n"
    r"|^line \d+: .* ran here, in the notebook.*\n(?:    .*\n)*"
    r"|^line \d+(?: is one step, so its items| has slow calls that are no|: the loop is one step,) .*\n",
    re.MULTILINE,
)
"""Advice on speed. Earlier releases gave several pieces in one cell."""
_OUTDATED = re.compile(r"^.* (?:is|are) outdated: .*\. Run (?:cell \S+|that cell) again.*\n", re.MULTILINE)
"""The warning about a cell that has run again. Under nbval, each cell runs once."""
_OF_STAGES = re.compile(
    r"^(?:`for .*` has run .* one after another, because "
    r"|line \d+: the notebook has made the calls inside the arguments"
    r"|line \d+: the items .*, so they are one step"
    r"|not cached: its result has [\d,.]+ MiB).*\n",
    re.MULTILINE,
)
"""What it says about stages that were of no use, and what 1.0.0 said in their place."""


def without_advice(compare: Callable[..., bool]) -> Callable[..., bool]:
    """Return a comparison of the outputs of a cell that ignores advice. A pattern cannot remove a whole output."""

    def kept(outputs: Iterable[Output]) -> list[Output]:
        others = [output for output in outputs if not is_advice(output.get("data", {}))]
        for pattern in (_OF_STAGES, _ADVICE, _OUTDATED):
            others = [_without_text(output, pattern) for output in others]
        return [output for output in others if output.get("text") != ""]

    def compare_others(new: Sequence[Output], saved: Sequence[Output], *args: Any, **kwargs: Any) -> bool:
        new, saved = _without_same_warnings(new, saved)
        saved, new = _without_same_warnings(saved, new)  # The kernel cannot always tell that it is under nbval.
        if not any(map(_is_view_of_joblib, new)):
            saved = _without_views_of_joblib(saved)
        new, saved = kept(new), kept(saved)
        return compare(_with_saved_progress(new, saved), saved, *args, **kwargs)

    return compare_others


def _is_view_of_joblib(output: Output) -> bool:
    html: str = output.get("data", {}).get("text/html", "")
    is_displayed = output["output_type"] == "display_data"
    return is_displayed and html.startswith('<div class="mpreg-run-static"><div><b>joblib, ')


def _without_views_of_joblib(outputs: Sequence[Output]) -> list[Output]:
    """Remove the views that a cell has if its tasks of joblib were slow, each with its live widget above it."""
    kept: list[Output] = []
    for output in outputs:
        if not _is_view_of_joblib(output):
            kept.append(output)
        elif widgets := [at for at, each in enumerate(kept) if each.get("data", {}).get("text/plain") == ""]:
            del kept[widgets[-1]]
    return kept


def _with_saved_progress(new: Sequence[Output], saved: Sequence[Output]) -> list[Output]:
    """Return the new outputs with a final progress line as earlier releases have saved it.

    These left out its carriage return and its padding, so it followed the lines that it overwrites.
    """
    texts = {output.get("name"): output["text"] for output in saved if "text" in output}
    outputs = []
    for output in new:
        ended, newline, last = output.get("text", "").rpartition("\n")
        earlier = texts.get(output.get("name"), "").rpartition("\n")[2]
        shown = last.rstrip("\r ").rpartition("\r")[2]
        same: Any = copy.copy(output)
        if shown and (earlier == shown or ("\r" in last and earlier.endswith(shown))):
            same["text"] = ended + newline + earlier
        outputs.append(same)
    return outputs


def _without_same_warnings(first: Sequence[Output], second: Sequence[Output]) -> tuple[list[Output], list[Output]]:
    """Remove the warnings that the second side has as outputs of their own, and that the first one has printed."""
    printed, others = list(first), []
    for output in second:
        if is_warning(data := output.get("data", {})):
            text = f"{data['text/plain']}\n"
            same = re.compile(re.escape(text))
            before, printed = printed, [_without_text(each, same, count=1) for each in printed]
            if printed != before or _OUTDATED.match(text):
                continue
        others.append(output)
    return printed, others


def _without_text(original: Output, pattern: re.Pattern[str], count: int = 0) -> Output:
    if original.get("name") != "stdout":
        return original
    output: Any = copy.copy(original)  # nbval reads its keys as attributes.
    output["text"] = pattern.sub("", output["text"], count)
    return cast("Output", output)


def without_stages(compare: Callable[..., bool], sources: Sequence[str]) -> Callable[..., bool]:
    """Return a comparison that tries again without the stages of runs, if the outputs of a cell differ.

    Args:
        sources: The code of cells, among which are those of these runs.
    """

    def compare_lines(new: Sequence[Output], saved: Sequence[Output], *args: Any, **kwargs: Any) -> bool:
        if compare(new, saved, *args, **kwargs):
            return True
        reduced = _reduced(new, saved, sources)
        return reduced is not None and compare(*reduced, *args, **kwargs)

    return compare_lines


def _reduced(
    new: Sequence[Output], saved: Sequence[Output], sources: Sequence[str]
) -> tuple[list[Output], list[Output]] | None:
    """Return both sides without what differs between the releases. None: they have no such views."""
    has_raised = any(output["output_type"] == "error" for output in new)
    new_views: dict[int, SavedView] = {}
    saved_views: dict[int, SavedView] = {}
    for (new_at, view), (saved_at, earlier) in zip(_views(new), _views(saved), strict=False):
        metadata = new[new_at].get("metadata", {})
        hints = metadata.get("text/html", metadata).get(HINTS)
        if hints is None:
            continue
        leave_out_stages(view, earlier, set(hints["lines"]), sources, has_raised=has_raised)
        has_stages = hints["has_stages"] or view.stages or earlier.stages
        # A loop over a result makes its run grow, even if it then stays whole.
        has_stages = has_stages or _grows(new[new_at]) != _grows(saved[saved_at])
        # 1.0.0 did not show the results that a cell only assigns if one of its lines waits for another.
        has_more_results = hints["shows_results_after_wait"] and view.results.keys() > earlier.results.keys()
        if has_more_results:
            view.results = {name: view.results[name] for name in earlier.results}
        if has_stages or has_more_results:
            new_views[new_at], saved_views[saved_at] = view, earlier
    return (_with_views(new, new_views), _with_views(saved, saved_views)) if new_views else None


def _views(outputs: Sequence[Output]) -> list[tuple[int, SavedView]]:
    """Return the views of runs, with their positions."""
    found = (read_view(output.get("data", {})) for output in outputs)
    return [(position, view) for position, view in enumerate(found) if view is not None]


def _grows(output: Output) -> bool:
    return str(output["data"].get("text/plain")).startswith("GrowingRun(")


def _with_views(outputs: Sequence[Output], views: Mapping[int, SavedView]) -> list[Output]:
    kept = []
    for position, original in enumerate(outputs):
        output: Any = copy.copy(original)  # nbval reads its keys as attributes.
        if position in views:
            output["data"] = {views[position].mime_type: views[position].text()}
        kept.append(output)
    return kept
