"""Why a line or a loop runs in order."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

UNREADABLE = "cannot be examined"


class Cause(Enum):
    """The kinds of reason. `runtime/reporting/messages.py` has the remedies."""

    VARIABLE = auto()
    # The text of the loop.
    AWAIT = auto()
    BREAK = auto()
    CLOSURE = auto()
    CONTINUE = auto()
    DEFINITION = auto()
    LAPS = auto()
    NAMESPACE = auto()
    SHOWN = auto()
    TARGET = auto()
    WHILE = auto()
    # What its iterations share.
    DEPENDENT = auto()
    FILES = auto()
    GLOBAL = auto()
    ITEM = auto()
    ITEMS = auto()
    SEED = auto()
    SETTING = auto()
    # What cannot be done on a node, or costs too much.
    BRIEF = auto()
    CHECK = auto()
    CLUSTER = auto()
    COSTLY = auto()
    MEMORY = auto()
    ONLY_EXECUTION = auto()
    OVERWRITES = auto()
    RESULT = auto()


@dataclass(frozen=True)
class Reason:
    """Why a line runs in order.

    Attributes:
        line: Its number in the cell. 0: the reason is one of the whole loop.
        text: What the line does, such as "needs 'total' from the iteration before".
        variable: The variable that is the cause, or state such as "<figure>". Empty: there is none.
    """

    line: int
    text: str
    cause: Cause = Cause.VARIABLE
    variable: str = ""


class Conflict(NamedTuple):
    """Why an iteration is not independent.

    Attributes:
        is_too_late: Why running it again would not give Python's result either. Empty: it would.
        affects_earlier: Whether the iterations that have been replayed may be wrong too.
    """

    reason: Reason
    is_too_late: str = ""
    affects_earlier: bool = False


def unreadable(error: Exception) -> Reason:
    """Return the reason for an error that a variable or an item has raised when it was examined."""
    return Reason(0, f"{UNREADABLE} ({error!r:.200})")
