"""Issues the warnings about a step, so that its output has them as notices."""

from __future__ import annotations

import warnings
from contextvars import ContextVar
from types import FunctionType
from typing import Any

from mpreg_lab.deprecation import warn_caller
from mpreg_lab.workflow.notices import Notice, NoticeKind
from mpreg_lab.workflow.text import whole

issued: ContextVar[Notice | None] = ContextVar("mpreg_notice", default=None)
"""The notice of the warning that Python may be writing. The output of a step keeps it instead of that text."""


def warn_of_step(
    kind: NoticeKind, values: tuple[str, ...], text: str, category: type[Warning], function: Any = None
) -> None:
    """Issue a warning, to which filters apply. Its module is ours, so that "error" does not end a step on a node.

    Args:
        function: The function of the user, at whose first line the warning is.
    """
    file = ""
    line = 0
    if type(function) is FunctionType:
        file = function.__code__.co_filename
        line = function.__code__.co_firstlineno
    text = whole(" ".join(text.split()))
    token = issued.set(Notice(kind, tuple(map(whole, values)), text, whole(file), line, category.__name__))
    try:
        if file:
            # Without a registry, because a node process would then print it only for its first run.
            warnings.warn_explicit(text, category, file, line, __name__)
        else:
            # Each copy of a value would repeat it. For the other kinds, the callers decide.
            warn_caller(text, category, repeats=kind is not NoticeKind.INCOMPLETE_COPY, module=__name__)
    finally:
        issued.reset(token)
