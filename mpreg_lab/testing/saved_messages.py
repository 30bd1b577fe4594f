"""Removes the messages of this package from the outputs that nbval compares.

Whether a message appears depends on the clock, the cache and earlier executions. Its words depend on the release.
In a saved stream, only its words tell a note from a print. So each pattern has a phrase that is ours.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, cast

from mpreg_lab.terminal import is_advice, is_warning
from mpreg_lab.workflow.warning_places import OWN_PLACE

Output = Mapping[str, Any]

_PLACE = r"lines? \d[^\n]*?"
_SEED_WARNING = r"RuntimeWarning: .*(?:because a seed ends with its work|seeds the global generator of polars on each)"
IN_NOTEBOOK = rf"{_PLACE}, so the (?:cell runs in the notebook up to line \d|notebook runs lines? \d.* itself)"
_STOPPED = r"The cluster '.*' was stopped(?: and replaced|: no variable holds it any more)\."
_OF_ASSIGNMENT = (
    r"Not assigned: \w+(?:, \w+)*(?:,? and [\w ]+)?\. .*\b(?:[Ll]ines?|run|step)\b",
    r"The notebook keeps its old .*\. For the new value, ",
    r"line \d+ may draw random numbers, which do not follow the seed of the notebook\. ",
)
NOTES = (
    # Advice on speed.
    r"The arguments took .* before the run, one after another:",
    r"line \d+: .* ran here, in the notebook.*(?:\n    .*)*",
    r"line \d+(?: is one step, so its items| has slow calls that are no|: the loop is one step,) ",
    # How a cell was divided, and where its parts have run.
    r"`for .*` has run .* one after another, because ",
    r"line \d+: the notebook has made the calls inside the arguments",
    r"line \d+: the items .*, so they are one step",
    IN_NOTEBOOK,
    r"line \d+ has more items than a workflow can have steps, ",
    rf"{_PLACE}, so the notebook runs the cell in order, and nodes work ahead",
    r"line \d+: .* runs before the lines above it, because ",
    rf"{_PLACE}the loop runs in order, (?:because|without) ",
    # A warning about the call of a step. Its place decides how often Python shows it.
    rf"(?:{OWN_PLACE}|<workflow>:[^:\n]+): .*\n(?:\S.*\n)*?  ",
    # What depends on the cache, or on the cells that have run before.
    r"not cached: (?:the step appends to |.* changed while the step ran)",
    r"not cached: (?:it uses the date or the time|the cache cannot track |it draws from the global )",
    r"cached, with an input that is not tracked ",
    r"cached, so nothing was appended to ",
    r"The cache had only the result of the whole loop, so ",
    r"not cached: its result has [\d,.]+ MiB",
    rf"{_PLACE}: cached with no output, ",
    r".* (?:is|are) outdated: .*\. Run (?:cell \S+|that cell) again",
    *_OF_ASSIGNMENT,
    _STOPPED,
    r"Checking the cache: .* with all side effects\.",
    # About the data of a load test.
    r"The requests take the first [\d,]+ values of ",
    r"Only the first [\d,]+ values are prepared, and repeated\. ",
    r"Preparing [\d,]+ values takes about ",
    r".* ran in the notebook, before the load[,.] ",
    r"line \d+: each request (?:starts with a copy of|repeats this seed,) ",
    # Warnings that a result may differ. The result itself is compared.
    rf".*{_SEED_WARNING}",
    r"line \d+ (?:works on a copy of '|may change '\w+' in a function, which has a copy, )",
    r"The random generators of the notebook do not continue from this cell: ",
    r"'\w+' is the step further down, ",
    r".*CopyWarning: .* uses the order of the set .*\n  ",
    rf"{_PLACE} follow th(?:e|at) seed as in plain Python",
    rf"{_PLACE} [Rr]un the lines? in a plain cell",
    rf"{_PLACE} may be a view of '\w+' in Python, but is a copy here",
    r"line \d+ writes a file, even if the check in line \d+ fails\. ",
    r"Steps call the cluster's function '.*', which (?:differs|may differ) from ",
    rf"{_PLACE} The result may differ from that of plain Python",
    r"(?:line \d.*?: )?warning: the results (?:of the earlier iterations )?may differ from Python's, because ",
)
"""The beginnings of printed lines, as regular expressions."""


def _lines_with(beginnings: Iterable[str]) -> re.Pattern[str]:
    return re.compile(rf"^(?:{'|'.join(beginnings)}).*\n", re.MULTILINE)


_NOTE = _lines_with(NOTES)
_PYTHON_WARNING = re.compile(r"^\S.*:\d+: \w*Warning: .*\n(?:(?:(?:\S.*)?\n)*?  .*\n)?", re.MULTILINE)
"""Its message can have several lines. The indented line of code follows, if Python finds it."""


def without_messages(
    new: Sequence[Output], saved: Sequence[Output], reworded: Callable[[str], str]
) -> tuple[list[Output], list[Output]]:
    """Return the new and the saved outputs of a cell without advice, notes and the warnings that were saved.

    Args:
        reworded: Removes the words from a text in which the messages of releases differ.
    """
    warnings = [(output, reworded(text)) for output in new for text in _warnings([output])]
    if warnings:
        saved = [changed(each, text=reworded(each["text"])) if "text" in each else each for each in saved]
    # A cell that redirects its output prints the warnings that are otherwise highlighted.
    known = "\n".join([*map(reworded, _warnings(saved)), *(output.get("text", "") for output in saved)])
    added = [output for output, text in warnings if text not in known and not _is_note(output)]
    return [*_without(new, _warnings(saved)), *added], _without(saved, [text for _, text in warnings])


def without_python_warnings(outputs: Sequence[Output]) -> list[Output]:
    """Return the outputs without what the module `warnings` has printed."""
    return _without(outputs, (), _PYTHON_WARNING)


def without_late_notes(outputs: Sequence[Output], *, has_detached: bool) -> list[Output]:
    """Return the outputs of a plain cell without the notes that can follow any cell.

    Args:
        has_detached: Whether the notebook has a run that assigns its variables after its cell.
    """
    return _without(outputs, (), _lines_with([_STOPPED, *(_OF_ASSIGNMENT if has_detached else ())]))


def _is_note(warning: Output) -> bool:
    return not _NOTE.sub("", warning["data"]["text/plain"] + "\n")


def _warnings(outputs: Iterable[Output]) -> list[str]:
    return [output["data"]["text/plain"] for output in outputs if is_warning(output.get("data", {}))]


def _without(outputs: Iterable[Output], warnings: Sequence[str], notes: re.Pattern[str] = _NOTE) -> list[Output]:
    kept = []
    for output in outputs:
        if "text" in output:
            text = output["text"]
            for warning in warnings:
                text = text.replace(f"{warning}\n", "", 1)
            text = notes.sub("", text)
            if text:
                kept.append(changed(output, text=text))
        elif not is_advice(data := output.get("data", {})) and not is_warning(data):
            kept.append(output)
    return kept


def changed(original: Output, **fields: object) -> Output:
    """Return a copy of an output with other fields."""
    output: Any = copy.copy(original)  # nbval reads its keys as attributes.
    output.update(fields)
    return cast("Output", output)
