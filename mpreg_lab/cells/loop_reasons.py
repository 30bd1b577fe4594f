"""Why a loop of a workflow cell is one step. tests/cells/workflows/test_verdicts.py has examples of the causes."""

from __future__ import annotations

from enum import Enum

from mpreg_lab.workflow.cell_lines import PROBABLY_BRIEF


class Cause(Enum):
    """A rule that keeps a loop whole, with the words that follow "one step, because"."""

    # A loop that only appends is no fan-out.
    NO_ITEMS = "it has no work for each item, or items that cannot be steps"
    ITEMS_CHANGE = "its items may change {!r}"
    ITEMS_DEPEND = "its items depend on other lines"
    REPEATS_CALL = "it would call {} again for its last item"
    LAST_ITEM = (
        "it must also assign its last item. If each item stays valid after the next, run it in parallel: "
        "write `all_items = list({})`, and loop over that"
    )

    # The form of the loop.
    WHILE = "it is a `while` loop"
    INSIDE = "its loop is inside `{}`"
    JUMPS = "it has `{}`"
    NAMED_EXPRESSION = "it assigns a variable with :="
    ASSIGNS_TWICE = "it assigns {!r} twice"
    CALL_MAKES_ITEMS = "a call makes its items. Put them into a list first"
    CONDITION = "a condition decides which calls it makes"
    SEVERAL_LEVELS = "its calls are in several loops or branches"
    NESTED_CALLS = "its calls are inside another statement"
    NO_KNOWN_WORK = PROBABLY_BRIEF

    # An iteration may depend on those before it.
    CARRIED = "{!r} depends on earlier lines or iterations"
    ITERATIONS_CHANGE = "its iterations may change {!r}"
    CHANGES = "it may change {!r}"
    CHANGES_SHARED = "its calls may change an object that they share"
    CHANGES_ALIAS = "it changes an object that has several names"
    CHANGES_MODULE = "it changes {}"
    CHANGES_SETTING = "it changes a setting"
    FUNCTION_READS = "a function reads {!r}. Pass it as an argument"
    READS_EARLY = "a function reads {!r}"
    FUNCTION_ASSIGNS = "a function assigns {!r}"
    ASSIGNS_TO_CLASS = "a function assigns {!r} of a class"
    SEEDED = "it uses a global random generator with a seed"

    # The order or the time of its calls may show.
    WRITES_FILES = "it writes files"
    LOGS_TO_FILE = "its functions log to a file, whose lines keep their order"
    USES_PLACE = "it uses {}"
    UNKNOWN_LIBRARY = "it uses {}, which may have side effects"
    UNKNOWN_METHOD = "{}() may have side effects"
    UNKNOWN_SOURCE = "the source code of {} is unknown"
    CHANGES_ARGUMENT = "a line changes a value in its arguments"
    MANY_FUNCTIONS = "it calls more functions than can be examined"
    WITHOUT_OPTIONS = "{} in a line without options"
    WRITES_BELOW_CHECK = "it must not write if the check in line {} fails. Move that check into a function"
    PLOTS = "it draws a figure"
    OVERWRITES = "it overwrites what it has printed"
    CLOCK = "it reads the clock"
    PAUSES = "it pauses between its calls"

    # A copy would not do.
    COMPARES = "it compares objects with `is`"
    NEEDS_NOTEBOOK = "it needs the notebook's own variables"
    LOCAL_RESULTS = "its results cannot be sent from a node"
    SHARES_RESULTS = "its results share objects that line {} may change"
    RETURNS_PARTS = "its results may be parts of a variable"

    # The code around the loop.
    JOINED = "it is one step with line {}"
    LEFT_OUT = "results that it uses may be left out"
    OPTIONS_OF_STEP = "its options apply to the whole step"
    CALL_OF_CLUSTER = "only the cluster can make the call around it"
    WORK_AROUND = "the call around it has other work. Give the comprehension a line of its own"

    # `stages` finds these in the values and the cluster.
    LOSES_OUTPUT = "with --keep returned, a failed item would lose its output"
    LOCAL_FILES = "it reads files, which the nodes may not have"
    LOCAL_VARIABLE = "{!r} cannot be sent"
    MAY_DRAW = "it may use a global random generator with a seed"
    HAS_STATE = "its calls may change {!r}"
    LISTING = "{}"  # The text of `NoItems`, which stored results contain.

    # Users are not told these: nothing is lost, or another message says it.
    NO_WORK = "it has no work"
    NO_STEP = "it has no step of its own"
    UNUSUAL_CALL = "its call of `map`, or the call that reads it, is not that of Python"
    SOME_ARGUMENTS = "only some calls in the arguments of its items can run ahead"
    UNDEFINED = "it uses a name that is not defined"


_UNSAID = (Cause.NO_WORK, Cause.NO_STEP, Cause.UNUSUAL_CALL, Cause.SOME_ARGUMENTS, Cause.UNDEFINED)


class Reason:
    """A cause, and its `text` for one loop. The text is empty if users are not told."""

    def __init__(self, cause: Cause, detail: object = None) -> None:
        self.cause = cause
        self.text: str = "" if cause in _UNSAID else cause.value.format(detail)


class StaysWhole(Exception):  # noqa: N818  # It is no error.
    """Ends the attempt to give stages to a loop."""

    def __init__(self, reason: Reason) -> None:
        self.reason = reason
