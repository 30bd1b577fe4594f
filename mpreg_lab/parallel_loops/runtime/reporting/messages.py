"""What the magic says about a loop that runs in order. The page "Why is my loop not parallel?" has the same words.

A message names the user's line, the reason and, where there is one, the remedy for its `Cause`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from mpreg_lab import terminal
from mpreg_lab.parallel_loops.analysis.accesses import FIGURE, FILES, GENERATORS, OUTPUT, PROCESS
from mpreg_lab.parallel_loops.analysis.rewriting import LineNumber
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.support import remarks
from mpreg_lab.values.comparing.reached_variables import is_variable_name, shown_name

HOW_TO_DEBUG = "To debug the iteration with its variables, run %mpreg debug in another cell"
_SEED = (
    "To get different numbers that are still reproducible, add --seed 0. Or create a random generator in each iteration"
)
_REMEDIES = {
    Cause.BREAK: (
        "A parallel loop can only end early in an `if` that is directly in its body and tests the item or a counter"
    ),
    Cause.CLOSURE: "Define the function above the loop, and pass the values as arguments",
    Cause.CONTINUE: "Select the items before the loop",
    Cause.WHILE: "If the items are known, write a for loop over them",
    Cause.AWAIT: "Use asyncio.gather, or mpreg_lab.parallel_map with an async function",
    Cause.DEFINITION: "Move that line above the loop",
    Cause.NAMESPACE: "Keep the values in a dict. Replace a magic or a shell command with a function call",
    Cause.SEED: "Add --always",
    Cause.SETTING: "Pass the value as an argument",
    Cause.SHOWN: "Assign the value of that line to a variable",
    Cause.TARGET: "Use a plain name as the loop variable",
    Cause.ITEM: "Compute a new value instead, and store it in the last line of the loop",
    Cause.GLOBAL: "Pass that variable as an argument",
    Cause.ITEMS: "Make a list of the items before the loop",
    Cause.BRIEF: "Vectorize the loop with NumPy or pandas, or loop over larger parts of the data",
    Cause.CHECK: "If the iterations are independent, add --independent",
    Cause.COSTLY: (
        "Keep the data in arrays or a table. If the loop does not change the data, add --independent to skip the check"
    ),
    Cause.MEMORY: "Keep the data in arrays, which all processes share, or pass each iteration only its part",
    Cause.RESULT: "Convert the result to plain data, such as a string or a list",
    Cause.CLUSTER: "",
    Cause.DEPENDENT: "",
    Cause.LAPS: "Read the clock at the start and at the end of each iteration",
    Cause.FILES: "Give each iteration its own files",
}
_REMEDIES_FOR_STATE = {
    FIGURE: "Compute the data in one line, and draw it in another",
    FILES: "Give each iteration its own file, or write the file in the last line of the loop",
    OUTPUT: "Compute the value in one line, and show it in another",
    PROCESS: "Compare names or values instead",
    **dict.fromkeys(GENERATORS, _SEED),
}


def remedy_for(reason: Reason) -> str:
    """Return what to change. Empty: nothing helps."""
    if reason.cause is not Cause.VARIABLE:
        return _REMEDIES[reason.cause]
    if reason.variable in _REMEDIES_FOR_STATE or not reason.variable:
        return _REMEDIES_FOR_STATE.get(reason.variable, "")
    if reason.text.startswith("draws from"):
        return "Draw the numbers in a line of their own, or make a generator in each iteration"
    if reason.text.startswith("uses the order"):
        return f"Convert the set to a list before the loop, for example with sorted({reason.variable})"
    if reason.text.endswith("the nodes are outside of that"):
        return "Call the library in a line of its own, or enter the context inside the slow function"
    if "cannot be checked" in reason.text:
        return _REMEDIES[Cause.CHECK]
    if "cannot be" in reason.text:  # A new widget, file or iterator would not have the state of this one.
        return (
            f"If the loop only needs a value of {reason.variable!r}, read that value before the loop. "
            "If it needs a connection, open one in the function that uses it"
        )
    if reason.text == f"changes {reason.variable!r}":  # The check has found that, and the text does not show it.
        return "If that change does not affect the results, as when a tokenizer or a model is used, add --independent"
    return f"If the iterations are independent, do the slow work in a line that does not use {reason.variable!r}"


def say_in_order(line: int, reason: Reason, flags: Sequence[str]) -> None:
    """Say why a loop runs in order.

    Args:
        flags: Those of the cell that do not hold in the notebook.
    """
    remedy = _remedy_at(line, reason)
    if remedy == _SEED and "--seed" in flags:
        remedy = "A loop in a function follows your own seed. Create a random generator in each iteration"
    flags = [flag for flag in flags if flag != "--seed"]  # The notebook has a stream of its own.
    without = f", without {' and '.join(flags)}" if flags else ""
    text = f"line {line}: the loop runs in order{without}, because {cause_of(line, reason)}"
    # A seed or a rate that does not hold is more than a matter of speed.
    _say(text, remedy, is_advice=not flags)


def say_repeated(line: int, reason: Reason, item: str, has_begun: bool) -> None:
    """Say that a loop returns to the notebook."""
    repeated = "That iteration, and later ones that had begun, may run twice" if has_begun else ""
    rest = f"from {item} on, the loop"
    if isinstance(line, LineNumber) and line.library_call:  # Its items are internal objects of the library.
        rest = "the rest of the loop"
        repeated = "Iterations that had begun may run twice" if has_begun else ""
    _say(
        f"line {line}: {rest} runs in order, because {cause_of(line, reason)}",
        repeated,
        _remedy_at(line, reason),
    )


def say_may_differ(line: int, reason: Reason, why_not_repeated: str) -> None:
    """Warn that the results of a loop stay, although its iterations are not independent."""
    _warn(
        f"line {line}: warning: the results may differ from Python's, because {cause_of(line, reason, 'the loop')}",
        f"Nothing was repeated, because {why_not_repeated}",
        "For Python's results, run the cell without the magic",
    )


def say_earlier_may_differ(line: int, reason: Reason) -> None:
    """Warn that the iterations before a return to the notebook may have been disturbed."""
    _warn(
        f"line {line}: warning: the results of the earlier iterations may differ from Python's, "
        f"because the loop {reason.text}",
        "For Python's results, run the cell without the magic",
    )


def say_kept(line: int, reason: Reason, effect: str) -> None:
    """Warn that some later iterations keep their results, although the loop has returned to the notebook."""
    _warn(
        f"line {line}: warning: the results may differ from Python's, because {cause_of(line, reason, 'the loop')}",
        f"Later iterations that had already {effect} are not repeated",
        "For Python's results, run the cell without the magic",
    )


def say_shared_table(line: int, table: str) -> None:
    """Warn that the iterations can act on rows that others are changing."""
    sentences = (
        f"line {line}: warning: the results may differ from Python's, because the iterations read and write the table "
        f"{table!r} of a database",
        "If they use the same rows, run the cell without the magic. Otherwise, add --independent",
    )
    if ". ".join(sentences) not in (remarks.doubts or ()):  # A cell can run one loop many times.
        _warn(*sentences)


def say_copied_view(line: int, variable: str) -> None:
    """Warn that a result does not share its memory with a variable, an item, or a value that was computed ahead."""
    whole = repr(shown_name(variable)) if variable.isidentifier() or is_variable_name(variable) else "an argument"
    _warn(
        f"line {line}: warning: a result may be a view of {whole} in Python, but is a copy here",
        "If later changes need not reach it, return a copy. Otherwise, run the cell without the magic",
    )


def say(line: int, text: str) -> None:
    """Say something else about a loop."""
    _say(f"line {line}: {text}")


def warn(line: int, text: str) -> None:
    """Name another way in which a loop has differed from Python."""
    _warn(f"line {line}: {text}")


def _remedy_at(line: int, reason: Reason) -> str:
    """The user cannot edit the loop of a library, and the flags for each item do not reach it."""
    if not isinstance(line, LineNumber) or not line.library_call:
        return remedy_for(reason)
    if reason.variable in GENERATORS:
        return f"The loop is inside {line.library_call}(). Give the models a random_state"
    return f"The loop is inside {line.library_call}()"


def cause_of(line: int, reason: Reason, loop: str = "it") -> str:
    """Return a reason with its subject: another line, or else the loop that begins in this one."""
    return f"{loop if reason.line in (0, line) else f'line {reason.line}'} {reason.text}"


def _warn(*sentences: str) -> None:
    remarks.note_doubt(". ".join(sentences))
    _say(*sentences)


def _say(*sentences: str, is_advice: bool = False) -> None:
    if sys.stdout is not None:
        sys.stdout.flush()  # A kernel sends its two streams separately.
    text = ". ".join(filter(None, sentences)) + "."
    if not is_advice:
        terminal.say(text, sys.stderr)
    elif remarks.may_advise():
        terminal.advise(text)
