"""Steps that only fail, in the place of those that cannot be made or sent.

The other lines of their cell can then run on nodes, and the cell makes up for these afterwards. Stored workflows name
`refuse`.
"""

from __future__ import annotations

from functools import partial
from typing import NoReturn

from mpreg_lab.errors import WorkflowError


class TooManyStepsError(WorkflowError):
    """A fan-out has more items than a workflow has steps."""


def refuse(kind: type[WorkflowError], message: str, step: str, *_: object) -> NoReturn:
    """Raise the error of a step."""
    raise kind(message, step=step)


def failing_with(error: WorkflowError, title: str) -> partial[NoReturn]:
    """Return a function that raises an error, and is shown with the name of the function that it replaces."""
    function = partial(refuse, type(error), str(error), error.step or "")
    vars(function)["__name__"] = title
    return function
