"""What the magic says about a loop that runs in order. The page "Why is my loop not parallel?" has the same words.

A message names the user's line and the reason. It only has a remedy that is known to remove that reason.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence

from mpreg_lab import terminal
from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.analysis.accesses import FIGURE, FILES, GENERATORS
from mpreg_lab.parallel_loops.analysis.rewriting import LineNumber
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.planning import history
from mpreg_lab.parallel_loops.worker.results import OF_RESULT
from mpreg_lab.support import remarks
from mpreg_lab.values.comparing.reached_variables import is_variable_name, shown_name

HOW_TO_DEBUG = "To debug the iteration with its variables, run %mpreg debug in another cell"
_APPLIED = re.compile(r"'applied_function[^']*'")
"""Our variable for the function of an `apply`, or a part of it."""
_OWN_GENERATOR = "Create a random generator in each iteration"
_REMEDIES = {
    Cause.SEED: "Add --always",
    Cause.ITEM: "Compute a new value instead, and store it in the last line of the loop",
    Cause.CHECK: "If the iterations are independent, add --independent",
    Cause.COSTLY: "If the loop does not change it, load it in a function with @mpreg_lab.per_node",
    Cause.ONLY_EXECUTION: "Add --processes",
    Cause.RESULT: "Convert the result to plain data, such as a string or a list",
    Cause.FILES: "Give each iteration its own files",
}
_REMEDIES_FOR_STATE = {
    FIGURE: "Compute the data in one line, and draw it in another",
    FILES: _REMEDIES[Cause.FILES],
}


def remedy_for(reason: Reason, flags: Sequence[str] = ()) -> str:
    """Return one sentence that says what to change in a cell with these flags. Empty: nothing is known to help."""
    remedies = _remedies(reason)
    return next((remedy for remedy in remedies if not any(flag in remedy for flag in flags)), "")


def _remedies(reason: Reason) -> list[str]:
    if reason.cause is not Cause.VARIABLE:
        return [_REMEDIES.get(reason.cause, "")]
    if reason.variable in GENERATORS:
        return ["To get other numbers that are also reproducible, add --seed 0", _OWN_GENERATOR]
    if reason.variable in _REMEDIES_FOR_STATE or not reason.variable:
        return [_REMEDIES_FOR_STATE.get(reason.variable, "")]
    if reason.text.startswith("draws from"):
        return [_OWN_GENERATOR]
    if reason.text.startswith("uses the order"):
        return [f"If any order will do, write sorted({reason.variable}) where the order is used"]
    if "cannot be checked" in reason.text:
        return [_REMEDIES[Cause.CHECK]]
    if _is_unsendable(reason):  # A new widget, file or iterator would not have the state of this one.
        return [f"Read the values of {reason.variable!r} before the loop, or open a connection where it is used"]
    if reason.text == f"changes {reason.variable!r}":  # The check has found that, and the text does not show it.
        return ["If that change does not affect the results, as when a tokenizer or a model is used, add --independent"]
    return []


def _is_unsendable(reason: Reason) -> bool:
    """Whether a loop uses an object such as a slider. The reason alone does not suggest that its value would do."""
    return reason.cause is Cause.VARIABLE and "cannot be" in reason.text and "cannot be checked" not in reason.text


def say_in_order(line: int, reason: Reason, options: CellOptions, *, is_long: bool) -> None:
    """Say why a loop runs in order.

    Args:
        is_long: Whether it may take long enough to be worth a remedy.
    """
    # The notebook has a stream of its own, and keeps its slow calls.
    flags = [flag for flag in options.for_each_item if flag not in ("--seed", "--cache")]
    without = f", without {' and '.join(flags)}" if flags else ""
    text = f"line {line}: the loop runs in order{without}, because {cause_of(line, reason)}"
    if flags:  # A rate that does not hold is more than a matter of speed.
        _say(text, _place_of(line), _if_first(_remedy_at(line, reason, options)))
    elif is_long or _is_unsendable(reason):
        _say(text, _place_of(line), _remedy_at(line, reason, options), is_advice=True)
    else:
        _say(text, is_advice=True)


def say_repeated(line: int, reason: Reason, options: CellOptions, item: str, *, has_begun: bool, is_long: bool) -> None:
    """Say that a loop returns to the notebook. For `is_long`, see `say_in_order`."""
    repeated = "That iteration, and later ones that had begun, may run twice" if has_begun else ""
    rest = f"from {item} on, the loop"
    if isinstance(line, LineNumber) and line.library_call:  # Its items are internal objects of the library.
        rest = "the rest of the loop"
        repeated = "Iterations that had begun may run twice" if has_begun else ""
    _say(
        f"line {line}: {rest} runs in order, because {cause_of(line, reason)}",
        repeated,
        _place_of(line),
        _if_first(_remedy_at(line, reason, options)) if is_long or _is_unsendable(reason) else "",
    )


def not_repeated(line: int, reason: Reason, why: str, options: CellOptions) -> RunError:
    """Return the error of a loop whose results would not be Python's, and cannot be computed again."""
    remedy, is_job = _remedy_at(line, reason, options), history.is_only_execution
    sentences = (
        f"line {line}: the loop was stopped, because {cause_of(line, reason)}",
        f"Nothing was repeated, because {why}",
        "Run the job on threads, and the loop runs in order"
        if is_job
        else "Run the cell again, and the loop runs in order",
        f"To keep it parallel: {remedy[0].lower()}{remedy[1:]}" if remedy and not is_job else "",
    )
    return RunError(". ".join(filter(None, sentences)))


def copied_view(variable: str) -> Reason:
    """Return the reason for a result that would not share its memory with a variable, an item or an argument."""
    whole = repr(shown_name(variable)) if variable.isidentifier() or is_variable_name(variable) else "an argument"
    if variable == OF_RESULT:
        whole = variable
    return Reason(0, f"has a result that is a view of {whole}, and a node can only return a copy", Cause.RESULT)


def say(line: int, text: str) -> None:
    """Say something else about a loop."""
    _say(f"line {line}: {text}")


def _remedy_at(line: int, reason: Reason, options: CellOptions) -> str:
    """The user cannot edit the loop of a library, and the flags for each item do not reach it."""
    if not isinstance(line, LineNumber) or not line.library_call:
        return remedy_for(reason, options.flags)
    return "If the models draw the numbers, give each a random_state" if reason.variable == "<numpy.random>" else ""


def _place_of(line: int) -> str:
    return f"The loop is inside {line.library_call}()" if isinstance(line, LineNumber) and line.library_call else ""


def _if_first(remedy: str) -> str:
    return remedy if remedy and remarks.may_advise() else ""


def cause_of(line: int, reason: Reason, loop: str = "it") -> str:
    """Return a reason with its subject: another line, or else the loop that begins in this one."""
    subject = loop if reason.line in (0, line) else f"line {reason.line}"
    return f"{subject} {_APPLIED.sub('the applied function', reason.text)}"


def _say(*sentences: str, is_advice: bool = False) -> None:
    if sys.stdout is not None:
        sys.stdout.flush()  # A kernel sends its two streams separately.
    text = ". ".join(filter(None, sentences)) + "."
    if not is_advice:
        terminal.say(text, sys.stderr)
    elif remarks.may_advise():
        terminal.advise(text)
