"""Issues the warnings about a step, so that its output has them as notices."""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType, FunctionType
from typing import Any

from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.text import whole

issued: ContextVar[Notice | None] = ContextVar("mpreg_notice", default=None)
"""The notice of the warning that Python may be writing. The output of a step keeps it instead of that text."""
keep_doubt: Callable[[Notice], None] = lambda _: None  # noqa: E731  # `engine.output` replaces it.
"""Adds a notice to the findings of the current step, which no filter of warnings reaches."""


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
    notice = Notice(kind, tuple(map(whole, values)), text, whole(file), line, category.__name__)
    if notice.is_doubt:
        keep_doubt(notice)
    with issuing(notice):
        if file:
            # Without a registry, because a node process would then print it only for its first run.
            warnings.warn_explicit(text, category, file, line, "mpreg_lab.values.step_warnings")
        else:
            # Each copy of a value would repeat it. For the other kinds, the callers decide.
            repeats = kind is not NoticeKind.INCOMPLETE_COPY
            # The header finds it in the output. Another cell may be executing by now.
            warn_caller(text, category, repeats=repeats, module=__name__, is_doubt=False)


@contextmanager
def issuing(notice: Notice | None) -> Iterator[None]:
    """Let the output of the current step, if there is one, keep a notice instead of what is written in this context."""
    token = issued.set(notice)
    try:
        yield
    finally:
        issued.reset(token)


def lines_of_warning(text: str, writer: FrameType) -> list[Notice]:
    """Return a notice for each line of a text, if it is a warning that Python does not repeat. Each node would show it.

    Args:
        writer: The frame that writes the text to standard error.
    """
    if writer.f_code.co_name != "_showwarnmsg_impl" or not text.endswith("\n"):
        return []
    warning = writer.f_locals.get("msg")
    if not isinstance(warning, warnings.WarningMessage):
        return []
    frame: FrameType | None = writer
    while frame is not None and (frame.f_code.co_filename, frame.f_lineno) != (warning.filename, warning.lineno):
        frame = frame.f_back
    # With the filter "always", Python keeps no entry.
    key = str(warning.message), warning.category, warning.lineno
    if frame is None or key not in frame.f_globals.get("__warningregistry__", ()):
        return []
    # Not a digest of the text, which has the line of code only on nodes that can read it.
    digest = hashlib.sha256(ascii((warning.filename, key)).encode()).hexdigest()[:16]
    lines = whole(text).removesuffix("\n").split("\n")
    return [Notice(NoticeKind.WARNING, (digest, str(position)), line) for position, line in enumerate(lines)]
